{{/*
Refuses an upgrade that would cost a running cluster its quorum. Takes "root" and "checksum", that of the new pod
template. It reads the live objects, so "helm template" and "helm rollback" check nothing.
*/}}
{{- define "switchyard.checkUpgrade" -}}
{{- $root := .root -}}
{{- $name := include "switchyard.name" $root -}}
{{- $live := lookup "apps/v1" "StatefulSet" $root.Release.Namespace $name -}}
{{- if and $live (ne .checksum (dig "metadata" "annotations" "switchyard/pod-template" "" $live)) -}}

{{- with include "switchyard.missingSecrets" $root -}}
  {{- fail (printf "missing Secrets: %s. A restarted pod could not start. Create them first, or set skipUpgradeChecks=true" .) -}}
{{- end -}}

{{- /*
Kubernetes replaces pods from the highest number down, and waits for each. It does not look at the lower ones. So a pod
that is down does harm only below one that is ready, and an upgrade can still repair a stalled rollout.
*/ -}}
{{- $down := list -}}
{{- $after := include "switchyard.credentials" $root | splitList " " -}}
{{- range until (min $live.spec.replicas $root.Values.replicaCount | int) -}}
  {{- $pod := lookup "v1" "Pod" $root.Release.Namespace (printf "%s-%d" $name .) -}}
  {{- $ready := false -}}
  {{- range dig "status" "conditions" list $pod -}}
    {{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) -}}
      {{- $ready = true -}}
    {{- end -}}
  {{- end -}}
  {{- $before := dig "metadata" "annotations" "switchyard/credentials" "certificates" $pod | splitList " " -}}
  {{- $both := concat $before $after -}}
  {{- if not $ready -}}
    {{- $down = append $down (printf "%s-%d" $name .) -}}
  {{- else if $down -}}
    {{- fail (printf "not ready: %s. This upgrade would restart another pod and could lose the quorum. Retry when all pods are ready, or set skipUpgradeChecks=true" (join ", " $down)) -}}
  {{- else if and (gt (int $root.Values.replicaCount) 1) (eq (len $both) (len (uniq $both))) -}}
    {{- fail (printf "restarted pods would use %s, and could not reach %s, which uses %s. Keep cluster.auth and cluster.secretNames, or first roll out both credentials: cluster.auth=both, or two cluster.secretNames" (join " and " $after) $pod.metadata.name (join " and " $before)) -}}
  {{- end -}}
{{- end -}}

{{- end -}}
{{- end -}}

{{/* Refuses a new release on a Kubernetes that ignores minReadySeconds when it updates a Parallel StatefulSet. */}}
{{- define "switchyard.checkInstall" -}}
{{- $version := .Capabilities.KubeVersion.Version -}}
{{- if and .Release.IsInstall (semverCompare "<1.34-0" $version) -}}
{{- fail (printf "a new installation needs Kubernetes 1.34 or later: on %s, an update can lose the quorum. With helm template, pass your cluster's --kube-version, and for an existing release --is-upgrade or skipUpgradeChecks=true" $version) -}}
{{- end -}}
{{- end -}}

{{/* The Secrets that the values name and the namespace lacks, each with the missing key if it lacks only that. */}}
{{- define "switchyard.missingSecrets" -}}
{{- $wanted := list -}}
{{- if include "switchyard.sharedSecret" . -}}
  {{- $wanted = append $wanted (list .Values.components.existingSecret "password") -}}
{{- end -}}
{{- range include "switchyard.componentSecrets" . | splitList " " -}}
  {{- $wanted = append $wanted (list . "password") -}}
{{- end -}}
{{- range .Values.cluster.secretNames -}}
  {{- $wanted = append $wanted (list . "secret") -}}
{{- end -}}
{{- if include "switchyard.certificates" . -}}
  {{- $wanted = append $wanted (list .Values.cluster.existingSecret "ca.pem") -}}
{{- end -}}
{{- if (.Values.s2s).enabled -}}
  {{- $wanted = append $wanted (list .Values.s2s.existingSecret "tls.key") -}}
{{- end -}}
{{- $missing := list -}}
{{- range $wanted -}}
  {{- if first . -}}
    {{- $live := lookup "v1" "Secret" $.Release.Namespace (first .) -}}
    {{- if not $live -}}
      {{- $missing = append $missing (first .) -}}
    {{- else if not (dig "data" (last .) "" $live) -}}
      {{- $missing = append $missing (printf "%s (key %s)" (first .) (last .)) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- $missing | uniq | join ", " -}}
{{- end -}}
