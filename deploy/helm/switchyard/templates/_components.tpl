{{/* Prints nothing if the listener has no secret of its own. The values of earlier releases lack the key. */}}
{{- define "switchyard.sharedSecret" -}}
{{- if dig "sharedSecret" true .Values.components -}}
{{- .Values.components.existingSecret | default (print (include "switchyard.name" .) "-components") -}}
{{- else if .Values.components.existingSecret -}}
{{- fail "components.existingSecret holds the shared secret, which components.sharedSecret=false does not use: clear it" -}}
{{- end -}}
{{- end -}}

{{/* The Secrets of the declared components, separated by spaces. */}}
{{- define "switchyard.componentSecrets" -}}
{{- $all := list -}}
{{- range .Values.components.declared -}}
{{- $all = concat $all (list .existingSecret .previousSecret) -}}
{{- end -}}
{{- $all | compact | uniq | join " " -}}
{{- end -}}

{{/*
One [[component]] for each of components.declared. A file has the name of its Secret, so that a pod which sees the new
configuration before it is replaced cannot give a domain another's secret.
*/}}
{{- define "switchyard.components" -}}
{{- $domains := list -}}
{{- range $component := .Values.components.declared }}
{{- if has (lower .domain) $domains }}
{{- fail (printf "components.declared has %s twice" .domain) }}
{{- end }}
{{- $domains = append $domains (lower .domain) }}

[[component]]
domain = {{ toJson .domain }}
password_file = ["component-{{ .existingSecret }}.secret"{{ with .previousSecret }}, "component-{{ . }}.secret"{{ end }}]
{{- range list "server" "balance" "hold" "pingTimeout" "rejoin" "access" "copies" "conflictBehaviour" "hiddenComponents" "maxStanzaSize" }}
{{- if hasKey $component . }}
{{ snakecase . }} = {{ get $component . | toJson }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
