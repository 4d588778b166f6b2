apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "switchyard.name" . }}
  {{- include "switchyard.metadata" . | nindent 2 }}
spec:
  # However many pods there are, any two of them may be two of three voters.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "switchyard.selector" . | nindent 6 }}
