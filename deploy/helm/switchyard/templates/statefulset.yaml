{{- $name := include "switchyard.name" . -}}
{{- $pod := include "switchyard.pod" . -}}
{{- if not .Values.skipUpgradeChecks -}}
{{- include "switchyard.checkInstall" . -}}
{{- include "switchyard.checkUpgrade" (dict "root" . "checksum" (sha256sum $pod)) -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "switchyard.metadata" . | nindent 2 }}
  annotations:
    # Tells the next upgrade whether it restarts the pods.
    switchyard/pod-template: {{ sha256sum $pod | quote }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ $name }}-peers
  # The first pod is not ready before the others run. Updates go one pod at a time all the same.
  podManagementPolicy: Parallel
  # DNS may give the old address of a pod for so long, and both others must reach it before the next one goes.
  minReadySeconds: 30
  selector:
    matchLabels:
      {{- include "switchyard.selector" . | nindent 6 }}
  template:
    {{- $pod | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.persistence.size }}
