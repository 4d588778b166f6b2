{{/* The pod template of the StatefulSet. */}}
{{- define "switchyard.pod" -}}
{{- $name := include "switchyard.name" . -}}
metadata:
  labels:
    {{- include "switchyard.selector" . | nindent 4 }}
    {{- range $key, $value := .Values.podLabels }}
    {{- if hasKey (include "switchyard.selector" $ | fromYaml) $key }}
    {{- fail (printf "podLabels cannot set %s, which selects the pods" $key) }}
    {{- end }}
    {{ quote $key }}: {{ quote $value }}
    {{- end }}
  annotations:
    # Another configuration restarts the pods.
    checksum/config: {{ include "switchyard.config" . | sha256sum | quote }}
    switchyard/credentials: {{ include "switchyard.credentials" . | quote }}
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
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
  {{- with .Values.priorityClassName }}
  priorityClassName: {{ quote . }}
  {{- end }}
  {{- with .Values.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- $these := dict "matchLabels" (include "switchyard.selector" $ | fromYaml) }}
    {{- range . }}
    - {{ set (deepCopy .) "labelSelector" (dig "labelSelector" $these .) | toJson }}
    {{- end }}
  {{- end }}
  affinity:
    {{- with .Values.affinity }}
    {{- toYaml . | nindent 4 }}
    {{- else }}
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels:
                {{- include "switchyard.selector" . | nindent 16 }}
    {{- end }}
  containers:
    - name: switchyard
      {{- if .Values.image.digest }}
      image: "{{ .Values.image.repository }}@{{ .Values.image.digest }}"
      {{- else }}
      image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default (replace "+" "_" .Chart.AppVersion) }}"
      {{- end }}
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
        {{- if include "switchyard.tlsListener" . }}
        - {name: components-tls, containerPort: 8887}
        {{- end }}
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
          {{- with include "switchyard.certificates" . }}
          - secret:
              name: {{ quote . }}
          {{- end }}
          {{- range $index, $secret := include "switchyard.clusterSecrets" . | splitList " " | compact }}
          - secret:
              name: {{ quote $secret }}
              items: [{key: secret, path: cluster-{{ $index }}.secret}]
          {{- end }}
          {{- with include "switchyard.sharedSecret" . }}
          - secret:
              name: {{ quote . }}
              items: [{key: password, path: components.secret}]
          {{- end }}
          {{- range include "switchyard.componentSecrets" . | splitList " " | compact }}
          - secret:
              name: {{ quote . }}
              items: [{key: password, path: component-{{ . }}.secret}]
          {{- end }}
          {{- if and (.Values.s2s).enabled (.Values.s2s).existingSecret }}
          - secret:
              name: {{ quote .Values.s2s.existingSecret }}
              items: [{key: tls.crt, path: s2s.pem}, {key: tls.key, path: s2s.key}]
          {{- end }}
    - {name: tmp, emptyDir: {}}
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end -}}
