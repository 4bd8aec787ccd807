# Sample configuration. It lists every supported key. All keys are optional: the server also runs without a file.
#
#     wukongim run --config wukongim.yaml       Start with this file. Without --config, ./wukongim.yaml is read.
#     wukongim config --check wukongim.yaml     Validate a file.
#     wukongim config                           Print the effective configuration and the source of each value.
#
# A "#" that is not followed by a space marks a commented-out setting. Its value is the default or an example.
# Remove the "#" to use the setting.
#
# Precedence:  Flags override environment variables, and environment variables override this file.
# Variables:   The variable for a key is WK_ plus the key in uppercase, with "_" for each dot. For example,
#              external.tcpAddr becomes WK_EXTERNAL_TCPADDR. Keys in this file are case-insensitive.
# Reloading:   SIGHUP reloads log, logger.level and the limits section. All other keys require a restart.
# Durations:   A number with a unit, such as 500ms, 10s, 2h45m or 1d.
# Sizes:       A number of bytes, optionally with KiB, MiB or GiB, such as 512MiB.
# Upstream:    "Upstream" means upstream WuKongIM, with which this server is compatible.

# ---- General ----

# Directory for all data. Default: rootDir/data if rootDir is set, otherwise ./wukongim-data.
dataDir: ./wukongim-data
# Base directory, as in upstream. If dataDir is not set, data is stored in rootDir/data. Default: not set.
#rootDir: /var/lib/wukongim

# Number of shards, from 1 to 16. A shard is a thread that serves a part of the users and channels.
# Default: one per CPU, or one fewer on a host with fewer than 4 CPUs.
#shards: 4

# Log level (error, warn, info, debug or trace), optionally per module, such as info,wukong_http=debug.
# Default: the level given by logger.level.
#log: info
logger:
  # Log level in upstream's numbering: 0 and 2 info, 1 debug, 3 warn, 4 error. Used if log is not set. Default: 0.
  #level: 0

# ---- Listen addresses ----

# Listen address for TCP clients. Default: 0.0.0.0:5100.
addr: tcp://0.0.0.0:5100
# Listen address for WebSocket clients. Default: 0.0.0.0:5200.
wsAddr: ws://0.0.0.0:5200
# Listen address of the HTTP API for your backend. Without managerToken, anyone who can reach the API has full access.
# In that case, expose it to other hosts only behind a firewall.
# Default: 127.0.0.1:5001, or 0.0.0.0:5001 if managerToken is set.
#httpAddr: 127.0.0.1:5001

# ---- Advertised addresses ----

# The addresses that GET /route returns to clients. The server prints them at startup.
external:
  # IP address or host name at which clients reach this node. Default: the LAN address of this host.
  #ip: im.example.com
  # Address for TCP clients. Default: external.ip and the port of addr.
  #tcpAddr: im.example.com:5100
  # URL for WebSocket clients. Default: external.ip and the port of wsAddr.
  #wsAddr: ws://im.example.com:5200
  # URL for WebSocket clients over TLS. Default: external.ip and the port of wssAddr, if wssAddr is set.
  #wssAddr: wss://im.example.com:443
  # URL at which the chat page calls the HTTP API. Default: the host of the chat page and the port of httpAddr.
  #apiUrl: https://im.example.com/api
  # URL at which browsers open the console behind a proxy. The console accepts requests from this origin. Default: none.
  #managerAddr: https://im.example.com:8443
intranet:
  # TCP address that GET /route?intranet=1 returns. Default: not set.
  #tcpAddr: 10.0.0.1:5100

# ---- TLS (docs/operations/tls.md) ----

# Listen address for WebSocket clients over TLS. Default: disabled.
#wssAddr: wss://0.0.0.0:5210
# The certificate for wssAddr, tls.tcpAddr and tls.https. The server reloads the files when they change.
wssConfig:
  # PEM file with the certificate chain. Default: not set.
  #certFile: /etc/wukongim/fullchain.pem
  # PEM file with the private key. Default: not set.
  #keyFile: /etc/wukongim/privkey.pem
tls:
  # Listen address for TCP clients over TLS. Default: disabled.
  #tcpAddr: 0.0.0.0:5110
  # HTTP ports that use HTTPS: api (the HTTP API), manager (the console) and demo (the chat page). Default: none.
  #https: [api, manager, demo]

# ---- Access control (docs/operations/security.md) ----

