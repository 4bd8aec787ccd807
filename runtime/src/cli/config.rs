//! Converts the settings to a `NodeConfig`, and rejects incomplete and unsafe combinations. `constraints.rs` checks
//! whether the values can work.

use super::peers::MembershipArgs;
use super::settings::Settings;
use super::sizing::Sizing;
use crate::node::{ExternalAddrs, NodeConfig, PeerOptions, Timeouts};
use anyhow::{Context as _, Result, anyhow, bail};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use wukong_api::config::AddressLimits;
use wukong_api::ids::NodeId;
use wukong_api::store::defaults::DefaultsChoice;
use wukong_hooks::plugins::PluginOptions;
use wukong_http::api::{self, BenchSettings};
use wukong_http::auth::SecretHash;
use wukong_http::console::ConsoleOptions;
use wukong_net::cluster::SettingsStatus;
use wukong_net::tls::{CertFiles, TlsConfig};
use wukong_services::monitor::{MonitorSettings, TraceFilter};
use wukong_services::retention::RetentionOptions;
use wukong_storage::StorageOptions;
use wukong_util::access::{AccessConfig, Origin, Origins, TrustedProxies};
use wukong_util::resources::Resources;

/// Default TCP port for clients.
pub const TCP_PORT: u16 = 5100;
/// Default port of the HTTP API.
pub const HTTP_PORT: u16 = 5001;

impl Settings {
    /// Returns the log filter: `log` if it is set, else the filter that matches upstream's numeric level.
    pub fn log_spec(&self) -> &str {
        let by_level = match self.log_level {
            1 => "debug",
            3 => "warn",
            4 => "error",
            _ => "info",
        };
        self.log.as_deref().unwrap_or(by_level)
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> PathBuf {
        let in_root = || Some(self.root_dir.as_ref()?.join("data"));
        self.data_dir.clone().or_else(in_root).unwrap_or_else(|| "./wukongim-data".into())
    }

    /// Returns a warning for each setting that has no effect, because another setting overrides it or is missing.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.webhook_warnings();
        if self.login_jwt_jwks_url.as_ref().is_some_and(|url| url.is_remote_plaintext()) {
            let danger = "so an attacker on the network can replace the keys and log in as any user";
            warnings.push(format!("loginJwt.jwksUrl is fetched without TLS, {danger}: use https://."));
        }
        if (self.cert_file.is_some() || self.key_file.is_some()) && !self.has_tls_port() {
            warnings.push("wssConfig has no effect: set wssAddr, tls.tcpAddr or tls.https to enable TLS.".to_owned());
        }
        warnings
    }

