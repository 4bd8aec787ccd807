{{- $name := include "wukongim.name" . }}
{{- $host := printf "$(POD_NAME).%s" (include "wukongim.domain" .) }}
{{- $listen := .Values.listenHost }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "wukongim.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # No pod is ready before the others run, so the pods cannot start one after the other.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "wukongim.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "wukongim.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        # A change of the settings or secrets changes this value, which restarts the pods one at a time.
        {{- $settings := print (include "wukongim.config" .) (include "wukongim.secretEnv" .) }}
        checksum/settings: {{ sha256sum $settings | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      # The variables of a Service whose name starts with "wk-" would look like settings.
      enableServiceLinks: false
      # The preStop hook can exceed stopWaitSeconds by 26 s, and the server needs up to 11 s after its drain.
      terminationGracePeriodSeconds: {{ add .Values.stopWaitSeconds .Values.drainSeconds 45 }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- $pods := dict "matchLabels" (include "wukongim.selector" . | fromYaml) }}
      {{- $sameHost := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $pods }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $sameHost }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ toJson $sameHost }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zoneSpread }}
          labelSelector: {{ toJson $pods }}
      containers:
        - name: wukongim
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [wukongim, run]
          # All settings are variables instead of flags, so that they also apply to `kubectl exec ... wukongim`.
          envFrom:
            - secretRef: {name: {{ include "wukongim.secretName" . | quote }}}
          env:
            # The container does not start if the Secret lacks this key. The HTTP API would otherwise be open.
            - name: WK_MANAGERTOKEN
              valueFrom: {secretKeyRef: {name: {{ include "wukongim.secretName" . | quote }}, key: WK_MANAGERTOKEN}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_INDEX
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            # Empty, which means no zone, unless Kubernetes copies this label from the Kubernetes node to the pod.
            - name: WK_CLUSTER_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # The index has one digit, so the ID is 1000 plus the index.
            - {name: WK_CLUSTER_NODEID, value: "100$(POD_INDEX)"}
            - {name: WK_CLUSTER_INITNODES, value: {{ include "wukongim.initNodes" . | quote }}}
            {{- if eq (int .Values.replicas) 1 }}
            # The only pod has no other node to ask whether its cluster exists.
            - {name: WK_CLUSTER_AUTOINIT, value: "true"}
            {{- end }}
            - {name: WK_CLUSTER_SERVERADDR, value: "{{ $host }}:11110"}
            - {name: WK_DRAINTIME, value: "{{ int .Values.drainSeconds }}s"}
            - {name: WK_CONFIG, value: /etc/wukongim/wukongim.yaml}
            - {name: WK_ROOTDIR, value: /root/wukongim}
            - {name: WK_ADDR, value: "{{ $listen }}:5100"}
            - {name: WK_WSADDR, value: "{{ $listen }}:5200"}
            - {name: WK_HTTPADDR, value: "{{ $listen }}:5001"}
            {{- if include "wukongim.clientApi" . }}
            - {name: WK_CLIENTAPI_ADDR, value: "{{ $listen }}:5400"}
            {{- end }}
            - {name: WK_CLUSTER_ADDR, value: "{{ $listen }}:11110"}
            - {name: WK_EXTERNAL_IP, value: "{{ $host }}"}
            - {name: WK_INTRANET_TCPADDR, value: "{{ $host }}:5100"}
            {{- range $key, $address := .Values.advertise }}
            {{- if $address }}
            - {name: WK_EXTERNAL_{{ upper $key }}, value: {{ quote $address }}}
            {{- end }}
            {{- end }}
            {{- if .Values.clusterTls.secretName }}
            - {name: WK_CLUSTER_CERTFILE, value: /etc/wukongim-tls/tls.crt}
            - {name: WK_CLUSTER_KEYFILE, value: /etc/wukongim-tls/tls.key}
            - {name: WK_CLUSTER_CAFILE, value: /etc/wukongim-tls/ca.crt}
            {{- end }}
            {{- if .Values.clusterTls.allowPlaintext }}
            - {name: WK_CLUSTER_ALLOWPLAINTEXT, value: "true"}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: tcp, containerPort: 5100}
            - {name: ws, containerPort: 5200}
            - {name: api, containerPort: 5001}
            - {name: peer, containerPort: 11110}
            {{- if include "wukongim.clientApi" . }}
            - {name: client-api, containerPort: 5400}
            {{- end }}
          readinessProbe:
            httpGet: {path: /readyz, port: api}
            periodSeconds: 2
            timeoutSeconds: 2
          # A node responds while it waits for the cluster, but not while it then opens its database. A startup probe
          # would end before that step, so this probe allows five minutes.
          livenessProbe:
            httpGet: {path: /healthz, port: api}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 30
            terminationGracePeriodSeconds: 30
          {{- if gt (int .Values.replicas) 1 }}
          # A pod is ready before it has caught up, and a rollout ignores unready pods that it has not reached yet. The
          # hook therefore keeps the server running while `can-stop` exits with 3, which means that the node is needed.
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    deadline=$(($(date +%s) + {{ .Values.stopWaitSeconds }}))
                    # Give the load balancers time to stop sending new connections.
                    sleep 5
                    until wukongim cluster can-stop "$WK_CLUSTER_NODEID" --http 127.0.0.1:5001; do
                      [ $? = 3 ] && [ "$(date +%s)" -lt "$deadline" ] || break
                      sleep 1
                    done
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          # If the server exits with an error, `kubectl describe pod` shows the cause.
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /root/wukongim}
            - {name: config, mountPath: /etc/wukongim, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.clusterTls.secretName }}
            - {name: cluster-tls, mountPath: /etc/wukongim-tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        - {name: tmp, emptyDir: {}}
        {{- with .Values.clusterTls.secretName }}
        - {name: cluster-tls, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  # Kubernetes rejects an upgrade that changes this list, so it must not contain a version. It keeps the claims when the
  # set is scaled down or deleted.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size | quote }}