# If true, a device can log in only with a token that was registered with POST /user/token. If false, any client can
# log in as any user. Default: false.
tokenAuthOn: false
# Secret that HTTP API requests must send, as `Authorization: Bearer SECRET` or in the `token` header. It is also the
# login token of managerUID. Prefer the environment variable WK_MANAGERTOKEN to this file. Default: not set.
#managerToken: change-me
# Secret that allows only /metrics, so that a monitoring system does not need managerToken. Default: not set.
#metricsToken: change-me-too
# The uid that can log in only with managerToken. Default: ____manager.
#managerUID: ____manager

# Origins of web pages that may call the HTTP API when managerToken is not set. Other cross-origin requests are
# rejected. If any origin is listed, pages from other origins also cannot open a WebSocket. Default: none.
#allowedOrigins: [https://chat.example.com]
# Additional host names under which the HTTP API may be called when managerToken is not set. IP addresses, names without
# a dot and the names in the external section are always allowed. Other names are rejected, because an attacker could
# own them. Default: none.
#allowedHosts: [im.example.com]
# Subnets of proxies that are trusted to report a client's IP address, in X-Forwarded-For or with the PROXY protocol.
# Default: this host and private networks.
#trustedProxies: [10.0.0.0/8]

# ---- Limits ----

limits:
  # The next three limits apply to each IPv4 address or IPv6 /64. The defaults allow for internet providers and proxies
  # with thousands of users behind one address. Lower them if clients connect directly. 0 means unlimited.

  # Maximum number of new connections per second from one address. Default: 10000.
  #connectsPerAddress: 10000
  # Maximum number of new connections from one address in a single burst. Default: 20000.
  #connectBurstPerAddress: 20000
  # Maximum number of unauthenticated connections from one address. At the limit, the server closes the oldest one to
  # accept a new one. Default: 10000.
  #unauthenticatedPerAddress: 10000

  # The next three limits are sustained rates for each user, summed over the user's connections. A burst of five times
  # the value is allowed. Above a limit, the server rejects nothing, but reads the user's connections more slowly.
  # The HTTP API and system accounts are exempt. 0 means unlimited.

  # Messages per second. A group message counts as one additional message for every 16 online recipients. Default: 2000.
  #messagesPerUser: 2000
  # Payload bytes per second. Default: 8MiB.
  #bytesPerUser: 8MiB
  # New chats per second. A new chat is a channel in which the user sends the first message. Default: 100.
  #newChatsPerUser: 100

  # Maximum total size of all client output buffers. Above it, the client with the largest buffer is disconnected.
  # That client syncs the missed messages later. Default: 256MiB.
  #maxOutputBuffer: 256MiB

# ---- Messaging ----

# If true, users can send to each other without being on an allow list. If false, the sender must be on the recipient's
# allow list. Default: true.
whitelistOffOfPerson: true
# If true, a request with a login_uid returns or deletes a channel's messages only if that user is a member. If false,
# your backend must check this. Default: true.
#membershipCheck: true
# If true, POST /message/sync always returns an empty result. Default: false.
#disableCMDMessageSync: false

search:
  # If true, the server indexes all messages, so that your backend can search a user's messages (docs/guide/search.md).
  # Default: false.
  #on: false

# ---- Storage and retention ----

storage:
  # Minimum free space on the disk of dataDir. Below it, the server rejects messages and other writes until space is
  # available again. Reads still work. Default: 512MiB.
  #reserve: 512MiB

# The retention rules themselves are set through the HTTP API (docs/operations/retention.md).
retention:
  # Interval between the passes that enforce the retention rules. Default: 1h.
  #interval: 1h
  # Time for which a deleted message stays on disk, hidden from readers. Default: 5m.
  #pruneDelay: 5m

# ---- Hooks (docs/guide/hooks.md) ----

