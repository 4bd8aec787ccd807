# Sample configuration. It lists every supported key. All keys are optional: the server also runs without a file.
#
#     wukongim run --config wukongim.yaml       Start with this file. Without --config, ./wukongim.yaml is read.
#     wukongim config --check wukongim.yaml     Validate a file.
#     wukongim config                           Print the effective configuration and the source of each value.
#
# A "#" that is not followed by a space marks a commented-out setting. Its value is the default or an example.
# Remove the "#" to use the setting. A dotted key such as external.ip can also be written as ip nested under external.
#
# Precedence:  Flags override environment variables, and environment variables override this file.
# Variables:   The variable for a key is WK_ plus the key in uppercase, with "_" for each dot. For example,
#              external.tcpAddr becomes WK_EXTERNAL_TCPADDR. Keys in this file are case-insensitive.
# Reloading:   SIGHUP reloads the settings that are marked as reloadable. All others require a restart.
# Durations:   A number with a unit, such as 500ms, 10s, 2h45m or 1d.
# Sizes:       A number of bytes, optionally with KiB, MiB or GiB, such as 512MiB.
# Upstream:    "Upstream" means upstream WuKongIM, with which this server is compatible.
#
# Generated from runtime/src/cli/settings.rs by: UPDATE=1 cargo test -p wukong-runtime --lib cli::

# ---- General ----

# Directory for all data. The server creates it if it does not exist. Default: ./wukongim-data, or rootDir/data.
#dataDir: "./wukongim-data"

# Base directory, as in upstream WuKongIM. It changes the defaults of dataDir and plugin.dir. Default: not set.
#rootDir: "/var/lib/wukongim"

# Change the defaults of clientApi.addr (to 127.0.0.1:5400), clientApi.features (all), clientApi.reactions,
# directory.on, readReceipts and search.on. Default: false.
#messenger: false

# Number of shards. Each shard is a thread that serves a subset of the users and channels. Default: one per CPU, minus
# one if there are fewer than 4 CPUs.
#shards: 4

# Log level (error, warn, info, debug or trace), optionally per module, such as info,wukong_http=debug. Default: info,
# or the level of logger.level. Reloadable.
#log: "info"

# Format of the log: lines of text, or one JSON object per line. Default: text.
#log.format: "text"

# Log level in upstream's numbering, used if log is not set: 1 is debug, 0 and 2 are info, 3 is warn, and 4 is error.
# Default: 0. Reloadable.
#logger.level: 0

# When the server is ready, write its addresses and PID to this file as JSON. Default: not set.
#ready.file: "/run/wukongim/ready.json"

# ---- Listeners ----

# Listen address for TCP clients. Port 0 selects a free port. Default: 0.0.0.0:5100.
#addr: "0.0.0.0:5100"

# Listen address for WebSocket clients. Default: 0.0.0.0:5200.
#wsAddr: "0.0.0.0:5200"

# Listen address of the HTTP API. The API is for your backend, not for clients: without managerToken, anyone who can
# reach it has full access. Default: 127.0.0.1:5001, or 0.0.0.0:5001 if managerToken is set.
#httpAddr: "127.0.0.1:5001"

# ---- Advertised addresses ----

# IP address or host name at which clients reach this node. GET /route returns it. Default: the LAN address of this
# host.
#external.ip: "im.example.com"

# TCP address that GET /route returns. Default: external.ip and the port of addr.
#external.tcpAddr: "im.example.com:5100"

# WebSocket URL that GET /route returns. Default: external.ip and the port of wsAddr.
#external.wsAddr: "ws://im.example.com:5200"

# Secure WebSocket URL that GET /route returns. Default: external.ip and the port of wssAddr, if wssAddr is set.
#external.wssAddr: "wss://im.example.com:443"

# TCP address that GET /route?intranet=1 returns. Default: not set.
#intranet.tcpAddr: "10.0.0.1:5100"

# ---- Authentication and access (docs/operations/security.md) ----

# Require clients to log in with a token that was registered with POST /user/token. Without this, any client can log in
# as any user. Default: false.
#tokenAuthOn: false

# Secret that all HTTP API requests except health probes and the API documentation must send, as `Authorization: Bearer
# SECRET` or in the `token` header. The user managerUID also logs in with this secret. Default: not set.
#managerToken: "change-me"

