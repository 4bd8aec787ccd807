# See docs/operations/kubernetes.md.

# Number of pods: 1, or 3 to 7. Pod N is node 1000 + N. Run `wukongim cluster remove` before you lower this number.
# 0 stops the cluster and keeps its volumes.
replicas: 3

image:
  # Required. Build the image with `make dist`, and push it to your registry.
  repository: ""
  # The default is the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of the Secrets with the credentials for the registry.
  pullSecrets: []

# The secrets of the server. The chart never generates one. Generate each with `openssl rand -hex 32`.
secrets:
  # Required. The nodes authenticate each other with this secret. Use a different one for each cluster.
  clusterSecret: ""
  # Required. Your backend sends this token to the HTTP API.
  managerToken: ""
  # Allows only /metrics. Required for the ServiceMonitor.
  metricsToken: ""
  # Verifies the JWTs with which users log in (docs/guide/jwt.md). To accept two secrets, separate them with a space.
  loginJwtSecret: ""
  # Signs console sessions. The default is derived from clusterSecret.
  jwtSecret: ""
  # Second values that the nodes also accept. Set them only while you replace a secret.
  acceptedClusterSecret: ""
  acceptedManagerToken: ""
  acceptedJwtSecret: ""
  # Other secret settings by their environment variables, such as WK_WEBHOOK_SECRET or WK_AUTH_USERS.
  env: {}

# Name of your own Secret, to use instead of `secrets`. Its keys are environment variables of the server. It must have
# WK_CLUSTER_SECRET and WK_MANAGERTOKEN, and for the ServiceMonitor also WK_METRICSTOKEN.
existingSecret: ""

# The configuration file of the server (docs/reference/configuration.md). Write a key that ends in `on` with dots, as in
# `search.on: true`, because Helm reads a bare `on` as `true`.
config:
  tokenAuthOn: true
  # Treat users as untrusted (docs/reference/permissions.md), unless the cluster was created with other rules. To
  # choose, set access.strict.
  access.strictByDefault: true
  # Enable every chat feature that needs no other service. This implies clientService.clientApi.
  messenger: false
  # Keep this equal to the CPU request. Without it, the server would start a shard for each CPU of the host.
  shards: 2

# Raise this number in the upgrade that changes a shared setting, managerToken or clusterSecret.
settingsRevision: 0

# The addresses that GET /route returns to clients. $(POD_NAME) stands for the name of the pod. The default for
# tcpAddr and wsAddr is the DNS name of the pod, which only clients inside Kubernetes can use.
advertise:
  # For example, im.example.com:5100.
  tcpAddr: ""
  # For example, ws://im.example.com:5200.
  wsAddr: ""
  # For example, wss://$(POD_NAME).example.com. Your load balancer or ingress must terminate TLS.
  wssAddr: ""

# The Service for TCP and WebSocket clients.
clientService:
  type: ClusterIP
  # Applies to the types LoadBalancer and NodePort. Local preserves the addresses of the clients.
  externalTrafficPolicy: Local
  annotations: {}
  # Also create one such Service for each pod, with the name of the pod.
  perPod: false
  # Also serve the client API (docs/guide/client-api.md), on port 5400.
  clientApi: false

# The Service of the HTTP API, for your backend.
apiService:
  type: ClusterIP
  annotations: {}

# TLS between the nodes.
clusterTls:
  # Name of a Secret with tls.crt, tls.key and ca.crt. Empty disables TLS.
  secretName: ""
  # Set this only while you enable or disable TLS in a running cluster.
  allowPlaintext: false

# The volume of each pod. Kubernetes rejects an upgrade that changes these values.
persistence:
  size: 20Gi
  # Empty selects the default class.
  storageClass: ""

resources:
  requests: {cpu: 2, memory: 2Gi}
  limits: {memory: 4Gi}

# required: at most one pod on each Kubernetes node. preferred: pods share a node if there are too few nodes.
antiAffinity: required
# What the scheduler does with a pod that would make the zones uneven: ScheduleAnyway or DoNotSchedule.
zoneSpread: ScheduleAnyway
nodeSelector: {}
tolerations: []
priorityClassName: ""

# Maximum time for which a terminating pod keeps serving while the cluster would lose a majority without it.
stopWaitSeconds: 120
# Time over which the pod then closes its client connections: the setting drainTime. At most 1800. 0 disables the drain.
drainSeconds: 30

monitoring:
  # Create a ServiceMonitor and a PrometheusRule with the alerts. Both need the Prometheus Operator.
  serviceMonitor: false
  alerts: false
  interval: 15s
  # Labels by which your Prometheus selects these two objects.
  labels: {}

# The DNS domain of Kubernetes. It is part of the addresses of the nodes.
clusterDomain: cluster.local
# The address on which all ports listen. Use "[::]" for IPv6.
listenHost: 0.0.0.0

# The defaults satisfy the Pod Security Standard "restricted". 5100 is the user wukongim of the image.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 5100
  runAsGroup: 5100
  fsGroup: 5100
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

podAnnotations: {}
podLabels: {}
# Additions to the pod, in the syntax of Kubernetes. Use them for plugins or CA certificates, for example.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
