# A node that rebuilds its data is not ready, so no other one can be evicted meanwhile.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "shoal.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "shoal.nodeLabels" . | nindent 6 }}
