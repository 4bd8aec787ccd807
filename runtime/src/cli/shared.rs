//! Selects the *shared settings*, which decide what a cluster stores, deletes or accepts (docs/operations/cluster.md,
//! "Shared settings"). The core compares them between the nodes. A test requires every setting to be classified here.
//!
//! The values appear in errors and in `/cluster/status`, so they must contain no secret and no address.

use super::files::FILE_BYTES_DEFAULT;
use super::settings::Settings;
use std::collections::BTreeSet;
use std::fmt::Debug;
use wukong_api::bootstrap::{HOOK_NOT_SET, HOOK_REMOVED, HOOK_SET, SharedSettings};
use wukong_api::config::AccessRules;
use wukong_api::ids::FeedKind;

/// Formats a list whose order has no meaning.
fn format_set<T: Debug + Ord>(items: impl IntoIterator<Item = T>) -> String {
    format!("{:?}", BTreeSet::from_iter(items))
}

impl Settings {
    /// Returns the shared settings. The arguments are the values that result from several settings. Clusters store the
    /// texts, so their form must not change.
    pub(super) fn shared_settings(
        &self,
        token_auth: bool,
        has_jwt_login: bool,
        access: &AccessRules,
    ) -> SharedSettings {
        let recall_window = self.client_api_recall_window.map(|window| format!("{}ms", window.as_millis()));
        let values = [
            ("tokenAuthOn", token_auth.to_string()),
            ("managerUID", self.manager_uid.clone()),
            ("loginJwt", has_jwt_login.to_string()),
            ("loginJwt.uidClaim", self.login_jwt_uid_claim.clone()),
            ("loginJwt.closeOnExpiry", self.login_jwt_close_on_expiry.to_string()),
            ("clientApi.editWindow", format!("{}ms", self.client_api_edit_window.as_millis())),
            ("clientApi.recallWindow", recall_window.unwrap_or_else(|| "no limit".to_owned())),
            ("clientApi.reactions", format_set(&self.client_api_reactions)),
            ("clientApi.features", format_set(self.client_api_features.iter().map(|feature| feature.name()))),
            ("clientApi.jwtProfiles", self.client_api_jwt_profiles.to_string()),
            ("clientApi.accountDeletion", self.client_api_account_deletion.to_string()),
            ("retention.pruneDelay", format!("{}ms", self.retention_prune_delay.as_millis())),
            ("search.on", self.search.to_string()),
            ("directory.on", self.directory.to_string()),
            ("whitelistOffOfPerson", self.whitelist_off_of_person.to_string()),
            ("membershipCheck", self.membership_check.to_string()),
            ("readReceipts", self.read_receipts.to_string()),
            ("hintCommands", self.sends_hint_commands().to_string()),
            ("disableCMDMessageSync", self.disable_cmd_message_sync.to_string()),
            ("access.strict", access.strict.to_string()),
            ("access.anonymousVisitors", access.anonymous_visitors.to_string()),
            ("access.implicitChannelTypes", format!("{:?}", access.implicit_channel_types)),
            ("access.history", format!("{:?}", access.history).to_lowercase()),
            ("access.checkContent", access.content.is_some().to_string()),
            ("access.clientCommands", format_set(access.content.iter().flat_map(|rules| &rules.commands))),
            ("access.clientContentTypes", format_set(access.content.iter().flat_map(|rules| &rules.content_types))),
            ("files.bucket", self.files_bucket.is_some().to_string()),
            ("files.maxSize", self.files_max_size.unwrap_or(FILE_BYTES_DEFAULT).to_string()),
            ("files.dailyQuota", self.files_daily_quota.to_string()),
            ("files.uploadTimeout", format!("{}ms", self.files_upload_timeout.as_millis())),
            ("files.unusedTimeout", format!("{}ms", self.files_unused_timeout.as_millis())),
            ("webhook.maxRetryAge", format!("{}ms", self.webhook_max_retry_age.as_millis())),
            ("webhook.skipCommands", self.webhook_skip_commands.to_string()),
            ("webhook.keepCommands", format_set(&self.webhook_keep_commands)),
            ("webhook.anyConnectionIsOnline", self.webhook_any_connection_is_online.to_string()),
            ("beforeSend.allMessages", self.before_send_all_messages.to_string()),
            ("beforeSend.channelTypes", format_set(&self.before_send_channel_types)),
            ("beforeSend.failOpen", self.before_send_fail_open.to_string()),
            ("beforeSend.failOpenChannelTypes", format_set(&self.before_send_fail_open_channel_types)),
            ("plugin.failClosed", format_set(&self.plugin_fail_closed)),
            ("plugin.failOpen", format_set(&self.plugin_fail_open)),
            ("plugin.failOpenAll", self.plugin_fail_open_all.to_string()),
        ];
        values.into_iter().chain(self.hook_states()).map(|(key, value)| (key.to_owned(), value)).collect()
    }

