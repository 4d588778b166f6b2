# A component with `switchyard connect` as a native sidecar (Kubernetes 1.29 or later). See docs/guides/connect.md.
# It expects the chart's release "switchyard" in the same namespace. Replace both images and the component's settings.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: gateway
spec:
  # With the chart's defaults, a second copy would be active too, or refused. For more, first set
  # conflict_behaviour = "share" and a balance policy on the listener: see docs/guides/replicas.md.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: gateway}
  template:
    metadata:
      labels: {app.kubernetes.io/name: gateway}
    spec:
      initContainers:
        - name: connector
          image: registry.example/switchyard:0.4.0
          # A sidecar starts before the component and stops after it.
          restartPolicy: Always
          args:
            - connect
            - --listen=127.0.0.1:5347
            - --password-file=/etc/switchyard/password
            # The headless Service has one address per node.
            - --node=switchyard-peers:8888
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
          volumeMounts:
            - {name: secret, mountPath: /etc/switchyard, readOnly: true}
      containers:
        - name: gateway
          image: registry.example/biboumi:9.0
          env:
            - {name: BIBOUMI_HOSTNAME, value: irc.chat.example}
            - {name: BIBOUMI_XMPP_SERVER_IP, value: 127.0.0.1}
            - {name: BIBOUMI_PORT, value: "5347"}
            - name: BIBOUMI_PASSWORD
              valueFrom:
                secretKeyRef: {name: switchyard-components, key: password}
      volumes:
        - name: secret
          secret: {secretName: switchyard-components}
