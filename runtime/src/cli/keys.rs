//! The table of all configuration keys, including those of upstream WuKongIM (webhooks-and-config 5). Each key either
//! sets an option of `wukongim run` or is ignored for a stated reason.

use strsim::normalized_damerau_levenshtein;
use wukong_hooks::webhook::mask_url;

/// The effect of a key. `id` is the clap ID of the `wukongim run` option that the key sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// An option with one value. `default_text` describes the behavior when the option is not set. It is empty if clap
    /// has a default value for the option.
    Option { id: &'static str, default_text: &'static str },
    /// A repeatable option. `default_text` describes the behavior if the list is empty.
    List { id: &'static str, default_text: &'static str },
    /// An option whose value is masked in all output.
    Secret { id: &'static str },
    /// A repeatable option whose values are masked. The values may contain commas, so its environment variable is split
    /// only at whitespace.
    SecretList { id: &'static str },
    /// A URL option whose password and query are masked.
    Url { id: &'static str },
    /// An upstream key that has no effect in this server. The text gives the reason.
    Ignored(&'static str),
}

/// A key of the configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key {
    /// The dotted name, such as `external.ip`.
    pub name: &'static str,
    pub kind: KeyKind,
}

impl Key {
    /// Returns the clap ID of the option that this key sets, or `None` if the key is ignored.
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

    /// Returns `true` if the key accepts several values.
    pub fn is_list(&self) -> bool {
        matches!(self.kind, KeyKind::List { .. } | KeyKind::SecretList { .. })
    }

    /// Returns `value` with its secret parts masked.
    pub fn mask(&self, value: &str) -> String {
        match self.kind {
            KeyKind::Secret { .. } | KeyKind::SecretList { .. } => "***".to_owned(),
            KeyKind::Url { .. } => mask_url(value),
            _ => value.to_owned(),
        }
    }

    /// Returns the name of the key's environment variable, such as `WK_EXTERNAL_IP` for `external.ip`.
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

/// The keys that set an option, in the order in which `wukongim config` prints them.
const SUPPORTED_KEYS: &[Key] = &[
    option("rootDir", "root_dir", "not used"),
    option("dataDir", "data_dir", "./wukongim-data, or rootDir/data"),
    option("addr", "tcp_addr", ""),
    option("wsAddr", "ws_addr", ""),
    option("wssAddr", "wss_addr", "disabled"),
    option("httpAddr", "http_addr", "127.0.0.1:5001, or 0.0.0.0:5001 if managerToken is set"),
    option("tokenAuthOn", "token_auth", ""),
    option("whitelistOffOfPerson", "person_whitelist_off", ""),
    option("membershipCheck", "membership_check", ""),
    option("disableCMDMessageSync", "disable_cmd_message_sync", ""),
    option("managerUID", "manager_uid", ""),
    secret("managerToken", "manager_token"),
    secret("metricsToken", "metrics_token"),
    list("allowedOrigins", "allowed_origins", "no cross-origin API requests"),
    list("allowedHosts", "allowed_hosts", "IP addresses, host names without a dot, and external.*"),
    list("trustedProxies", "trusted_proxies", "this host and private networks"),
    option("shards", "shards", "one per CPU, minus one if there are fewer than 4 CPUs"),
    option("eventPoolSize", "webhook_concurrency", "16 per shard"),
    option("log", "log", "derived from logger.level"),
    option("record", "record", "disabled"),
    option("logger.level", "log_level", ""),
    option("wssConfig.certFile", "cert_file", "none"),
    option("wssConfig.keyFile", "key_file", "none"),
    option("tls.tcpAddr", "tls_tcp_addr", "disabled"),
    list("tls.https", "https", "none"),
    option("external.ip", "external_ip", "the LAN address of this host"),
    option("external.tcpAddr", "external_tcp_addr", "external.ip and the port of addr"),
    option("external.wsAddr", "external_ws_addr", "external.ip and the port of wsAddr"),
    option("external.wssAddr", "external_wss_addr", "external.ip and the port of wssAddr, if wssAddr is set"),
    option("external.apiUrl", "external_api_url", "the host of the chat page and the port of httpAddr"),
    option("external.managerAddr", "external_manager_addr", "none"),
    option("intranet.tcpAddr", "intranet_tcp_addr", "none"),
    url("webhook.httpAddr", "webhook_http_addr"),
    option("webhook.grpcAddr", "webhook_grpc_addr", "none"),
    list("webhook.focusEvents", "webhook_focus_events", "msg.notify, msg.offline and user.onlinestatus"),
    secret("webhook.secret", "webhook_secret"),
    option("webhook.caFile", "webhook_ca_file", "the system's CA certificates"),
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
    list("beforeSend.failOpenChannelTypes", "before_send_fail_open_channel_types", "failOpen applies to all types"),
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
    option("manager.addr", "manager_addr", "127.0.0.1:5300, if that port is free"),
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
    option("demo.addr", "demo_addr", "127.0.0.1:5172, if that port is free"),
    option("plugin.dir", "plugin_dir", "rootDir/plugins, or dataDir/plugins"),
    option("plugin.socketPath", "plugin_socket_path", "a private socket, only for the plugins in plugin.dir"),
    option("plugin.timeout", "plugin_timeout", ""),
    list("plugin.failClosed", "plugin_fail_closed", "none"),
    list("plugin.failOpen", "plugin_fail_open", "none"),
    option("cluster.nodeId", "node_id", ""),
    option("cluster.id", "cluster_id", "generated by the bootstrap node"),
    option("cluster.settingsRevision", "settings_revision", ""),
    option("cluster.addr", "peer_listen", ""),
    option("cluster.serverAddr", "peer_addr", "this node's entry in cluster.initNodes, or the LAN address"),
    list("cluster.initNodes", "peers", "standalone node"),
    option("cluster.nodes", "nodes", "the length of cluster.initNodes"),
    list("cluster.seed", "seeds", "none"),
    secret("cluster.secret", "cluster_secret"),
    option("cluster.certFile", "cluster_cert_file", "no TLS between nodes"),
    option("cluster.keyFile", "cluster_key_file", "none"),
    option("cluster.caFile", "cluster_ca_file", "none"),
];

/// Upstream keys that have no effect in this server, grouped by the reason.
const IGNORED_KEYS: &[(&str, &[&str])] = &[
    (
        "the console needs no external service, and only auth.users controls who can sign in",
        &[
            "auth.on",
            "auth.kind",
            "auth.superToken",
            "trace.prometheusApiUrl",
            "logger.loki.url",
            "logger.loki.username",
            "logger.loki.password",
        ],
    ),
    ("use log or logger.level to configure logging", &["mode", "ginMode", "logger.lineNum"]),
    ("the log is written to standard error", &["logger.dir", "logger.traceMaxMsgCount"]),
    ("use trace.follow and trace.sample to select the messages to trace", &["logger.traceOn"]),
    ("spans identify their node by its ID", &["trace.serviceHostName"]),
    ("the server does not query a public IP service; set external.ip", &["external.autoGetExternalIP"]),
    ("each client chooses its own encryption and protocol", &["disableEncryption", "disableJSONRPC"]),
    ("only for testing upstream WuKongIM", &["stress", "violent", "pprofOn", "unitTest", "deadlockCheck"]),
    ("idle connections are always closed after 3 minutes", &["connIdleTime"]),
    (
        "a visitor is always a user whose uid ends with ___vstr",
        &["customerService.visitorsOn", "customerService.visitorsSuffix"],
    ),
    (
        "an unacknowledged message is always resent every 65 seconds, at most 5 times",
        &["messageRetry.interval", "messageRetry.scanInterval", "messageRetry.maxCount", "messageRetry.workerCount"],
    ),
    (
        "a user's latest 10,000 conversations are computed on read, so nothing is buffered or flushed",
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
        "calls are retried until webhook.maxRetryAge has passed, with no limit on attempts",
        &["webhook.msgNotifyEventRetryMaxCount"],
    ),
    ("unused in upstream WuKongIM too", &["agent.webhook.maxPushCount", "datasource.channelInfoOn"]),
    ("the server does not download plugins; copy the files into plugin.dir", &["plugin.install"]),
    (
        "nodes discover each other through cluster.initNodes or cluster.seed, and do not communicate over the HTTP API",
        &["cluster.apiUrl", "cluster.role", "cluster.grpcAddr", "cluster.join"],
    ),
    (
        "a cluster always has 64 slots with three replicas each",
        &["cluster.slotCount", "cluster.slotReplicaCount", "cluster.channelReplicaCount"],
    ),
    ("migration from WuKongIM v1 is not supported", &["oldV1Api", "migrateStartStep"]),
    (
        "this server has no such component, and its queues, pools and caches have built-in limits",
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

/// Returns the keys that set an option, in display order.
pub fn supported() -> impl Iterator<Item = &'static Key> {
    SUPPORTED_KEYS.iter()
}

/// Returns the supported keys, followed by the ignored keys.
fn all() -> impl Iterator<Item = Key> {
    let ignored = IGNORED_KEYS
        .iter()
        .flat_map(|(reason, names)| names.iter().map(|name| Key { name, kind: KeyKind::Ignored(reason) }));
    SUPPORTED_KEYS.iter().copied().chain(ignored)
}

/// Looks up a key by name, ignoring case.
pub fn find(name: &str) -> Option<Key> {
    all().find(|key| key.name.eq_ignore_ascii_case(name))
}

/// Looks up a key by the name of its environment variable.
pub fn find_by_env_var(env_var: &str) -> Option<Key> {
    all().find(|key| key.env_var() == env_var)
}

/// Returns the name of one key in `section`, for use as an example, or `None` if there is no such section.
pub fn example_in_section(section: &str) -> Option<&'static str> {
    let is_in_section = |key: &Key| {
        key.name
            .split_at_checked(section.len())
            .is_some_and(|(head, rest)| head.eq_ignore_ascii_case(section) && rest.starts_with('.'))
    };
    all().find(is_in_section).map(|key| key.name)
}

/// Returns the known key that is most similar to `name`. Compares both the full names and their last segments, which
/// are the parts after the last dot.
pub fn nearest(name: &str) -> &'static str {
    let name = name.to_lowercase();
    let last_segment = |name: &str| name.rsplit('.').next().unwrap_or_default().to_owned();
    let similarity = |key: &Key| {
        let known = key.name.to_lowercase();
        // Comparing last segments finds a key that was written in the wrong section. The factor 0.9 gives preference to
        // a match of the full name.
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
