{{- $name := include "switchyard.name" . }}
{{- if not .Values.components.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-components
  {{- include "switchyard.metadata" . | nindent 2 }}
data:
  password: {{ lookup "v1" "Secret" .Release.Namespace (print $name "-components") | dig "data" "password" (randAlphaNum 32 | b64enc) }}
{{- end }}
{{- if not .Values.cluster.existingSecret }}
{{- $authority := "" }}
{{- $issued := dict }}
{{- with (lookup "v1" "Secret" .Release.Namespace (print $name "-authority")).data }}
{{- $authority = buildCustomCert (get . "ca.pem") (get . "ca.key") }}
{{- $issued = lookup "v1" "Secret" $.Release.Namespace (print $name "-peers") | dig "data" dict }}
{{- else }}
{{- $authority = genCAWithKey $name 3650 (genPrivateKey "ecdsa") }}
{{- end }}
---
# No pod mounts this: it issues the certificates of nodes that are added later.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-authority
  {{- include "switchyard.metadata" . | nindent 2 }}
data:
  ca.pem: {{ b64enc $authority.Cert }}
  ca.key: {{ b64enc $authority.Key }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-peers
  {{- include "switchyard.metadata" . | nindent 2 }}
data:
  ca.pem: {{ b64enc $authority.Cert }}
  {{- range until (int .Values.replicaCount) }}
  {{- $pod := printf "%s-%d" $name . }}
  {{- $new := genSignedCertWithKey $pod nil (list $pod) 3650 $authority (genPrivateKey "ecdsa") }}
  {{ $pod }}.pem: {{ get $issued (print $pod ".pem") | default (b64enc $new.Cert) }}
  {{ $pod }}.key: {{ get $issued (print $pod ".key") | default (b64enc $new.Key) }}
  {{- end }}
{{- end }}