# With JWT login, start although the HTTP API has no managerToken and listens on an address other than loopback. Anyone
# who can reach that address can then act as any user. Default: false.
#allowUnauthenticatedApi: true

# Second token that is accepted in place of managerToken. Set it only while you replace managerToken. Default: not set.
#acceptedManagerToken: "the-next-token"

# Secret that allows only `/metrics`, so that a monitoring system does not need the manager token. Default: not set.
#metricsToken: "change-me-too"

# The uid that can log in only with the manager token. Default: ____manager.
#managerUID: "____manager"

# Origins of web pages that may call the HTTP API when no manager token is set. If any origin is listed, pages from
# other origins also cannot open a WebSocket or call the client API. Default: no cross-origin API requests.
#allowedOrigins: ["https://chat.example.com"]

# Additional host names under which the HTTP API may be called when no manager token is set. The default names are
# always allowed. Other names are rejected, because an attacker could own them. Default: IP addresses, host names
# without a dot, and the advertised addresses.
#allowedHosts: ["im.example.com"]

# Subnets of proxies that are trusted to report a client's IP address, in X-Forwarded-For or with the PROXY protocol.
# Default: this host and private networks.
#trustedProxies: ["10.0.0.0/8"]

# ---- JWT login (docs/guide/jwt.md) ----

# Secret of at least 32 bytes that verifies the JWTs of users (HS256). List two while you replace it. Implies
# tokenAuthOn. Default: not set. Reloadable.
#loginJwt.secret: ["change-me"]

# PEM file with public keys that verify the JWTs of users (RSA, P-256, P-384 or Ed25519). Implies tokenAuthOn. Default:
# not set. Reloadable.
#loginJwt.publicKey: ["/etc/wukongim/jwt.pem"]

# URL of a JSON Web Key Set that verifies the JWTs of users. Implies tokenAuthOn. Default: not set.
#loginJwt.jwksUrl: "https://login.example.com/.well-known/jwks.json"

# Accepted values of a JWT's `aud` claim. Public keys need this setting, unless loginJwt.requiredClaims or
# loginJwt.anyAudience replaces it. Default: no audience is expected. Reloadable.
#loginJwt.audience: ["chat"]

# Accepted values of a JWT's `iss` claim. Default: any issuer. Reloadable.
#loginJwt.issuer: ["https://login.example.com/"]

# Claims that a JWT must have. Entries with the same name are alternatives. An entry for `azp` or `client_id` can
# replace loginJwt.audience. Default: not set. Reloadable.
#loginJwt.requiredClaims: ["azp=chat-app"]

# Accept a JWT of loginJwt.issuer regardless of its audience. Set this only if the issuer serves no other application.
# Default: false. Reloadable.
#loginJwt.anyAudience: false

# Claim of a JWT that holds the uid. Users must not be able to change this claim. Default: sub.
#loginJwt.uidClaim: "sub"

# Close a connection when its JWT has expired, unless the app has renewed it through the client API. Default: true.
#loginJwt.closeOnExpiry: true

# ---- Client API (docs/guide/client-api.md) ----

# Listen address of the client API, which apps call with the user's own token. Any address but a loopback address
# requires token authentication. Default: disabled, except that the chat page enables it on 127.0.0.1:5400.
#clientApi.addr: "127.0.0.1:5400"

# Time after sending for which users may edit their messages through the client API. Default: 24h.
#clientApi.editWindow: "24h"

# Time after sending for which users may recall their messages through the client API. Default: no limit.
#clientApi.recallWindow: "24h"

# Reactions that users may set through the client API. Interceptors do not see reactions. Default: users cannot react.
#clientApi.reactions: ["+1", "heart"]

# Optional client API features: account, profiles, groups, blocking, online, pins and reports
# (docs/guide/client-api.md). Default: none.
#clientApi.features: ["profiles", "groups"]

# Take a user's name and avatar from the JWT claims name and picture, so that users cannot choose them. Default: false.
#clientApi.jwtProfiles: false

# Let users delete their own account, which also erases their direct chats for the other side. Needs account in
# clientApi.features (docs/guide/account.md). Default: false.
#clientApi.accountDeletion: false

# Maximum sustained requests per second from one user to this node, with a burst of five times as many. 0 means
# unlimited. Default: 20.
#clientApi.requestsPerUser: 20

# ---- Cluster (docs/operations/cluster.md) ----

