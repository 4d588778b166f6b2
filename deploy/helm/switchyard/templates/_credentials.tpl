{{/* How nodes authenticate each other. Each template prints nothing if its kind of credential is not in use. */}}

{{/* The Secret with the nodes' certificates. */}}
{{- define "switchyard.certificates" -}}
{{- if ne (.Values.cluster.auth | default "certificates") "secret" -}}
{{- .Values.cluster.existingSecret | default (print (include "switchyard.name" .) "-peers") -}}
{{- else if and .Values.cluster.existingSecret (not .Values.cluster.secretNames) -}}
{{- fail "cluster.existingSecret holds certificates, which cluster.auth=secret does not use: clear it. Name your own cluster secret in cluster.secretNames" -}}
{{- end -}}
{{- end -}}

{{/* The Secrets with a cluster secret, separated by spaces. */}}
{{- define "switchyard.clusterSecrets" -}}
{{- if ne (.Values.cluster.auth | default "certificates") "certificates" -}}
{{- .Values.cluster.secretNames | default (list (print (include "switchyard.name" .) "-cluster")) | join " " -}}
{{- else if .Values.cluster.secretNames -}}
{{- fail "cluster.secretNames needs cluster.auth=secret, or both while a running cluster moves from certificates" -}}
{{- end -}}
{{- end -}}

{{/* All credentials, separated by spaces. Two nodes can connect if they have one in common. */}}
{{- define "switchyard.credentials" -}}
{{- $all := ternary list (list "certificates") (empty (include "switchyard.certificates" .)) -}}
{{- range include "switchyard.clusterSecrets" . | splitList " " | compact -}}
{{- $all = append $all (print "secret/" .) -}}
{{- end -}}
{{- join " " $all -}}
{{- end -}}
