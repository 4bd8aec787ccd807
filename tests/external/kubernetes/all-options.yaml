# Values that enable every optional part of the chart, in addition to values.yaml.
replicas: 5
image: {tag: "1.2", pullPolicy: Always, pullSecrets: [registry]}
secrets:
  metricsToken: metrics-token
  loginJwtSecret: login-secret-of-at-least-32-bytes
  jwtSecret: jwt-secret
  acceptedClusterSecret: the next cluster secret
  acceptedManagerToken: second-token
  acceptedJwtSecret: next-jwt-secret
  env: {WK_WEBHOOK_SECRET: webhook-secret}
config:
  limits: {bytesPerUser: 16777216}
  search.on: true
settingsRevision: 1000000
advertise: {tcpAddr: "im.example.com:5100", wsAddr: "ws://im.example.com", wssAddr: "wss://$(POD_NAME).example.com"}
clientService: {type: LoadBalancer, annotations: {example.com/a: b}, perPod: true, clientApi: true}
apiService: {type: NodePort, annotations: {example.com/a: b}}
clusterTls: {secretName: nodes, allowPlaintext: true}
antiAffinity: preferred
zoneSpread: DoNotSchedule
nodeSelector: {example.com/pool: chat}
tolerations: [{key: example.com/pool, operator: Exists}]
priorityClassName: high
monitoring: {serviceMonitor: true, alerts: true, labels: {release: prometheus}}
clusterDomain: example.internal
listenHost: "[::]"
podAnnotations: {example.com/a: b}
podLabels: {example.com/a: b}
extraEnv: [{name: TZ, value: UTC}]
extraVolumes: [{name: plugins, emptyDir: {}}]
extraVolumeMounts: [{name: plugins, mountPath: /plugins}]