# ID of this node. It is unique in its cluster and cannot change after the first start. Default: 1001.
#cluster.nodeId: 1001

# IDs and peer addresses of the first nodes, as ID=HOST:PORT or ID@HOST:PORT. The port defaults to 11110. Give all nodes
# the same list. The node with the lowest ID bootstraps the cluster when all listed nodes are running. Any other node
# joins through the list. Default: no list.
#cluster.initNodes: ["1001@10.0.0.1", "1002@10.0.0.2", "1003@10.0.0.3"]

# Bootstrap a cluster with this many nodes, including this one. Set cluster.seed (--join) on the other nodes. This is an
# alternative to cluster.initNodes. The value 1 creates a cluster only after `wukongim init`. Default: the length of
# cluster.initNodes, or 1.
#cluster.nodes: 3

# Join a cluster. The value is the peer address of any member, or of the node that has cluster.nodes (--nodes). This is
# an alternative to cluster.initNodes. Default: not set.
#cluster.seed: ["10.0.0.1:11110"]

# Let a node that names no peers create a cluster without `wukongim init`. Set this only where no other node can exist,
# as in a StatefulSet with one pod. After the loss of its disk, the node starts an empty cluster. Default: false.
#cluster.autoInit: false

# Shared secret with which the nodes authenticate each other, at least 16 characters. A cluster requires it. A node that
# has it and names no other node creates a cluster of one after `wukongim init`. Default: not set.
#cluster.secret: "at-least-sixteen-characters"

# Second secret with which other nodes may connect to this node. Set it only while you replace cluster.secret. Default:
# not set.
#cluster.acceptedSecret: "the-next-cluster-secret"

# Listen address for other nodes. Keep it on a private network: without cluster.certFile, traffic between nodes is not
# encrypted. Default: 0.0.0.0:11110.
#cluster.addr: "0.0.0.0:11110"

# Address at which other nodes reach this node. If it changes, the other nodes learn the new one. Default: this node's
# entry in cluster.initNodes, or the LAN address.
#cluster.serverAddr: "10.0.0.1:11110"

# Failure domain of this node, such as a rack or an availability zone. With three or more zones, no zone gets a majority
# of the replicas of a slot. Default: no zone.
#cluster.zone: "eu-west-1a"

# Number of replicas of each slot in a new cluster. To change it later, run `wukongim cluster replicas`. Default: 3, or
# the value of cluster.slotReplicaCount and cluster.channelReplicaCount.
#cluster.replicas: 5

# Upstream's number of replicas of a slot. If cluster.replicas is not set, the higher of this value and
# cluster.channelReplicaCount applies, rounded to 1, 3 or 5. Default: 3.
#cluster.slotReplicaCount: 3

# Upstream's number of replicas of a channel. See cluster.slotReplicaCount. Default: 3.
#cluster.channelReplicaCount: 3

# Time after which a node with an empty data directory replaces the lost one that has its node ID, as `wukongim cluster
# replace` does. That also retires a volume that was only not mounted. Default: wait for an operator.
#cluster.autoReplaceAfter: "10m"

# Cluster ID of 32 hexadecimal digits. It is the same on all nodes and cannot change after the first start. Default:
# generated by the bootstrap node.
#cluster.id: "0123456789abcdef0123456789abcdef"

# Revision number of the settings that all nodes must share, such as tokenAuthOn. The cluster stores these settings. To
# change them, restart one node at a time with the new values and a higher revision. Default: 0.
#cluster.settingsRevision: 0

# Hooks that this settings revision removes: a webhook event, agent.webhook, beforeSend, tokenCheck, datasource or
# notifications. A node that lacks one of the cluster's hooks starts only if it is listed here. Default: not set.
#cluster.removedHooks: ["msg.offline"]

# Highest feature level that this node supports. With the level of an older version, new data stays usable by that
# version, and `wukongim cluster upgrade` goes no further. Also applies to a standalone node. Default: the level of this
# version.
#cluster.maxFeatureLevel: 1

# Maximum bytes per second that this node copies so that replicas catch up on idle channels. 0 means unlimited. Default:
# 32MiB. Reloadable.
#cluster.syncRate: "32MiB"

# Time over which a cluster node closes its client connections before it stops or is removed, so that the clients do not
# all reconnect at once. At most 30m. 0 disables this drain. Default: 30s.
#drainTime: "30s"

