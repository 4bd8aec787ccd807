{{- $name := include "wukongim.name" . -}}
# Gives each pod its DNS name. The nodes must reach each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels:
    {{- include "wukongim.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "wukongim.selector" . | nindent 4 }}
  ports:
    - {name: peer, port: 11110, targetPort: peer}
    - {name: api, port: 5001, targetPort: api}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-api
  labels: {{- include "wukongim.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.apiService.annotations | nindent 4 }}
spec:
  type: {{ .Values.apiService.type }}
  selector: {{- include "wukongim.selector" . | nindent 4 }}
  ports:
    - {name: api, port: 5001, targetPort: api}
{{- $clientServices := list $name }}
{{- if .Values.clientService.perPod }}
{{- range until (int .Values.replicas) }}
{{- $clientServices = append $clientServices (printf "%s-%d" $name .) }}
{{- end }}
{{- end }}
{{- range $service := $clientServices }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $service }}
  labels: {{- include "wukongim.labels" $ | nindent 4 }}
  annotations: {{- toYaml $.Values.clientService.annotations | nindent 4 }}
spec:
  type: {{ $.Values.clientService.type }}
  {{- if ne $.Values.clientService.type "ClusterIP" }}
  externalTrafficPolicy: {{ $.Values.clientService.externalTrafficPolicy }}
  {{- end }}
  selector:
    {{- include "wukongim.selector" $ | nindent 4 }}
    {{- if ne $service $name }}
    statefulset.kubernetes.io/pod-name: {{ $service }}
    {{- end }}
  ports:
    - {name: tcp, port: 5100, targetPort: tcp}
    - {name: ws, port: 5200, targetPort: ws}
    {{- if include "wukongim.clientApi" $ }}
    - {name: client-api, port: 5400, targetPort: client-api}
    {{- end }}
{{- end }}
