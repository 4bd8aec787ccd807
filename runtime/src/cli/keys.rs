//! Looks up configuration keys, including the keys of upstream WuKongIM that have no effect in this server
//! (webhooks-and-config 5).

use self::SecurityRule::{Alias, BeforeSend, ConsoleLogin, Negation, Unsupported};
use super::formats::BOOL;
use super::settings::SPECS;
use super::spec::{Spec, env_var};
use strsim::normalized_damerau_levenshtein;

/// A known key of the configuration file.
#[derive(Clone, Copy)]
pub enum Key {
    /// The key of a setting.
    Setting(&'static Spec),
    /// An upstream or removed key that has no effect, with the reason.
    Ignored { name: &'static str, reason: &'static str },
    /// An upstream key that concerns security, and must therefore never be ignored.
    Security { name: &'static str, rule: SecurityRule },
}

/// The treatment of an upstream security key.
#[derive(Clone, Copy)]
pub enum SecurityRule {
    /// The key is another name for this setting.
    Alias(&'static str),
    /// The key is the negation of this boolean setting.
    Negation(&'static str),
    /// The key belongs to v3's section `webhook.before_send`, which is translated as a whole.
    BeforeSend,
    /// If the key is true, the console must require a login.
    ConsoleLogin,
    /// The key is not implemented. The server starts only if `is_harmless` returns `true` for the value.
    Unsupported { is_harmless: fn(&str) -> bool, remedy: &'static str },
}

/// The security keys of upstream v2 and v3 that are not settings of this server (webhooks-and-config 10.5).
const SECURITY_KEYS: &[(&str, SecurityRule)] = &[
    ("gateway.token_auth_on", Alias("tokenAuthOn")),
    ("cluster.listen_addr", Alias("cluster.addr")),
    ("api.listen_addr", Alias("httpAddr")),
    ("manager.listen_addr", Alias("manager.addr")),
    ("manager.jwt_secret", Alias("jwt.secret")),
    ("manager.jwt_issuer", Alias("jwt.issuer")),
    ("manager.jwt_expire", Alias("jwt.expire")),
    ("bench.api_token", Alias("bench.apiToken")),
    ("message.person_whitelist_enabled", Negation("whitelistOffOfPerson")),
    ("webhook.before_send.enabled", BeforeSend),
    ("webhook.before_send.http_addr", BeforeSend),
    ("webhook.before_send.timeout", BeforeSend),
    ("webhook.before_send.on_timeout", BeforeSend),
    ("webhook.before_send.on_error", BeforeSend),
    ("auth.on", ConsoleLogin),
    ("manager.auth_on", ConsoleLogin),
    (
        "manager.users",
        Unsupported {
            is_harmless: |text| matches!(text.trim(), "[]" | "null"),
            remedy: "list the accounts in auth.users",
        },
    ),
    ("cluster.join_token", Unsupported { is_harmless: str::is_empty, remedy: "set cluster.secret on all nodes" }),
    ("gateway.listeners", Unsupported { is_harmless: str::is_empty, remedy: "set addr, wsAddr and trustedProxies" }),
    (
        "disableJSONRPC",
        Unsupported {
            is_harmless: |text| matches!(BOOL.1(text), Ok(false)),
            remedy: "use tokenAuthOn, which also applies to JSON-RPC clients",
        },
    ),
    ("plugin.enable", Unsupported { is_harmless: is_true, remedy: "delete all plugins from plugin.dir" }),
    ("plugin.fail_open", Alias("plugin.failOpenAll")),
    (
        "plugin.install",
        Unsupported {
            is_harmless: |text| matches!(text.trim(), "" | "[]"),
            remedy: "copy the plugins into plugin.dir",
        },
    ),
    // Upstream's sample file has four underscores.
    (
        "customerService.visitorsSuffix",
        Unsupported {
            is_harmless: |text| matches!(text, "___vstr" | "____vstr"),
            remedy: "treat each uid that ends with ___vstr as a visitor",
        },
    ),
];

fn is_true(text: &str) -> bool {
    matches!(BOOL.1(text), Ok(true))
}

impl Key {
    /// Returns `false` for a key that can prevent startup, and that a hint must therefore not suggest.
    fn is_supported(&self) -> bool {
        !matches!(self, Self::Security { rule: Unsupported { .. }, .. })
    }

    /// Returns the dotted name, such as `external.ip`.
    fn name(self) -> &'static str {
        match self {
            Self::Setting(spec) => spec.key,
            Self::Ignored { name, .. } | Self::Security { name, .. } => name,
        }
    }
}

/// Upstream keys and removed keys that have no effect in this server, grouped by the reason.
const IGNORED_KEYS: &[(&str, &[&str])] = &[
    (
        "the console needs no external service, and only auth.users controls who can sign in",
        &[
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
    ("each client chooses its own encryption", &["disableEncryption"]),
    ("only for testing upstream WuKongIM", &["stress", "violent", "pprofOn", "unitTest", "deadlockCheck"]),
    ("idle connections are always closed after 3 minutes", &["connIdleTime"]),
    ("a visitor is always a user whose uid ends with ___vstr", &["customerService.visitorsOn"]),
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
    ("list msg.update and the other events that you need in webhook.focusEvents", &["webhook.updateEvent"]),
    ("unused in upstream WuKongIM too", &["agent.webhook.maxPushCount", "datasource.channelInfoOn"]),
    (
        "nodes discover each other through cluster.initNodes or cluster.seed, and do not communicate over the HTTP API",
        &["cluster.apiUrl", "cluster.role", "cluster.grpcAddr", "cluster.join"],
    ),
    ("the chat page calls the client API; set external.clientApiUrl", &["external.apiUrl"]),
    ("a cluster always has 64 slots", &["cluster.slotCount"]),
    ("migration from WuKongIM v1 is not supported", &["oldV1Api", "migrateStartStep"]),
    (
        "this server has no such component, and its queues, pools and caches have built-in limits",
        &[
            "webhook.before_send.max_in_flight",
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

/// Returns the keys of the settings, followed by the ignored keys and the upstream security keys.
fn all() -> impl Iterator<Item = Key> {
    let ignored =
        IGNORED_KEYS.iter().flat_map(|(reason, names)| names.iter().map(|name| Key::Ignored { name, reason }));
    let security = SECURITY_KEYS.iter().map(|&(name, rule)| Key::Security { name, rule });
    SPECS.iter().map(Key::Setting).chain(ignored).chain(security)
}

/// Looks up a key by name, ignoring case.
pub fn find(name: &str) -> Option<Key> {
    all().find(|key| key.name().eq_ignore_ascii_case(name))
}

/// Looks up a key by the name of its environment variable.
pub fn find_by_env_var(name: &str) -> Option<Key> {
    all().find(|key| env_var(key.name()) == name)
}

/// Returns the name of one key in `section`, for use as an example, or `None` if there is no such section.
pub fn example_in_section(section: &str) -> Option<&'static str> {
    let is_in_section = |key: &Key| {
        key.name()
            .split_at_checked(section.len())
            .is_some_and(|(head, rest)| head.eq_ignore_ascii_case(section) && rest.starts_with('.'))
    };
    all().filter(Key::is_supported).find(is_in_section).map(Key::name)
}

/// Returns the known key that is most similar to `name`. Compares both the full names and their last segments, which
/// are the parts after the last dot.
pub fn nearest(name: &str) -> &'static str {
    let name = name.to_lowercase();
    let last_segment = |name: &str| name.rsplit('.').next().unwrap_or_default().to_owned();
    let similarity = |key: &Key| {
        let known = key.name().to_lowercase();
        // Comparing last segments finds a key that was written in the wrong section. The factor 0.9 gives preference to
        // a match of the full name.
        normalized_damerau_levenshtein(&name, &known)
            .max(0.9 * normalized_damerau_levenshtein(&last_segment(&name), &last_segment(&known)))
    };
    all().filter(Key::is_supported).max_by(|a, b| similarity(a).total_cmp(&similarity(b))).map_or("", Key::name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_env_vars_are_unique() {
        let mut names: Vec<String> = all().map(|key| env_var(key.name())).collect();
        let count = names.len();
        assert!(count > 120, "{count}");
        names.sort();
        names.dedup();
        assert_eq!(names.len(), count);
        assert_eq!(find("EXTERNAL.wsaddr").map(|k| env_var(k.name())).as_deref(), Some("WK_EXTERNAL_WSADDR"));
    }

    #[test]
    fn removed_update_event_names_its_replacement() {
        for key in [find("webhook.updateEvent"), find_by_env_var("WK_WEBHOOK_UPDATEEVENT")] {
            assert!(matches!(key, Some(Key::Ignored { reason, .. }) if reason.contains("webhook.focusEvents")));
        }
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
