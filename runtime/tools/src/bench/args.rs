//! Command-line arguments of `wukongim bench`, and their workload-specific defaults.

use std::ffi::OsStr;
use std::path::PathBuf;

use clap::builder::{EnumValueParser, PossibleValue, TypedValueParser};
use clap::error::ErrorKind;
use clap::{Arg, Command, ValueEnum};

use super::messenger::{self, Phase};
use super::nodes::{ClientDistribution, NODES_MAX};
use super::phase::Pacing;
use super::sparse::ChannelState;

/// The load pattern of a benchmark run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// A chat app with JWT login, read receipts, a webhook, push notifications and search (--self-host only)
    Messenger,
    /// One-to-one chat: in each pair of connected users, one sends to the other
    Pairs,
    /// One sender in a large group whose members are all connected
    FanOut,
    /// Idle connections: the login rate, and server memory and CPU usage per connection
    Idle,
    /// Sync the conversations of a user who was offline, then read all their messages
    OfflineSync,
    /// Indexing time and index size, then queries for common and rare words (--self-host only)
    Search,
    /// Kill a node with many connections and active channels, and measure the recovery time (--self-host --nodes 3)
    Failover,
    /// One message to each of many person channels that are new, evicted from memory, or unused since a restart
    Sparse,
    /// Concurrent callers of POST /message/send
    HttpSend,
    /// A reconnect storm: concurrent callers of POST /conversation/sync, for users with 20 conversations each
    Sync,
    /// One sender in a very large group, of whose members only a few are connected
    OfflineGroup,
    /// Fill a store and restart the server, then measure conversation syncs, history reads and sends (--self-host only)
    Aged,
}

/// The workloads that only version 0.1.0 has, each with the arguments of its closest replacement.
const REMOVED_WORKLOADS: [(&str, &str); 7] = [
    ("connect-storm", "idle --token-auth"),
    ("first-ack", "sparse --states new --in-flight 1"),
    ("hot-channel", "fan-out --receivers 10"),
    ("many-channels", "pairs --pairs 5000"),
    ("mixed", "messenger"),
    ("restart", "aged"),
    ("slow-readers", "fan-out"),
];

/// Parses `--workload`, and names the replacement of a removed workload.
#[derive(Clone)]
struct WorkloadParser;

impl TypedValueParser for WorkloadParser {
    type Value = Workload;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<Workload, clap::Error> {
        let Some((name, replacement)) = REMOVED_WORKLOADS.iter().find(|(name, _)| value == *name) else {
            return EnumValueParser::new().parse_ref(command, arg, value);
        };
        let message = format!("the workload {name} was removed; the closest one is `--workload {replacement}`\n");
        Err(clap::Error::raw(ErrorKind::InvalidValue, message))
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(Workload::value_variants().iter().filter_map(Workload::to_possible_value)))
    }
}

