{{/*
Refuses to generate a credential if there is no cluster to ask for the existing one, because each render would replace it.
*/}}
{{- define "switchyard.checkGenerated" -}}
{{- $unset := list -}}
{{- if and (include "switchyard.sharedSecret" .) (not .Values.components.existingSecret) -}}
  {{- $unset = append $unset "components.existingSecret (or components.sharedSecret=false)" -}}
{{- end -}}
{{- if and (include "switchyard.clusterSecrets" .) (not .Values.cluster.secretNames) -}}
  {{- $unset = append $unset (print "cluster.secretNames" (empty .Values.cluster.auth | ternary " (or cluster.existingSecret for certificates)" "")) -}}
{{- end -}}
{{- if and (include "switchyard.certificates" .) (not .Values.cluster.existingSecret) -}}
  {{- $unset = append $unset "cluster.existingSecret" -}}
{{- end -}}
{{- if $unset -}}
  {{- /* A cluster returns a list even if the namespace is empty or missing. Helm itself needs the right to list Secrets. */ -}}
  {{- if not (lookup "v1" "Secret" .Release.Namespace "") -}}
    {{- fail (printf "without a cluster to query, each render would generate new credentials. Name your Secrets in %s, or use --dry-run=server" (join " and " $unset)) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* The start of a Secret, up to its data. Takes "root" and "name". */}}
{{- define "switchyard.secret" -}}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .name }}
  {{- include "switchyard.metadata" .root | nindent 2 }}
data:
{{- end -}}

{{/*
A Secret that this release once generated, unchanged, because Helm deletes what is no longer rendered. Prints nothing for
a user's own Secret of that name. Takes "root" and "name".
*/}}
{{- define "switchyard.keptSecret" -}}
{{- $live := lookup "v1" "Secret" .root.Release.Namespace .name -}}
{{- if eq .root.Release.Name (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $live) -}}
{{ include "switchyard.secret" . }}
  {{- toYaml $live.data | nindent 2 }}
{{- end -}}
{{- end -}}
