# Gives each pod the name at which its peers reach it.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "switchyard.name" . }}-peers
  {{- include "switchyard.metadata" . | nindent 2 }}
    app.kubernetes.io/component: peers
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
{{- /* "helm upgrade --reuse-values" from an older chart has no s2s values. */}}
{{- if (.Values.s2s).enabled }}
{{- if not (or .Values.s2s.existingSecret (contains "listen.s2s" (include "switchyard.config" .))) }}
{{- fail "s2s.enabled needs a listener: set s2s.existingSecret, or add [[listen.s2s]] to extraConfig" }}
{{- end }}
{{- if and .Values.s2s.extraConfig (not .Values.s2s.existingSecret) }}
{{- fail "s2s.extraConfig needs s2s.existingSecret: otherwise write [s2s] in the top-level extraConfig" }}
{{- end }}
---
# Routes remote XMPP servers to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "switchyard.name" . }}-s2s
  {{- include "switchyard.metadata" . | nindent 2 }}
  annotations: {{ toJson .Values.s2s.service.annotations }}
spec:
  type: {{ .Values.s2s.service.type }}
  {{- if ne .Values.s2s.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.s2s.service.externalTrafficPolicy }}
  {{- end }}
  selector:
    {{- include "switchyard.selector" . | nindent 4 }}
  ports:
    - {name: s2s, port: {{ .Values.s2s.service.port }}, targetPort: s2s}
{{- end }}
