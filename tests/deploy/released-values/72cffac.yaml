replicaCount: 3
image:
  repository: switchyard
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
hosts: []
logLevel: info
cluster:
  founders: 0
  existingSecret: ""
clusterDomain: cluster.local
components:
  existingSecret: ""
  extraConfig: ""
extraConfig: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
service:
  type: ClusterIP
  port: 8888
  annotations: {}
  extraPorts: []
s2s:
  enabled: false
  existingSecret: ""
  extraConfig: ""
  containerPort: 5269
  service:
    type: LoadBalancer
    port: 5269
    externalTrafficPolicy: Local
    annotations: {}
persistence:
  size: 1Gi
  storageClass: ""
resources:
  requests: {cpu: 100m, memory: 256Mi}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
