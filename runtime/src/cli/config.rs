//! The options of `wukongim run` and their conversion to a `NodeConfig`.
//!
//! Options can also be set as environment variables and as keys of the configuration file. Settings that exist in
//! upstream WuKongIM keep their upstream names (webhooks-and-config 4), so existing deployments continue to work.

use super::help::{ACCESS, ADVERTISED, CLUSTER, DEBUGGING, GENERAL, LIMITS, LISTENERS, MESSAGING, STORAGE};
use super::manager::ManagerArgs;
use super::monitor::MonitorArgs;
use super::peers::{MembershipArgs, PeerArg, SeedArg, parse_cluster_id, parse_peer, parse_peer_addr, parse_seed};
use super::plugins::PluginArgs;
use super::tls::TlsArgs;
use super::webhook::WebhookArgs;
use crate::node::{ExternalAddrs, NodeConfig, Timeouts};
use clap::Args as _;
use clap::builder::BoolishValueParser;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;
use tracing_subscriber::filter::{LevelFilter, Targets};
use wukong_api::config::{AddressLimits, UserLimits};
use wukong_api::ids::NodeId;
use wukong_api::ids::channel::{MANAGER_UID, check_uid};
use wukong_api::limits;
use wukong_http::api::{BenchSettings, Settings};
use wukong_http::auth::SecretHash;
use wukong_http::retention::RetentionOptions;
use wukong_storage::{ClusterId, FaultInjection, StorageOptions};
use wukong_util::access::{AccessConfig, Host, Origin, Origins, Subnet, TrustedProxies};
use wukong_util::limits::SHARDS_MAX;

/// Default TCP port for clients.
pub const TCP_PORT: u16 = 5100;
/// Default port of the HTTP API.
pub const HTTP_PORT: u16 = 5001;

