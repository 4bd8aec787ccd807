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
    /// YAML file with settings [default: ./wukongim.yaml, if it is there]
    #[arg(long, env = "WK_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    /// Go on without the file if it is not there
    #[arg(short = 'i', long, alias = "ignoreMissingConfig", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true, hide_possible_values = true,
          action = clap::ArgAction::Set)]
    ignore_missing_config: bool,

    /// Where all data is kept; made if it is not there [default: ./wukongim-data]
    #[arg(long, env = "WK_DATADIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Base of the data directory, as the reference has it: data goes to DIR/data
    #[arg(long, env = "WK_ROOTDIR", value_name = "DIR", hide = true)]
    root_dir: Option<PathBuf>,

    /// Number of this node, a part of every message id; fixed at the first start
    #[arg(long, env = "WK_CLUSTER_NODEID", value_name = "1..1023", default_value_t = 1001,
          value_parser = clap::value_parser!(u16).range(1..=1023))]
    node_id: u16,

    /// Where clients connect over TCP (port 0: any free one)
    #[arg(long, env = "WK_ADDR", value_name = "HOST:PORT", default_value = "0.0.0.0:5100", value_parser = parse_address)]
    tcp_addr: SocketAddr,

    /// Where clients connect over WebSocket
    #[arg(long, env = "WK_WSADDR", value_name = "HOST:PORT", default_value = "0.0.0.0:5200", value_parser = parse_address)]
    ws_addr: SocketAddr,

    /// Where the HTTP API listens. It is for your back end, never for clients: without --manager-token whoever reaches it
    /// may do everything [default: 127.0.0.1:5001, or 0.0.0.0:5001 with --manager-token]
    #[arg(long, env = "WK_HTTPADDR", value_name = "HOST:PORT", value_parser = parse_address)]
    http_addr: Option<SocketAddr>,

    /// Address or name that clients reach this machine by, for GET /route [default: the address of the LAN]
    #[arg(long, env = "WK_EXTERNAL_IP", value_name = "HOST")]
    external_ip: Option<String>,

    /// What GET /route gives for TCP, if not external-ip and the port
    #[arg(long, env = "WK_EXTERNAL_TCPADDR", value_name = "HOST:PORT")]
    external_tcp_addr: Option<String>,

    /// What GET /route gives for WebSocket
    #[arg(long, env = "WK_EXTERNAL_WSADDR", value_name = "ws://HOST:PORT")]
    external_ws_addr: Option<String>,

    /// What GET /route gives for WebSocket over TLS, if not external-ip and the port of --wss-addr
    #[arg(long, env = "WK_EXTERNAL_WSSADDR", value_name = "wss://HOST:PORT")]
    external_wss_addr: Option<String>,

    /// What GET /route?intranet=1 gives for TCP
    #[arg(long, env = "WK_INTRANET_TCPADDR", value_name = "HOST:PORT")]
    intranet_tcp_addr: Option<String>,

    /// Admit only devices whose token was registered with POST /user/token
    #[arg(long, env = "WK_TOKENAUTHON", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          value_parser = BoolishValueParser::new())]
    token_auth: bool,

    /// Ask the receiver's allow list for messages from one person to another only if this is false
    #[arg(long = "whitelist-off-of-person", env = "WK_WHITELISTOFFOFPERSON", value_name = "BOOL", num_args = 0..=1,
          require_equals = true, default_value = "true", default_missing_value = "true",
          value_parser = BoolishValueParser::new())]
    person_whitelist_off: bool,

    /// Answer POST /message/sync with nothing
    #[arg(long, env = "WK_DISABLECMDMESSAGESYNC", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          value_parser = BoolishValueParser::new())]
    disable_cmd_message_sync: bool,

    /// Keep an index of all messages, so that back ends can search in those of a user
    #[arg(long, env = "WK_SEARCH_ON", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          value_parser = BoolishValueParser::new())]
    search: bool,

    /// The uid that logs in with the manager token
    #[arg(long, env = "WK_MANAGERUID", value_name = "UID", default_value = MANAGER_UID, value_parser = parse_uid)]
    manager_uid: String,

    /// Secret that every HTTP request must carry in the header `token` (the health probes excepted), and the manager uid
    /// when it connects
    #[arg(long, env = "WK_MANAGERTOKEN", value_name = "SECRET", hide_env_values = true)]
    manager_token: Option<String>,

    #[command(flatten)]
    manager: ManagerArgs,

    /// Web pages that may use the HTTP API while there is no manager token, like https://chat.example.com; once for each. When there
    /// is any, no other page may open a WebSocket
    #[arg(long, env = "WK_ALLOWEDORIGINS", value_name = "ORIGIN", value_delimiter = ',')]
    allowed_origins: Vec<Origin>,

    /// Names by which the HTTP API may be called while there is no manager token, beside addresses, names without a dot and those of
    /// external-*; once for each
    #[arg(long, env = "WK_ALLOWEDHOSTS", value_name = "NAME", value_delimiter = ',')]
    allowed_hosts: Vec<Host>,

    /// Proxies that are believed when they name a client's address, like 10.0.0.0/8; once for each [default: this machine and private
    /// networks]
    #[arg(long, env = "WK_TRUSTEDPROXIES", value_name = "SUBNET", value_delimiter = ',')]
    trusted_proxies: Vec<Subnet>,

    /// Threads that serve clients, each with a share of the users and channels
    /// [default: one per processor, one fewer below four processors]
    #[arg(long, env = "WK_SHARDS", value_name = "1..16", value_parser = clap::value_parser!(u8).range(1..=i64::from(SHARDS_MAX)))]
    shards: Option<u8>,

    /// A node of the cluster; once for each, and the same list at all of them. The lowest id founds the cluster when all are there
    #[arg(long = "peer", env = "WK_CLUSTER_INITNODES", value_name = "ID=HOST:PORT", value_delimiter = ' ', value_parser = parse_peer)]
    peers: Vec<PeerArg>,

    /// Without a list: found a cluster of so many nodes, this one included. The others are started with --join
    #[arg(long, env = "WK_CLUSTER_NODES", value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..))]
    nodes: Option<u8>,

    /// Without a list: take part in the cluster that the node at this address founds
    #[arg(long = "join", alias = "seed", env = "WK_CLUSTER_SEED", value_name = "HOST:PORT", value_delimiter = ' ', value_parser = parse_seed)]
    seeds: Vec<SeedArg>,

    /// Where the other nodes reach this one [default: its entry in the list, or the address of the LAN and the port of --peer-listen]
    #[arg(long, env = "WK_CLUSTER_SERVERADDR", value_name = "HOST:PORT", value_parser = parse_peer_addr)]
    peer_addr: Option<String>,

    /// Where the other nodes connect. Keep it inside a private network: without --cluster-cert-file what nodes say to each other is not encrypted
    #[arg(long, env = "WK_CLUSTER_ADDR", value_name = "HOST:PORT", default_value = "0.0.0.0:11110", value_parser = parse_address)]
    peer_listen: SocketAddr,

    /// The cluster that this node belongs to, 32 hexadecimal digits, the same for all nodes; fixed at the first start
    /// [default: the founder makes one]
    #[arg(long, env = "WK_CLUSTER_ID", value_name = "HEX", value_parser = parse_cluster_id)]
    cluster_id: Option<ClusterId>,

    /// Raise it at all nodes to change settings that the cluster has stored, such as --token-auth
    #[arg(long, env = "WK_CLUSTER_SETTINGSREVISION", value_name = "N", default_value_t = 0)]
    settings_revision: u64,

    /// Secret that the nodes of a cluster prove to each other, at least 16 characters
    #[arg(long, env = "WK_CLUSTER_SECRET", value_name = "SECRET", hide_env_values = true)]
    cluster_secret: Option<String>,

    /// Connections that one address (or one /64 of IPv6) may open per second; 0: any number
    #[arg(long, env = "WK_LIMITS_CONNECTSPERADDRESS", value_name = "NUMBER", default_value_t = limits::ADDRESS_CONNECTS_PER_SECOND)]
    connects_per_address: u32,

    /// How many of them it may open at once, after a pause
    #[arg(long, env = "WK_LIMITS_CONNECTBURSTPERADDRESS", value_name = "NUMBER", default_value_t = limits::ADDRESS_CONNECT_BURST)]
    connect_burst_per_address: u32,

    /// Connections of one address that have not logged in; 0: any number
    #[arg(long, env = "WK_LIMITS_UNAUTHENTICATEDPERADDRESS", value_name = "NUMBER", default_value_t = limits::ADDRESS_UNAUTHENTICATED_MAX)]
    unauthenticated_per_address: u32,

    /// Messages that one user may send per second in the long run; beyond it their connections are read more slowly; 0: any number
    #[arg(long, env = "WK_LIMITS_MESSAGESPERUSER", value_name = "NUMBER", default_value_t = limits::USER_MESSAGES_PER_SECOND)]
    messages_per_user: u32,

    /// The same for the bytes of their payloads
    #[arg(long, env = "WK_LIMITS_BYTESPERUSER", value_name = "BYTES", default_value = "8MiB", value_parser = parse_bytes)]
    bytes_per_user: u64,

    /// The same for channels whose first message is the user's
    #[arg(long, env = "WK_LIMITS_NEWCHATSPERUSER", value_name = "NUMBER", default_value_t = limits::USER_NEW_CHATS_PER_SECOND)]
    new_chats_per_user: u32,

    /// What may wait to be written to all clients together; beyond it the one with most is closed
    #[arg(long, env = "WK_LIMITS_MAXOUTPUTBUFFER", value_name = "BYTES", default_value = "256MiB", value_parser = parse_bytes)]
    max_output_buffer: u64,

    /// Free space on the disk below which messages and changes are refused until there is more
    #[arg(long, env = "WK_STORAGE_RESERVE", value_name = "BYTES", default_value = "512MiB", value_parser = parse_bytes)]
    storage_reserve: u64,

    /// Time between two passes that enforce the rules of retention and delete expired messages
    #[arg(long, env = "WK_RETENTION_INTERVAL", value_name = "TIME", default_value = "1h", value_parser = super::duration::parse_duration)]
    retention_interval: Duration,

    /// How long a deleted message stays on the disk, unread, so that a client that sends it again does not store it anew
    #[arg(long, env = "WK_RETENTION_PRUNEDELAY", value_name = "TIME", default_value = "5m", value_parser = super::duration::parse_duration)]
    retention_prune_delay: Duration,

    #[command(flatten)]
    plugins: PluginArgs,

    #[command(flatten)]
    demo: super::demo::DemoArgs,

    #[command(flatten)]
    monitor: MonitorArgs,

    /// Serve the routes below /bench/v1, which load generators use to make users and channels
    #[arg(long, env = "WK_BENCH_APIENABLE", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          value_parser = BoolishValueParser::new())]
    bench_api_enable: bool,

    /// Secret that these routes want
    #[arg(long, env = "WK_BENCH_APITOKEN", value_name = "SECRET", hide_env_values = true)]
    bench_api_token: Option<String>,

    /// Record everything that enters the shards below this folder, for `sim replay`. Costs time and disk, and holds what
    /// users write
    #[arg(long, env = "WK_RECORD", value_name = "DIR")]
    record: Option<PathBuf>,

    /// What to log: error, warn, info, debug, trace, or per module, like info,wukong_http=debug [default: info]
    #[arg(long, env = "WK_LOG", value_name = "FILTER", value_parser = parse_log_spec)]
    log: Option<String>,

    /// The same as the reference numbers it: 0 and 2 info, 1 debug, 3 warn, 4 error
    #[arg(long, env = "WK_LOGGER_LEVEL", value_name = "0..4", default_value_t = 0, hide = true,
          value_parser = clap::value_parser!(u8).range(0..=4))]
    log_level: u8,

    /// Write a JSON object with the addresses and the pid to this file once the server serves
    #[arg(long, env = "WK_READY_FILE", value_name = "FILE")]
    pub ready_file: Option<PathBuf>,

    /// Complete writes without syncing them. Acknowledged messages are lost when the power fails
    #[arg(long, hide = true)]
    test_unsafe_no_sync: bool,

    /// No sync begins while this file exists
    #[arg(long, hide = true, value_name = "FILE")]
    test_stall_file: Option<PathBuf>,

    /// Each sync takes this much longer
    #[arg(long, hide = true, value_name = "MS", default_value_t = 0)]
    test_sync_delay_ms: u64,

    /// A sync fails while this file exists
    #[arg(long, hide = true, value_name = "FILE")]
    test_fail_sync_file: Option<PathBuf>,

    /// The number in this file is what is free on the disk, while it exists
    #[arg(long, hide = true, value_name = "FILE")]
    test_free_space_file: Option<PathBuf>,

    /// Shorten a timeout, for example kick-close=100ms
    #[arg(long, hide = true, value_name = "NAME=TIME", value_parser = super::duration::parse_named_duration)]
    test_timeout: Vec<(String, Duration)>,

    #[command(flatten)]
    pub tls: TlsArgs,

    #[command(flatten)]
    pub webhooks: WebhookArgs,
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
        // An empty token would match any request, so treat it as not set.
        let manager_token = self.manager_token.clone().filter(|token| !token.is_empty());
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