# ---- Limits ----

# Maximum new connections per second from one IPv4 address or IPv6 /64. 0 means unlimited. The defaults of the limits
# per address allow for thousands of users behind one address. Lower them if clients connect directly. Default: 10000.
# Reloadable.
#limits.connectsPerAddress: 10000

# Maximum burst of new connections from one address. Default: 20000. Reloadable.
#limits.connectBurstPerAddress: 20000

# Maximum number of unauthenticated connections from one address. At the limit, the server closes the oldest one to
# accept a new one. 0 means unlimited. Default: 10000. Reloadable.
#limits.unauthenticatedPerAddress: 10000

# Maximum sustained messages per second from one user. 0 means unlimited. A group message counts as one more message for
# every 16 online recipients (320 with access.strict). Each limit per user allows a burst of five times its value. Above
# it, the server rejects nothing, but reads the user's connections more slowly. The HTTP API and system accounts are
# exempt. Default: 100 with access.strict, otherwise 2000. Reloadable.
#limits.messagesPerUser: 2000

# Maximum sustained payload bytes per second from one user. 0 means unlimited. With access.strict, this is also the
# maximum size of a payload, but at least 64 KiB. Default: 64KiB with access.strict, otherwise 8MiB. Reloadable.
#limits.bytesPerUser: "8MiB"

# Maximum sustained new chats per second from one user. A new chat is a channel whose first message is from this user,
# or a member whom this user adds to a group. 0 means unlimited. Default: 10 with access.strict, otherwise 100.
# Reloadable.
#limits.newChatsPerUser: 100

# Approximate maximum of the bytes that one user's messages and edits store per day. 0 means unlimited. Above it, they
# are rejected. The HTTP API and system accounts are exempt. Needs feature level 2. Default: 256MiB with access.strict,
# otherwise 0. Reloadable.
#limits.dailyBytesPerUser: "1GiB"

# Maximum total size of client output buffers. Above it, the client with the largest buffer is disconnected. That client
# syncs the missed messages later. Default: 256MiB, or down to 32MiB with less than 4GiB of memory. Reloadable.
#limits.maxOutputBuffer: "256MiB"

# Maximum memory for loaded channels, including those that another node leads. A channel takes about 4 KiB. Near the
# limit, the least recently used channels are unloaded early. The minimum is 2MiB. Default: 1/8 of the memory, or 1/6 up
# to 1GiB if that is more (1/8 below 768MiB).
#limits.maxChannelMemory: "1GiB"

# Maximum number of channels that the node loads or creates at a time for messages. Further messages wait for up to 6
# seconds, and are then rejected with RateLimit. Default: 768, or 128 per shard if that is more.
#limits.maxActivations: 768

# ---- Threads and caches (docs/operations/operating.md) ----

# Number of threads that serve the HTTP API and the console. Default: one per 2 CPUs, from 1 to 16.
#httpThreads: 4

# Number of threads that serve the connections to other nodes. Default: one per 4 CPUs, from 1 to 8.
#cluster.threads: 2

# Number of threads that read from the database. Default: one per CPU, from 2 to 32.
#storage.readers: 8

# Number of additional threads that write to the database in parallel. 0 disables them. Default: one per 2 CPUs, up to
# 8, or 0 with fewer than 8 CPUs.
#storage.writers: 4

# Maximum number of concurrent flushes and compactions. They run at a low priority. Default: one per 2 CPUs, from 2 to
# 16.
#storage.backgroundJobs: 4

# Size of the block cache, which holds recently read parts of the database. The minimum is 32MiB. Default: 1/8 of the
# memory, or 1/6 up to 256MiB if that is more (1/8 below 768MiB).
#storage.blockCache: "1GiB"

# Target for the total size of the memtables, which hold recent writes. While flushes are behind, they can grow to
# several times this size. The minimum is 32MiB. A value above 256MiB has little effect. Default: 1/6 of the memory (1/8
# below 768MiB), up to 256MiB.
#storage.memtables: "256MiB"

# ---- Storage and retention (docs/operations/retention.md) ----

# Minimum free disk space. Below it, the server rejects messages and other writes. Reads still work. The minimum is
# 64MiB, and 0 disables the reserve. Below 512MiB, database files and flushes are smaller. Default: 512MiB.
#storage.reserve: "512MiB"