/// Run the server
///
/// No configuration is required. By default, clients connect to port 5100 (TCP) or 5200 (WebSocket),
/// data is stored in ./wukongim-data, and the HTTP API for your backend listens on 127.0.0.1:5001.
///
/// Options can also be set with the environment variable or the YAML key shown below each of them.
/// Flags override variables, and variables override the file. `wukongim config` prints the effective
/// configuration and the source of each value.
///
/// Signals:
///   SIGINT, SIGTERM  Finish and store accepted work, then exit. A second signal exits immediately.
///   SIGHUP           Reload certificates, the log level and limits. If the server was started in
///                    a terminal, SIGHUP means that the terminal was closed, and the server stops.
///
/// Exit codes: 0 stopped, 1 failed to start, 2 invalid options, 70 disk failure.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct RunArgs {
    /// YAML configuration file. [default: ./wukongim.yaml, if it exists]
    #[arg(long, env = "WK_CONFIG", value_name = "FILE", help_heading = GENERAL)]
    config: Option<PathBuf>,

    /// Continue without the configuration file if it does not exist.
    #[arg(short = 'i', long, alias = "ignoreMissingConfig", value_name = "BOOL", num_args = 0..=1,
          require_equals = true, default_value = "false", default_missing_value = "true", hide_default_value = true,
          hide_possible_values = true, action = clap::ArgAction::Set, help_heading = GENERAL)]
    ignore_missing_config: bool,

    /// Directory for all data. It is created if it does not exist. [default: ./wukongim-data]
    #[arg(long, env = "WK_DATADIR", value_name = "DIR", help_heading = GENERAL)]
    data_dir: Option<PathBuf>,

    /// Base directory, as in upstream WuKongIM. Data is stored in DIR/data.
    #[arg(long, env = "WK_ROOTDIR", value_name = "DIR", hide = true)]
    root_dir: Option<PathBuf>,

    /// Number of shards. Each shard is a thread that serves a subset of the users and channels. [default: one per CPU,
    /// minus one if there are fewer than 4 CPUs]
    #[arg(long, env = "WK_SHARDS", value_name = "1..16",
          value_parser = clap::value_parser!(u8).range(1..=i64::from(SHARDS_MAX)), help_heading = GENERAL)]
    shards: Option<u8>,

    /// Log level (error, warn, info, debug or trace), optionally per module, such as info,wukong_http=debug.
    /// [default: info]
    #[arg(long, env = "WK_LOG", value_name = "FILTER", value_parser = parse_log_spec, help_heading = GENERAL)]
    log: Option<String>,

    /// Log level in upstream's numbering: 1 is debug, 0 and 2 are info, 3 is warn, and 4 is error.
    #[arg(long, env = "WK_LOGGER_LEVEL", value_name = "0..4", default_value_t = 0, hide = true,
          value_parser = clap::value_parser!(u8).range(0..=4))]
    log_level: u8,

    /// When the server is ready, write its addresses and PID to this file as JSON.
    #[arg(long, env = "WK_READY_FILE", value_name = "FILE", help_heading = GENERAL)]
    pub ready_file: Option<PathBuf>,

    /// Listen address for TCP clients. Port 0 selects a free port.
    #[arg(long, env = "WK_ADDR", value_name = "HOST:PORT", default_value = "0.0.0.0:5100", value_parser = parse_address,
          help_heading = LISTENERS)]
    tcp_addr: SocketAddr,

    /// Listen address for WebSocket clients.
    #[arg(long, env = "WK_WSADDR", value_name = "HOST:PORT", default_value = "0.0.0.0:5200",
          value_parser = parse_address, help_heading = LISTENERS)]
    ws_addr: SocketAddr,

    /// Listen address of the HTTP API. The API is for your backend, not for clients: without --manager-token, anyone
    /// who can reach it has full access. [default: 127.0.0.1:5001, or 0.0.0.0:5001 with --manager-token]
    #[arg(long, env = "WK_HTTPADDR", value_name = "HOST:PORT", value_parser = parse_address, help_heading = LISTENERS)]
    http_addr: Option<SocketAddr>,

    /// IP address or host name at which clients reach this node. GET /route returns it. [default: the LAN address of
    /// this host]
    #[arg(long, env = "WK_EXTERNAL_IP", value_name = "HOST", help_heading = ADVERTISED)]
    external_ip: Option<String>,

    /// TCP address that GET /route returns. [default: --external-ip and the port of --tcp-addr]
    #[arg(long, env = "WK_EXTERNAL_TCPADDR", value_name = "HOST:PORT", help_heading = ADVERTISED)]
    external_tcp_addr: Option<String>,

    /// WebSocket URL that GET /route returns. [default: --external-ip and the port of --ws-addr]
    #[arg(long, env = "WK_EXTERNAL_WSADDR", value_name = "ws://HOST:PORT", help_heading = ADVERTISED)]
    external_ws_addr: Option<String>,

    /// Secure WebSocket URL that GET /route returns. [default: --external-ip and the port of --wss-addr]
    #[arg(long, env = "WK_EXTERNAL_WSSADDR", value_name = "wss://HOST:PORT", help_heading = ADVERTISED)]
    external_wss_addr: Option<String>,

    /// TCP address that GET /route?intranet=1 returns.
    #[arg(long, env = "WK_INTRANET_TCPADDR", value_name = "HOST:PORT", help_heading = ADVERTISED)]
    intranet_tcp_addr: Option<String>,

    /// Require clients to log in with a token that was registered with POST /user/token. Without this, any client can
    /// log in as any user.
    #[arg(long, env = "WK_TOKENAUTHON", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          value_parser = BoolishValueParser::new(), help_heading = ACCESS)]
    token_auth: bool,

    /// Secret that all HTTP API requests except health probes must send, as `Authorization: Bearer SECRET` or in the
    /// `token` header. The user --manager-uid also logs in with this secret.
    #[arg(long, env = "WK_MANAGERTOKEN", value_name = "SECRET", hide_env_values = true, help_heading = ACCESS)]
    manager_token: Option<String>,

    /// Secret that allows only `/metrics`, so that a monitoring system does not need the manager token.
    #[arg(long, env = "WK_METRICSTOKEN", value_name = "SECRET", hide_env_values = true, help_heading = ACCESS)]
    metrics_token: Option<String>,

    /// The uid that logs in with the manager token.
    #[arg(long, env = "WK_MANAGERUID", value_name = "UID", default_value = MANAGER_UID, value_parser = parse_uid,
          help_heading = ACCESS)]
    manager_uid: String,

    /// Origin of a web page that may call the HTTP API when no manager token is set, such as
    /// `https://chat.example.com`. If any origin is listed, pages from other origins cannot open a WebSocket.
    /// Repeatable.
    #[arg(long, env = "WK_ALLOWEDORIGINS", value_name = "ORIGIN", value_delimiter = ',', help_heading = ACCESS)]
    allowed_origins: Vec<Origin>,

    /// Additional host name under which the HTTP API may be called when no manager token is set. IP addresses, names
    /// without a dot and the --external-* names are always allowed. Repeatable.
    #[arg(long, env = "WK_ALLOWEDHOSTS", value_name = "NAME", value_delimiter = ',', help_heading = ACCESS)]
    allowed_hosts: Vec<Host>,

    /// Subnet of proxies that are trusted to report a client's IP address, such as 10.0.0.0/8. Repeatable.
    /// [default: this host and private networks]
    #[arg(long, env = "WK_TRUSTEDPROXIES", value_name = "SUBNET", value_delimiter = ',', help_heading = ACCESS)]
    trusted_proxies: Vec<Subnet>,

    /// ID of this node. It is part of every message ID and cannot change after the first start.
    #[arg(long, env = "WK_CLUSTER_NODEID", value_name = "1..1023", default_value_t = 1001,
          value_parser = clap::value_parser!(u16).range(1..=1023), help_heading = CLUSTER)]
    node_id: u16,

    /// ID and peer address of a cluster node. Repeat this option for each node, and give all nodes the same list. The
    /// node with the lowest ID bootstraps the cluster when all nodes are running.
    #[arg(long = "peer", env = "WK_CLUSTER_INITNODES", value_name = "ID=HOST:PORT", value_delimiter = ' ',
          value_parser = parse_peer, help_heading = CLUSTER)]
    peers: Vec<PeerArg>,

    /// Bootstrap a cluster with this many nodes, including this one. Start the other nodes with --join. This is an
    /// alternative to --peer.
    #[arg(long, env = "WK_CLUSTER_NODES", value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..),
          help_heading = CLUSTER)]
    nodes: Option<u8>,

    /// Join a cluster. The value is the peer address of the node that was started with --nodes. This is an alternative
    /// to --peer.
    #[arg(long = "join", alias = "seed", env = "WK_CLUSTER_SEED", value_name = "HOST:PORT", value_delimiter = ' ',
          value_parser = parse_seed, help_heading = CLUSTER)]
    seeds: Vec<SeedArg>,

    /// Shared secret with which the nodes authenticate each other. At least 16 characters.
    #[arg(long, env = "WK_CLUSTER_SECRET", value_name = "SECRET", hide_env_values = true, help_heading = CLUSTER)]
    cluster_secret: Option<String>,

    /// Listen address for other nodes. Keep it on a private network: without --cluster-cert-file, traffic between nodes
    /// is not encrypted.
    #[arg(long, env = "WK_CLUSTER_ADDR", value_name = "HOST:PORT", default_value = "0.0.0.0:11110",
          value_parser = parse_address, help_heading = CLUSTER)]
    peer_listen: SocketAddr,

    /// Address at which other nodes reach this node. [default: this node's --peer entry, or the LAN address and the
    /// port of --peer-listen]
    #[arg(long, env = "WK_CLUSTER_SERVERADDR", value_name = "HOST:PORT", value_parser = parse_peer_addr,
          help_heading = CLUSTER)]
    peer_addr: Option<String>,

    /// Cluster ID of 32 hexadecimal digits. It is the same on all nodes and cannot change after the first start.
    /// [default: generated by the bootstrap node]
    #[arg(long, env = "WK_CLUSTER_ID", value_name = "HEX", value_parser = parse_cluster_id, help_heading = CLUSTER)]
    cluster_id: Option<ClusterId>,

    /// Revision number of the settings that all nodes must share, such as --token-auth. The cluster stores these
    /// settings. To change them, also increase the revision on all nodes.
    #[arg(long, env = "WK_CLUSTER_SETTINGSREVISION", value_name = "N", default_value_t = 0, help_heading = CLUSTER)]
    settings_revision: u64,

    /// Maximum new connections per second from one IPv4 address or IPv6 /64. 0 means unlimited.
    #[arg(long, env = "WK_LIMITS_CONNECTSPERADDRESS", value_name = "NUMBER",
          default_value_t = limits::ADDRESS_CONNECTS_PER_SECOND, help_heading = LIMITS)]
    connects_per_address: u32,

    /// Maximum burst of new connections from one address.
    #[arg(long, env = "WK_LIMITS_CONNECTBURSTPERADDRESS", value_name = "NUMBER",
          default_value_t = limits::ADDRESS_CONNECT_BURST, help_heading = LIMITS)]
    connect_burst_per_address: u32,

    /// Maximum number of unauthenticated connections from one address. 0 means unlimited.
    #[arg(long, env = "WK_LIMITS_UNAUTHENTICATEDPERADDRESS", value_name = "NUMBER",
          default_value_t = limits::ADDRESS_UNAUTHENTICATED_MAX, help_heading = LIMITS)]
    unauthenticated_per_address: u32,

    /// Maximum sustained messages per second from one user. Above this rate, the server reads from the user's
    /// connections more slowly. 0 means unlimited.
    #[arg(long, env = "WK_LIMITS_MESSAGESPERUSER", value_name = "NUMBER",
          default_value_t = limits::USER_MESSAGES_PER_SECOND, help_heading = LIMITS)]
    messages_per_user: u32,

    /// Maximum sustained payload bytes per second from one user. 0 means unlimited.
    #[arg(long, env = "WK_LIMITS_BYTESPERUSER", value_name = "BYTES", default_value = "8MiB",
          value_parser = parse_bytes, help_heading = LIMITS)]
    bytes_per_user: u64,

    /// Maximum sustained new chats per second from one user. A new chat is a channel whose first message is from this
    /// user. 0 means unlimited.
    #[arg(long, env = "WK_LIMITS_NEWCHATSPERUSER", value_name = "NUMBER",
          default_value_t = limits::USER_NEW_CHATS_PER_SECOND, help_heading = LIMITS)]
    new_chats_per_user: u32,

    /// Maximum total size of client output buffers. Above it, the client with the largest buffer is disconnected.
    #[arg(long, env = "WK_LIMITS_MAXOUTPUTBUFFER", value_name = "BYTES", default_value = "256MiB",
          value_parser = parse_bytes, help_heading = LIMITS)]
    max_output_buffer: u64,

    /// Minimum free disk space. Below it, the server rejects messages and other writes.
    #[arg(long, env = "WK_STORAGE_RESERVE", value_name = "BYTES", default_value = "512MiB", value_parser = parse_bytes,
          help_heading = STORAGE)]
    storage_reserve: u64,

    /// Interval between passes that apply the retention rules and delete expired messages.
    #[arg(long, env = "WK_RETENTION_INTERVAL", value_name = "TIME", default_value = "1h",
          value_parser = super::duration::parse_duration, help_heading = STORAGE)]
    retention_interval: Duration,

    /// Time for which a deleted message stays on disk, hidden from readers. During this time, the server still detects
    /// a duplicate if the sender resends the message.
    #[arg(long, env = "WK_RETENTION_PRUNEDELAY", value_name = "TIME", default_value = "5m",
          value_parser = super::duration::parse_duration, help_heading = STORAGE)]
    retention_prune_delay: Duration,

    /// Index all messages, so that your backend can search the messages of a user.
    #[arg(long, env = "WK_SEARCH_ON", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          value_parser = BoolishValueParser::new(), help_heading = MESSAGING)]
    search: bool,

    /// Ignore allow lists in person channels. If false, the sender must be on the recipient's allow list.
    #[arg(long = "whitelist-off-of-person", env = "WK_WHITELISTOFFOFPERSON", value_name = "BOOL", num_args = 0..=1,
          require_equals = true, default_value = "true", default_missing_value = "true",
          value_parser = BoolishValueParser::new(), help_heading = MESSAGING)]
    person_whitelist_off: bool,

    /// Show a channel's messages only to its members. If false, your backend must check that login_uid may read them.
    #[arg(long, env = "WK_MEMBERSHIPCHECK", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "true", default_missing_value = "true", value_parser = BoolishValueParser::new(),
          help_heading = MESSAGING)]
    membership_check: bool,

    /// Make POST /message/sync always return an empty result.
    #[arg(long, env = "WK_DISABLECMDMESSAGESYNC", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          value_parser = BoolishValueParser::new(), help_heading = MESSAGING)]
    disable_cmd_message_sync: bool,

    #[command(flatten)]
    pub tls: TlsArgs,

    #[command(flatten)]
    pub webhooks: WebhookArgs,

    #[command(flatten)]
    plugins: PluginArgs,

    #[command(flatten)]
    manager: ManagerArgs,

    #[command(flatten)]
    demo: super::demo::DemoArgs,

    #[command(flatten)]
    monitor: MonitorArgs,

    /// Record all shard inputs in this directory, for `sim replay`. Recording costs time and disk space, and the files
    /// contain users' messages.
    #[arg(long, env = "WK_RECORD", value_name = "DIR", help_heading = DEBUGGING)]
    record: Option<PathBuf>,

    /// Serve the /bench/v1 routes, which load generators use to create users and channels.
    #[arg(long, env = "WK_BENCH_APIENABLE", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          value_parser = BoolishValueParser::new(), help_heading = DEBUGGING)]
    bench_api_enable: bool,

    /// Secret that requests to /bench/v1 must send.
    #[arg(long, env = "WK_BENCH_APITOKEN", value_name = "SECRET", hide_env_values = true, help_heading = DEBUGGING)]
    bench_api_token: Option<String>,

    /// Acknowledge writes without syncing them. A power loss then loses acknowledged messages.
    #[arg(long, hide = true)]
    test_unsafe_no_sync: bool,

    /// Stall disk syncs: no new sync starts while this file exists.
    #[arg(long, hide = true, value_name = "FILE")]
    test_stall_file: Option<PathBuf>,

    /// Delay each sync by this many milliseconds.
    #[arg(long, hide = true, value_name = "MS", default_value_t = 0)]
    test_sync_delay_ms: u64,

    /// Fail every sync while this file exists.
    #[arg(long, hide = true, value_name = "FILE")]
    test_fail_sync_file: Option<PathBuf>,

    /// While this file exists, use the number in it as the free disk space in bytes.
    #[arg(long, hide = true, value_name = "FILE")]
    test_free_space_file: Option<PathBuf>,

    /// Shorten a timeout, for example kick-close=100ms.
    #[arg(long, hide = true, value_name = "NAME=TIME", value_parser = super::duration::parse_named_duration)]
    test_timeout: Vec<(String, Duration)>,
}

