# Two copies of a bot, each with `switchyard connect` as a native sidecar (Kubernetes 1.29 or later). Both copies run,
# so use gateway.yaml for a gateway that logs in to another network. See docs/guides/containers.md.
#
# It expects the chart's release "switchyard" in the same namespace, with {domain: bot.chat.example, existingSecret: bot}
# in components.declared, and the ConfigMap "switchyard-ca". Replace both images and the bot's variables.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: bot
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: bot}
  template:
    metadata:
      labels: {app.kubernetes.io/name: bot}
    spec:
      initContainers:
        - name: connector
          image: registry.example/switchyard:0.5.0
          # A sidecar starts before the component and stops after it.
          restartPolicy: Always
          args:
            - connect
            - --listen=127.0.0.1:5347
            - --http=0.0.0.0:7392
            - --password-file=/etc/switchyard/password
            - --ca=/etc/switchyard-ca/ca.pem
            # The headless Service has one address per node.
            - --node=switchyard-peers:8887
          # The bot starts only when this has passed.
          startupProbe:
            httpGet: {path: /healthz, port: 7392}
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: 7392}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: 7392}
            periodSeconds: 2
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
            - {name: ca, mountPath: /etc/switchyard-ca, readOnly: true}
      containers:
        - name: bot
          image: registry.example/bot:1.0
          env:
            - {name: XMPP_DOMAIN, value: bot.chat.example}
            - {name: XMPP_HOST, value: 127.0.0.1}
            - {name: XMPP_PORT, value: "5347"}
            - name: XMPP_SECRET
              valueFrom:
                secretKeyRef: {name: bot, key: password}
      volumes:
        - name: secret
          secret: {secretName: bot}
        - {name: ca, configMap: {name: switchyard-ca}}
