# A sample configuration. Nothing in it has to be set: the server runs without any file.
#
#     wukongim run --config wukongim.yaml         (./wukongim.yaml is read without being named)
#     wukongim config --check wukongim.yaml       judges a file
#     wukongim config                             shows what holds, and where each value comes from
#
# A flag wins over an environment variable, a variable over this file. The variable of a key is WK_ and the key in capitals, with
# _ for the dot: external.tcpAddr is WK_EXTERNAL_TCPADDR. Capitals do not matter in keys. Lines that begin with "#" and no space
# are settings at their defaults or examples. SIGHUP reads log, logger.level and limits again; all else needs a restart.

# Where all data is kept. rootDir is the reference's way to say it: data goes to rootDir/data.
dataDir: ./wukongim-data
#rootDir: /var/lib/wukongim

# Where clients connect.
addr: tcp://0.0.0.0:5100
wsAddr: ws://0.0.0.0:5200
# Where the HTTP API for your back end listens. Default: this machine only, or all addresses when there is a managerToken. Without one
# it is open to whoever reaches it: then give it to other machines only behind a firewall.
#httpAddr: 127.0.0.1:5001

# TLS (tls.md): where clients connect with WebSocket over it, and the certificate. Files that change are reloaded.
#wssAddr: wss://0.0.0.0:5210
wssConfig:
  #certFile: /etc/wukongim/fullchain.pem
  #keyFile: /etc/wukongim/privkey.pem
# With the same certificate: a port for clients over TCP, and which of the API, the console and the chat page want HTTPS.
tls:
  #tcpAddr: 0.0.0.0:5110
  #https: [api, manager, demo]

# Admit only devices whose token was registered with POST /user/token.
tokenAuthOn: false
# Secret of the HTTP API (header `token`), and of the uid below, under which nobody connects without it. Better kept in WK_MANAGERTOKEN.
#managerToken: change-me
#managerUID: ____manager

# Without a managerToken the HTTP API answers no foreign web page and to no name that a stranger could own. These may use it all the same.
# When there are origins, only pages of these may open a WebSocket.
#allowedOrigins: [https://chat.example.com]
#allowedHosts: [im.example.com]

# Proxies that are believed when they name a client's address, in X-Forwarded-For or by the PROXY protocol. Default: this machine and
# private networks.
#trustedProxies: [10.0.0.0/8]

# true: people may write to each other without being on an allow list.
whitelistOffOfPerson: true
# true: POST /message/sync always answers with nothing.
#disableCMDMessageSync: false

# Threads that serve clients. Default: one per processor, one fewer below four.
#shards: 4
# What to log: a level, or levels per module. logger.level is the reference's way to say it (0 and 2 info, 1 debug, 3 warn, 4 error).
#log: info
logger:
  #level: 0

# What GET /route tells clients; the start prints it. Default: the address of this machine on its network, and the ports above.
external:
  #ip: im.example.com
  #tcpAddr: im.example.com:5100
  #wsAddr: ws://im.example.com:5200
  #wssAddr: wss://im.example.com:443
  # Where the chat page finds the HTTP API. Default: at the page's own host, and the port of httpAddr.
  #apiUrl: https://im.example.com/api
intranet:
  #tcpAddr: 10.0.0.1:5100

# The chat page (chat-page.md). If its default address is taken, the server starts without it.
demo:
  #on: true
  #addr: 127.0.0.1:5172

# Where your back end is told of messages, of who missed them and of who is online (hooks.md). Times are like 500ms, 10s, 2h45m, 1d.
webhook:
  #httpAddr: http://127.0.0.1:8080/webhook
  # With this nothing goes over HTTP. For TLS put https:// in front.
  #grpcAddr: 127.0.0.1:6979
  #focusEvents: [msg.notify, msg.offline, user.onlinestatus]
  # These two hold for the calls of the sections below, too. The secret is better kept in WK_WEBHOOK_SECRET; the certificates of the
  # file are trusted in place of the system's.
  #secret: change-me
  #caFile: /etc/wukongim/ca.pem
  # For so long messages gather for one msg.notify (1s at most), and so many it has at most.
  #msgNotifyEventPushInterval: 500ms
  #msgNotifyEventCountPerPush: 100
  # The time for one call, the longest pause after failures, and the age at which what still fails becomes a dead letter.
  #timeout: 10s
  #maxBackoff: 10s
  #maxRetryAge: 1d
  # Leave out commands, but for those that make a phone ring.
  #skipCommands: false
  #keepCommands: [room.invoke, rtc.p2p.invoke]
  # msg.offline names everybody without a master device. Leave out who has any connection; or name the devices that they have online.
  #anyConnectionIsOnline: false
  #onlineDevices: false
  # Send msg.stream with the whole text when a stream has ended.
  #streamEvent: false
# Calls of one event that may be under way at once. Default: 16 for each shard, and of msg.notify never more than 4 for each.
#eventPoolSize: 64
# Lists of more recipients than this are compressed in msg.offline; 0: none.
channel:
  #subscriberCompressOfCount: 0
