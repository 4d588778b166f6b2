# "helm get values RELEASE --output yaml" prints a release's values. When pods restart, each takes a minute or two to rejoin.
# With "helm template" or Argo CD, the chart generates no credentials: set cluster.founders and cluster.secretNames.

# Change it with "helm upgrade", not "kubectl scale", which issues no certificates.
# To remove a node, lower it by one, run "switchyard cluster remove POD", and delete the volume claim. Keep all initial
# members, and at least three nodes. To reuse a removed name, run "switchyard cluster add POD ADDRESS" with the new pod's
# cluster.advertise while it waits.
replicaCount: 3

# Made by deploy/build-image. Push it to a registry of yours.
image:
  repository: switchyard
  tag: ""  # the appVersion of the chart; give a build between releases its own tag, or "helm upgrade" restarts nothing
  digest: ""  # sha256:...; takes precedence over the tag
  pullPolicy: IfNotPresent
imagePullSecrets: []

# general.hosts, the router's own names, and general.loglevel.
hosts: []
logLevel: info

# The queue budgets, in bytes or as a quantity such as 64Mi. By default they follow the memory limit in "resources", or
# else the request: an eighth for outboxes and a quarter for waiting stanzas, each at most 256Mi.
node:
  maxOutboxBytes: 0
  # More keys of [node], as TOML.
  extraConfig: ""
waiting:
  maxBytes: 0

cluster:
  # How many of the first pods form the cluster; the others join them. It must never change.
  # 0: three, or one where there are fewer replicas; "helm upgrade" then remembers it.
  founders: 0
  # How nodes authenticate each other:
  #   secret        one cluster secret, from which each node issues its own certificate
  #   certificates  a certificate for each node; every pod mounts the keys of all nodes, and connectors get no TLS port
  #   both          the step between the two for a running cluster
  # By default "secret", unless the release already has certificates or existingSecret names some.
  # To move from certificates to a secret, upgrade with "both" and wait for the rollout. Then upgrade with "secret", and
  # without existingSecret.
  auth: ""
  # For "secret": a Secret with the key "secret", of at least 32 characters, or [new, old] during a rotation.
  # Without one the chart makes NAME-cluster, and "helm upgrade" keeps it.
  # To rotate it, run: switchyard cluster secret | kubectl create secret generic NEW --from-file=secret=/dev/stdin
  # Upgrade with [NEW, OLD], and then with [NEW]. After each rollout, publish the CA again (docs/guides/containers.md).
  secretNames: []
  # For "certificates": a Secret with ca.pem POD.pem and POD.key for each pod, as "switchyard cluster certs" makes them.
  # Without one the chart makes certificates for ten years, and "helm upgrade" keeps them.
  existingSecret: ""
clusterDomain: cluster.local

components:
  # Components that own their names, one [[component]] each:
  #   - domain: irc.chat.example
  #     existingSecret: irc      # a Secret with the key "password"
  #     previousSecret: irc-old  # optional: also valid, during a rotation
  #     server: prosody:5347     # optional: an uplink, with the same secret
  # Also optional: balance, hold, pingTimeout, rejoin, access, copies, conflictBehaviour, hiddenComponents and maxStanzaSize.
  # They can also connect with TLS, on port 8887 of the headless Service.
  # To rotate a secret, name the new Secret in existingSecret, and the old one in previousSecret until the server and the
  # component have the new one. A password that changes within its Secret needs "kubectl rollout restart".
  declared: []
  # Whether any undeclared name may connect, with one secret for all. By default only while no component is declared and
  # federation is off.
  sharedSecret: null
  # For that, a Secret with the key "password". Without one the chart makes NAME-components, and "helm upgrade" keeps it.
  existingSecret: ""
  # More keys of [[listen.component]], as TOML, such as: conflict_scope = "cluster"
  # Its rules and limits, such as access and shaper, also apply to the TLS port.
  extraConfig: ""

# More sections of the configuration, as TOML, and the variables and files that they name.
# The API listens on loopback unless this has an [api] section.
extraConfig: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The Service for components without TLS.
service:
  type: ClusterIP
  port: 8888
  annotations: {}
  # More component ports that extraConfig opens, such as {name: gateways, port: 8889}.
  extraPorts: []

# Federation. It has its own Service, NAME-s2s, so that publishing it does not publish the component port.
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
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# Without any, the pods prefer different machines.
affinity: {}
# A constraint without a labelSelector applies to this release's pods.
topologySpreadConstraints: []

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  labels: {}  # those by which your Prometheus selects ServiceMonitors
  interval: ""  # such as 30s; the default of your Prometheus

# Admits only this release's pods to the peer port, and closes all ports but those of components, HTTP and s2s.
networkPolicy:
  enabled: false
  # Who may reach the component ports, and who the metrics and the status page, such as
  # [{podSelector: {matchLabels: {app: gateway}}}]. An empty list admits everyone.
  componentsFrom: []
  monitoringFrom: []
  # More ingress rules, for ports that extraConfig opens, such as the API's.
  extraIngress: []

# "helm upgrade" refuses to restart pods while one is down, while a Secret is missing, or with credentials that the
# running pods do not have. "helm install" refuses Kubernetes before 1.34. This turns those checks off.
# --reuse-values keeps it, so set it back afterwards.
skipUpgradeChecks: false
