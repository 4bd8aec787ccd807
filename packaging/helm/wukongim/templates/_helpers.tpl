{{/*
The name of the StatefulSet, and the prefix of all other names. The names of a release are part of the addresses of its
nodes and of the names of its volumes, so this rule must never change.
*/}}
{{- define "wukongim.name" -}}
{{- $name := contains "wukongim" .Release.Name | ternary .Release.Name (printf "%s-wukongim" .Release.Name) -}}
{{- /* Kubernetes accepts a longer name, but then cannot create the pods, whose revision label would be too long. */ -}}
{{- if gt (len $name) 52 -}}
{{- fail (printf "the name %s is longer than 52 characters. Choose a shorter release name." $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* The labels that select the pods. Kubernetes rejects an upgrade that changes them. */}}
{{- define "wukongim.selector" -}}
app.kubernetes.io/name: wukongim
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels of all objects except the pods and their volume claims. */}}
{{- define "wukongim.labels" -}}
{{ include "wukongim.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "wukongim.domain" -}}
{{ include "wukongim.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/*
The node list: the first three pods. They bootstrap the cluster, and later pods join through them. The list is the same
for 3 to 7 pods, so scaling restarts no pod. A bootstrap needs an empty volume on every listed pod, so pod 0 cannot
bootstrap a second cluster after it has lost its volume.
*/}}
{{- define "wukongim.initNodes" -}}
{{- $entries := list -}}
{{- range $index := until (min 3 .Values.replicas | int) -}}
{{- $host := printf "%s-%d.%s" (include "wukongim.name" $) $index (include "wukongim.domain" $) -}}
{{- $entries = append $entries (printf "%d@%s:11110" (add 1000 $index) $host) -}}
{{- end -}}
{{- join " " $entries -}}
{{- end }}

{{/* Not empty if the pods serve the client API. Without it, no app could reach the features of the messenger. */}}
{{- define "wukongim.clientApi" -}}
{{ if or .Values.clientService.clientApi (get (.Values.config | default dict) "messenger") }}true{{ end }}
{{- end }}

{{/* The name of the Secret that the pods use. */}}
{{- define "wukongim.secretName" -}}
{{ .Values.existingSecret | default (include "wukongim.name" .) }}
{{- end }}

{{/* The values of `secrets` that are set, as JSON, by their environment variables. */}}
{{- define "wukongim.secretEnv" -}}
{{- $env := deepCopy (.Values.secrets.env | default dict) -}}
{{- $keys := dict
  "WK_CLUSTER_SECRET" "clusterSecret"
  "WK_CLUSTER_ACCEPTEDSECRET" "acceptedClusterSecret"
  "WK_MANAGERTOKEN" "managerToken"
  "WK_ACCEPTEDMANAGERTOKEN" "acceptedManagerToken"
  "WK_LOGINJWT_SECRET" "loginJwtSecret"
  "WK_JWT_SECRET" "jwtSecret"
  "WK_JWT_ACCEPTEDSECRET" "acceptedJwtSecret"
  "WK_METRICSTOKEN" "metricsToken" -}}
{{- range $variable, $key := $keys -}}
{{- with get $.Values.secrets $key -}}
{{- $_ := set $env $variable . -}}
{{- end -}}
{{- end -}}
{{- toJson $env -}}
{{- end }}

{{/*
The configuration file. The revision is in the file and not in the pod template, so a container that restarts before the
rollout reaches its pod gets the new settings together with their revision.
*/}}
{{- define "wukongim.config" -}}
{{- $config := deepCopy (.Values.config | default dict) -}}
{{- range $section, $keys := $config -}}
{{- if and (kindIs "map" $keys) (hasKey $keys "true") -}}
{{- fail (printf "config.%s has the key `on`, which Helm reads as `true`. Write `%s.on` instead." $section $section) -}}
{{- end -}}
{{- end -}}
{{- if hasKey $config "drainTime" -}}
{{- fail "config.drainTime would not change the pod's grace period. Set drainSeconds instead." -}}
{{- end -}}
{{- set $config "cluster.settingsRevision" (int64 .Values.settingsRevision) | toYaml -}}
{{- end }}
