apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "wukongim.name" . }}
  labels: {{- include "wukongim.labels" . | nindent 4 }}
data:
  wukongim.yaml: |
    {{- include "wukongim.config" . | nindent 4 }}
