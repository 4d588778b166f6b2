# Values that take the other branch of each template of the chart.
replicaCount: 7
image: {repository: registry.example/switchyard, tag: 2, pullPolicy: Always,
        digest: "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"}
imagePullSecrets: [{name: registry}]
hosts: [router.example.org]
logLevel: warning
node: {maxOutboxBytes: 48Mi, extraConfig: "# nothing"}
waiting: {maxBytes: 100000000}
cluster: {founders: 5, auth: both, secretNames: [new, old], existingSecret: peers}
clusterDomain: k8s.example
components:
  sharedSecret: true
  existingSecret: components
  extraConfig: hold = 10000
  declared:
    - {domain: irc.example.org, existingSecret: irc, previousSecret: irc-old, server: "prosody:5347", balance: sender,
       hold: 0, pingTimeout: 20000, rejoin: false, access: all, copies: 2, conflictBehaviour: share, hiddenComponents: true,
       maxStanzaSize: 2000000}
    - {domain: sms.example.org, existingSecret: irc}
extraConfig: |
  [registry]
  on_no_quorum = "${ON_NO_QUORUM}"
extraEnv: [{name: ON_NO_QUORUM, value: accept_local}]
extraVolumes: [{name: tls, secret: {secretName: tls}}]
extraVolumeMounts: [{name: tls, mountPath: /tls}]
service: {type: LoadBalancer, port: 5347, annotations: {team: chat}, extraPorts: [{name: gateways, port: 8889}]}
s2s:
  enabled: true
  existingSecret: public
  extraConfig: default_policy = "deny"
  containerPort: 5270
  service: {type: NodePort, port: 5271, externalTrafficPolicy: Cluster, annotations: {team: chat}}
persistence: {size: 2Gi, storageClass: fast}
resources: {limits: {memory: 2Gi}}
podAnnotations: {prometheus.io/port: "7391"}
podLabels: {team: chat, tier: 1}
priorityClassName: high
nodeSelector: {disk: ssd}
tolerations: [{key: chat, operator: Exists}]
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - {topologyKey: topology.kubernetes.io/zone, labelSelector: {matchLabels: {app.kubernetes.io/name: switchyard}}}
topologySpreadConstraints:
  - {maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule}
  - {maxSkew: 2, topologyKey: rack, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {team: chat}}}
serviceMonitor: {enabled: true, labels: {release: prometheus}, interval: 15s}
networkPolicy:
  enabled: true
  componentsFrom: [{podSelector: {matchLabels: {app: gateway}}}]
  monitoringFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
  extraIngress: [{ports: [{port: 7381}]}]
skipUpgradeChecks: true