# Maximum amount of data that compactions read per second, at least 1MiB. 0 means no limit. A lower rate protects the
# latency of messages. Raise it if the server stores more than a fifth of it for hours. Default: 64MiB.
#storage.compactionRate: "64MiB"

# Maximum amount of data that the scrub reads per second. The scrub checks all database files in the background, to find
# corruption before a request needs the data. 0 disables it. Default: 8MiB.
#storage.scrubRate: "8MiB"

# Time from the start of one pass of the scrub to the start of the next. A pass continues after a restart. Default: 24h.
#storage.scrubInterval: "24h"

# Interval between passes that apply the retention rules and delete expired messages. The rules are set through the HTTP
# API. Default: 1h.
#retention.interval: "1h"

# Time for which a deleted message stays on disk, hidden from readers. During this time, the server still detects a
# duplicate if the sender resends the message. Default: 5m.
#retention.pruneDelay: "5m"

# ---- Attachments (docs/guide/files.md) ----

# URL of the S3 bucket for attachments. The server reads AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION from
# its environment. Default: attachments are disabled.
#files.bucket: "https://s3.example.com/chat"

# URL at which users reach the bucket. Default: files.bucket.
#files.publicBucket: "https://files.example.com/chat"

# URL at which users reach the client API. The links in messages start with it, so it must stay valid. Default:
# external.clientApiUrl.
#files.linkBase: "https://im.example.com/api"

# Maximum size of a file. Default: 25MiB, or files.dailyQuota if that is less.
#files.maxSize: "25MiB"

# Maximum total size of the uploads of one user in 24 hours. Default: 500MiB.
#files.dailyQuota: "500MiB"

# Time for which an upload URL is valid. Default: 10m.
#files.uploadTimeout: "10m"

# Age at which a file that no message or profile uses is deleted. Default: 24h.
#files.unusedTimeout: "24h"

# Interval between the sweeps that delete objects from the bucket. Default: 1h.
#files.sweepInterval: "1h"

# ---- Messaging features ----

# Index all messages, so that your backend can search the messages of a user. Default: false.
#search.on: false

# Ignore allow lists in person channels. If false, the sender must be on the recipient's allow list. Default: true.
#whitelistOffOfPerson: true

# Let a request with a login_uid read or delete a channel's messages only if that user is a member. If false, your
# backend must check this. Default: true.
#membershipCheck: true

# Record read receipts, so that users can see who has read a message. Use the same value on all nodes. Default: false.
#readReceipts: false

# Let users find each other by name, and reject their messages to unknown uids (docs/guide/directory.md). Default:
# false.
#directory.on: false

# Report edits, recalls, reads and ended streams to the full SDKs as commands, such as messageRevoke. Turn this off if
# your backend sends these commands. Use the same value on all nodes. Default: true with clientApi.addr.
#hintCommands: true

# In the history of a direct chat, make each message's channel_id the reader's peer, as upstream v3 does. If false, it
# is the message's recipient, as in v2. Default: false.
#peerChannelId: false

# Make POST /message/sync always return an empty result. Default: false.
#disableCMDMessageSync: false

# ---- Permissions of users (docs/reference/permissions.md) ----

# Treat users as untrusted. This selects the strict permissions, and changes the defaults of the other access settings.
# Use the same access settings on all nodes. Default: true with access.strictByDefault, loginJwt, or clientApi.addr if
# tokens are verified.
#access.strict: true

# Make true the default of access.strict. Unlike that setting, it lets data of version 0.1.0 keep its rules. The Helm
# chart and the Compose files set it. Default: false.
#access.strictByDefault: false

# Let visitors log in without a token, within the limits of anonymous visitors. Default: false with access.strict or if
# tokens are verified.
#access.anonymousVisitors: true

# Channel types that clients may use although your backend has not created the channel: 3 (customer service), 6 (info),
# 10 (visitors) or 11 (agent). Default: none with access.strict, otherwise all four.
#access.implicitChannelTypes: [10, 11]

# Messages that a new member can read: all, or only those sent after the member joined. A channel's own history field
# takes precedence. Default: all.
#access.history: "all"

# Reject the commands and system messages of clients, except those in access.clientCommands and
# access.clientContentTypes. Default: true with access.strict, groups in clientApi.features, or one of the two lists.
#access.checkContent: true

