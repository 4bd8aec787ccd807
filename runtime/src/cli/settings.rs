//! The settings of the server. Each setting is declared only here:
//!
//! ```text
//! /// The description.
//! name: Type = "file.key", FORMAT, modifier(..), ..;
//! ```
//!
//! The flag is the name with dashes, and the environment variable is derived from the key. An `Option` needs no
//! default, and a `Vec` is a list. The formats are in `formats.rs`, and the modifiers are the methods of [`Spec`].
//! `--help`, docs/wukongim.yaml and docs/reference/configuration.md are generated from the declarations.
//!
//! Settings that exist in upstream WuKongIM keep their upstream keys (webhooks-and-config 4).

use super::access::{CONTENT_TYPE, HISTORY_VISIBILITY, IMPLICIT_CHANNEL_TYPE};
use super::client_api::CLIENT_FEATURE;
use super::formats::*;
use super::peers::{
    PeerArg, SeedArg, parse_cluster_id, parse_peer, parse_peer_addr, parse_replicas, parse_seed, parse_zone,
};
use super::spec::{Spec, settings};
use crate::logging::LogFormat;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;
use wukong_api::config::limits::{
    ADDRESS_CONNECT_BURST, ADDRESS_CONNECTS_PER_SECOND, ADDRESS_UNAUTHENTICATED_MAX, REPLICAS,
};
use wukong_api::config::{AnonymousLimits, HistoryVisibility};
use wukong_api::ids::FeedKind;
use wukong_api::ids::channel::MANAGER_UID;
use wukong_api::limits;
use wukong_core::conn::limits::AUTH_TIMEOUT;
use wukong_hooks::notifications::WebPushHost;
use wukong_hooks::webhook::limits::BATCH_SIZE_MAX;
use wukong_hooks::webhook::{Address, Secret};
use wukong_http::api::client::ClientFeature;
use wukong_http::jwt::RequiredClaim;
use wukong_net::tls::HttpPort;
use wukong_storage::ClusterId;
use wukong_util::access::{Host, Origin, Subnet};
use wukong_util::limits::SHARDS_MAX;

