{{- if (.Values.serviceMonitor).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "switchyard.name" . }}
  {{- $metadata := include "switchyard.metadata" . | fromYaml }}
  {{- mergeOverwrite $metadata (dict "labels" (.Values.serviceMonitor.labels | default dict)) | toYaml | nindent 2 }}
spec:
  # The alert rules expect one job per cluster, with "switchyard" in its name. By default that is the Service's name.
  selector:
    matchLabels:
      {{- include "switchyard.selector" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: http
      path: /metrics
      {{- with .Values.serviceMonitor.interval }}
      interval: {{ quote . }}
      {{- end }}
{{- end }}