/// Benchmark a server, and check that no message is lost, duplicated or reordered
///
/// Most workloads are open loop: messages are sent on a fixed schedule regardless of how fast the server responds, and
/// latency is measured from the scheduled send time. If the server loses, duplicates or reorders a message, the run
/// prints FAILED instead of results and exits with code 1.
///
/// Start a temporary local server (the server and the load generator are pinned to separate CPUs):
///     wukongim bench --workload messenger --self-host
///     wukongim bench --workload pairs --self-host --rate 5000
///     wukongim bench --workload pairs --self-host --saturate --verify
///     wukongim bench --workload fan-out --self-host --receivers 10000 --rate 5
///     wukongim bench --workload idle --self-host --conns 10000
///     wukongim bench --workload offline-sync --self-host
///     wukongim bench --workload search --self-host --messages 1000000
///     wukongim bench --workload sparse --self-host --channels 20000
///     wukongim bench --workload http-send --self-host --callers 64
///     wukongim bench --workload sync --self-host --users 1000
///     wukongim bench --workload offline-group --self-host --members 100000 --receivers 100
///     wukongim bench --workload aged --self-host --server-arg=--storage-block-cache=32MiB
///
/// Start a local cluster of three nodes:
///     wukongim bench --workload pairs --self-host --nodes 3 --rate 5000
///     wukongim bench --workload failover --self-host --nodes 3 --conns 20000 --channels 5000
///
/// Use any running server that speaks the WuKongIM protocol (the client address comes from GET /route):
///     wukongim bench --workload pairs --api http://host:5001 --token-auth --rate 1000
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// Workload to run
    #[arg(long, value_parser = WorkloadParser, default_value = "pairs")]
    pub workload: Workload,

    /// Address that clients connect to [default: from GET /route if --http is set, otherwise 127.0.0.1:5100]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Server")]
    pub addr: Option<String>,

    /// Address of the HTTP API. Needed for groups, http-send, sync, --token-auth, --verify and /metrics
    #[arg(long, visible_alias = "api", value_name = "HOST:PORT", help_heading = "Server")]
    pub http: Option<String>,

    /// Address that serves /metrics, if different from --http
    #[arg(long, value_name = "HOST:PORT", help_heading = "Server")]
    pub metrics: Option<String>,

    /// Manager token for the HTTP API
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true, help_heading = "Server")]
    pub http_token: String,

    /// Process ID of a server on this host, used to measure its CPU time and memory
    #[arg(long, value_name = "PID", help_heading = "Server")]
    pub server_pid: Option<u32>,

    /// Set a token for each user through the HTTP API, and log in with it
    #[arg(long, help_heading = "Server")]
    pub token_auth: bool,

    /// Connect over WebSocket (--addr must then be the WebSocket address)
    #[arg(long, help_heading = "Server")]
    pub ws: bool,

    /// Protocol version that the clients offer, 1 to 6
    #[arg(
        long,
        value_name = "N",
        default_value_t = 5,
        value_parser = clap::value_parser!(u8).range(1..=6),
        help_heading = "Server"
    )]
    pub protocol: u8,

    /// Start a temporary server (`wukongim run`) on free ports with an empty data directory
    #[arg(long, conflicts_with_all = ["addr", "http", "server_pid"], help_heading = "Local server")]
    pub self_host: bool,

    /// Number of nodes to start. The nodes of a cluster are not pinned to CPUs
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u8).range(1..=NODES_MAX as i64),
        requires = "self_host",
        help_heading = "Local server"
    )]
    pub nodes: u8,

    /// Number of shards per node [default: the server's default for the CPUs that it may use]
    #[arg(long, value_name = "N", requires = "self_host", help_heading = "Local server")]
    pub shards: Option<u16>,

    /// How clients are distributed over the cluster's nodes
    #[arg(long, value_enum, default_value = "route", requires = "nodes", help_heading = "Local server")]
    pub spread: ClientDistribution,

    /// Directory in which to create the server's data directory. Must be on a real disk, not tmpfs
    #[arg(long, value_name = "DIR", requires = "self_host", help_heading = "Local server")]
    pub data_dir: Option<PathBuf>,

    /// Server binary to run instead of this executable, for example the previous release
    #[arg(long, value_name = "FILE", requires = "self_host", help_heading = "Local server")]
    pub server_bin: Option<PathBuf>,

    /// Extra argument for `wukongim run`; may be repeated
    #[arg(
        long = "server-arg",
        value_name = "ARG",
        requires = "self_host",
        allow_hyphen_values = true,
        help_heading = "Local server"
    )]
    pub server_args: Vec<String>,

    /// CPU to pin the server to
    #[arg(long, value_name = "CPU", default_value_t = 0, help_heading = "Local server")]
    pub server_cpu: usize,

    /// Keep the server's data and log after the run
    #[arg(long, requires = "self_host", help_heading = "Local server")]
    pub keep: bool,

    /// Total messages per second [default: 1000; fan-out, offline-group: 5; sparse: unlimited]
    #[arg(long, value_name = "N", help_heading = "Load")]
    pub rate: Option<f64>,

    /// Find the highest sustainable rate (SENDACK and RECV P99 below 100 ms), starting at --rate
    #[arg(long, help_heading = "Load")]
    pub saturate: bool,

    /// Keep this many messages unacknowledged (closed loop) instead of sending at a fixed rate [default: none; sparse,
    /// messenger: 1000]
    #[arg(long, value_name = "N", conflicts_with_all = ["rate", "saturate"], help_heading = "Load")]
    pub in_flight: Option<usize>,

    /// Number of concurrent HTTP callers, each with one connection (workloads: http-send, sync, aged, messenger)
    #[arg(long, value_name = "N", default_value_t = 64, help_heading = "Load")]
    pub callers: usize,

    /// Number of users among whom the channels are formed (workloads: sparse, sync, pairs, aged, messenger). In
    /// messenger, a fifth of them are online [default: 1000; aged: 5000; messenger: 3000; pairs: two for each pair]
    #[arg(long, value_name = "N", help_heading = "Load")]
    pub users: Option<usize>,

    /// Number of conversations of each offline user, including the groups (workload: messenger)
    #[arg(long, value_name = "N", default_value_t = 21, help_heading = "Load")]
    pub conversations: usize,

    /// Number of groups of each user. Groups take less time to set up than direct chats (workload: messenger)
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Load")]
    pub groups: usize,

    /// Phases to measure (workload: messenger)
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "PHASE,...",
        default_value = "sync,online,offline,group,burst",
        help_heading = "Load"
    )]
    pub phases: Vec<Phase>,

    /// States in which the channels get a message, in this order. The state `new` is always measured first (workload:
    /// sparse) [default: new,evicted; with --self-host also restarted]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "STATE,...", help_heading = "Load")]
    pub states: Vec<ChannelState>,

    /// Seconds to wait without sending, so that the server quiesces the channels. sparse waits after each state, and
    /// includes the wait in the costs; sync, offline-group and aged wait before they measure. messenger
    /// waits after its setup and then restarts the server, unless the value is 0
    #[arg(long, value_name = "S", default_value_t = 11, help_heading = "Load")]
    pub idle: u64,

    /// Maximum seconds to wait until the server has evicted the channels (workload: sparse)
    #[arg(long, value_name = "S", default_value_t = 70, help_heading = "Load")]
    pub evict_timeout: u64,

    /// Number of user pairs (workload: pairs)
    #[arg(long, value_name = "N", default_value_t = 1000, help_heading = "Load")]
    pub pairs: usize,

    /// Number of connections (workloads: idle, failover)
    #[arg(long, value_name = "N", default_value_t = 10_000, help_heading = "Load")]
    pub conns: usize,

    /// Number of groups (search, failover), conversations (offline-sync) or channels (sparse, http-send, sync, aged)
    /// [default: 500; http-send: 1000; search: 2000; sparse: 20000; sync, aged: 10 per user]
    #[arg(long, value_name = "N", help_heading = "Load")]
    pub channels: Option<usize>,

    /// Number of members per group (workloads: offline-group, messenger) [default: 100000; messenger: 100]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..=1_000_000), help_heading = "Load")]
    pub members: Option<u32>,

    /// Number of connections that send (workload: failover)
    #[arg(long, value_name = "N", default_value_t = 64, help_heading = "Load")]
    pub senders: usize,

    /// Number of connected members that receive (workloads: fan-out, offline-group) [default: 1000; offline-group: 100]
    #[arg(long, value_name = "N", help_heading = "Load")]
    pub receivers: Option<usize>,

    /// Number of messages to store before measuring (workloads: offline-sync, search, sync, aged) [default: 1000000;
    /// offline-sync: 10000; sync: 2 per channel; aged: 120 per channel]
    #[arg(long, value_name = "N", help_heading = "Load")]
    pub messages: Option<u64>,

    /// Number of /conversation/sync calls (offline-sync), queries of each kind (search) or rounds of each phase
    /// (messenger) [default: 200; messenger: 3]
    #[arg(long, value_name = "N", help_heading = "Load")]
    pub repeat: Option<usize>,

    /// Stop the server with SIGKILL instead of SIGTERM before each restart (workloads: sparse, aged, messenger)
    #[arg(long, help_heading = "Load")]
    pub kill: bool,

    /// Payload size in bytes. Payloads are pseudo-random and incompressible, except for the texts of messenger
    #[arg(long, value_name = "BYTES", default_value_t = 256, help_heading = "Load")]
    pub payload: usize,

    /// Length of the measurement window in seconds (idle: how long the connections stay idle)
    #[arg(long, value_name = "S", default_value_t = 20, help_heading = "Load")]
    pub seconds: u64,

    /// Seconds of load at the full rate before the measurement starts. messenger waits without load, by default for 70
    /// seconds, because a retention pass follows each start of the server by a minute
    #[arg(
        long,
        value_name = "S",
        default_value_t = 5,
        default_value_if("workload", "messenger", "70"),
        help_heading = "Load"
    )]
    pub warmup: u64,

    /// After the run, read every channel back and check that each message is stored exactly once
    #[arg(long, help_heading = "Load")]
    pub verify: bool,

    /// Show results even if the server loses, duplicates or reorders messages (the exit code is still 1)
    #[arg(long, help_heading = "Load")]
    pub tolerate: bool,

    /// CPU to pin the load generator to [default: 1 with --self-host on a multi-CPU host, otherwise not pinned]
    #[arg(long, value_name = "CPU", help_heading = "Load generator")]
    pub pin: Option<usize>,

    /// Do not pin the server or the load generator to a CPU
    #[arg(long, conflicts_with = "pin", help_heading = "Load generator")]
    pub no_pin: bool,

    /// Also write the report to this file as JSON
    #[arg(long, value_name = "FILE", help_heading = "Load generator")]
    pub json: Option<PathBuf>,
}

