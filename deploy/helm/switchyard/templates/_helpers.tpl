{{/* Kubernetes appends a hash to the name of a StatefulSet, and the two must fit into a label. */}}
{{- define "switchyard.name" -}}
{{- ternary .Release.Name (print .Release.Name "-switchyard") (contains "switchyard" .Release.Name) | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "switchyard.selector" -}}
app.kubernetes.io/name: switchyard
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* What the metadata of every object has besides its name. */}}
{{- define "switchyard.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "switchyard.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | replace "+" "_" | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* How many founders there are. A founder that starts empty refuses those that have another list. */}}
{{- define "switchyard.founders" -}}
{{- $replicas := int .Values.replicaCount -}}
{{- $before := lookup "v1" "ConfigMap" .Release.Namespace (include "switchyard.name" .) | dig "metadata" "annotations" "switchyard/founders" "0" | int -}}
{{- $founders := int .Values.cluster.founders | default $before | default (ternary 3 1 (ge $replicas 3)) -}}
{{- if and $before (ne $before $founders) -}}
{{- fail (printf "cluster.founders cannot change: leave it at %d" $before) -}}
{{- end -}}
{{- if lt $replicas $founders -}}
{{- fail (printf "replicaCount must be at least %d, the number of initial members (cluster.founders)" $founders) -}}
{{- end -}}
{{- $founders -}}
{{- end -}}

{{/* The one file of all nodes. */}}
{{- define "switchyard.config" -}}
{{- include "switchyard.withBudgets" (dict "root" . "toml" (include "switchyard.sections" .)) -}}
{{- end -}}

{{- define "switchyard.sections" -}}
{{- $name := include "switchyard.name" . -}}
{{- $peers := printf "%s-peers.%s.svc.%s:7371" $name .Release.Namespace .Values.clusterDomain -}}
{{- $founders := until (include "switchyard.founders" . | int) -}}
[general]
hosts = {{ toJson .Values.hosts }}
loglevel = {{ toJson .Values.logLevel }}

[node]
name = "${POD_NAME}"
# The volume itself belongs to root, and a node keeps its directory to itself.
data_dir = "/var/lib/switchyard/data"
{{- with (.Values.node).extraConfig }}
{{ . }}
{{- end }}

[cluster]
name = "{{ $name }}"
listen = "0.0.0.0:7371"
advertise = "${POD_NAME}.{{ $peers }}"
members = [
{{- range $founders }}
  "{{ $name }}-{{ . }}={{ $name }}-{{ . }}.{{ $peers }}",
{{- end }}
]
seeds = [
{{- range $founders }}
  "{{ $name }}-{{ . }}.{{ $peers }}",
{{- end }}
]
{{- with include "switchyard.clusterSecrets" . | splitList " " | compact }}
secret_file = [{{ range $index, $_ := . }}{{ if $index }}, {{ end }}"cluster-{{ $index }}.secret"{{ end }}]
# The names of the Services, for listeners with cluster_certificate = true.
certificate_names = [
{{- range list $name (print $name "-peers") }}
  {{- $service := printf "%s.%s" . $.Release.Namespace }}
  "{{ . }}", "{{ $service }}", "{{ $service }}.svc", "{{ $service }}.svc.{{ $.Values.clusterDomain }}",
{{- end }}
]
{{- end }}
{{- if include "switchyard.certificates" . }}

[cluster.tls]
certfile = "${POD_NAME}.pem"
keyfile = "${POD_NAME}.key"
cacertfile = "ca.pem"
{{- end }}

[http]
listen = "0.0.0.0:7391"

{{ if and (.Values.s2s).enabled (.Values.s2s).existingSecret -}}
[s2s]
certfiles = ["s2s.pem"]
{{ .Values.s2s.extraConfig }}

[[listen.s2s]]
port = {{ .Values.s2s.containerPort }}

{{ end -}}
{{ with include "switchyard.tlsListener" . -}}
{{ . }}

{{ end -}}
[[listen.component]]
port = 8888
{{- if include "switchyard.sharedSecret" . }}
password_file = "components.secret"
{{- end }}
{{ .Values.components.extraConfig }}

{{ .Values.extraConfig }}
{{- include "switchyard.components" . }}
{{- end -}}
