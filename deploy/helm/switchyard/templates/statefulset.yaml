{{- $name := include "switchyard.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "switchyard.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ $name }}-peers
  # The first pod is not ready before the others run. Updates go one pod at a time all the same.
  podManagementPolicy: Parallel
  # DNS may give the old address of a pod for so long, and both others must reach it before the next one goes.
  minReadySeconds: 30
  selector:
    matchLabels:
      {{- include "switchyard.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "switchyard.selector" . | nindent 8 }}
      annotations:
        # Another configuration restarts the pods.
        checksum/config: {{ include "switchyard.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # On SIGTERM a node sends its components elsewhere and hands over what it has: 50 s at worst.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "switchyard.selector" . | nindent 20 }}
        {{- end }}
      containers:
        - name: switchyard
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve, --config, /etc/switchyard/switchyard.toml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: components, containerPort: 8888}
            - {name: peers, containerPort: 7371}
            - {name: http, containerPort: 7391}
            {{- if (.Values.s2s).enabled }}
            - {name: s2s, containerPort: {{ .Values.s2s.containerPort }}}
            {{- end }}
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 150
          # Not /readyz: a node without a quorum still serves its components, and a restart gives it none.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          {{- if semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version }}
          # The Service drops the pod first, so that the components which it sends away do not come back to it.
          lifecycle:
            preStop:
              sleep: {seconds: 3}
          {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: config, mountPath: /etc/switchyard, readOnly: true}
            - {name: data, mountPath: /var/lib/switchyard}
            - {name: tmp, mountPath: /tmp}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: config
          projected:
            defaultMode: 288  # r--r-----
            sources:
              - configMap:
                  name: {{ $name }}
              - secret:
                  name: {{ .Values.cluster.existingSecret | default (print $name "-peers") | quote }}
              - secret:
                  name: {{ .Values.components.existingSecret | default (print $name "-components") | quote }}
                  items: [{key: password, path: components.secret}]
              {{- if and (.Values.s2s).enabled (.Values.s2s).existingSecret }}
              - secret:
                  name: {{ quote .Values.s2s.existingSecret }}
                  items: [{key: tls.crt, path: s2s.pem}, {key: tls.key, path: s2s.key}]
              {{- end }}
        - {name: tmp, emptyDir: {}}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.persistence.size }}