# Where msg.notify of agent channels (type 11) goes instead.
agent:
  webhook:
    #httpAddr: http://127.0.0.1:8080/agents

# Where your back end is asked before a message of a client is accepted, and in which types of channels (default: all).
beforeSend:
  #httpAddr: http://127.0.0.1:8080/webhook
  #grpcAddr: 127.0.0.1:6979
  #timeout: 1s
  #channelTypes: [1, 2]
  # Without its answer a message is refused. Let it pass instead: everywhere, or in these types alone.
  #failOpen: false
  #failOpenChannelTypes: [1]

# Where your back end is asked at each login whether the token is right. It turns tokenAuthOn on, and stored tokens are not used.
tokenCheck:
  #httpAddr: http://127.0.0.1:8080/webhook
  #grpcAddr: 127.0.0.1:6979
  #timeout: 3s

# Where your back end is asked for its system accounts, and how often.
datasource:
  #addr: http://127.0.0.1:8080/datasource
  #interval: 1m

# What one address (or one /64 of IPv6) may do; 0: no limit. The defaults are for providers and proxies with thousands of people
# behind one address; lower them where clients connect directly. Of those who have not logged in the one that has waited longest makes
# room for the next.
limits:
  #connectsPerAddress: 10000
  #connectBurstPerAddress: 20000
  #unauthenticatedPerAddress: 10000
  # What one user may do per second in the long run, on all connections together, and five times as much at once; 0: no limit. Nobody is
  # refused for it: the connection is read more slowly. A message to a group counts once more for every 16 people who are there to get
  # it. A new chat is a channel whose first message is the user's. The HTTP API and
  # system accounts have no such limits.
  #messagesPerUser: 2000
  #bytesPerUser: 8MiB
  #newChatsPerUser: 100
  # What may wait to be written to all clients together. Beyond it the client to whom most waits is disconnected, and syncs later.
  #maxOutputBuffer: 256MiB

# Memory for what the node lately did with each message and connection, which GET /timeline tells (monitoring.md). 0: nothing is kept.
timeline:
  #size: 32MiB

# The server's own history has 8,640 points, one for each interval. Changing it begins a new history.
history:
  #interval: 10s

# Messages whose steps become spans: those whose client_msg_no begins with one of follow, and one in so many of all (0: none).
# By default there are none. Spans go to the log, unless endpoint names a collector of OpenTelemetry.
trace:
  #follow: [debug-]
  #sample: 0
  #endpoint: http://collector:4318/v1/traces
  #serviceName: wukongim

# An index of all messages, so that back ends can search in those of a user (search.md).
search:
  #on: false

# The console (console.md). Without an account or a managerToken it is open to this machine, and closed to all others.
manager:
  #on: true
  #addr: 127.0.0.1:5300
auth:
  # The first may do everything, the second only looks.
  #users: ["ann:change-me:*", "bob:change-me-too:[*:r]"]
jwt:
  # One is made at the first start. Give all nodes the same if their consoles stand behind one address.
  #secret: change-me
  #expire: 12h
  #issuer: wukongim

# With less free space than this on the disk of dataDir, messages and changes are refused until there is more; reading goes on.
storage:
  #reserve: 512MiB

# The rules are set over HTTP (retention.md). How often they are enforced, and how long a deleted message stays on the disk, unread.
retention:
  #interval: 1h
  #pruneDelay: 5m

# Routes for load generators. Not for production.
bench:
  #apiEnable: false
  #apiToken: change-me

# Every executable *.wkp in dir is run as a plugin (plugins.md).
plugin:
  #dir: ./wukongim-data/plugins
  # How long a plugin may take to check a message.
  #timeout: 1s
  # A plugin that hangs or dies costs the message that it was checking, and others pass unchecked until it is back. No message passes
  # without a plugin of failClosed; a plugin of failOpen does not even cost that one.
  #failClosed: [wk.plugin.filter]
  #failOpen: [wk.plugin.statistics]
  # Only needed for plugins that you start by hand. It must have no capital letters.
  #socketPath: /run/wukongim/plugins.sock

# The number of this node is a part of every message id and is fixed at the first start, like the id of the cluster.
cluster:
  nodeId: 1001
  #id: 0123456789abcdef0123456789abcdef
  #addr: tcp://0.0.0.0:11110
  # A cluster is founded in one of two ways (cluster.md). All nodes have the same list:
  #initNodes: [1001@10.0.0.1, 1002@10.0.0.2, 1003@10.0.0.3]
  # Or one node has their number, like 3, and each of the others the address of that node:
  #nodes: 1
  #seed: 1001@10.0.0.1:11110
  # Where the others reach this node, if no list says so.
  #serverAddr: 10.0.0.1:11110
  #secret: at-least-sixteen-characters
  # TLS between nodes (tls.md), at all of them or at none.
  #certFile: /etc/wukongim/node.pem
  #keyFile: /etc/wukongim/node.key
  #caFile: /etc/wukongim/ca.pem
  # Raise it at all nodes to change settings that the cluster has stored (cluster.md).
  settingsRevision: 0

# Record everything that enters the server, for `sim replay`. Holds what users write.
#record: /var/tmp/wukongim-flight