impl RunArgs {
    /// Returns the log filter: `--log` if it is set, else the filter that matches upstream's numeric level.
    pub fn log_spec(&self) -> &str {
        let by_level = match self.log_level {
            1 => "debug",
            3 => "warn",
            4 => "error",
            _ => "info",
        };
        self.log.as_deref().unwrap_or(by_level)
    }

    /// Builds the node's configuration from the options.
    ///
    /// # Errors
    /// Fails if options conflict or are incomplete. The message says how to fix them.
    pub fn node_config(&self) -> Result<NodeConfig, String> {
        let data_dir = match (&self.data_dir, &self.root_dir) {
            (Some(dir), _) => dir.clone(),
            (None, Some(root)) => root.join("data"),
            (None, None) => PathBuf::from("./wukongim-data"),
        };
        let faults = FaultInjection {
            unsafe_no_sync: self.test_unsafe_no_sync,
            stall: self.test_stall_file.clone(),
            sync_delay: Duration::from_millis(self.test_sync_delay_ms),
            fail_sync: self.test_fail_sync_file.clone(),
            free_space: self.test_free_space_file.clone(),
        };
        let node_id = NodeId(self.node_id);
        let members = MembershipArgs { node: node_id, peers: &self.peers, seeds: &self.seeds, count: self.nodes };
        let peers = members.options(self.peer_listen, self.peer_addr.as_ref(), self.cluster_secret.as_deref())?;
        // An empty token would protect nothing, so treat it as not set.
        let manager_token = self.manager_token.clone().filter(|token| !token.is_empty());
        let metrics_token = self.metrics_token.as_ref().filter(|token| !token.is_empty());
        if metrics_token.is_some() && metrics_token == manager_token.as_ref() {
            return Err("metricsToken equals managerToken, so it would grant full access. Use another secret.".into());
        }
        let http_ip = if manager_token.is_some() { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        let shards = self.shards.unwrap_or_else(default_shards);
        Ok(NodeConfig {
            data_dir,
            node_id,
            shards,
            webhooks: self.webhooks.settings(node_id, shards),
            tcp: self.tcp_addr,
            websocket: self.ws_addr,
            http: self.http_addr.unwrap_or((http_ip, HTTP_PORT).into()),
            external: ExternalAddrs {
                ip: self.external_ip.clone(),
                tcp_addr: self.external_tcp_addr.clone(),
                ws_addr: self.external_ws_addr.clone(),
                wss_addr: self.external_wss_addr.clone(),
                intranet_tcp_addr: self.intranet_tcp_addr.clone(),
            },
            token_auth: self.token_auth || self.webhooks.checks_tokens(),
            person_whitelist: !self.person_whitelist_off,
            membership_check: self.membership_check,
            search: self.search,
            retention: RetentionOptions { interval: self.retention_interval, prune_delay: self.retention_prune_delay },
            manager_uid: self.manager_uid.clone(),
            manager_token,
            console: self.manager.options()?,
            access: AccessConfig {
                proxies: TrustedProxies((!self.trusted_proxies.is_empty()).then(|| self.trusted_proxies.clone())),
                allowed_origins: Origins(self.allowed_origins.clone()),
                allowed_hosts: self.allowed_hosts.clone(),
            },
            tls: self.tls.settings()?,
            address_limits: AddressLimits {
                connects_per_second: self.connects_per_address,
                connect_burst: self.connect_burst_per_address,
                unauthenticated: self.unauthenticated_per_address,
            },
            user_limits: UserLimits {
                messages: self.messages_per_user,
                bytes: self.bytes_per_user,
                new_chats: self.new_chats_per_user,
                ..UserLimits::default()
            },
            output_buffer_max: self.max_output_buffer,
            plugins: self.plugins.options(self.root_dir.as_deref())?,
            demo: self.demo.options(),
            monitor: self.monitor.settings()?,
            http_settings: Settings {
                manager_uid: self.manager_uid.clone(),
                metrics_token: metrics_token.map(SecretHash::new),
                command_sync: !self.disable_cmd_message_sync,
                bench: self.bench_api_enable.then(|| BenchSettings { token: self.bench_api_token.clone() }),
                ..Settings::default()
            },
            timeouts: self.timeouts()?,
            record_dir: self.record.clone(),
            storage: StorageOptions { faults, reserve_bytes: self.storage_reserve, ..StorageOptions::default() },
            cluster: self.cluster_id,
            settings_revision: self.settings_revision,
            peers,
        })
    }

    /// Returns the default timeouts, shortened by any `--test-timeout` options.
    fn timeouts(&self) -> Result<Timeouts, String> {
        let mut timeouts = Timeouts::default();
        for (name, value) in &self.test_timeout {
            timeouts.shorten(name, *value).map_err(|error| format!("--test-timeout: {error}"))?;
        }
        Ok(timeouts)
    }

    /// Returns `true` if `--test-unsafe-no-sync` is set.
    pub fn unsafe_no_sync(&self) -> bool {
        self.test_unsafe_no_sync
    }
}

fn default_shards() -> u8 {
    shards_for(std::thread::available_parallelism().map_or(1, usize::from))
}

/// Returns the default shard count: one shard per CPU. With fewer than four CPUs, one CPU is left free for the storage
/// thread, the HTTP API and the kernel.
fn shards_for(cpus: usize) -> u8 {
    let shards = if cpus < 4 { cpus.saturating_sub(1) } else { cpus };
    shards.clamp(1, usize::from(SHARDS_MAX)) as u8
}

/// Parses `host:port` or `:port`, optionally prefixed with a URL scheme as in upstream's configuration.
pub(super) fn parse_address(text: &str) -> Result<SocketAddr, String> {
    let bare = ["tcp://", "ws://", "http://"].iter().find_map(|scheme| text.strip_prefix(scheme)).unwrap_or(text);
    if let Some(port) = bare.strip_prefix(':').and_then(|p| p.parse().ok()) {
        return Ok(SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), port));
    }
    let resolved =
        bare.to_socket_addrs().map_err(|e| format!("{e}; expected a host and a port, such as 0.0.0.0:{TCP_PORT}"))?;
    // A name can resolve to several addresses. Prefer IPv4, which is what users expect of `localhost`.
    let addrs: Vec<SocketAddr> = resolved.collect();
    addrs
        .iter()
        .find(|a| a.is_ipv4())
        .or(addrs.first())
        .copied()
        .ok_or_else(|| "the host name does not resolve to an address".to_owned())
}