    /// Builds the node's configuration.
    ///
    /// # Errors
    /// Fails if settings conflict or are incomplete. The message says how to fix them.
    pub fn node_config(&self) -> Result<NodeConfig> {
        let node_id = NodeId(self.node_id);
        let peers = self.peer_options()?;
        let login_jwt = self.login_jwt();
        login_jwt.check()?;
        let token_auth = self.token_auth || self.checks_tokens() || login_jwt.is_enabled();
        let access_rules = self.access_rules(login_jwt.is_enabled(), token_auth);
        anyhow::ensure!(
            self.membership_check || access_rules.history == wukong_api::config::HistoryVisibility::All,
            "access.history is joined, but membershipCheck is false, so nothing would be hidden. Remove one of them."
        );
        let strict_access = access_rules.strict;
        let user_limits = self.user_limits(strict_access);
        // An empty token would protect nothing, so treat it as not set.
        let manager_token = self.manager_token.clone().filter(|token| !token.is_empty());
        let metrics_token = self.metrics_token.as_ref().filter(|token| !token.is_empty());
        if metrics_token.is_some() && metrics_token == manager_token.as_ref() {
            bail!("metricsToken equals managerToken, so it would grant full access. Use another secret.");
        }
        let accepted_manager_token = self.checked_accepted_manager_token()?;
        let http_ip = if manager_token.is_some() { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        let http: SocketAddr = self.http_addr.unwrap_or((http_ip, HTTP_PORT).into());
        let sizing = Sizing::new(Resources::available(), self.shards);
        let shards = sizing.shards;
        Ok(NodeConfig {
            shared_settings: self.shared_settings(token_auth, login_jwt.is_enabled(), &access_rules),
            defaults: DefaultsChoice::default(),
            data_dir: self.data_dir(),
            node_id,
            shards,
            http_threads: self.http_threads.unwrap_or(sizing.http_threads),
            peer_threads: self.peer_threads.unwrap_or(sizing.peer_threads),
            webhooks: self.webhooks(node_id, shards),
            notifications: self.notifications(),
            tcp: self.tcp_addr,
            websocket: self.ws_addr,
            http,
            has_forbidden_api: !http.ip().to_canonical().is_loopback() && self.forbids_public_api(&login_jwt),
            external: ExternalAddrs {
                ip: self.external_ip.clone(),
                tcp_addr: self.external_tcp_addr.clone(),
                ws_addr: self.external_ws_addr.clone(),
                wss_addr: self.external_wss_addr.clone(),
                intranet_tcp_addr: self.intranet_tcp_addr.clone(),
            },
            token_auth,
            access_rules,
            login_jwt,
            jwt_close_on_expiry: self.login_jwt_close_on_expiry,
            person_whitelist: !self.whitelist_off_of_person,
            membership_check: self.membership_check,
            read_receipts: self.read_receipts,
            hint_commands: self.sends_hint_commands(),
            search: self.search,
            retention: RetentionOptions { interval: self.retention_interval, prune_delay: self.retention_prune_delay },
            files: self.file_options()?,
            manager_uid: self.manager_uid.clone(),
            manager_token,
            accepted_manager_token: accepted_manager_token.map(str::to_owned),
            console: Some(self.console()?).filter(|_| self.manager_on),
            access: AccessConfig {
                proxies: TrustedProxies((!self.trusted_proxies.is_empty()).then(|| self.trusted_proxies.clone())),
                allowed_origins: Origins(self.allowed_origins.clone()),
                allowed_hosts: self.allowed_hosts.clone(),
            },
            tls: self.tls()?,
            address_limits: AddressLimits {
                connects_per_second: self.connects_per_address,
                connect_burst: self.connect_burst_per_address,
                unauthenticated: self.unauthenticated_per_address,
            },
            user_limits,
            anonymous_limits: self.anonymous_limits(),
            output_buffer_max: self.max_output_buffer.unwrap_or(sizing.output_buffer_bytes),
            channel_bytes_max: self.max_channel_memory.unwrap_or(sizing.channel_bytes),
            activations_max: self.max_activations,
            sync_rate: self.sync_rate,
            drain_time: self.drain_time,
            plugins: self.plugins()?,
            client_api: self.client_api_options(token_auth)?,
            demo: self.demo_options()?,
            demo_users: self.demo_users.clone(),
            monitor: self.monitor(sizing)?,
            http_settings: api::Settings {
                manager_uid: self.manager_uid.clone(),
                accepted_manager_token: accepted_manager_token.map(SecretHash::new),
                metrics_token: metrics_token.map(SecretHash::new),
                status: self.settings_status(),
                command_sync: !self.disable_cmd_message_sync,
                peer_channel_id: self.peer_channel_id,
                strict_access,
                directory: self.directory,
                bench: self.bench_api_enable.then(|| BenchSettings { token: self.bench_api_token.clone() }),
                ..api::Settings::default()
            },
            timeouts: Timeouts::default(),
            record_dir: self.record.clone(),
            storage: self.storage(sizing),
            cluster: self.cluster_id,
            settings_revision: self.settings_revision,
            supported_level: self.supported_level(),
            peers,
        })
    }

    /// Returns `true` if the HTTP API must stay on loopback, because it has no secret and would bypass JWT login.
    pub(super) fn forbids_public_api(&self, login_jwt: &wukong_http::jwt::JwtSettings) -> bool {
        let has_secret = non_empty(&self.manager_token).is_some();
        login_jwt.is_enabled() && !has_secret && self.allow_unauthenticated_api != Some(true)
    }

    fn login_jwt(&self) -> wukong_http::jwt::JwtSettings {
        wukong_http::jwt::JwtSettings {
            secrets: self.login_jwt_secret.clone(),
            public_key_files: self.login_jwt_public_key.clone(),
            jwks_url: self.login_jwt_jwks_url.clone(),
            audiences: self.login_jwt_audience.clone(),
            issuers: self.login_jwt_issuer.clone(),
            any_audience: self.login_jwt_any_audience,
            required_claims: self.login_jwt_required_claims.clone(),
            uid_claim: self.login_jwt_uid_claim.clone(),
        }
    }

    fn storage(&self, sizing: Sizing) -> StorageOptions {
        let bytes = |setting: Option<u64>, default| usize::try_from(setting.unwrap_or(default)).unwrap_or(usize::MAX);
        StorageOptions {
            block_cache_bytes: bytes(self.storage_block_cache, sizing.block_cache_bytes),
            write_buffer_bytes: bytes(self.storage_memtables, sizing.memtable_bytes),
            reader_threads: self.storage_readers.unwrap_or(sizing.reader_threads),
            writer_threads: self.storage_writers.unwrap_or(sizing.writer_threads),
            background_jobs: self.storage_background_jobs.unwrap_or(sizing.background_jobs),
            reserve_bytes: self.storage_reserve,
            compaction_rate: self.storage_compaction_rate,
            scrub_rate: self.storage_scrub_rate,
            scrub_interval: self.storage_scrub_interval,
            ..StorageOptions::default()
        }
    }

    /// Returns the cluster options, or `None` for a standalone node.
    fn peer_options(&self) -> Result<Option<PeerOptions>> {
        let upstream_factor = match self.slot_replica_count.max(self.channel_replica_count) {
            1 => 1,
            0 | 2 | 3 => 3,
            _ => 5,
        };
        let args = MembershipArgs {
            node: NodeId(self.node_id),
            peers: &self.peer,
            seeds: &self.join,
            count: self.nodes,
            auto_init: self.auto_init,
            listen: self.peer_listen,
            addr: self.peer_addr.as_deref(),
            secret: non_empty(&self.cluster_secret),
            accepted_secret: non_empty(&self.cluster_accepted_secret),
            zone: self.zone.as_deref().unwrap_or_default(),
            replication_factor: self.replicas.unwrap_or(upstream_factor),
            auto_replace_after: self.auto_replace_after,
        };
        args.options()
    }

    /// Returns `acceptedManagerToken`, after checking it against the other tokens.
    fn checked_accepted_manager_token(&self) -> Result<Option<&str>> {
        let token = non_empty(&self.accepted_manager_token);
        if token.is_some() && non_empty(&self.manager_token).is_none() {
            bail!("acceptedManagerToken is set, but managerToken is not. Set managerToken, or remove both.");
        }
        if token.is_some() && token == non_empty(&self.metrics_token) {
            bail!("metricsToken equals acceptedManagerToken, so it would grant full access. Use another secret.");
        }
        Ok(token)
    }

    /// Returns the settings revision, and the settings that an operator must remove to finish a rolling change.
    fn settings_status(&self) -> SettingsStatus {
        let transitional = [
            ("acceptedManagerToken", non_empty(&self.accepted_manager_token).is_some()),
            ("cluster.acceptedSecret", non_empty(&self.cluster_accepted_secret).is_some()),
            ("cluster.allowPlaintext", self.cluster_allow_plaintext),
            ("jwt.acceptedSecret", non_empty(&self.jwt_accepted_secret).is_some()),
        ];
        let keys = transitional.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| key.to_owned());
        SettingsStatus {
            revision: self.settings_revision,
            transitional_keys: keys.collect(),
            supported_level: self.supported_level(),
            ..SettingsStatus::default()
        }
    }

