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
persistence:
  size: 1Gi
  storageClass: ""
resources:
  requests: {cpu: 100m, memory: 256Mi}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