/// Validates the value of `--log`.
fn parse_log_spec(text: &str) -> Result<String, String> {
    log_filter(text).map(|_| text.to_owned()).map_err(|e| format!("{e}; try info"))
}

/// Parses a log filter such as `info,wukong_http=debug`. Adds default levels for the `h2` crate and for the results of
/// configuration reloads.
pub fn log_filter(text: &str) -> Result<Targets, String> {
    // `Targets` would treat a misspelled level as a module name. It would then enable logging only for that nonexistent
    // module, and nothing would be logged.
    if let Some(word) = text.split(',').find(|part| !part.contains('=') && part.parse::<LevelFilter>().is_err()) {
        return Err(format!("{word:?} is not a log level (error, warn, info, debug, trace, off) or MODULE=LEVEL"));
    }
    // `h2` logs a warning for each malformed frame, so a client of the peer port could flood the log. A directive for
    // `h2` in `text` overrides this default.
    format!("h2=error,{}=info,{text}", super::reload::LOG_TARGET).parse::<Targets>().map_err(|e| e.to_string())
}

/// Parses a uid, applying the same rules as for the uid of a client.
fn parse_uid(text: &str) -> Result<String, String> {
    check_uid(text)
        .map(|()| text.to_owned())
        .map_err(|_| "a uid must not be empty or too long, and must not contain @, # or &".to_owned())
}

