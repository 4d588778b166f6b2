{{- $name := include "switchyard.name" . }}
{{- if and (include "switchyard.sharedSecret" .) (not .Values.components.existingSecret) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-components
  {{- include "switchyard.metadata" . | nindent 2 }}
data:
  password: {{ lookup "v1" "Secret" .Release.Namespace (print $name "-components") | dig "data" "password" (randAlphaNum 32 | b64enc) }}
{{- end }}
{{- if has (print $name "-cluster") (include "switchyard.clusterSecrets" . | splitList " ") }}
{{- $live := lookup "v1" "Secret" .Release.Namespace (print $name "-cluster") }}
{{- /* During a rotation, secretNames lists the generated Secret. A user's own Secret can have its name too. */}}
{{- if or (not .Values.cluster.secretNames) (eq .Release.Name (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $live)) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-cluster
  {{- include "switchyard.metadata" . | nindent 2 }}
data:
  secret: {{ dig "data" "secret" (randAlphaNum 64 | b64enc) $live }}
{{- end }}
{{- end }}
{{- if and (include "switchyard.certificates" .) (not .Values.cluster.existingSecret) }}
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