impl Args {
    /// Returns `--rate` in messages per second, or the workload's default.
    #[must_use]
    pub fn rate(&self) -> f64 {
        self.rate.unwrap_or(match self.workload {
            Workload::FanOut | Workload::OfflineGroup => 5.0,
            _ => 1000.0,
        })
    }

    /// Returns the pacing that `--in-flight` or `--rate` selects, or the workload's default.
    #[must_use]
    pub fn pacing(&self) -> Pacing {
        let default =
            (matches!(self.workload, Workload::Sparse | Workload::Messenger) && self.rate.is_none()).then_some(1000);
        self.in_flight.or(default).map_or(Pacing::Rate(self.rate()), Pacing::InFlight)
    }

    /// Returns `--users` (the number of users), or the workload's default.
    #[must_use]
    pub fn users(&self) -> usize {
        self.users.unwrap_or(match self.workload {
            Workload::Aged => 5000,
            Workload::Messenger => 3000,
            _ => 1000,
        })
    }

    /// Returns `--members` (the size of a group), or the workload's default.
    #[must_use]
    pub fn members(&self) -> usize {
        self.members.unwrap_or(if self.workload == Workload::Messenger { 100 } else { 100_000 }) as usize
    }

    /// Returns the states that the `sparse` workload measures, in order.
    #[must_use]
    pub fn states(&self) -> Vec<ChannelState> {
        let listed = match (&self.states[..], self.self_host) {
            ([], true) => &[ChannelState::Evicted, ChannelState::Restarted],
            ([], false) => &[ChannelState::Evicted][..],
            (listed, _) => listed,
        };
        let mut states = vec![ChannelState::New];
        for state in listed {
            if !states.contains(state) {
                states.push(*state);
            }
        }
        states
    }

