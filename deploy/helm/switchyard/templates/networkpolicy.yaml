{{- if (.Values.networkPolicy).enabled }}
# Restricts incoming connections only: nodes connect out to DNS, uplinks and any federated server.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "switchyard.name" . }}
  {{- include "switchyard.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "switchyard.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7371}]
      from:
        - podSelector:
            matchLabels:
              {{- include "switchyard.selector" . | nindent 14 }}
    - ports:
        - port: 8888
        {{- if include "switchyard.tlsListener" . }}
        - port: 8887
        {{- end }}
        {{- range .Values.service.extraPorts }}
        - {{ dict "port" (.targetPort | default .port) "protocol" (.protocol | default "TCP") | toJson }}
        {{- end }}
      {{- with .Values.networkPolicy.componentsFrom }}
      from: {{ toJson . }}
      {{- end }}
    - ports: [{port: 7391}]
      {{- with .Values.networkPolicy.monitoringFrom }}
      from: {{ toJson . }}
      {{- end }}
    {{- if (.Values.s2s).enabled }}
    - ports: [{port: {{ .Values.s2s.containerPort }}}]
    {{- end }}
    {{- range .Values.networkPolicy.extraIngress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