    fn supported_level(&self) -> u16 {
        self.max_feature_level.unwrap_or(u16::MAX).min(wukong_api::store::levels::FEATURE_LEVEL)
    }

    /// Returns `true` if at least one client port or HTTP port uses TLS.
    fn has_tls_port(&self) -> bool {
        self.wss_addr.is_some() || self.tls_tcp_addr.is_some() || !self.https.is_empty()
    }

    fn tls(&self) -> Result<TlsConfig> {
        let public = match (self.cert_file.clone(), self.key_file.clone()) {
            _ if !self.has_tls_port() => None,
            (Some(cert), Some(key)) => Some(CertFiles { section: "wssConfig", cert, key, ca: None }),
            _ => bail!(
                "wssAddr, tls.tcpAddr and tls.https need a certificate: set wssConfig.certFile and wssConfig.keyFile \
                 (--cert-file, --key-file). If a proxy terminates TLS, set external.wssAddr to the proxy's address \
                 instead."
            ),
        };
        let cluster = match [&self.cluster_cert_file, &self.cluster_key_file, &self.cluster_ca_file].map(Clone::clone) {
            [None, None, None] => None,
            [Some(cert), Some(key), ca @ Some(_)] => Some(CertFiles { section: "cluster", cert, key, ca }),
            _ => bail!("TLS between nodes needs all of cluster.certFile, cluster.keyFile and cluster.caFile."),
        };
        Ok(TlsConfig {
            public,
            wss: self.wss_addr,
            tcp: self.tls_tcp_addr,
            https: self.https.clone(),
            cluster,
            cluster_allows_plaintext: self.cluster_allow_plaintext,
        })
    }

