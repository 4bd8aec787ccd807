{{- $env := include "wukongim.secretEnv" . | fromJson }}
{{- if .Values.existingSecret }}
{{- if $env }}
{{- fail "both existingSecret and secrets are set. Move the values of secrets to the existing Secret." }}
{{- end }}
{{- else }}
{{- if lt (len (get $env "WK_CLUSTER_SECRET")) 16 }}
{{- fail "secrets.clusterSecret needs at least 16 characters. Use `openssl rand -hex 32`, or set existingSecret." }}
{{- end }}
{{- if not $env.WK_MANAGERTOKEN }}
{{- fail "secrets.managerToken is not set. Use `openssl rand -hex 32`, or set existingSecret." }}
{{- end }}
{{- if and .Values.monitoring.serviceMonitor (not $env.WK_METRICSTOKEN) }}
{{- fail "monitoring.serviceMonitor needs secrets.metricsToken. Use `openssl rand -hex 32`." }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "wukongim.name" . }}
  labels: {{- include "wukongim.labels" . | nindent 4 }}
data:
  {{- range $variable, $value := $env }}
  {{ $variable }}: {{ b64enc $value | quote }}
  {{- end }}
{{- end }}