/// Parses a byte count with an optional unit. All units are binary: `1k`, `1KB` and `1KiB` are 1,024 bytes.
pub(super) fn parse_bytes(text: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let shift = match text[digits.len()..].to_ascii_lowercase().trim_end_matches("ib").trim_end_matches('b') {
        "" => 0,
        "k" => 10,
        "m" => 20,
        "g" => 30,
        "t" => 40,
        unit => return Err(format!("unknown unit {unit}; use a number of bytes, or a number with KiB, MiB or GiB")),
    };
    let number = digits.trim().parse::<u64>().map_err(|e| format!("{e}; expected a size such as 512MiB"))?;
    number.checked_mul(1 << shift).ok_or_else(|| "the size is too large".to_owned())
}

/// Returns the clap definition of `wukongim run`.
pub fn run_command() -> clap::Command {
    RunArgs::augment_args(clap::Command::new("run"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::FromArgMatches;

    #[test]
    fn addresses_accept_upstream_url_schemes() {
        let parse = |text: &str| parse_address(text).map(|a| a.to_string());
        assert_eq!(parse("tcp://0.0.0.0:5100").as_deref(), Ok("0.0.0.0:5100"));
        assert_eq!(parse("ws://[::1]:5200").as_deref(), Ok("[::1]:5200"));
        assert_eq!(parse(":7").as_deref(), Ok("0.0.0.0:7"));
        assert_eq!(parse("localhost:80").as_deref(), Ok("127.0.0.1:80"));
        for bad in ["", "5100", "1.2.3.4", "1.2.3.4:70000", "tcp://"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn api_binds_all_interfaces_by_default_only_with_manager_token() {
        let http_config = |flags: &[&str]| {
            let matches = run_command().try_get_matches_from([&["run"], flags].concat()).unwrap();
            let config = RunArgs::from_arg_matches(&matches).unwrap().node_config().unwrap();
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
    fn byte_sizes_parse_with_units() {
        let cases = [("0", 0), ("4096", 4096), ("1KiB", 1024), ("2 mb", 2 << 20), ("3G", 3 << 30), ("1tib", 1 << 40)];
        for (text, expected) in cases {
            assert_eq!(parse_bytes(text), Ok(expected), "{text}");
        }
        for bad in ["", "GiB", "1XB", "-1", "99999999TiB"] {
            assert!(parse_bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn default_shard_count_leaves_one_cpu_free_on_small_hosts() {
        let expected = [(1, 1), (2, 1), (3, 2), (4, 4), (8, 8), (64, 16)];
        for (cpus, shards) in expected {
            assert_eq!(shards_for(cpus), shards);
        }
    }
}
