{{/* Prints nothing unless a component is declared or federation is on, by the values or in extra TOML. */}}
{{- define "switchyard.hasOwnedNames" -}}
{{- $toml := print .Values.components.extraConfig "\n" .Values.extraConfig -}}
{{- $header := `(?m)^[ \t]*\[[\[ \t"']*(component|s2s|listen[ \t"'.]+s2s)[ \t"']*[\].]` -}}
{{- if or .Values.components.declared (.Values.s2s).enabled (regexMatch $header $toml) -}}
true
{{- end -}}
{{- end -}}

{{/*
The Secret with the listener's own secret, or nothing. That secret admits any undeclared name, so by default there is
none where its holder could pose as a remote server to a declared component, or receive federated traffic.
*/}}
{{- define "switchyard.sharedSecret" -}}
{{- $wanted := .Values.components.sharedSecret -}}
{{- $isSet := kindIs "bool" $wanted -}}
{{- if ternary $wanted (not (include "switchyard.hasOwnedNames" .)) $isSet -}}
{{- .Values.components.existingSecret | default (print (include "switchyard.name" .) "-components") -}}
{{- else if and $isSet .Values.components.existingSecret -}}
{{- fail "components.existingSecret holds the shared secret, which components.sharedSecret=false does not use: clear it" -}}
{{- end -}}
{{- end -}}

{{/*
The TLS listener for connectors, or nothing. It admits only declared components. It needs the cluster secret, because
only the certificates from that cover the names of the Services. It takes the plain listener's rules and limits.
*/}}
{{- define "switchyard.tlsListener" -}}
{{- if and .Values.components.declared (include "switchyard.clusterSecrets" .) -}}
{{- $keys := regexSplit `(?m)^[ \t]*\[` (.Values.components.extraConfig | default "") 2 | first -}}
{{- $shared := "access|check_from|disconnect_revoked|flood_rate|hidden_components|keepalive|max_connections|max_stanza_size|s2s|shaper|state_timeout|strict|write_timeout" -}}
[[listen.component]]
port = 8887
tls = { cluster_certificate = true, verify_mode = "none" }
{{- range regexFindAll (printf `(?m)^[ \t]*["']?(%s)["']?[ \t]*=.*$` $shared) $keys -1 }}
{{ trim . }}
{{- end }}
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