    /// Returns whether each hook is configured. The addresses may differ, because each node may call a local backend.
    fn hook_states(&self) -> impl Iterator<Item = (&'static str, String)> {
        let has_webhook = self.webhook_http_addr.is_some() || self.webhook_grpc_addr.is_some();
        let events = FeedKind::ALL.map(|kind| (kind.event(), has_webhook && self.is_event_enabled(kind)));
        let receivers = [
            ("agent.webhook", self.agent_webhook_http_addr.is_some() && self.is_event_enabled(FeedKind::Stored)),
            ("beforeSend", self.before_send_http_addr.is_some() || self.before_send_grpc_addr.is_some()),
            ("tokenCheck", self.checks_tokens()),
            ("datasource", self.datasource_addr.is_some()),
            ("notifications", self.notifications().is_enabled()),
        ];
        events.into_iter().chain(receivers).map(|(name, is_set)| {
            let state = match is_set {
                true => HOOK_SET,
                false if self.removed_hooks.iter().any(|removed| removed == name) => HOOK_REMOVED,
                false => HOOK_NOT_SET,
            };
            (name, state.to_owned())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::layers::tests::node_config;
    use super::super::settings::SPECS;

    /// The settings that are shared under another key, or as a fingerprint.
    const INDIRECT: &str = "managerToken loginJwt.secret loginJwt.publicKey loginJwt.jwksUrl cluster.removedHooks \
        webhook.httpAddr webhook.grpcAddr webhook.focusEvents webhook.streamEvent \
        agent.webhook.httpAddr beforeSend.httpAddr beforeSend.grpcAddr tokenCheck.httpAddr tokenCheck.grpcAddr \
        datasource.addr notifications.webPushContact notifications.gorushUrl access.strictByDefault messenger";

    /// The settings that may differ between nodes, grouped by the reason.
    const PER_NODE: [&str; 7] = [
        // The files, ports and addresses of one host.
        "dataDir rootDir ready.file addr wsAddr httpAddr external.ip external.tcpAddr external.wsAddr external.wssAddr \
         intranet.tcpAddr clientApi.addr wssAddr tls.tcpAddr tls.https wssConfig.certFile wssConfig.keyFile plugin.dir \
         plugin.socketPath manager.on manager.addr external.managerAddr demo.on demo.addr demo.oidcClientId \
         demo.users external.clientApiUrl plugin.env \
         files.publicBucket files.linkBase",
        // The membership, which the topology, the bootstrap or the handshake checks.
        "cluster.nodeId cluster.initNodes cluster.nodes cluster.seed cluster.secret cluster.acceptedSecret \
         cluster.addr cluster.serverAddr cluster.zone cluster.replicas cluster.slotReplicaCount \
         cluster.channelReplicaCount cluster.autoInit cluster.autoReplaceAfter cluster.id cluster.settingsRevision \
         cluster.maxFeatureLevel cluster.certFile cluster.keyFile cluster.caFile cluster.allowPlaintext",
        // The access to the node's own ports.
        "acceptedManagerToken metricsToken allowedOrigins allowedHosts trustedProxies auth.users jwt.secret \
         jwt.acceptedSecret jwt.expire jwt.issuer bench.apiEnable bench.apiToken allowUnauthenticatedApi \
         anonymous.messagesPerVisitor anonymous.bytesPerVisitor anonymous.messagesPerAddress anonymous.bytesPerAddress \
         anonymous.loginsPerAddress anonymous.connectionsPerAddress",
        // The claims that belong to the JWT keys. A reload changes them together with the keys, without a revision.
        "loginJwt.audience loginJwt.issuer loginJwt.requiredClaims loginJwt.anyAudience",
        // Capacity and pacing. Work above a limit waits, or its caller gets an error.
        "shards httpThreads cluster.threads cluster.syncRate clientApi.requestsPerUser limits.connectsPerAddress \
         limits.connectBurstPerAddress limits.unauthenticatedPerAddress limits.messagesPerUser limits.bytesPerUser \
         limits.newChatsPerUser limits.maxOutputBuffer limits.maxChannelMemory limits.maxActivations storage.readers \
         storage.writers storage.backgroundJobs storage.blockCache storage.memtables storage.reserve \
         storage.compactionRate storage.scrubRate storage.scrubInterval retention.interval files.sweepInterval \
         drainTime limits.dailyBytesPerUser",
        // The transport and the encoding of calls and responses.
        "peerChannelId webhook.secret webhook.caFile webhook.msgNotifyEventPushInterval \
         webhook.msgNotifyEventCountPerPush webhook.timeout webhook.maxBackoff webhook.onlineDevices eventPoolSize \
         channel.subscriberCompressOfCount beforeSend.v3Format beforeSend.timeout tokenCheck.timeout \
         datasource.interval plugin.timeout notifications.webPushHosts notifications.iosTopic notifications.delay",
        // Diagnostics.
        "log log.format logger.level timeline.size history.interval trace.follow trace.sample trace.endpoint \
         trace.serviceName record",
    ];

    #[test]
    fn every_setting_is_either_shared_or_per_node() {
        let shared = node_config("", &[], &[]).shared_settings;
        let listed = Vec::from_iter(PER_NODE.into_iter().chain([INDIRECT]).flat_map(str::split_whitespace));
        for spec in SPECS.iter() {
            let (key, is_shared) = (spec.key, shared.contains_key(spec.key));
            assert_ne!(is_shared, listed.contains(&key), "add {key} either to `shared_settings` or to `PER_NODE`");
            assert!(!(is_shared && spec.is_reloadable), "a reload would change {key} without a revision");
            let url = "http://user:password@host/";
            assert!(!is_shared || (spec.mask)(url) == url, "the status would show the secret {key}");
        }
        for key in listed {
            assert!(SPECS.iter().any(|spec| spec.key == key), "{key} is not a setting");
        }
    }

    #[test]
    fn hint_commands_share_their_effective_value() {
        let value = |flags: &[&str]| node_config("", flags, &[]).shared_settings["hintCommands"].clone();
        assert_eq!([value(&[]), value(&["--client-api=127.0.0.1:0"])], ["false", "true"]);
    }

    #[test]
    fn webhook_shares_its_events_but_not_its_address() {
        let flags = [
            "--webhook-http-addr=http://ann:hush@127.0.0.1/",
            "--webhook-focus-events=msg.notify",
            "--removed-hooks=msg.offline",
        ];
        let shared = node_config("", &flags, &[]).shared_settings;
        let states = ["msg.notify", "msg.offline", "user.onlinestatus"].map(|event| shared[event].as_str());
        assert_eq!(states, ["set", "removed", "not set"]);
        assert!(!format!("{shared:?}").contains("hush"));
    }
}