/// Returns the default shard count. With fewer than four CPUs, one is left for the storage thread, the HTTP API and the
/// kernel.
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
    addrs.iter().find(|a| a.is_ipv4()).or(addrs.first()).copied().ok_or_else(|| "the host name does not resolve to an address".to_owned())
}

/// Validates the value of `--log`.
fn parse_log_spec(text: &str) -> Result<String, String> {
    log_filter(text).map(|_| text.to_owned()).map_err(|e| format!("{e}; try info"))
}

/// Parses a log filter such as `info,wukong_http=debug` and adds the built-in directives.
///
/// # Errors
/// Fails if a comma-separated part is neither a level nor `MODULE=LEVEL`.
pub fn log_filter(text: &str) -> Result<Targets, String> {
    // `Targets` would parse a misspelled level as a module name and then log nothing else.
    if let Some(word) = text.split(',').find(|part| !part.contains('=') && part.parse::<LevelFilter>().is_err()) {
        return Err(format!("{word:?} is not a log level (error, warn, info, debug, trace, off) or MODULE=LEVEL"));
    }
    // `h2` logs a warning for each malformed frame, so a client of the peer port could flood the log. A directive for
    // `h2` in `text` overrides this default.
    format!("h2=error,{}=info,{text}", super::reload::LOG_TARGET).parse::<Targets>().map_err(|e| e.to_string())
}

/// Parses a uid that is valid for clients.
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
