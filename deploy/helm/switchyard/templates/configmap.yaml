apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "switchyard.name" . }}
  {{- include "switchyard.metadata" . | nindent 2 }}
  annotations:
    switchyard/founders: {{ include "switchyard.founders" . | quote }}
data:
  switchyard.toml: |
    {{- include "switchyard.config" . | trim | nindent 4 }}
