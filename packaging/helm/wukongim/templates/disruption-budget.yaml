apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "wukongim.name" . }}
  labels: {{- include "wukongim.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "wukongim.selector" . | nindent 6 }}