# Commands that clients may send, by the cmd field of the payload. Default: typing.
#access.clientCommands: ["typing"]

# Content types that clients may send even as system messages (1000 to 2000) or commands. Default: not set.
#access.clientContentTypes: [1014]

# ---- Limits of anonymous visitors (docs/operations/security.md) ----

# Maximum messages per minute from one anonymous visitor. 0 disables any limit in this section. Default: 60.
#anonymous.messagesPerVisitor: 60

# Maximum bytes per minute from one anonymous visitor. A larger message is always rejected. Default: 65536.
#anonymous.bytesPerVisitor: 65536

# Maximum anonymous messages per minute from one IPv4 address or IPv6 /48 to this node. Default: 180.
#anonymous.messagesPerAddress: 180

# Maximum anonymous bytes per minute from one address. Default: 131072.
#anonymous.bytesPerAddress: 131072

# Maximum anonymous logins per minute from one address. Default: 60.
#anonymous.loginsPerAddress: 60

# Maximum number of anonymous connections from one address. Default: 200.
#anonymous.connectionsPerAddress: 200

# ---- TLS (docs/operations/tls.md) ----

# Listen address for WebSocket clients over TLS. Default: disabled.
#wssAddr: "0.0.0.0:5210"

# Listen address for TCP clients over TLS. Default: disabled.
#tls.tcpAddr: "0.0.0.0:5110"

# HTTP ports that use HTTPS: the HTTP API (api), the client API (client), the console (manager) or the chat page (demo).
# These ports accept plain HTTP only from this host. Default: not set.
#tls.https: ["api", "client"]

# PEM certificate chain for wssAddr, tls.tcpAddr and tls.https. It is reloaded when the file changes. Default: not set.
#wssConfig.certFile: "/etc/wukongim/fullchain.pem"

# PEM private key for wssConfig.certFile. Default: not set.
#wssConfig.keyFile: "/etc/wukongim/privkey.pem"

# PEM certificate that this node presents to other nodes. Set it on all nodes or on none. Default: no TLS between nodes.
#cluster.certFile: "/etc/wukongim/node.pem"

# PEM private key for cluster.certFile. Default: not set.
#cluster.keyFile: "/etc/wukongim/node.key"

# PEM certificates of the CAs that sign the node certificates. Default: not set.
#cluster.caFile: "/etc/wukongim/ca.pem"

# Also allow connections without TLS to and from other nodes. Set it only while you enable or disable TLS between nodes,
# one node at a time. Default: false.
#cluster.allowPlaintext: false

# ---- Webhooks (docs/guide/hooks.md) ----

# URL that receives webhook events: new messages, offline recipients and online status changes. Default: not set.
#webhook.httpAddr: "http://127.0.0.1:8080/webhook"

# gRPC address that receives webhook events. Add the prefix `https://` for TLS. Overrides webhook.httpAddr. Default: not
# set.
#webhook.grpcAddr: "127.0.0.1:6979"

# Send only these events. Default: msg.notify, msg.offline and user.onlinestatus.
#webhook.focusEvents: ["msg.notify", "msg.offline"]

# Secret that lets the backend authenticate calls from this server. Applies to all calls in this section. Default: not
# set.
#webhook.secret: "change-me"

# PEM certificates of the CAs to trust for all calls in this section. Default: the system's CA certificates.
#webhook.caFile: "/etc/wukongim/ca.pem"

# Time to collect messages for one msg.notify call. Values above 1s are reduced to 1s. Default: 500ms.
#webhook.msgNotifyEventPushInterval: "500ms"

# Maximum number of messages in one msg.notify call. Default: 100.
#webhook.msgNotifyEventCountPerPush: 100

# Timeout of a webhook call. Default: 10s.
#webhook.timeout: "10s"

# Maximum delay between retries of a failed call. Default: 10s.
#webhook.maxBackoff: "10s"

# Maximum age up to which a failed event is retried. After that, the event is stored as a dead letter. See `wukongim
# hooks list`. Default: 1d.
#webhook.maxRetryAge: "1d"

# Omit command messages (sync_once) from msg.notify and msg.offline. Default: false.
#webhook.skipCommands: false

# Commands that are sent despite webhook.skipCommands, matched by the `cmd` field of the payload. The defaults are the
# invitations to audio and video calls. Default: room.invoke,rtc.p2p.invoke.
#webhook.keepCommands: ["room.invoke", "rtc.p2p.invoke"]