settings! {
    "General" {
        /// Directory for all data. The server creates it if it does not exist.
        data_dir: Option<PathBuf> = "dataDir", DIR, unset("./wukongim-data, or rootDir/data"),
            example("./wukongim-data"), summary("Directory for all data [default: ./wukongim-data]");
        /// Base directory, as in upstream WuKongIM. It changes the defaults of dataDir and plugin.dir.
        root_dir: Option<PathBuf> = "rootDir", DIR, example("/var/lib/wukongim"), hidden();
        /// Change the defaults of clientApi.addr (to 127.0.0.1:5400), clientApi.features (all), clientApi.reactions,
        /// directory.on, readReceipts and search.on.
        messenger: bool = "messenger", BOOL, default(false), summary("Enable everything that a chat app needs");
        /// Number of shards. Each shard is a thread that serves a subset of the users and channels.
        shards: Option<u8> = "shards", Format("1..16", |text| in_range(text, 1..=SHARDS_MAX)), example("4"),
            unset("one per CPU, minus one if there are fewer than 4 CPUs");
        /// Log level (error, warn, info, debug or trace), optionally per module, such as info,wukong_http=debug.
        log: Option<String> = "log", LOG_FILTER, unset("info, or the level of logger.level"), example("info"),
            reloadable(), summary("Log level: error, warn, info, debug or trace [default: info]");
        /// Format of the log: lines of text, or one JSON object per line.
        log_format: LogFormat = "log.format", Format("text|json", choice::<LogFormat>), default("text");
        /// Log level in upstream's numbering, used if log is not set: 1 is debug, 0 and 2 are info, 3 is warn, and 4 is
        /// error.
        log_level: u8 = "logger.level", Format("0..4", |text| in_range(text, 0..=4_u8)), default(0), reloadable(),
            hidden();
        /// When the server is ready, write its addresses and PID to this file as JSON.
        ready_file: Option<PathBuf> = "ready.file", FILE, example("/run/wukongim/ready.json");
    }

    "Listeners" {
        /// Listen address for TCP clients. Port 0 selects a free port.
        tcp_addr: SocketAddr = "addr", LISTEN, default("0.0.0.0:5100"), summary("Address for TCP clients");
        /// Listen address for WebSocket clients.
        ws_addr: SocketAddr = "wsAddr", LISTEN, default("0.0.0.0:5200"), summary("Address for WebSocket clients");
        /// Listen address of the HTTP API. The API is for your backend, not for clients: without managerToken, anyone
        /// who can reach it has full access.
        http_addr: Option<SocketAddr> = "httpAddr", LISTEN, example("127.0.0.1:5001"),
            unset("127.0.0.1:5001, or 0.0.0.0:5001 if managerToken is set"),
            summary("Address of the HTTP API for your backend [default: 127.0.0.1:5001]");
    }

    "Advertised addresses" {
        /// IP address or host name at which clients reach this node. GET /route returns it.
        external_ip: Option<String> = "external.ip", text("HOST"), unset("the LAN address of this host"),
            example("im.example.com"),
            summary("IP address or host name that clients connect to [default: LAN address]");
        /// TCP address that GET /route returns.
        external_tcp_addr: Option<String> = "external.tcpAddr", text("HOST:PORT"), example("im.example.com:5100"),
            unset("external.ip and the port of addr");
        /// WebSocket URL that GET /route returns.
        external_ws_addr: Option<String> = "external.wsAddr", text("ws://HOST:PORT"),
            unset("external.ip and the port of wsAddr"), example("ws://im.example.com:5200");
        /// Secure WebSocket URL that GET /route returns.
        external_wss_addr: Option<String> = "external.wssAddr", text("wss://HOST:PORT"),
            unset("external.ip and the port of wssAddr, if wssAddr is set"), example("wss://im.example.com:443");
        /// TCP address that GET /route?intranet=1 returns.
        intranet_tcp_addr: Option<String> = "intranet.tcpAddr", text("HOST:PORT"), example("10.0.0.1:5100");
    }

    "Authentication and access (docs/operations/security.md)" {
        /// Require clients to log in with a token that was registered with POST /user/token. Without this, any client
        /// can log in as any user.
        token_auth: bool = "tokenAuthOn", BOOL, default(false), summary("Require clients to log in with a token");
        /// Secret that all HTTP API requests except health probes and the API documentation must send, as
        /// `Authorization: Bearer SECRET` or in the `token` header. The user managerUID also logs in with this
        /// secret.
        manager_token: Option<String> = "managerToken", SECRET, secret(), example("change-me"),
            summary("Require this token on the HTTP API, and open it to other hosts");
        /// With JWT login, start although the HTTP API has no managerToken and listens on an address other than
        /// loopback. Anyone who can reach that address can then act as any user.
        allow_unauthenticated_api: Option<bool> = "allowUnauthenticatedApi", BOOL, example("true"), unset("false");
        /// Second token that is accepted in place of managerToken. Set it only while you replace managerToken.
        accepted_manager_token: Option<String> = "acceptedManagerToken", SECRET, secret(), example("the-next-token");
        /// Secret that allows only `/metrics`, so that a monitoring system does not need the manager token.
        metrics_token: Option<String> = "metricsToken", SECRET, secret(), example("change-me-too");
        /// The uid that can log in only with the manager token.
        manager_uid: String = "managerUID", UID, default(MANAGER_UID);
        /// Origins of web pages that may call the HTTP API when no manager token is set. If any origin is listed, pages
        /// from other origins also cannot open a WebSocket or call the client API.
        allowed_origins: Vec<Origin> = "allowedOrigins", Format("ORIGIN", parse::<Origin>),
            unset("no cross-origin API requests"), example("https://chat.example.com");
        /// Additional host names under which the HTTP API may be called when no manager token is set. The default names
        /// are always allowed. Other names are rejected, because an attacker could own them.
        allowed_hosts: Vec<Host> = "allowedHosts", Format("NAME", parse::<Host>), example("im.example.com"),
            unset("IP addresses, host names without a dot, and the advertised addresses");
        /// Subnets of proxies that are trusted to report a client's IP address, in X-Forwarded-For or with the PROXY
        /// protocol.
        trusted_proxies: Vec<Subnet> = "trustedProxies", Format("SUBNET", parse::<Subnet>), example("10.0.0.0/8"),
            unset("this host and private networks");
    }

    "JWT login (docs/guide/jwt.md)" {
        /// Secret of at least 32 bytes that verifies the JWTs of users (HS256). List two while you replace it. Implies
        /// tokenAuthOn.
        login_jwt_secret: Vec<String> = "loginJwt.secret", SECRET, secret(), example("change-me"), reloadable();
        /// PEM file with public keys that verify the JWTs of users (RSA, P-256, P-384 or Ed25519). Implies tokenAuthOn.
        login_jwt_public_key: Vec<PathBuf> = "loginJwt.publicKey", FILE, example("/etc/wukongim/jwt.pem"), reloadable();
        /// URL of a JSON Web Key Set that verifies the JWTs of users. Implies tokenAuthOn.
        login_jwt_jwks_url: Option<Address> = "loginJwt.jwksUrl", HTTP_URL, secret_url(),
            example("https://login.example.com/.well-known/jwks.json");
        /// Accepted values of a JWT's `aud` claim. Public keys need this setting, unless loginJwt.requiredClaims or
        /// loginJwt.anyAudience replaces it.
        login_jwt_audience: Vec<String> = "loginJwt.audience", text("NAME"), unset("no audience is expected"),
            example("chat"), reloadable();
        /// Accepted values of a JWT's `iss` claim.
        login_jwt_issuer: Vec<String> = "loginJwt.issuer", text("NAME"), unset("any issuer"),
            example("https://login.example.com/"), reloadable();
        /// Claims that a JWT must have. Entries with the same name are alternatives. An entry for `azp` or `client_id`
        /// can replace loginJwt.audience.
        login_jwt_required_claims: Vec<RequiredClaim> = "loginJwt.requiredClaims", REQUIRED_CLAIM,
            example("azp=chat-app"), reloadable();
        /// Accept a JWT of loginJwt.issuer regardless of its audience. Set this only if the issuer serves no other
        /// application.
        login_jwt_any_audience: bool = "loginJwt.anyAudience", BOOL, default(false), reloadable();
        /// Claim of a JWT that holds the uid. Users must not be able to change this claim.
        login_jwt_uid_claim: String = "loginJwt.uidClaim", text("NAME"), default("sub");
        /// Close a connection when its JWT has expired, unless the app has renewed it through the client API.
        login_jwt_close_on_expiry: bool = "loginJwt.closeOnExpiry", BOOL, default(true);
    }

    "Client API (docs/guide/client-api.md)" {
        /// Listen address of the client API, which apps call with the user's own token. Any address but a loopback
        /// address requires token authentication.
        client_api: Option<SocketAddr> = "clientApi.addr", LISTEN, example("127.0.0.1:5400"),
            unset("disabled, except that the chat page enables it on 127.0.0.1:5400");
        /// Time after sending for which users may edit their messages through the client API.
        client_api_edit_window: Duration = "clientApi.editWindow", TIME, default("24h");
        /// Time after sending for which users may recall their messages through the client API.
        client_api_recall_window: Option<Duration> = "clientApi.recallWindow", TIME, example("24h"), unset("no limit");
        /// Reactions that users may set through the client API. Interceptors do not see reactions.
        client_api_reactions: Vec<String> = "clientApi.reactions", text("EMOJI"), example("+1,heart"),
            unset("users cannot react");
        /// Optional client API features: account, profiles, groups, blocking, online, pins and reports
        /// (docs/guide/client-api.md).
        client_api_features: Vec<ClientFeature> = "clientApi.features", CLIENT_FEATURE, example("profiles,groups"),
            unset("none");
        /// Take a user's name and avatar from the JWT claims name and picture, so that users cannot choose them.
        client_api_jwt_profiles: bool = "clientApi.jwtProfiles", BOOL, default(false);
        /// Let users delete their own account, which also erases their direct chats for the other side. Needs account
        /// in clientApi.features (docs/guide/account.md).
        client_api_account_deletion: bool = "clientApi.accountDeletion", BOOL, default(false);
        /// Maximum sustained requests per second from one user to this node, with a burst of five times as many. 0
        /// means unlimited.
        client_api_requests_per_user: u32 = "clientApi.requestsPerUser", NUMBER, default(20);
    }

    "Cluster (docs/operations/cluster.md)" {
        /// ID of this node. It is unique in its cluster and cannot change after the first start.
        node_id: u16 = "cluster.nodeId", Format("1..1023", |text| in_range(text, 1..=1023_u16)), default(1001);
        /// IDs and peer addresses of the first nodes, as ID=HOST:PORT or ID@HOST:PORT. The port defaults to 11110. Give
        /// all nodes the same list. The node with the lowest ID bootstraps the cluster when all listed nodes are
        /// running. Any other node joins through the list.
        peer: Vec<PeerArg> = "cluster.initNodes", Format("ID=HOST:PORT", parse_peer), delimiter(' '),
            unset("no list"), example("1001@10.0.0.1 1002@10.0.0.2 1003@10.0.0.3");
        /// Bootstrap a cluster with this many nodes, including this one. Set cluster.seed (--join) on the other nodes.
        /// This is an alternative to cluster.initNodes. The value 1 creates a cluster only after `wukongim init`.
        nodes: Option<u8> = "cluster.nodes", Format("NUMBER", |text| in_range(text, 1..=u8::MAX)), example("3"),
            unset("the length of cluster.initNodes, or 1");
        /// Join a cluster. The value is the peer address of any member, or of the node that has cluster.nodes
        /// (--nodes). This is an alternative to cluster.initNodes.
        join: Vec<SeedArg> = "cluster.seed", Format("HOST:PORT", parse_seed), delimiter(' '), alias("seed"),
            example("10.0.0.1:11110");
        /// Let a node that names no peers create a cluster without `wukongim init`. Set this only where no other node
        /// can exist, as in a StatefulSet with one pod. After the loss of its disk, the node starts an empty cluster.
        auto_init: bool = "cluster.autoInit", BOOL, default(false);
        /// Shared secret with which the nodes authenticate each other, at least 16 characters. A cluster requires it.
        /// A node that has it and names no other node creates a cluster of one after `wukongim init`.
        cluster_secret: Option<String> = "cluster.secret", SECRET, secret(), example("at-least-sixteen-characters");
        /// Second secret with which other nodes may connect to this node. Set it only while you replace cluster.secret.
        cluster_accepted_secret: Option<String> = "cluster.acceptedSecret", SECRET, secret(),
            example("the-next-cluster-secret");
        /// Listen address for other nodes. Keep it on a private network: without cluster.certFile, traffic between
        /// nodes is not encrypted.
        peer_listen: SocketAddr = "cluster.addr", LISTEN, default("0.0.0.0:11110");
        /// Address at which other nodes reach this node. If it changes, the other nodes learn the new one.
        peer_addr: Option<String> = "cluster.serverAddr", Format("HOST:PORT", parse_peer_addr),
            unset("this node's entry in cluster.initNodes, or the LAN address"), example("10.0.0.1:11110");
        /// Failure domain of this node, such as a rack or an availability zone. With three or more zones, no zone gets
        /// a majority of the replicas of a slot.
        zone: Option<String> = "cluster.zone", Format("NAME", parse_zone), unset("no zone"), example("eu-west-1a");
        /// Number of replicas of each slot in a new cluster. To change it later, run `wukongim cluster replicas`.
        replicas: Option<u8> = "cluster.replicas", Format("1|3|5", parse_replicas), example("5"),
            unset("3, or the value of cluster.slotReplicaCount and cluster.channelReplicaCount");
        /// Upstream's number of replicas of a slot. If cluster.replicas is not set, the higher of this value and
        /// cluster.channelReplicaCount applies, rounded to 1, 3 or 5.
        slot_replica_count: u8 = "cluster.slotReplicaCount", Format("NUMBER", parse::<u8>), default(REPLICAS), hidden();
        /// Upstream's number of replicas of a channel. See cluster.slotReplicaCount.
        channel_replica_count: u8 = "cluster.channelReplicaCount", Format("NUMBER", parse::<u8>), default(REPLICAS),
            hidden();
        /// Time after which a node with an empty data directory replaces the lost one that has its node ID, as
        /// `wukongim cluster replace` does. That also retires a volume that was only not mounted.
        auto_replace_after: Option<Duration> = "cluster.autoReplaceAfter", TIME, unset("wait for an operator"),
            example("10m");
        /// Cluster ID of 32 hexadecimal digits. It is the same on all nodes and cannot change after the first start.
        cluster_id: Option<ClusterId> = "cluster.id", Format("HEX", parse_cluster_id),
            unset("generated by the bootstrap node"), example("0123456789abcdef0123456789abcdef");
        /// Revision number of the settings that all nodes must share, such as tokenAuthOn. The cluster stores these
        /// settings. To change them, restart one node at a time with the new values and a higher revision.
        settings_revision: u64 = "cluster.settingsRevision", Format("N", parse::<u64>), default(0);
        /// Hooks that this settings revision removes: a webhook event, agent.webhook, beforeSend, tokenCheck,
        /// datasource or notifications. A node that lacks one of the cluster's hooks starts only if it is listed here.
        removed_hooks: Vec<String> = "cluster.removedHooks", text("NAME"), example("msg.offline");
        /// Highest feature level that this node supports. With the level of an older version, new data stays usable by
        /// that version, and `wukongim cluster upgrade` goes no further. Also applies to a standalone node.
        max_feature_level: Option<u16> = "cluster.maxFeatureLevel",
            Format("LEVEL", |text| in_range(text, 1..=u16::MAX)), unset("the level of this version"), example("1");
        /// Maximum bytes per second that this node copies so that replicas catch up on idle channels. 0 means
        /// unlimited.
        sync_rate: u64 = "cluster.syncRate", BYTES, reloadable(), default("32MiB");
        /// Time over which a cluster node closes its client connections before it stops or is removed, so that the
        /// clients do not all reconnect at once. At most 30m. 0 disables this drain.
        drain_time: Duration = "drainTime", DRAIN_TIME, default("30s");
    }

    "Limits" {
        /// Maximum new connections per second from one IPv4 address or IPv6 /64. 0 means unlimited. The defaults of the
        /// limits per address allow for thousands of users behind one address. Lower them if clients connect directly.
        connects_per_address: u32 = "limits.connectsPerAddress", NUMBER, reloadable(),
            default(ADDRESS_CONNECTS_PER_SECOND);
        /// Maximum burst of new connections from one address.
        connect_burst_per_address: u32 = "limits.connectBurstPerAddress", NUMBER, reloadable(),
            default(ADDRESS_CONNECT_BURST);
        /// Maximum number of unauthenticated connections from one address. At the limit, the server closes the oldest
        /// one to accept a new one. 0 means unlimited.
        unauthenticated_per_address: u32 = "limits.unauthenticatedPerAddress", NUMBER, reloadable(),
            default(ADDRESS_UNAUTHENTICATED_MAX);
        /// Maximum sustained messages per second from one user. 0 means unlimited. A group message counts as one more
        /// message for every 16 online recipients (320 with access.strict). Each limit per user allows a burst of five
        /// times its value. Above it, the server rejects nothing, but reads the user's connections more slowly. The
        /// HTTP API and system accounts are exempt.
        messages_per_user: Option<u32> = "limits.messagesPerUser", NUMBER, reloadable(),
            example("2000"), unset("100 with access.strict, otherwise 2000");
        /// Maximum sustained payload bytes per second from one user. 0 means unlimited. With access.strict, this is
        /// also the maximum size of a payload, but at least 64 KiB.
        bytes_per_user: Option<u64> = "limits.bytesPerUser", BYTES, reloadable(),
            example("8MiB"), unset("64KiB with access.strict, otherwise 8MiB");
        /// Maximum sustained new chats per second from one user. A new chat is a channel whose first message is from
        /// this user, or a member whom this user adds to a group. 0 means unlimited.
        new_chats_per_user: Option<u32> = "limits.newChatsPerUser", NUMBER, reloadable(),
            example("100"), unset("10 with access.strict, otherwise 100");
        /// Approximate maximum of the bytes that one user's messages and edits store per day. 0 means unlimited. Above
        /// it, they are rejected. The HTTP API and system accounts are exempt. Needs feature level 2.
        daily_bytes_per_user: Option<u64> = "limits.dailyBytesPerUser", BYTES, reloadable(),
            example("1GiB"), unset("256MiB with access.strict, otherwise 0");
        /// Maximum total size of client output buffers. Above it, the client with the largest buffer is disconnected.
        /// That client syncs the missed messages later.
        max_output_buffer: Option<u64> = "limits.maxOutputBuffer", BYTES, reloadable(),
            example("256MiB"), unset("256MiB, or down to 32MiB with less than 4GiB of memory");
        /// Maximum memory for loaded channels, including those that another node leads. A channel takes about 4 KiB.
        /// Near the limit, the least recently used channels are unloaded early. The minimum is 2MiB.
        max_channel_memory: Option<u64> = "limits.maxChannelMemory", CHANNEL_MEMORY, example("1GiB"),
            unset("1/8 of the memory, or 1/6 up to 1GiB if that is more (1/8 below 768MiB)");
        /// Maximum number of channels that the node loads or creates at a time for messages. Further messages wait for
        /// up to 6 seconds, and are then rejected with RateLimit.
        max_activations: Option<u32> = "limits.maxActivations", NUMBER, unset("768, or 128 per shard if that is more"),
            example("768");
    }

    "Threads and caches (docs/operations/operating.md)" {
        /// Number of threads that serve the HTTP API and the console.
        http_threads: Option<u8> = "httpThreads", THREADS, unset("one per 2 CPUs, from 1 to 16"), example("4");
        /// Number of threads that serve the connections to other nodes.
        peer_threads: Option<u8> = "cluster.threads", THREADS, unset("one per 4 CPUs, from 1 to 8"), example("2");
        /// Number of threads that read from the database.
        storage_readers: Option<u8> = "storage.readers", THREADS, unset("one per CPU, from 2 to 32"), example("8");
        /// Number of additional threads that write to the database in parallel. 0 disables them.
        storage_writers: Option<u8> = "storage.writers", Format("0..16", |text| in_range(text, 0..=SHARDS_MAX)),
            unset("one per 2 CPUs, up to 8, or 0 with fewer than 8 CPUs"), example("4");
        /// Maximum number of concurrent flushes and compactions. They run at a low priority.
        storage_background_jobs: Option<u8> = "storage.backgroundJobs", Format("2..64", |text| in_range(text, 2..=64)),
            unset("one per 2 CPUs, from 2 to 16"), example("4");
        /// Size of the block cache, which holds recently read parts of the database. The minimum is 32MiB.
        storage_block_cache: Option<u64> = "storage.blockCache", STORAGE_MEMORY, example("1GiB"),
            unset("1/8 of the memory, or 1/6 up to 256MiB if that is more (1/8 below 768MiB)");
        /// Target for the total size of the memtables, which hold recent writes. While flushes are behind, they can
        /// grow to several times this size. The minimum is 32MiB. A value above 256MiB has little effect.
        storage_memtables: Option<u64> = "storage.memtables", STORAGE_MEMORY, example("256MiB"),
            unset("1/6 of the memory (1/8 below 768MiB), up to 256MiB");
    }

    "Storage and retention (docs/operations/retention.md)" {
        /// Minimum free disk space. Below it, the server rejects messages and other writes. Reads still work. The
        /// minimum is 64MiB, and 0 disables the reserve. Below 512MiB, database files and flushes are smaller.
        storage_reserve: u64 = "storage.reserve", BYTES, default("512MiB");
        /// Maximum amount of data that compactions read per second, at least 1MiB. 0 means no limit. A lower rate
        /// protects the latency of messages. Raise it if the server stores more than a fifth of it for hours.
        storage_compaction_rate: u64 = "storage.compactionRate", BYTES, default("64MiB");
        /// Maximum amount of data that the scrub reads per second. The scrub checks all database files in the
        /// background, to find corruption before a request needs the data. 0 disables it.
        storage_scrub_rate: u64 = "storage.scrubRate", BYTES, default("8MiB");
        /// Time from the start of one pass of the scrub to the start of the next. A pass continues after a restart.
        storage_scrub_interval: Duration = "storage.scrubInterval", TIME, default("24h");
        /// Interval between passes that apply the retention rules and delete expired messages. The rules are set
        /// through the HTTP API.
        retention_interval: Duration = "retention.interval", TIME, default("1h");
        /// Time for which a deleted message stays on disk, hidden from readers. During this time, the server still
        /// detects a duplicate if the sender resends the message.
        retention_prune_delay: Duration = "retention.pruneDelay", TIME, default("5m");
    }

    "Attachments (docs/guide/files.md)" {
        /// URL of the S3 bucket for attachments. The server reads AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and
        /// AWS_REGION from its environment.
        files_bucket: Option<String> = "files.bucket", API_URL, example("https://s3.example.com/chat"),
            unset("attachments are disabled");
        /// URL at which users reach the bucket.
        files_public_bucket: Option<String> = "files.publicBucket", API_URL, example("https://files.example.com/chat"),
            unset("files.bucket");
        /// URL at which users reach the client API. The links in messages start with it, so it must stay valid.
        files_link_base: Option<String> = "files.linkBase", API_URL, example("https://im.example.com/api"),
            unset("external.clientApiUrl");
        /// Maximum size of a file.
        files_max_size: Option<u64> = "files.maxSize", BYTES, example("25MiB"),
            unset("25MiB, or files.dailyQuota if that is less");
        /// Maximum total size of the uploads of one user in 24 hours.
        files_daily_quota: u64 = "files.dailyQuota", BYTES, default("500MiB");
        /// Time for which an upload URL is valid.
        files_upload_timeout: Duration = "files.uploadTimeout", TIME, default("10m");
        /// Age at which a file that no message or profile uses is deleted.
        files_unused_timeout: Duration = "files.unusedTimeout", TIME, default("24h");
        /// Interval between the sweeps that delete objects from the bucket.
        files_sweep_interval: Duration = "files.sweepInterval", TIME, default("1h");
    }

    "Messaging features" {
        /// Index all messages, so that your backend can search the messages of a user.
        search: bool = "search.on", BOOL, default(false);
        /// Ignore allow lists in person channels. If false, the sender must be on the recipient's allow list.
        whitelist_off_of_person: bool = "whitelistOffOfPerson", BOOL, default(true);
        /// Let a request with a login_uid read or delete a channel's messages only if that user is a member. If false,
        /// your backend must check this.
        membership_check: bool = "membershipCheck", BOOL, default(true);
        /// Record read receipts, so that users can see who has read a message. Use the same value on all nodes.
        read_receipts: bool = "readReceipts", BOOL, default(false);
        /// Let users find each other by name, and reject their messages to unknown uids (docs/guide/directory.md).
        directory: bool = "directory.on", BOOL, default(false);
        /// Report edits, recalls, reads and ended streams to the full SDKs as commands, such as messageRevoke. Turn
        /// this off if your backend sends these commands. Use the same value on all nodes.
        hint_commands: Option<bool> = "hintCommands", BOOL, example("true"), unset("true with clientApi.addr");
        /// In the history of a direct chat, make each message's channel_id the reader's peer, as upstream v3 does. If
        /// false, it is the message's recipient, as in v2.
        peer_channel_id: bool = "peerChannelId", BOOL, default(false);
        /// Make POST /message/sync always return an empty result.
        disable_cmd_message_sync: bool = "disableCMDMessageSync", BOOL, default(false);
    }

    "Permissions of users (docs/reference/permissions.md)" {
        /// Treat users as untrusted. This selects the strict permissions, and changes the defaults of the other access
        /// settings. Use the same access settings on all nodes.
        strict_access: Option<bool> = "access.strict", BOOL, example("true"),
            unset("true with access.strictByDefault, loginJwt, or clientApi.addr if tokens are verified");
        /// Make true the default of access.strict. Unlike that setting, it lets data of version 0.1.0 keep its rules.
        /// The Helm chart and the Compose files set it.
        strict_by_default: bool = "access.strictByDefault", BOOL, default(false);
        /// Let visitors log in without a token, within the limits of anonymous visitors.
        anonymous_visitors: Option<bool> = "access.anonymousVisitors", BOOL, example("true"),
            unset("false with access.strict or if tokens are verified");
        /// Channel types that clients may use although your backend has not created the channel: 3 (customer service),
        /// 6 (info), 10 (visitors) or 11 (agent).
        implicit_channel_types: Vec<u8> = "access.implicitChannelTypes", IMPLICIT_CHANNEL_TYPE, example("10,11"),
            unset("none with access.strict, otherwise all four");
        /// Messages that a new member can read: all, or only those sent after the member joined. A channel's own
        /// history field takes precedence.
        history_visibility: HistoryVisibility = "access.history", HISTORY_VISIBILITY, default("all");
        /// Reject the commands and system messages of clients, except those in access.clientCommands and
        /// access.clientContentTypes.
        check_content: Option<bool> = "access.checkContent", BOOL, example("true"),
            unset("true with access.strict, groups in clientApi.features, or one of the two lists");
        /// Commands that clients may send, by the cmd field of the payload.
        client_commands: Vec<String> = "access.clientCommands", text("NAME"), example("typing"), unset("typing");
        /// Content types that clients may send even as system messages (1000 to 2000) or commands.
        client_content_types: Vec<i32> = "access.clientContentTypes", CONTENT_TYPE, example("1014");
    }

    "Limits of anonymous visitors (docs/operations/security.md)" {
        /// Maximum messages per minute from one anonymous visitor. 0 disables any limit in this section.
        anonymous_messages: u32 = "anonymous.messagesPerVisitor", NUMBER,
            default(AnonymousLimits::DEFAULT.visitor_messages);
        /// Maximum bytes per minute from one anonymous visitor. A larger message is always rejected.
        anonymous_bytes: u64 = "anonymous.bytesPerVisitor", BYTES, default(AnonymousLimits::DEFAULT.visitor_bytes);
        /// Maximum anonymous messages per minute from one IPv4 address or IPv6 /48 to this node.
        anonymous_messages_per_address: u32 = "anonymous.messagesPerAddress", NUMBER,
            default(AnonymousLimits::DEFAULT.address_messages);
        /// Maximum anonymous bytes per minute from one address.
        anonymous_bytes_per_address: u64 = "anonymous.bytesPerAddress", BYTES,
            default(AnonymousLimits::DEFAULT.address_bytes);
        /// Maximum anonymous logins per minute from one address.
        anonymous_logins_per_address: u32 = "anonymous.loginsPerAddress", NUMBER,
            default(AnonymousLimits::DEFAULT.address_logins);
        /// Maximum number of anonymous connections from one address.
        anonymous_conns_per_address: u32 = "anonymous.connectionsPerAddress", NUMBER,
            default(AnonymousLimits::DEFAULT.address_conns);
    }

    "TLS (docs/operations/tls.md)" {
        /// Listen address for WebSocket clients over TLS.
        wss_addr: Option<SocketAddr> = "wssAddr", LISTEN_WSS, unset("disabled"), example("0.0.0.0:5210");
        /// Listen address for TCP clients over TLS.
        tls_tcp_addr: Option<SocketAddr> = "tls.tcpAddr", LISTEN, unset("disabled"), example("0.0.0.0:5110");
        /// HTTP ports that use HTTPS: the HTTP API (api), the client API (client), the console (manager) or the chat
        /// page (demo). These ports accept plain HTTP only from this host.
        https: Vec<HttpPort> = "tls.https", Format("api|client|manager|demo", choice::<HttpPort>),
            example("api,client");
        /// PEM certificate chain for wssAddr, tls.tcpAddr and tls.https. It is reloaded when the file changes.
        cert_file: Option<PathBuf> = "wssConfig.certFile", FILE, example("/etc/wukongim/fullchain.pem");
        /// PEM private key for wssConfig.certFile.
        key_file: Option<PathBuf> = "wssConfig.keyFile", FILE, example("/etc/wukongim/privkey.pem");
        /// PEM certificate that this node presents to other nodes. Set it on all nodes or on none.
        cluster_cert_file: Option<PathBuf> = "cluster.certFile", FILE, unset("no TLS between nodes"),
            example("/etc/wukongim/node.pem");
        /// PEM private key for cluster.certFile.
        cluster_key_file: Option<PathBuf> = "cluster.keyFile", FILE, example("/etc/wukongim/node.key");
        /// PEM certificates of the CAs that sign the node certificates.
        cluster_ca_file: Option<PathBuf> = "cluster.caFile", FILE, example("/etc/wukongim/ca.pem");
        /// Also allow connections without TLS to and from other nodes. Set it only while you enable or disable TLS
        /// between nodes, one node at a time.
        cluster_allow_plaintext: bool = "cluster.allowPlaintext", BOOL, default(false);
    }

    "Webhooks (docs/guide/hooks.md)" {
        /// URL that receives webhook events: new messages, offline recipients and online status changes.
        webhook_http_addr: Option<Address> = "webhook.httpAddr", HTTP_URL, secret_url(),
            example("http://127.0.0.1:8080/webhook"), summary("URL at which your backend receives events");
        /// gRPC address that receives webhook events. Add the prefix `https://` for TLS. Overrides webhook.httpAddr.
        webhook_grpc_addr: Option<Address> = "webhook.grpcAddr", GRPC_ADDR, secret_url(),
            example("127.0.0.1:6979");
        /// Send only these events.
        webhook_focus_events: Vec<FeedKind> = "webhook.focusEvents", EVENT, example("msg.notify,msg.offline"),
            unset("msg.notify, msg.offline and user.onlinestatus");
        /// Secret that lets the backend authenticate calls from this server. Applies to all calls in this section.
        webhook_secret: Option<Secret> = "webhook.secret", WEBHOOK_SECRET, secret(), example("change-me");
        /// PEM certificates of the CAs to trust for all calls in this section.
        webhook_ca_file: Option<PathBuf> = "webhook.caFile", FILE, unset("the system's CA certificates"),
            example("/etc/wukongim/ca.pem");
        /// Time to collect messages for one msg.notify call. Values above 1s are reduced to 1s.
        webhook_interval: Duration = "webhook.msgNotifyEventPushInterval", TIME, default("500ms");
        /// Maximum number of messages in one msg.notify call.
        webhook_batch: u32 = "webhook.msgNotifyEventCountPerPush",
            Format("1..5000", |text| in_range(text, 1..=BATCH_SIZE_MAX)), default(limits::HOOK_BATCH);
        /// Timeout of a webhook call.
        webhook_timeout: Duration = "webhook.timeout", TIME, default("10s");
        /// Maximum delay between retries of a failed call.
        webhook_max_backoff: Duration = "webhook.maxBackoff", TIME, default("10s");
        /// Maximum age up to which a failed event is retried. After that, the event is stored as a dead letter. See
        /// `wukongim hooks list`.
        webhook_max_retry_age: Duration = "webhook.maxRetryAge", TIME, default("1d");
        /// Omit command messages (sync_once) from msg.notify and msg.offline.
        webhook_skip_commands: bool = "webhook.skipCommands", BOOL, default(false);
        /// Commands that are sent despite webhook.skipCommands, matched by the `cmd` field of the payload. The defaults
        /// are the invitations to audio and video calls.
        webhook_keep_commands: Vec<String> = "webhook.keepCommands", text("CMD"), default("room.invoke,rtc.p2p.invoke");
        /// Count a user as online for msg.offline if any of the user's devices is connected. By default, only a master
        /// device (device_level 1) counts.
        webhook_any_connection_is_online: bool = "webhook.anyConnectionIsOnline", BOOL, default(false);
        /// Include the online devices of each recipient in msg.offline.
        webhook_online_devices: bool = "webhook.onlineDevices", BOOL, default(false);
        /// Send a msg.stream event with the full text when a stream ends.
        webhook_stream_event: bool = "webhook.streamEvent", BOOL, default(false);
        /// Maximum number of concurrent calls per event type. msg.notify uses at most 4 per shard, and
        /// user.onlinestatus and msg.update always use 1 per shard.
        webhook_concurrency: Option<u32> = "eventPoolSize", Format("NUMBER", |text| in_range(text, 1..=u32::MAX)),
            unset("16 per shard"), example("64");
        /// Compress the recipient list of msg.offline if it has more entries than this. 0 disables compression.
        webhook_compress_above: usize = "channel.subscriberCompressOfCount", Format("NUMBER", parse::<usize>),
            default(0);
        /// URL that receives msg.notify for agent channels (type 11), instead of the main webhook.
        agent_webhook_http_addr: Option<Address> = "agent.webhook.httpAddr", HTTP_URL, secret_url(),
            example("http://127.0.0.1:8080/agents");
        /// URL for the before-send check. The server calls it for each client message, and the response allows or
        /// rejects the message.
        before_send_http_addr: Option<Address> = "beforeSend.httpAddr", HTTP_URL, secret_url(),
            example("http://127.0.0.1:8080/webhook");
        /// gRPC address for the before-send check. Overrides beforeSend.httpAddr.
        before_send_grpc_addr: Option<Address> = "beforeSend.grpcAddr", GRPC_ADDR, secret_url(),
            example("127.0.0.1:6979");
        /// Send the before-send request in the format of upstream v3.
        before_send_v3_format: bool = "beforeSend.v3Format", BOOL, default(false);
        /// Also check the messages of the HTTP API, of plugins and of system accounts, as upstream v3 does.
        before_send_all_messages: bool = "beforeSend.allMessages", BOOL, default(false);
        /// Timeout of the before-send check, at most 5s.
        before_send_timeout: Duration = "beforeSend.timeout",
            Format("TIME", |text| client_timeout(text, limits::INTERCEPT_TIMEOUT)), default("1s");
        /// Run the before-send check only for these channel types.
        before_send_channel_types: Vec<u8> = "beforeSend.channelTypes", CHANNEL_TYPE, unset("all"), example("1,2");
        /// Accept a message if the before-send check gets no response. By default, the message is rejected.
        before_send_fail_open: bool = "beforeSend.failOpen", BOOL, default(false);
        /// Like beforeSend.failOpen, but only for these channel types. For all other types, the message is rejected.
        before_send_fail_open_channel_types: Vec<u8> = "beforeSend.failOpenChannelTypes", CHANNEL_TYPE, example("1"),
            unset("failOpen applies to all types");
        /// URL for the token check. The server calls it at each login to verify the token, instead of using stored
        /// tokens. Implies tokenAuthOn.
        token_check_http_addr: Option<Address> = "tokenCheck.httpAddr", HTTP_URL, secret_url(),
            example("http://127.0.0.1:8080/webhook");
        /// gRPC address for the token check. Overrides tokenCheck.httpAddr.
        token_check_grpc_addr: Option<Address> = "tokenCheck.grpcAddr", GRPC_ADDR, secret_url(),
            example("127.0.0.1:6979");
        /// Timeout of the token check, at most 5s. Without a response, the login is rejected.
        token_check_timeout: Duration = "tokenCheck.timeout",
            Format("TIME", |text| client_timeout(text, AUTH_TIMEOUT)), default("3s");
        /// URL from which the server fetches the list of system accounts.
        datasource_addr: Option<Address> = "datasource.addr", HTTP_URL, secret_url(),
            example("http://127.0.0.1:8080/datasource");
        /// Interval between fetches of the system accounts.
        datasource_interval: Duration = "datasource.interval", TIME, default("1m");
    }

    "Push notifications (docs/guide/notifications.md)" {
        /// Enables Web Push. Push services use this mailto: or https: URL to contact you.
        web_push_contact: Option<String> = "notifications.webPushContact", CONTACT_URL,
            example("mailto:admin@example.com");
        /// Web Push services that devices may use. A host name must resolve to a public address. An origin, such as
        /// `http://ntfy:8080`, may be internal, and lets every user send requests to any path there.
        web_push_hosts: Vec<WebPushHost> = "notifications.webPushHosts", Format("HOST", parse::<WebPushHost>),
            default("fcm.googleapis.com,*.push.services.mozilla.com,*.push.apple.com,*.notify.windows.com");
        /// Enables APNs, FCM and Huawei through the gorush server at this URL.
        gorush_url: Option<Address> = "notifications.gorushUrl", HTTP_URL, secret_url(),
            example("http://127.0.0.1:8088/api/push");
        /// Bundle ID of your iOS app, which APNs requires.
        gorush_ios_topic: Option<String> = "notifications.iosTopic", text("ID"), example("com.example.chat");
        /// Time in which reading a message on any device prevents its notification.
        notification_delay: Duration = "notifications.delay", TIME, default("5s");
    }

    "Plugins (docs/guide/plugins.md)" {
        /// Plugin directory. The server runs every executable `*.wkp` file in it.
        plugin_dir: Option<PathBuf> = "plugin.dir", DIR, unset("rootDir/plugins, or dataDir/plugins"),
            example("./wukongim-data/plugins");
        /// Unix socket for plugins. Set it to accept plugins that you start manually. The path must not contain capital
        /// letters.
        plugin_socket_path: Option<PathBuf> = "plugin.socketPath", PLUGIN_SOCKET, example("/run/wukongim/plugins.sock"),
            unset("a private socket, only for the plugins in plugin.dir");
        /// Names of further environment variables that plugins get. They get no others, except PATH, HOME, TMPDIR, TZ,
        /// LANG, LC_ALL, SSL_CERT_FILE and SSL_CERT_DIR.
        plugin_env: Vec<String> = "plugin.env", text("NAME"), example("HTTPS_PROXY");
        /// Time limit for a plugin to check one message. Values above 4.5s are reduced to 4.5s. By default, if a plugin
        /// hangs or crashes, the message that it was checking is rejected. Other messages are accepted unchecked until
        /// the plugin is available again.
        plugin_timeout: Duration = "plugin.timeout", TIME, default("1s");
        /// Reject client messages while one of these plugins is unavailable. The values are plugin numbers (IDs).
        plugin_fail_closed: Vec<String> = "plugin.failClosed", PLUGIN_NO, example("wk.plugin.filter");
        /// Accept a message even if one of these plugins fails while checking it. The values are plugin numbers (IDs).
        plugin_fail_open: Vec<String> = "plugin.failOpen", PLUGIN_NO, example("wk.plugin.statistics");
        /// Apply plugin.failOpen to all plugins that are not in plugin.failClosed.
        plugin_fail_open_all: bool = "plugin.failOpenAll", BOOL, default(false);
    }

    "Console and chat page (docs/operations/console.md)" {
        /// Serve the web console.
        manager_on: bool = "manager.on", BOOL, default(true);
        /// Listen address of the console. If neither auth.users nor managerToken is set, the console needs no login
        /// from this host and rejects all other hosts.
        manager_addr: Option<SocketAddr> = "manager.addr", LISTEN, unset("127.0.0.1:5300, if that port is free"),
            example("127.0.0.1:5300"), summary("Address of the web console [default: 127.0.0.1:5300]");
        /// URL at which browsers open the console behind a proxy. The console accepts requests from pages of this
        /// origin.
        external_manager_addr: Option<String> = "external.managerAddr", text("URL"),
            example("https://console.example.com");
        /// Console accounts: `name:password:*` for full access, or `name:password:[*:r]` for read-only access. Instead
        /// of `*`, the list can name the resources cluster, channels, users, messages, hooks and plugins.
        auth_user: Vec<String> = "auth.users", text("ACCOUNT"), secret(), example("ann:change-me:*");
        /// Secret that signs console sessions. In a cluster, use the same value on all nodes.
        jwt_secret: Option<String> = "jwt.secret", SECRET, secret(), example("change-me"),
            unset("derived from cluster.secret, or generated at the first start");
        /// Second secret whose console sessions are accepted. Set it only while you replace jwt.secret.
        jwt_accepted_secret: Option<String> = "jwt.acceptedSecret", SECRET, secret(), example("the-next-secret");
        /// Lifetime of a console session.
        jwt_expire: Duration = "jwt.expire", TIME, default("12h");
        /// Value of the `iss` claim in console session tokens.
        jwt_issuer: String = "jwt.issuer", text("NAME"), default("wukongim"), hidden();
        /// Serve the chat page, a web client for trying the server.
        demo_on: bool = "demo.on", BOOL, default(true);
        /// Listen address of the chat page.
        demo_addr: Option<SocketAddr> = "demo.addr", LISTEN, unset("127.0.0.1:5172, if that port is free"),
            example("127.0.0.1:5172"), summary("Address of the chat page [default: 127.0.0.1:5172]");
        /// Users who get a name at startup unless they have one, so that the directory knows them. make run sets this.
        demo_users: Vec<(String, String)> = "demo.users", DEMO_USER, example("alice=Alice,bob=Bob"), unset("none");
        /// Client ID with which the chat page signs users in at the OIDC provider loginJwt.issuer.
        demo_oidc_client_id: Option<String> = "demo.oidcClientId", text("NAME"), example("chat"),
            unset("users enter their token");
        /// URL at which the chat page calls the client API.
        external_client_api_url: Option<String> = "external.clientApiUrl", API_URL, secret_url(),
            example("https://im.example.com/api"), unset("the host of the chat page and the port of the client API");
    }

    "Monitoring (docs/operations/monitoring.md)" {
        /// Memory for the timeline, at most 1GiB. The timeline records recent events of each message and connection. 0
        /// disables the timeline.
        timeline_size: Option<usize> = "timeline.size", TIMELINE_SIZE, example("32MiB"),
            unset("1/64 of the memory, up to 32MiB");
        /// Sampling interval of the built-in metrics history, in whole seconds from 1s to 300s. The history keeps 8,640
        /// samples. Changing the interval starts a new history.
        history_interval: NonZeroU64 = "history.interval", HISTORY_INTERVAL, default("10s");
        /// Trace messages whose client_msg_no starts with one of these prefixes. Tracing exports the timeline events of
        /// a message as spans.
        trace_follow: Vec<String> = "trace.follow", text("PREFIX"), example("debug-");
        /// Trace one of every N messages. 0 disables sampling.
        trace_sample: u32 = "trace.sample", Format("N", parse::<u32>), default(0);
        /// OTLP/HTTP endpoint of an OpenTelemetry collector.
        trace_endpoint: Option<Address> = "trace.endpoint", OTLP_URL, secret_url(), unset("write spans to the log"),
            example("http://collector:4318/v1/traces");
        /// Service name that is reported to the trace collector.
        trace_service_name: String = "trace.serviceName", text("NAME"), default("wukongim");
    }

    "Debugging and benchmarking" {
        /// Record all shard inputs in this directory, for `sim replay`. Recording costs time and disk space, and the
        /// files contain users' messages.
        record: Option<PathBuf> = "record", DIR, unset("disabled"), example("/var/tmp/wukongim-flight");
        /// Serve the /bench/v1 routes, which load generators use to create users and channels. Do not enable this in
        /// production.
        bench_api_enable: bool = "bench.apiEnable", BOOL, default(false);
        /// Secret that requests to /bench/v1 must send.
        bench_api_token: Option<String> = "bench.apiToken", SECRET, secret(), example("change-me");
    }
}