    fn console(&self) -> Result<ConsoleOptions> {
        // The error names an account by its position, because the account contains a password.
        let parse_account =
            |(n, text): (u32, &String)| text.parse().map_err(|error| anyhow!("entry {n} of auth.users: {error}."));
        let public_addr = self.external_manager_addr.as_deref().filter(|addr| !addr.is_empty());
        Ok(ConsoleOptions {
            addr: self.manager_addr,
            public_origin: public_addr.map(console_origin).transpose()?,
            accounts: (1..).zip(&self.auth_user).map(parse_account).collect::<Result<_>>()?,
            secret: self.jwt_secret.clone().filter(|secret| !secret.is_empty()),
            accepted_secret: non_empty(&self.jwt_accepted_secret).map(str::to_owned),
            session_lifetime: self.jwt_expire,
            issuer: self.jwt_issuer.clone(),
        })
    }

    fn plugins(&self) -> Result<PluginOptions> {
        if let Some(plugin_no) = self.plugin_fail_closed.iter().find(|no| self.plugin_fail_open.contains(no)) {
            bail!("{plugin_no} is in both plugin.failClosed and plugin.failOpen. Remove it from one.");
        }
        Ok(PluginOptions {
            dir: self.plugin_dir.clone().or_else(|| Some(self.root_dir.as_ref()?.join("plugins"))),
            socket: self.plugin_socket_path.clone(),
            env: self.plugin_env.clone(),
            timeout: self.plugin_timeout,
            fail_closed: self.plugin_fail_closed.clone(),
            fail_open: self.plugin_fail_open.clone(),
            fail_open_all: self.plugin_fail_open_all,
        })
    }

    fn monitor(&self, sizing: Sizing) -> Result<MonitorSettings> {
        let prefixes = self.trace_follow.iter().filter(|prefix| !prefix.is_empty()).cloned().collect();
        let trace_filter = TraceFilter { prefixes, sample_one_in: self.trace_sample };
        if self.timeline_size == Some(0) && !trace_filter.is_empty() {
            bail!("tracing needs the timeline: set timeline.size above 0, or remove trace.follow and trace.sample.");
        }
        Ok(MonitorSettings {
            timeline_bytes: self.timeline_size.unwrap_or(sizing.timeline_bytes as usize),
            history_interval: self.history_interval,
            trace_filter,
            collector: self.trace_endpoint.clone(),
            service_name: self.trace_service_name.clone(),
        })
    }
}

