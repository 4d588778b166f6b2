# Gives each pod the name at which its peers reach it.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "switchyard.name" . }}-peers
  {{- include "switchyard.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # No node is ready before it has found the others.
  publishNotReadyAddresses: true
  selector:
    {{- include "switchyard.selector" . | nindent 4 }}
  ports:
    - {name: peers, port: 7371, targetPort: peers}
    - {name: http, port: 7391, targetPort: http}
---
# Leads components to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "switchyard.name" . }}
  {{- include "switchyard.metadata" . | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "switchyard.selector" . | nindent 4 }}
  ports:
    - {name: components, port: {{ .Values.service.port }}, targetPort: components}
    {{- range .Values.service.extraPorts }}
    - {{ toJson . }}
    {{- end }}