# The webhook notifies your backend of new messages (msg.notify), offline recipients (msg.offline) and online status
# changes (user.onlinestatus).
webhook:
  # URL that receives the events. Default: not set.
  #httpAddr: http://127.0.0.1:8080/webhook
  # gRPC address that receives the events. It overrides httpAddr. Add the prefix https:// for TLS. Default: not set.
  #grpcAddr: 127.0.0.1:6979
  # Events to send. Default: msg.notify, msg.offline and user.onlinestatus.
  #focusEvents: [msg.notify, msg.offline, user.onlinestatus]

  # The next two keys also apply to the calls of agent.webhook, beforeSend, tokenCheck and datasource.

  # Secret that lets your backend authenticate calls from this server. Prefer the environment variable WK_WEBHOOK_SECRET
  # to this file. Default: not set.
  #secret: change-me
  # PEM file with the CA certificates to trust instead of the system's. Default: the system's CA certificates.
  #caFile: /etc/wukongim/ca.pem

  # Time to collect messages for one msg.notify call. Values above 1s are reduced to 1s. Default: 500ms.
  #msgNotifyEventPushInterval: 500ms
  # Maximum number of messages in one msg.notify call, from 1 to 5000. Default: 100.
  #msgNotifyEventCountPerPush: 100

  # Timeout of one call. Default: 10s.
  #timeout: 10s
  # Maximum delay between retries of a failed call. Default: 10s.
  #maxBackoff: 10s
  # Age at which an event that still fails becomes a dead letter. A dead letter is stored until an operator retries or
  # drops it. Default: 1d.
  #maxRetryAge: 1d

  # If true, command messages (sync_once) are omitted from msg.notify and msg.offline. Default: false.
  #skipCommands: false
  # Commands that are sent despite skipCommands, matched by the `cmd` field of the payload.
  # Default: room.invoke and rtc.p2p.invoke, which are call invitations.
  #keepCommands: [room.invoke, rtc.p2p.invoke]
  # If true, msg.offline omits users who have any connection. If false, it lists every recipient who has no master
  # device online. Default: false.
  #anyConnectionIsOnline: false
  # If true, msg.offline includes the online devices of each listed recipient. Default: false.
  #onlineDevices: false
  # If true, the server sends a msg.stream event with the full text when a stream ends. Default: false.
  #streamEvent: false

# Maximum number of concurrent webhook calls per event type. msg.notify never uses more than 4 per shard.
# Default: 16 per shard.
#eventPoolSize: 64

channel:
  # The recipient list of msg.offline is compressed if it has more entries than this. 0 disables compression.
  # Default: 0.
  #subscriberCompressOfCount: 0

agent:
  webhook:
    # URL that receives msg.notify for agent channels (type 11), instead of the main webhook. Default: not set.
    #httpAddr: http://127.0.0.1:8080/agents

# The before-send check asks your backend to allow or reject each client message before the server accepts it.
beforeSend:
  # URL of the check. Default: not set.
  #httpAddr: http://127.0.0.1:8080/webhook
  # gRPC address of the check. It overrides httpAddr. Default: not set.
  #grpcAddr: 127.0.0.1:6979
  # Timeout of one check, at most 5s. Default: 1s.
  #timeout: 1s
  # Channel types whose messages are checked. Default: all types.
  #channelTypes: [1, 2]
  # If true, a message is accepted when the check gets no response. If false, it is rejected. Default: false.
  #failOpen: false
  # Channel types in which a message is accepted when the check gets no response. In all other types, it is rejected.
  # Default: not set, so failOpen applies to all types.
  #failOpenChannelTypes: [1]

# The token check asks your backend to verify the token at each login. Setting an address enables tokenAuthOn, and
# stored tokens are then not used.
tokenCheck:
  # URL of the check. Default: not set.
  #httpAddr: http://127.0.0.1:8080/webhook
  # gRPC address of the check. It overrides httpAddr. Default: not set.
  #grpcAddr: 127.0.0.1:6979
  # Timeout of one check, at most 5s. Without a response, the login is rejected. Default: 3s.
  #timeout: 3s

datasource:
  # URL from which the server fetches your backend's list of system accounts. Default: not set.
  #addr: http://127.0.0.1:8080/datasource
  # Interval between fetches. Default: 1m.
  #interval: 1m

# ---- Plugins (docs/guide/plugins.md) ----

plugin:
  # Plugin directory. The server runs every executable *.wkp file in it.
  # Default: rootDir/plugins if rootDir is set, otherwise dataDir/plugins.
  #dir: ./wukongim-data/plugins
  # Time limit for a plugin to check one message. Values above 4.5s are reduced to 4.5s. Default: 1s.
  #timeout: 1s

  # By default, if a plugin hangs or crashes, the message that it was checking is rejected. Other messages are accepted
  # unchecked until the plugin is available again. The next two keys change this for the listed plugin numbers (IDs).

  # Plugins that must check every client message. Messages are rejected while one of them is unavailable. Default: none.
  #failClosed: [wk.plugin.filter]
  # Plugins whose failure rejects no message, not even the one that was being checked. Default: none.
  #failOpen: [wk.plugin.statistics]

  # Unix socket for plugins. Set it only for plugins that you start manually. The path must not contain uppercase
  # letters. Default: a private socket, only for the plugins in plugin.dir.
  #socketPath: /run/wukongim/plugins.sock

# ---- Chat page (docs/guide/chat-page.md) ----

demo:
  # If true, the server serves the chat page, a web client for trying the server. Default: true.
  #on: true
  # Listen address of the chat page. Default: 127.0.0.1:5172. If the default address is in use, the server starts
  # without the chat page.
  #addr: 127.0.0.1:5172

