# Change it with "helm upgrade", not "kubectl scale": each node needs a certificate.
replicaCount: 3

# Made by deploy/build-image. Push it to a registry of yours.
image:
  repository: switchyard
  tag: ""  # the appVersion of the chart; set a new tag for each build, or "helm upgrade" restarts nothing
  pullPolicy: IfNotPresent
imagePullSecrets: []

# general.hosts, the router's own names, and general.loglevel.
hosts: []
logLevel: info

node:
  # More keys of [node], as TOML, such as: max_outbox_bytes = 33554432
  extraConfig: ""

cluster:
  # How many of the first pods form the cluster; the others join them. It must never change.
  # 0: three, or one where there are fewer replicas; "helm upgrade" then remembers it.
  founders: 0
  # A Secret with ca.pem, and POD.pem and POD.key for each pod, as "switchyard cluster certs" makes them.
  # Without one the chart makes certificates for ten years, and "helm upgrade" keeps them.
  existingSecret: ""
clusterDomain: cluster.local

components:
  # A Secret with the key "password". Without one the chart makes a secret, and "helm upgrade" keeps it.
  existingSecret: ""
  # More keys of [[listen.component]], as TOML, such as: conflict_scope = "cluster"
  extraConfig: ""

# More sections of the configuration, as TOML, and the variables and files that they name.
extraConfig: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The Service for components. Their port is unencrypted by default: keep it off the Internet.
service:
  type: ClusterIP
  port: 8888
  annotations: {}
  # More component ports that extraConfig opens, such as {name: gateways, port: 8889}.
  extraPorts: []

# Federation. It has its own Service, so that publishing it does not publish the component port.
s2s:
  enabled: false
  # A kubernetes.io/tls Secret for the components' domains, such as one from cert-manager. The chart then writes [s2s]
  # and [[listen.s2s]], and renewals need no restart. Without one, write both sections in the top-level extraConfig.
  existingSecret: ""
  # More keys of that [s2s] section, as TOML, such as: default_policy = "deny"
  extraConfig: ""
  # The port of [[listen.s2s]].
  containerPort: 5269
  service:
    type: LoadBalancer
    port: 5269
    # Local preserves the addresses of remote servers, which the per-address limits and the log use.
    externalTrafficPolicy: Local
    annotations: {}

persistence:
  size: 1Gi
  storageClass: ""  # the default class

resources:
  requests: {cpu: 100m, memory: 256Mi}
podAnnotations: {}
nodeSelector: {}
tolerations: []
# Without any, the pods prefer different machines.
affinity: {}
