//! Every key of the configuration, ours and the reference's (webhooks-and-config 5), and what it does here.

use strsim::normalized_damerau_levenshtein;
use wukong_hooks::webhook::mask_url;

/// What a key does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// It is this option of `wukongim run`. The text says what holds when nothing sets it and the option has no default.
    Option { id: &'static str, default_text: &'static str },
    /// The same for an option that may be given several times.
    List { id: &'static str, default_text: &'static str },
    /// An option whose value is not to be shown.
    Secret { id: &'static str },
    /// The same for one that may be given several times. A value may hold commas.
    SecretList { id: &'static str },
    /// An option that is a URL, whose password and query are not to be shown.
    Url { id: &'static str },
    /// The reference has it; here it has no effect, because of this.
    Ignored(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key {
    pub name: &'static str,
    pub kind: KeyKind,
}

impl Key {
    /// The option that it sets.
    pub fn option_id(&self) -> Option<&'static str> {
        match self.kind {
            KeyKind::Option { id, .. }
            | KeyKind::List { id, .. }
            | KeyKind::Secret { id }
            | KeyKind::SecretList { id }
            | KeyKind::Url { id } => Some(id),
            KeyKind::Ignored(_) => None,
        }
    }

    /// It may have several values.
    pub fn is_list(&self) -> bool {
        matches!(self.kind, KeyKind::List { .. } | KeyKind::SecretList { .. })
    }

    /// A value of it without what is secret.
    pub fn mask(&self, value: &str) -> String {
        match self.kind {
            KeyKind::Secret { .. } | KeyKind::SecretList { .. } => "***".to_owned(),
            KeyKind::Url { .. } => mask_url(value),
            _ => value.to_owned(),
        }
    }

    /// `external.ip` is `WK_EXTERNAL_IP` in the environment.
    pub fn env_var(&self) -> String {
        format!("WK_{}", self.name.to_uppercase().replace('.', "_"))
    }
}

const fn option(name: &'static str, id: &'static str, default_text: &'static str) -> Key {
    Key { name, kind: KeyKind::Option { id, default_text } }
}

const fn list(name: &'static str, id: &'static str, default_text: &'static str) -> Key {
    Key { name, kind: KeyKind::List { id, default_text } }
}

const fn secret(name: &'static str, id: &'static str) -> Key {
    Key { name, kind: KeyKind::Secret { id } }
}

const fn url(name: &'static str, id: &'static str) -> Key {
    Key { name, kind: KeyKind::Url { id } }
}

/// In the order of `wukongim config`.
const SUPPORTED_KEYS: &[Key] = &[
    option("rootDir", "root_dir", "not used"),
    option("dataDir", "data_dir", "./wukongim-data, or data in rootDir"),
    option("addr", "tcp_addr", ""),
    option("wsAddr", "ws_addr", ""),
    option("wssAddr", "wss_addr", "no such port"),
    option("httpAddr", "http_addr", "127.0.0.1:5001, or 0.0.0.0:5001 with a managerToken"),
    option("tokenAuthOn", "token_auth", ""),
    option("whitelistOffOfPerson", "person_whitelist_off", ""),
    option("disableCMDMessageSync", "disable_cmd_message_sync", ""),
    option("managerUID", "manager_uid", ""),
    secret("managerToken", "manager_token"),
    list("allowedOrigins", "allowed_origins", "no other web pages"),
    list("allowedHosts", "allowed_hosts", "addresses, names without a dot, and external.*"),
    list("trustedProxies", "trusted_proxies", "this machine and private networks"),
    option("shards", "shards", "one per processor, one fewer below four"),
    option("eventPoolSize", "webhook_concurrency", "16 for each shard"),
    option("log", "log", "by logger.level"),
    option("record", "record", "nothing is recorded"),
    option("logger.level", "log_level", ""),
    option("wssConfig.certFile", "cert_file", "none"),
    option("wssConfig.keyFile", "key_file", "none"),
    option("tls.tcpAddr", "tls_tcp_addr", "no such port"),
    list("tls.https", "https", "none"),
    option("external.ip", "external_ip", "the address of the LAN"),
    option("external.tcpAddr", "external_tcp_addr", "external.ip and the port of addr"),
    option("external.wsAddr", "external_ws_addr", "external.ip and the port of wsAddr"),
    option("external.wssAddr", "external_wss_addr", "external.ip and the port of wssAddr, if that is set"),
    option("external.apiUrl", "external_api_url", "the host of the chat page and the port of httpAddr"),
    option("intranet.tcpAddr", "intranet_tcp_addr", "none"),
    url("webhook.httpAddr", "webhook_http_addr"),
    option("webhook.grpcAddr", "webhook_grpc_addr", "none"),
    list("webhook.focusEvents", "webhook_focus_events", "msg.notify, msg.offline and user.onlinestatus"),
    secret("webhook.secret", "webhook_secret"),
    option("webhook.caFile", "webhook_ca_file", "the certificates of the system"),
    option("webhook.msgNotifyEventPushInterval", "webhook_interval", ""),
    option("webhook.msgNotifyEventCountPerPush", "webhook_batch", ""),
    option("webhook.timeout", "webhook_timeout", ""),
    option("webhook.maxBackoff", "webhook_max_backoff", ""),
    option("webhook.maxRetryAge", "webhook_max_retry_age", ""),
    option("webhook.skipCommands", "webhook_skip_commands", ""),
    list("webhook.keepCommands", "webhook_keep_commands", ""),
    option("webhook.anyConnectionIsOnline", "webhook_any_connection_is_online", ""),
    option("webhook.onlineDevices", "webhook_online_devices", ""),
    option("webhook.streamEvent", "webhook_stream_event", ""),
    option("channel.subscriberCompressOfCount", "webhook_compress_above", ""),
    url("agent.webhook.httpAddr", "agent_webhook_http_addr"),
    url("beforeSend.httpAddr", "before_send_http_addr"),
    option("beforeSend.grpcAddr", "before_send_grpc_addr", "none"),
    option("beforeSend.timeout", "before_send_timeout", ""),
    list("beforeSend.channelTypes", "before_send_channel_types", "all"),
    option("beforeSend.failOpen", "before_send_fail_open", ""),
    list("beforeSend.failOpenChannelTypes", "before_send_fail_open_channel_types", "as failOpen says"),
    url("tokenCheck.httpAddr", "token_check_http_addr"),
    option("tokenCheck.grpcAddr", "token_check_grpc_addr", "none"),
    option("tokenCheck.timeout", "token_check_timeout", ""),
    url("datasource.addr", "datasource_addr"),
    option("datasource.interval", "datasource_interval", ""),
    option("limits.connectsPerAddress", "connects_per_address", ""),
    option("limits.connectBurstPerAddress", "connect_burst_per_address", ""),
    option("limits.unauthenticatedPerAddress", "unauthenticated_per_address", ""),
    option("limits.messagesPerUser", "messages_per_user", ""),
    option("limits.bytesPerUser", "bytes_per_user", ""),
    option("limits.newChatsPerUser", "new_chats_per_user", ""),
    option("limits.maxOutputBuffer", "max_output_buffer", ""),
    option("timeline.size", "timeline_size", ""),
    option("history.interval", "history_interval", ""),
    list("trace.follow", "trace_follow", "none"),
    option("trace.sample", "trace_sample", ""),
    url("trace.endpoint", "trace_endpoint"),
    option("trace.serviceName", "trace_service_name", ""),
    option("manager.on", "manager_on", ""),
    option("manager.addr", "manager_addr", "127.0.0.1:5300, if that is free"),
    Key { name: "auth.users", kind: KeyKind::SecretList { id: "auth_users" } },
    secret("jwt.secret", "jwt_secret"),
    option("jwt.expire", "jwt_expire", ""),
    option("jwt.issuer", "jwt_issuer", ""),
    option("search.on", "search", ""),
    option("storage.reserve", "storage_reserve", ""),
    option("retention.interval", "retention_interval", ""),
    option("retention.pruneDelay", "retention_prune_delay", ""),
    option("bench.apiEnable", "bench_api_enable", ""),
    secret("bench.apiToken", "bench_api_token"),
    option("demo.on", "demo_on", ""),
    option("demo.addr", "demo_addr", "127.0.0.1:5172, if that is free"),
    option("plugin.dir", "plugin_dir", "plugins in rootDir, or else in dataDir"),
    option("plugin.socketPath", "plugin_socket_path", "a private one, for the plugins in plugin.dir alone"),
    option("plugin.timeout", "plugin_timeout", ""),
    list("plugin.failClosed", "plugin_fail_closed", "none"),
    list("plugin.failOpen", "plugin_fail_open", "none"),
    option("cluster.nodeId", "node_id", ""),
    option("cluster.id", "cluster_id", "the founder makes one"),
    option("cluster.settingsRevision", "settings_revision", ""),
    option("cluster.addr", "peer_listen", ""),
    option("cluster.serverAddr", "peer_addr", "as in cluster.initNodes, or the address of the LAN"),
    list("cluster.initNodes", "peers", "a node alone"),
    option("cluster.nodes", "nodes", "as many as cluster.initNodes has"),
    list("cluster.seed", "seeds", "none"),
    secret("cluster.secret", "cluster_secret"),
    option("cluster.certFile", "cluster_cert_file", "no TLS between nodes"),
    option("cluster.keyFile", "cluster_key_file", "none"),
    option("cluster.caFile", "cluster_ca_file", "none"),
];

/// Keys of the reference that do nothing here, by the reason.
const IGNORED_KEYS: &[(&str, &[&str])] = &[
    (
        "the console needs no other service, and auth.users alone says who signs in",
        &[
            "external.managerAddr",
            "auth.on",
            "auth.kind",
            "auth.superToken",
            "trace.prometheusApiUrl",
            "logger.loki.url",
            "logger.loki.username",
            "logger.loki.password",
        ],
    ),
    ("what is logged is chosen with logger.level or log", &["mode", "ginMode", "logger.lineNum"]),
    ("the log goes to the standard error output", &["logger.dir", "logger.traceMaxMsgCount"]),
    ("trace.follow and trace.sample choose the messages whose steps are logged", &["logger.traceOn"]),
    ("spans name their node by its id", &["trace.serviceHostName"]),
    ("external.ip says it; no public service is asked", &["external.autoGetExternalIP"]),
    ("clients choose encryption and protocol themselves", &["disableEncryption", "disableJSONRPC"]),
    ("these switches are for tests of the reference", &["stress", "violent", "pprofOn", "unitTest", "deadlockCheck"]),
    ("a connection without traffic is closed after 3 minutes", &["connIdleTime"]),
    (
        "visitors are those whose uid ends with ___vstr",
        &["customerService.visitorsOn", "customerService.visitorsSuffix"],
    ),
    (
        "a message is sent to a connection again every 60 seconds, 5 times at most",
        &["messageRetry.interval", "messageRetry.scanInterval", "messageRetry.maxCount", "messageRetry.workerCount"],
    ),
    (
        "conversations are computed when they are read, the latest 10,000 of a user: nothing is buffered or flushed",
        &[
            "conversation.on",
            "conversation.syncInterval",
            "conversation.syncOnce",
            "conversation.userMaxCount",
            "conversation.cacheExpire",
            "conversation.bytesPerSave",
            "conversation.savePoolSize",
            "conversation.workerNum",
            "conversation.workerScanInterval",
        ],
    ),
    (
        "a call is tried again until webhook.maxRetryAge is over, however often that is",
        &["webhook.msgNotifyEventRetryMaxCount"],
    ),
    ("the reference makes no use of it either", &["agent.webhook.maxPushCount", "datasource.channelInfoOn"]),
    ("the server downloads no programs: put the files into plugin.dir", &["plugin.install"]),
    (
        "nodes learn of each other from cluster.initNodes or cluster.seed, and pass nothing through the HTTP API",
        &["cluster.apiUrl", "cluster.role", "cluster.grpcAddr", "cluster.join"],
    ),
    (
        "a cluster has 64 slots, each with three replicas",
        &["cluster.slotCount", "cluster.slotReplicaCount", "cluster.channelReplicaCount"],
    ),
    ("nothing is imported from a server of version 1", &["oldV1Api", "migrateStartStep"]),
    (
        "this server has no such part: its queues, pools and caches bound themselves",
        &[
            "timingWheelTick",
            "timingWheelSize",
            "userMsgQueueMaxSize",
            "deliveryMsgPoolSize",
            "handlePoolSize",
            "goPool.userProcess",
            "goPool.channelProcess",
            "channel.onlineCmdChannelId",
            "channel.cacheCount",
            "channel.createIfNoExist",
            "tmpChannel.cacheCount",
            "tmpChannel.suffix",
            "tag.expire",
            "streamCache.maxMemorySize",
            "streamCache.maxStreams",
            "streamCache.maxChunksPerStream",
            "streamCache.streamTimeout",
            "streamCache.chunkInactivityTimeout",
            "streamCache.cleanupInterval",
            "deliver.deliverrCount",
            "deliver.maxRetry",
            "deliver.maxDeliverSizePerNode",
            "cluster.reqTimeout",
            "cluster.tickInterval",
            "cluster.pongMaxTick",
            "cluster.channelDestoryAfterIdleTick",
            "cluster.heartbeatIntervalTick",
            "cluster.electionIntervalTick",
            "cluster.channelReactorSubCount",
            "cluster.slotReactorSubCount",
            "db.shardNum",
            "db.slotShardNum",
            "db.memTableSize",
            "monitor.on",
            "monitor.addr",
            "reactor.channel.subCount",
            "reactor.channel.processIntervalTick",
            "reactor.channel.processPoolSize",
            "reactor.channel.deadlineTick",
            "reactor.channel.tagCheckIntervalTick",
            "reactor.channel.tickInterval",
            "reactor.user.subCount",
            "reactor.user.processIntervalTick",
            "reactor.user.processPoolSize",
            "reactor.user.nodePingTick",
            "reactor.user.nodePongTimeoutTick",
            "reactor.user.tickInterval",
            "reactor.checkUserLeaderIntervalTick",
            "reactor.stream.subCount",
            "reactor.stream.tickInterval",
            "reactor.stream.processIntervalTick",
            "reactor.stream.idleTimeoutTick",
            "coreReactor.channelMessageQueueSize",
            "coreReactor.coreMessageQueueSize",
            "coreReactor.messageQueueMaxMemorySize",
        ],
    ),
];

/// Keys that set an option, in the order in which they are shown.
pub fn supported() -> impl Iterator<Item = &'static Key> {
    SUPPORTED_KEYS.iter()
}

fn all() -> impl Iterator<Item = Key> {
    let ignored = IGNORED_KEYS
        .iter()
        .flat_map(|(reason, names)| names.iter().map(|name| Key { name, kind: KeyKind::Ignored(reason) }));
    SUPPORTED_KEYS.iter().copied().chain(ignored)
}

/// The key of this name, however it is capitalised.
pub fn find(name: &str) -> Option<Key> {
    all().find(|key| key.name.eq_ignore_ascii_case(name))
}

/// The key whose variable this is.
pub fn find_by_env_var(env_var: &str) -> Option<Key> {
    all().find(|key| key.env_var() == env_var)
}

/// A key that begins with this section, as an example of what it holds.
pub fn example_in_section(section: &str) -> Option<&'static str> {
    let is_in_section = |key: &Key| {
        key.name
            .split_at_checked(section.len())
            .is_some_and(|(head, rest)| head.eq_ignore_ascii_case(section) && rest.starts_with('.'))
    };
    all().find(is_in_section).map(|key| key.name)
}

/// The known key that looks most like this one, or whose last part does.
pub fn nearest(name: &str) -> &'static str {
    let name = name.to_lowercase();
    let last_segment = |name: &str| name.rsplit('.').next().unwrap_or_default().to_owned();
    let similarity = |key: &Key| {
        let known = key.name.to_lowercase();
        // A key in the wrong section is nearer than one that is spelled like the whole.
        normalized_damerau_levenshtein(&name, &known)
            .max(0.9 * normalized_damerau_levenshtein(&last_segment(&name), &last_segment(&known)))
    };
    all().max_by(|a, b| similarity(a).total_cmp(&similarity(b))).map_or("", |key| key.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_env_vars_are_unique() {
        let mut names: Vec<String> = all().map(|key| key.env_var()).collect();
        let count = names.len();
        assert!(count > 120, "{count}");
        names.sort();
        names.dedup();
        assert_eq!(names.len(), count);
        assert_eq!(find("EXTERNAL.wsaddr").map(|k| k.env_var()).as_deref(), Some("WK_EXTERNAL_WSADDR"));
    }

    #[test]
    fn nearest_key_is_suggested_for_typo() {
        for (typo, expected) in [
            ("tokenAuth", "tokenAuthOn"),
            ("htpAddr", "httpAddr"),
            ("external.tcpAdr", "external.tcpAddr"),
            ("nodeId", "cluster.nodeId"),
            ("cluster.tokenAuthOn", "tokenAuthOn"),
            ("webhook.httpAdr", "webhook.httpAddr"),
        ] {
            assert_eq!(nearest(typo), expected, "{typo}");
        }
        assert!(example_in_section("External").is_some_and(|key| key.starts_with("external.")));
        assert_eq!(example_in_section("addr"), None);
    }
}
