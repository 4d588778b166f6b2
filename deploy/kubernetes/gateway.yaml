# biboumi with a standby, each copy under `switchyard connect`. See docs/guides/containers.md.
#
# It expects the chart's release "switchyard", the ConfigMap "switchyard-ca" and the Secret "irc" in the same namespace,
# and a PostgreSQL database, which both copies share. Replace both images.
# The gateway's image is unchanged: the connector comes from a volume, and replaces its entry point.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: irc
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app.kubernetes.io/name: irc}
  template:
    metadata:
      labels: {app.kubernetes.io/name: irc}
    spec:
      # The connector drains the gateway before it stops it.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        # Any user will do for the connector. Use the one that the gateway's image expects.
        runAsUser: 1000
        fsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: irc}
      initContainers:
        - name: connector
          image: registry.example/switchyard:0.5.0
          args: [connect, --copy-to=/opt/switchyard]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: connector, mountPath: /opt/switchyard}
      containers:
        - name: gateway
          image: registry.example/biboumi:9.0
          command:
            - /opt/switchyard/switchyard
            - connect
            - --domain=irc.chat.example
            - --listen=127.0.0.1:5347
            - --http=0.0.0.0:7392
            - --password-file=/etc/gateway/password
            - --ca=/etc/switchyard-ca/ca.pem
            # The headless Service has one address per node.
            - --node=switchyard-peers:8887
            - --
          # The image's own entry point and command. They run only in the active pod.
          args: [biboumi, /etc/gateway/biboumi.cfg]
          env:
            # Not in biboumi.cfg's db_name, which biboumi logs.
            - name: PGPASSWORD
              valueFrom:
                secretKeyRef: {name: irc, key: database-password}
          ports:
            - {name: http, containerPort: 7392}
          # Not /readyz: a restart does not help while the nodes are unreachable.
          livenessProbe:
            httpGet: {path: /healthz, port: 7392}
            timeoutSeconds: 5
          # A standby is ready too.
          readinessProbe:
            httpGet: {path: /readyz, port: 7392}
            periodSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            # Files would be deleted with the pod, so a gateway that tries to keep its database in one fails at once.
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          volumeMounts:
            - {name: connector, mountPath: /opt/switchyard, readOnly: true}
            - {name: secret, mountPath: /etc/gateway, readOnly: true}
            - {name: ca, mountPath: /etc/switchyard-ca, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            # An image may declare a volume here, which would be writable too.
            - {name: empty, mountPath: /var/lib/biboumi, readOnly: true}
      volumes:
        - {name: connector, emptyDir: {}}
        - name: secret
          secret: {secretName: irc, defaultMode: 288}  # r--r-----
        - {name: ca, configMap: {name: switchyard-ca}}
        - {name: tmp, emptyDir: {}}
        - {name: empty, emptyDir: {}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: irc
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: irc}