/// Returns a secret unless it is empty. An empty secret would protect nothing, so it counts as not set.
fn non_empty(secret: &Option<String>) -> Option<&str> {
    secret.as_deref().filter(|secret| !secret.is_empty())
}

/// Returns the origin of `external.managerAddr`. Like upstream, accepts `host:port` without a scheme.
fn console_origin(addr: &str) -> Result<Origin> {
    let (scheme, rest) = addr.split_once("://").unwrap_or(("http", addr));
    Origin::parse(&format!("{scheme}://{}", rest.split('/').next().unwrap_or_default())).with_context(|| {
        format!("external.managerAddr is \"{addr}\"; expected a URL like https://console.example.com.")
    })
}

#[cfg(test)]
mod tests {
    use crate::cli::layers::tests::{load, node_config};

    #[test]
    fn api_binds_all_interfaces_by_default_only_with_manager_token() {
        let http_config = |flags: &[&str]| {
            let config = node_config("", flags, &[]);
            (config.http.to_string(), config.manager_token.is_some())
        };
        assert_eq!(http_config(&[]), ("127.0.0.1:5001".to_owned(), false));
        assert_eq!(http_config(&["--manager-token="]), ("127.0.0.1:5001".to_owned(), false));
        assert_eq!(http_config(&["--manager-token=secret"]), ("0.0.0.0:5001".to_owned(), true));
        assert_eq!(
            http_config(&["--manager-token=secret", "--http-addr=127.0.0.1:7"]),
            ("127.0.0.1:7".to_owned(), true)
        );
    }

    #[test]
    fn accepted_secrets_are_validated_and_reported() {
        let cluster = ["--nodes=3", "--cluster-secret=sixteen letters!"];
        for (flags, expected) in [
            (&["--accepted-manager-token=b"][..], "managerToken is not"),
            (&["--manager-token=a", "--accepted-manager-token=b", "--metrics-token=b"], "full access"),
            (&[cluster[0], cluster[1], "--cluster-accepted-secret=short"], "at least 16"),
        ] {
            let error = load(Some(""), flags, &[]).unwrap().0.node_config().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        let flags = [cluster[0], cluster[1], "--cluster-accepted-secret=", "--jwt-accepted-secret=b"];
        let config = node_config("", &flags, &[]);
        assert_eq!(config.peers.unwrap().secrets.accepted, None);
        assert_eq!(config.http_settings.status.transitional_keys, ["jwt.acceptedSecret"]);
    }

    #[test]
    fn replication_factor_comes_from_own_key_or_from_upstream_keys() {
        for (flags, expected) in [
            (&[][..], 3),
            (&["--slot-replica-count=5"], 5),
            (&["--slot-replica-count=1"], 3),
            (&["--slot-replica-count=1", "--channel-replica-count=1"], 1),
            (&["--slot-replica-count=2", "--channel-replica-count=2"], 3),
            (&["--channel-replica-count=7", "--replicas=1"], 1),
        ] {
            let config = node_config("cluster.secret: sixteen letters!", flags, &[]);
            assert_eq!(config.peers.unwrap().replication_factor, expected, "{flags:?}");
        }
        assert!(load(Some(""), &["--replicas=2"], &[]).is_err());
    }

    #[test]
    fn strict_access_lowers_only_default_user_limits() {
        use wukong_api::config::UserLimits;
        assert_eq!(node_config("", &[], &[]).user_limits, UserLimits::default());
        let config = node_config("", &["--client-api=127.0.0.1:5400", "--token-auth", "--messages-per-user=2000"], &[]);
        assert_eq!(config.user_limits, UserLimits { messages: 2_000, ..UserLimits::STRICT });
    }
}