# ---- Web console (docs/operations/console.md) ----

# If neither auth.users nor managerToken is set, the console needs no login from this host and rejects all other hosts.
manager:
  # If true, the server serves the console. Default: true.
  #on: true
  # Listen address of the console. Default: 127.0.0.1:5300, if that port is free.
  #addr: 127.0.0.1:5300
auth:
  # Console accounts: name:password:* for full access, or name:password:[*:r] for read-only access. Instead of *,
  # a list can name the resources cluster, channels, users, messages, hooks and plugins. Default: none.
  #users: ["ann:change-me:*", "bob:change-me-too:[*:r]"]
jwt:
  # Secret that signs console sessions. In a cluster, use the same value on all nodes.
  # Default: derived from cluster.secret, or on a standalone node generated at the first start.
  #secret: change-me
  # Lifetime of a console session. Default: 12h.
  #expire: 12h
  # Value of the `iss` claim in console session tokens. Default: wukongim.
  #issuer: wukongim

# ---- Monitoring (docs/operations/monitoring.md) ----

timeline:
  # Memory for the timeline, at most 1GiB. The timeline records the recent processing steps of each message and
  # connection, and GET /timeline returns them. 0 disables the timeline. Default: 32MiB.
  #size: 32MiB

history:
  # Sampling interval of the built-in metrics history, in whole seconds from 1s to 300s. The history keeps 8,640
  # samples. Changing the interval starts a new history. Default: 10s.
  #interval: 10s

# Tracing exports the timeline steps of selected messages as spans. By default, no message is traced.
trace:
  # Messages whose client_msg_no starts with one of these prefixes are traced. Default: none.
  #follow: [debug-]
  # With the value N, one in N messages is traced. 0 disables sampling. Default: 0.
  #sample: 0
  # OTLP/HTTP endpoint of an OpenTelemetry collector. Default: not set, so spans are written to the log.
  #endpoint: http://collector:4318/v1/traces
  # Service name that is reported to the collector. Default: wukongim.
  #serviceName: wukongim

# ---- Cluster (docs/operations/cluster.md) ----

cluster:
  # ID of this node, from 1 to 1023. It is part of every message ID and cannot change after the first start.
  # Default: 1001.
  nodeId: 1001
  # Cluster ID of 32 hexadecimal digits. It cannot change after the first start.
  # Default: generated by the node that bootstraps the cluster.
  #id: 0123456789abcdef0123456789abcdef
  # Listen address for other nodes. Default: 0.0.0.0:11110.
  #addr: tcp://0.0.0.0:11110
  # Address at which other nodes reach this node.
  # Default: this node's entry in initNodes, or the LAN address of this host and the port of cluster.addr.
  #serverAddr: 10.0.0.1:11110
  # Shared secret with which the nodes authenticate each other, at least 16 characters. A cluster requires it.
  # Default: not set.
  #secret: at-least-sixteen-characters

  # Bootstrap a cluster in one of two ways. With neither, the node runs standalone.
  #   1. Set the same initNodes on all nodes.
  #   2. Set nodes on one node, and set seed on each of the other nodes.

  # All nodes of the cluster, as ID@HOST or ID@HOST:PORT. Default: none.
  #initNodes: [1001@10.0.0.1, 1002@10.0.0.2, 1003@10.0.0.3]
  # Number of nodes in the cluster that this node bootstraps, including this node, such as 3.
  # Default: the length of initNodes.
  #nodes: 1
  # Address of the node that bootstraps the cluster. Default: not set.
  #seed: 1001@10.0.0.1:11110

  # The next three keys enable TLS between nodes (docs/operations/tls.md). Set them on all nodes or on none.

  # PEM file with the certificate that this node presents to other nodes. Default: not set.
  #certFile: /etc/wukongim/node.pem
  # PEM file with the private key of that certificate. Default: not set.
  #keyFile: /etc/wukongim/node.key
  # PEM file with the certificates of the CAs that sign the node certificates. Default: not set.
  #caFile: /etc/wukongim/ca.pem

  # Revision of the settings that the cluster stores, such as tokenAuthOn. To change these settings, increase the
  # revision on all nodes. Default: 0.
  settingsRevision: 0

# ---- Testing and debugging ----

bench:
  # If true, the server serves the /bench/v1 routes for load generators. Do not enable it in production. Default: false.
  #apiEnable: false
  # Secret that requests to /bench/v1 must send. Default: not set.
  #apiToken: change-me

# Directory in which the server records all its inputs, for `sim replay`. The files contain users' messages.
# Default: disabled.
#record: /var/tmp/wukongim-flight