# Count a user as online for msg.offline if any of the user's devices is connected. By default, only a master device
# (device_level 1) counts. Default: false.
#webhook.anyConnectionIsOnline: false

# Include the online devices of each recipient in msg.offline. Default: false.
#webhook.onlineDevices: false

# Send a msg.stream event with the full text when a stream ends. Default: false.
#webhook.streamEvent: false

# Maximum number of concurrent calls per event type. msg.notify uses at most 4 per shard, and user.onlinestatus and
# msg.update always use 1 per shard. Default: 16 per shard.
#eventPoolSize: 64

# Compress the recipient list of msg.offline if it has more entries than this. 0 disables compression. Default: 0.
#channel.subscriberCompressOfCount: 0

# URL that receives msg.notify for agent channels (type 11), instead of the main webhook. Default: not set.
#agent.webhook.httpAddr: "http://127.0.0.1:8080/agents"

# URL for the before-send check. The server calls it for each client message, and the response allows or rejects the
# message. Default: not set.
#beforeSend.httpAddr: "http://127.0.0.1:8080/webhook"

# gRPC address for the before-send check. Overrides beforeSend.httpAddr. Default: not set.
#beforeSend.grpcAddr: "127.0.0.1:6979"

# Send the before-send request in the format of upstream v3. Default: false.
#beforeSend.v3Format: false

# Also check the messages of the HTTP API, of plugins and of system accounts, as upstream v3 does. Default: false.
#beforeSend.allMessages: false

# Timeout of the before-send check, at most 5s. Default: 1s.
#beforeSend.timeout: "1s"

# Run the before-send check only for these channel types. Default: all.
#beforeSend.channelTypes: [1, 2]

# Accept a message if the before-send check gets no response. By default, the message is rejected. Default: false.
#beforeSend.failOpen: false

# Like beforeSend.failOpen, but only for these channel types. For all other types, the message is rejected. Default:
# failOpen applies to all types.
#beforeSend.failOpenChannelTypes: [1]

# URL for the token check. The server calls it at each login to verify the token, instead of using stored tokens.
# Implies tokenAuthOn. Default: not set.
#tokenCheck.httpAddr: "http://127.0.0.1:8080/webhook"

# gRPC address for the token check. Overrides tokenCheck.httpAddr. Default: not set.
#tokenCheck.grpcAddr: "127.0.0.1:6979"

# Timeout of the token check, at most 5s. Without a response, the login is rejected. Default: 3s.
#tokenCheck.timeout: "3s"

# URL from which the server fetches the list of system accounts. Default: not set.
#datasource.addr: "http://127.0.0.1:8080/datasource"

# Interval between fetches of the system accounts. Default: 1m.
#datasource.interval: "1m"

# ---- Push notifications (docs/guide/notifications.md) ----

# Enables Web Push. Push services use this mailto: or https: URL to contact you. Default: not set.
#notifications.webPushContact: "mailto:admin@example.com"

# Web Push services that devices may use. A host name must resolve to a public address. An origin, such as
# `http://ntfy:8080`, may be internal, and lets every user send requests to any path there. Default:
# fcm.googleapis.com,*.push.services.mozilla.com,*.push.apple.com,*.notify.windows.com.
#notifications.webPushHosts: ["fcm.googleapis.com", "*.push.services.mozilla.com", "*.push.apple.com", "*.notify.windows.com"]

# Enables APNs, FCM and Huawei through the gorush server at this URL. Default: not set.
#notifications.gorushUrl: "http://127.0.0.1:8088/api/push"

# Bundle ID of your iOS app, which APNs requires. Default: not set.
#notifications.iosTopic: "com.example.chat"

# Time in which reading a message on any device prevents its notification. Default: 5s.
#notifications.delay: "5s"

# ---- Plugins (docs/guide/plugins.md) ----

# Plugin directory. The server runs every executable `*.wkp` file in it. Default: rootDir/plugins, or dataDir/plugins.
#plugin.dir: "./wukongim-data/plugins"

# Unix socket for plugins. Set it to accept plugins that you start manually. The path must not contain capital letters.
# Default: a private socket, only for the plugins in plugin.dir.
#plugin.socketPath: "/run/wukongim/plugins.sock"

