{{- include "switchyard.checkGenerated" . }}
{{- $name := include "switchyard.name" . }}

{{- $shared := dict "root" . "name" (print $name "-components") }}
{{- $named := include "switchyard.componentSecrets" . | splitList " " | concat (list .Values.components.existingSecret) }}
{{- $isOffByDefault := and (kindIs "invalid" .Values.components.sharedSecret) (not .Values.components.existingSecret) }}
{{- if and (include "switchyard.sharedSecret" .) (not .Values.components.existingSecret) }}
{{ include "switchyard.secret" $shared }}
  password: {{ lookup "v1" "Secret" .Release.Namespace $shared.name | dig "data" "password" (randAlphaNum 32 | b64enc) }}
{{- else if or $isOffByDefault (has $shared.name $named) }}
{{ include "switchyard.keptSecret" $shared }}
{{- end }}

{{- $cluster := dict "root" . "name" (print $name "-cluster") }}
{{- if and (include "switchyard.clusterSecrets" .) (not .Values.cluster.secretNames) }}
{{ include "switchyard.secret" $cluster }}
  secret: {{ lookup "v1" "Secret" .Release.Namespace $cluster.name | dig "data" "secret" (randAlphaNum 64 | b64enc) }}
{{- else if has $cluster.name (.Values.cluster.secretNames | default list) }}
{{ include "switchyard.keptSecret" $cluster }}
{{- end }}

{{- /* No pod mounts the CA's key: it issues the certificates of nodes that are added later. */}}
{{- $ca := dict "root" . "name" (print $name "-authority") }}
{{- $peers := dict "root" . "name" (print $name "-peers") }}
{{- if and (include "switchyard.certificates" .) (not .Values.cluster.existingSecret) }}
{{- $authority := "" }}
{{- $issued := dict }}
{{- with (lookup "v1" "Secret" .Release.Namespace $ca.name).data }}
{{- $authority = buildCustomCert (get . "ca.pem") (get . "ca.key") }}
{{- $issued = lookup "v1" "Secret" $.Release.Namespace $peers.name | dig "data" dict }}
{{- else }}
{{- $authority = genCAWithKey $name 3650 (genPrivateKey "ecdsa") }}
{{- end }}
{{ include "switchyard.secret" $ca }}
  ca.pem: {{ b64enc $authority.Cert }}
  ca.key: {{ b64enc $authority.Key }}
{{ include "switchyard.secret" $peers }}
  ca.pem: {{ b64enc $authority.Cert }}
  {{- range until (int .Values.replicaCount) }}
  {{- $pod := printf "%s-%d" $name . }}
  {{- $new := genSignedCertWithKey $pod nil (list $pod) 3650 $authority (genPrivateKey "ecdsa") }}
  {{ $pod }}.pem: {{ get $issued (print $pod ".pem") | default (b64enc $new.Cert) }}
  {{ $pod }}.key: {{ get $issued (print $pod ".key") | default (b64enc $new.Key) }}
  {{- end }}
{{- else if eq (include "switchyard.certificates" .) $peers.name }}
{{ include "switchyard.keptSecret" $ca }}
{{ include "switchyard.keptSecret" $peers }}
{{- end }}
