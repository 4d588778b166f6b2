{{/* A Kubernetes quantity, such as 256Mi, 1.5G or 1e9, in bytes. */}}
{{- define "switchyard.bytes" -}}
{{- $text := toString . -}}
{{- $number := regexFind `^\+?[0-9.]+([eE][-+]?[0-9]+)?` $text -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- $unit := get $units (trimPrefix $number $text) -}}
{{- if not (and $number $unit) -}}
{{- fail (printf "%s is not an amount of memory, such as 256Mi" $text) -}}
{{- end -}}
{{- mulf $number $unit | int64 -}}
{{- end -}}

{{/*
The line for one queue budget, or nothing if the extra TOML already has its key. A budget without a value is a
share of the pod's memory, up to the program's default. A node can queue the outbox budget twice, so an eighth for
outboxes and a quarter for waiting stanzas leave half of the memory for everything else.
*/}}
{{- define "switchyard.budget" -}}
{{- $memory := ((.root.Values.resources).limits).memory | default ((.root.Values.resources).requests).memory -}}
{{- $bytes := include "switchyard.bytes" (.value | default 0) | int64 -}}
{{- if regexMatch (printf `(?m)^[ \t]*["']?%s["']?[ \t]*=` .key) .toml -}}
  {{- if $bytes -}}
  {{- fail (printf "%s is set twice: remove %s, or the key in extraConfig" .key .name) -}}
  {{- end -}}
{{- else if $bytes -}}
  {{- if lt $bytes (int64 .least) -}}
  {{- fail (printf "%s must be at least %d bytes" .name .least) -}}
  {{- end -}}
  {{- printf "%s = %d" .key $bytes -}}
{{- else if $memory -}}
  {{- printf "%s = %d" .key (div (include "switchyard.bytes" $memory) .share | min 268435456 | max .least) -}}
{{- end -}}
{{- end -}}

{{/* Adds the budgets to a configuration. TOML allows each section once, and extraConfig may have [waiting]. */}}
{{- define "switchyard.withBudgets" -}}
{{- $toml := .toml -}}
{{- $outbox := dict "key" "max_outbox_bytes" "name" "node.maxOutboxBytes" "value" (.root.Values.node).maxOutboxBytes "share" 8 "least" 4194304 -}}
{{- with include "switchyard.budget" (merge $outbox .) -}}
  {{- $toml = regexReplaceAll `(?m)^\[node\]$` $toml (print "${0}\n" .) -}}
{{- end -}}
{{- $waiting := dict "key" "max_bytes" "name" "waiting.maxBytes" "value" (.root.Values.waiting).maxBytes "share" 4 "least" 1048576 -}}
{{- with include "switchyard.budget" (merge $waiting .) -}}
  {{- $header := `(?m)^[ \t]*\[[ \t]*["']?waiting["']?[ \t]*\].*$` -}}
  {{- if not (regexMatch $header $toml) -}}
    {{- $toml = print (trim $toml) "\n\n[waiting]" -}}
  {{- end -}}
  {{- $toml = regexReplaceAll $header $toml (print "${0}\n" .) -}}
{{- end -}}
{{- $toml -}}
{{- end -}}
