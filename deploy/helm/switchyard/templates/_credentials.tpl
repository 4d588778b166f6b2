{{/* How nodes authenticate each other. Each template prints nothing if its kind of credential is not in use. */}}

{{/* cluster.auth. Without it, a release that has certificates keeps them, and any other uses a cluster secret. */}}
{{- define "switchyard.auth" -}}
{{- if .Values.cluster.auth -}}
{{- .Values.cluster.auth -}}
{{- else if or .Values.cluster.existingSecret (lookup "v1" "Secret" .Release.Namespace (print (include "switchyard.name" .) "-authority")) -}}
certificates
{{- else -}}
secret
{{- end -}}
{{- end -}}

{{/* The Secret with the nodes' certificates. */}}
{{- define "switchyard.certificates" -}}
{{- if ne (include "switchyard.auth" .) "secret" -}}
{{- .Values.cluster.existingSecret | default (print (include "switchyard.name" .) "-peers") -}}
{{- else if and .Values.cluster.existingSecret (not .Values.cluster.secretNames) -}}
{{- fail "cluster.existingSecret holds certificates, which cluster.auth=secret does not use: clear it. Name your own cluster secret in cluster.secretNames" -}}
{{- end -}}
{{- end -}}

{{/* The Secrets with a cluster secret, separated by spaces. */}}
{{- define "switchyard.clusterSecrets" -}}
{{- if ne (include "switchyard.auth" .) "certificates" -}}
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