    /// Returns `--channels` (the number of groups, conversations or channels), or the workload's default.
    #[must_use]
    pub fn channels(&self) -> usize {
        self.channels.unwrap_or(match self.workload {
            Workload::HttpSend => 1000,
            Workload::Sparse => 20_000,
            Workload::Sync | Workload::Aged => {
                self.users().saturating_mul(10).min(super::plan::shared_pairs_max(self.users()))
            }
            Workload::Search => 2000,
            _ => 500,
        })
    }

    /// Returns `--receivers` (the number of connected members that receive), or the workload's default.
    #[must_use]
    pub fn receivers(&self) -> usize {
        self.receivers.unwrap_or(if self.workload == Workload::OfflineGroup { 100 } else { 1000 })
    }

    /// Returns `--messages` (the number of messages to store before measuring), or the workload's default.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.messages.unwrap_or(match self.workload {
            Workload::OfflineSync => 10_000,
            Workload::Sync => (self.channels() as u64).saturating_mul(2),
            Workload::Aged => (self.channels() as u64).saturating_mul(120),
            _ => 1_000_000,
        })
    }

    /// Returns `--repeat` (how many times a measurement is repeated), or the workload's default.
    #[must_use]
    pub fn repeat(&self) -> usize {
        self.repeat.unwrap_or(if self.workload == Workload::Messenger { 3 } else { 200 })
    }

    /// Returns the number of client connections that the workload opens.
    #[must_use]
    pub fn connections(&self) -> usize {
        match self.workload {
            Workload::Messenger => messenger::online_users(self) + self.callers,
            Workload::Pairs => self.users.unwrap_or(2 * self.pairs),
            Workload::Sparse => self.users(),
            Workload::Sync => self.users().max(self.callers),
            // The users log in again before their old sockets are closed.
            Workload::Aged => 2 * self.users() + self.callers,
            Workload::HttpSend => self.callers,
            Workload::FanOut | Workload::OfflineGroup => 1 + self.receivers(),
            Workload::Idle => self.conns,
            Workload::Failover => self.conns + self.senders,
            Workload::OfflineSync => self.channels().div_ceil(2),
            Workload::Search => 1,
        }
    }
}
