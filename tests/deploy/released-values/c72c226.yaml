replicaCount: 3
image:
  repository: switchyard
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
hosts: []
logLevel: info
node:
  maxOutboxBytes: 0
  extraConfig: ""
waiting:
  maxBytes: 0
cluster:
  founders: 0
  auth: certificates
  secretNames: []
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
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
serviceMonitor:
  enabled: false
  labels: {}
  interval: ""
networkPolicy:
  enabled: false
  componentsFrom: []
  monitoringFrom: []
  extraIngress: []
skipUpgradeChecks: false