# Names of further environment variables that plugins get. They get no others, except PATH, HOME, TMPDIR, TZ, LANG,
# LC_ALL, SSL_CERT_FILE and SSL_CERT_DIR. Default: not set.
#plugin.env: ["HTTPS_PROXY"]

# Time limit for a plugin to check one message. Values above 4.5s are reduced to 4.5s. By default, if a plugin hangs or
# crashes, the message that it was checking is rejected. Other messages are accepted unchecked until the plugin is
# available again. Default: 1s.
#plugin.timeout: "1s"

# Reject client messages while one of these plugins is unavailable. The values are plugin numbers (IDs). Default: not
# set.
#plugin.failClosed: ["wk.plugin.filter"]

# Accept a message even if one of these plugins fails while checking it. The values are plugin numbers (IDs). Default:
# not set.
#plugin.failOpen: ["wk.plugin.statistics"]

# Apply plugin.failOpen to all plugins that are not in plugin.failClosed. Default: false.
#plugin.failOpenAll: false

# ---- Console and chat page (docs/operations/console.md) ----

# Serve the web console. Default: true.
#manager.on: true

# Listen address of the console. If neither auth.users nor managerToken is set, the console needs no login from this
# host and rejects all other hosts. Default: 127.0.0.1:5300, if that port is free.
#manager.addr: "127.0.0.1:5300"

# URL at which browsers open the console behind a proxy. The console accepts requests from pages of this origin.
# Default: not set.
#external.managerAddr: "https://console.example.com"

# Console accounts: `name:password:*` for full access, or `name:password:[*:r]` for read-only access. Instead of `*`,
# the list can name the resources cluster, channels, users, messages, hooks and plugins. Default: not set.
#auth.users: ["ann:change-me:*"]

# Secret that signs console sessions. In a cluster, use the same value on all nodes. Default: derived from
# cluster.secret, or generated at the first start.
#jwt.secret: "change-me"

# Second secret whose console sessions are accepted. Set it only while you replace jwt.secret. Default: not set.
#jwt.acceptedSecret: "the-next-secret"

# Lifetime of a console session. Default: 12h.
#jwt.expire: "12h"

# Value of the `iss` claim in console session tokens. Default: wukongim.
#jwt.issuer: "wukongim"

# Serve the chat page, a web client for trying the server. Default: true.
#demo.on: true

# Listen address of the chat page. Default: 127.0.0.1:5172, if that port is free.
#demo.addr: "127.0.0.1:5172"

# Users who get a name at startup unless they have one, so that the directory knows them. make run sets this. Default:
# none.
#demo.users: ["alice=Alice", "bob=Bob"]

# Client ID with which the chat page signs users in at the OIDC provider loginJwt.issuer. Default: users enter their
# token.
#demo.oidcClientId: "chat"

# URL at which the chat page calls the client API. Default: the host of the chat page and the port of the client API.
#external.clientApiUrl: "https://im.example.com/api"

# ---- Monitoring (docs/operations/monitoring.md) ----

# Memory for the timeline, at most 1GiB. The timeline records recent events of each message and connection. 0 disables
# the timeline. Default: 1/64 of the memory, up to 32MiB.
#timeline.size: "32MiB"

# Sampling interval of the built-in metrics history, in whole seconds from 1s to 300s. The history keeps 8,640 samples.
# Changing the interval starts a new history. Default: 10s.
#history.interval: "10s"

# Trace messages whose client_msg_no starts with one of these prefixes. Tracing exports the timeline events of a message
# as spans. Default: not set.
#trace.follow: ["debug-"]

# Trace one of every N messages. 0 disables sampling. Default: 0.
#trace.sample: 0

# OTLP/HTTP endpoint of an OpenTelemetry collector. Default: write spans to the log.
#trace.endpoint: "http://collector:4318/v1/traces"

# Service name that is reported to the trace collector. Default: wukongim.
#trace.serviceName: "wukongim"

# ---- Debugging and benchmarking ----

# Record all shard inputs in this directory, for `sim replay`. Recording costs time and disk space, and the files
# contain users' messages. Default: disabled.
#record: "/var/tmp/wukongim-flight"

# Serve the /bench/v1 routes, which load generators use to create users and channels. Do not enable this in production.
# Default: false.
#bench.apiEnable: false

# Secret that requests to /bench/v1 must send. Default: not set.
#bench.apiToken: "change-me"
