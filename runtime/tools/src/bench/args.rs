//! The command line of `wukongim bench`.

use std::path::PathBuf;

use clap::ValueEnum;

use super::nodes::{ClientDistribution, NODES_MAX};
use super::webhook::WebhookMode;

/// What the clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Person to person: pairs of connected users, one writes to the other
    #[value(alias = "w1")]
    Pairs,
    /// One hot channel: many users who are no members write to it, all members are connected
    #[value(alias = "w2")]
    HotChannel,
    /// Many groups, of each of which one member is connected and one writes
    #[value(alias = "w3")]
    ManyChannels,
    /// Fan-out: one group, all of whose members are connected
    #[value(alias = "w4")]
    FanOut,
    /// Idle connections: what each costs the server
    #[value(alias = "w5")]
    Idle,
    /// Connect storm: logins with token and key exchange, as many as go
    #[value(alias = "w6")]
    ConnectStorm,
    /// Offline sync: the conversations of a user who was away, then every message of them
    #[value(alias = "w7")]
    OfflineSync,
    /// Restart with a full store: time to ready and to the first SENDACK (--self-host only)
    #[value(alias = "w10")]
    Restart,
    /// Fan-out while some members read no more, compared with the same before
    #[value(alias = "w11")]
    SlowReaders,
    /// The first message of new channels, one after the other
    FirstAck,
    /// Search: time and bytes to index messages, then queries for common and rare words (--self-host only)
    Search,
    /// A node with many connections and active channels is killed: time until the others serve them (--self-host --nodes 3)
    Failover,
}

/// Puts load on a server and measures it, checking in every run that nothing is lost, doubled, or out of order
///
/// The load is open loop: messages leave by a schedule however the server does, and latencies count from the moment a
/// message was due. A run in which the server loses, doubles or reorders anything prints FAILED and no figure, and
/// ends with code 1.
///
/// A server on this machine, started and stopped by the run, each on a processor of its own:
///     wukongim bench --workload pairs --self-host --rate 5000
///     wukongim bench --workload pairs --self-host --saturate --verify
///     wukongim bench --workload hot-channel --self-host --receivers 10 --rate 15000
///     wukongim bench --workload many-channels --self-host --channels 5000 --saturate
///     wukongim bench --workload fan-out --self-host --receivers 10000 --rate 5
///     wukongim bench --workload idle --self-host --conns 10000
///     wukongim bench --workload connect-storm --self-host --conns 10000
///     wukongim bench --workload offline-sync --self-host
///     wukongim bench --workload restart --self-host --messages 10000000 --store DIR
///     wukongim bench --workload slow-readers --self-host --receivers 1000 --rate 20
///     wukongim bench --workload search --self-host --messages 1000000
///
/// Three nodes on this machine:
///     wukongim bench --workload pairs --self-host --nodes 3 --rate 5000
///     wukongim bench --workload failover --self-host --nodes 3 --conns 20000 --channels 5000
///
/// A server that runs already (any that speaks the WuKongIM protocol); where clients connect is asked of GET /route:
///     wukongim bench --workload pairs --api http://host:5001 --token-auth --rate 1000
///
/// Where a target of docs/reference/benchmarks.md is for the parameters of a run, the run says whether it was met.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// What the clients do
    #[arg(long, value_enum, default_value = "pairs")]
    pub workload: Workload,

    /// Where the clients connect [default: what GET /route of --http says, or 127.0.0.1:5100 without it]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Server")]
    pub addr: Option<String>,

    /// The HTTP API: for groups, --token-auth, --verify, and the counters of /metrics
    #[arg(long, visible_alias = "api", value_name = "HOST:PORT", help_heading = "Server")]
    pub http: Option<String>,

    /// Where /metrics is, if not at --http
    #[arg(long, value_name = "HOST:PORT", help_heading = "Server")]
    pub metrics: Option<String>,

    /// The manager token that the API asks for
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true, help_heading = "Server")]
    pub http_token: String,

    /// The server's process on this machine, to read its processor time and memory
    #[arg(long, value_name = "PID", help_heading = "Server")]
    pub server_pid: Option<u32>,

    /// Give each user a token through the API, and log in with it
    #[arg(long, help_heading = "Server")]
    pub token_auth: bool,

    /// Clients speak WebSocket (then --addr is the WebSocket port)
    #[arg(long, help_heading = "Server")]
    pub ws: bool,

    /// Protocol version that the clients offer, 1 to 6
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=6), help_heading = "Server")]
    pub protocol: u8,

    /// Start a server for this run: `wukongim run` on free ports, with an empty data directory
    #[arg(long, conflicts_with_all = ["addr", "http", "server_pid"], help_heading = "Own server")]
    pub self_host: bool,

    /// Start a cluster of so many processes, which run on any processor
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=NODES_MAX as i64), requires = "self_host", help_heading = "Own server")]
    pub nodes: u8,

    /// To which node of that cluster a client connects
    #[arg(long, value_enum, default_value = "route", requires = "nodes", help_heading = "Own server")]
    pub spread: ClientDistribution,

    /// Where its data directory goes; must be a real disk
    #[arg(long, value_name = "DIR", requires = "self_host", help_heading = "Own server")]
    pub data_dir: Option<PathBuf>,

    /// Another program than this one, for instance the last release
    #[arg(long, value_name = "FILE", requires = "self_host", help_heading = "Own server")]
    pub server_bin: Option<PathBuf>,

    /// One more argument of its `run`; may be repeated
    #[arg(
        long = "server-arg",
        value_name = "ARG",
        requires = "self_host",
        allow_hyphen_values = true,
        help_heading = "Own server"
    )]
    pub server_args: Vec<String>,

    /// Give it a receiver of msg.notify, which runs beside the clients
    #[arg(long, value_enum, requires = "self_host", help_heading = "Own server")]
    pub webhook: Option<WebhookMode>,

    /// The processor it is kept on
    #[arg(long, value_name = "CPU", default_value_t = 0, help_heading = "Own server")]
    pub server_cpu: usize,

    /// Leave its data and log in place
    #[arg(long, requires = "self_host", help_heading = "Own server")]
    pub keep: bool,

    /// Messages a second, over all channels (connect-storm: logins) [default: 1000; fan-out, slow-readers: 5; connect-storm: as fast as they go]
    #[arg(long, value_name = "N", help_heading = "Load")]
    pub rate: Option<f64>,

    /// Find the highest rate that the server keeps up with (both P99 below 100 ms), beginning at --rate
    #[arg(long, help_heading = "Load")]
    pub saturate: bool,

    /// pairs: pairs of users
    #[arg(long, value_name = "N", default_value_t = 1000, help_heading = "Load")]
    pub pairs: usize,

    /// idle, connect-storm, failover: connections
    #[arg(long, value_name = "N", default_value_t = 10_000, help_heading = "Load")]
    pub conns: usize,

    /// many-channels, search, failover: groups; offline-sync: conversations; restart, first-ack: channels
    /// [default: 500; many-channels, restart: 1000; search: 2000]
    #[arg(long, value_name = "N", help_heading = "Load")]
    pub channels: Option<usize>,

    /// many-channels: members of each group
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(2..), help_heading = "Load")]
    pub members: u16,

    /// hot-channel, many-channels, failover: connections that write
    #[arg(long, value_name = "N", default_value_t = 64, help_heading = "Load")]
    pub senders: usize,

    /// hot-channel, fan-out, slow-readers: connected members that receive [default: 1000; hot-channel: 10]
    #[arg(long, value_name = "N", help_heading = "Load")]
    pub receivers: Option<usize>,

    /// slow-readers: how many of them read no more, in percent
    #[arg(long, value_name = "PERCENT", default_value_t = 1.0, help_heading = "Load")]
    pub stalled: f64,

    /// offline-sync, restart, search: messages that are stored [default: 1000000; offline-sync: 10000]
    #[arg(long, value_name = "N", help_heading = "Load")]
    pub messages: Option<u64>,

    /// offline-sync: calls of /conversation/sync; restart: restarts; search: queries of each kind [default: 200; restart: 3]
    #[arg(long, value_name = "N", help_heading = "Load")]
    pub repeat: Option<usize>,

    /// restart: end the server by SIGKILL before each restart, not by SIGTERM
    #[arg(long, help_heading = "Load")]
    pub kill: bool,

    /// restart: a folder that keeps the store: filled by the first run, used again by later ones with the same parameters
    #[arg(long, value_name = "DIR", requires = "self_host", conflicts_with = "data_dir", help_heading = "Own server")]
    pub store: Option<PathBuf>,

    /// Bytes of each payload; they look random, so nothing can compress them
    #[arg(long, value_name = "BYTES", default_value_t = 256, help_heading = "Load")]
    pub payload: usize,

    /// Length of the measured window; for idle, of the rest
    #[arg(long, value_name = "S", default_value_t = 20, help_heading = "Load")]
    pub seconds: u64,

    /// Time at full rate before the window
    #[arg(long, value_name = "S", default_value_t = 5, help_heading = "Load")]
    pub warmup: u64,

    /// After the run, read every channel back and check that each message is stored once
    #[arg(long, help_heading = "Load")]
    pub verify: bool,

    /// Show the figures of a server that loses, doubles or reorders messages, too, beside what it did wrong (the code stays 1)
    #[arg(long, help_heading = "Load")]
    pub tolerate: bool,

    /// Keep this program on one processor (with --self-host: 1, if there are two)
    #[arg(long, value_name = "CPU", help_heading = "This program")]
    pub pin: Option<usize>,

    /// Let both run wherever they like
    #[arg(long, conflicts_with = "pin", help_heading = "This program")]
    pub no_pin: bool,

    /// Write the result as JSON too
    #[arg(long, value_name = "FILE", help_heading = "This program")]
    pub json: Option<PathBuf>,
}

impl Args {
    /// Messages a second.
    #[must_use]
    pub fn rate(&self) -> f64 {
        self.rate.unwrap_or(if matches!(self.workload, Workload::FanOut | Workload::SlowReaders) {
            5.0
        } else {
            1000.0
        })
    }

    /// Groups, conversations or channels.
    #[must_use]
    pub fn channels(&self) -> usize {
        self.channels.unwrap_or(match self.workload {
            Workload::ManyChannels | Workload::Restart => 1000,
            Workload::Search => 2000,
            _ => 500,
        })
    }

    /// Connected members that receive.
    #[must_use]
    pub fn receivers(&self) -> usize {
        self.receivers.unwrap_or(if self.workload == Workload::HotChannel { 10 } else { 1000 })
    }

    /// Messages that are stored before anything is measured.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.messages.unwrap_or(if self.workload == Workload::OfflineSync { 10_000 } else { 1_000_000 })
    }

    /// How often a measurement is repeated.
    #[must_use]
    pub fn repeat(&self) -> usize {
        self.repeat.unwrap_or(if self.workload == Workload::Restart { 3 } else { 200 })
    }

    /// Connections that the workload opens.
    #[must_use]
    pub fn connections(&self) -> usize {
        match self.workload {
            Workload::Pairs => 2 * self.pairs,
            Workload::HotChannel => self.senders + self.receivers(),
            Workload::ManyChannels => self.senders + self.channels(),
            Workload::FanOut | Workload::SlowReaders => 1 + self.receivers(),
            Workload::Idle | Workload::ConnectStorm => self.conns,
            Workload::Failover => self.conns + self.senders,
            Workload::OfflineSync => self.channels().div_ceil(2),
            Workload::Restart => self.channels(),
            Workload::FirstAck | Workload::Search => 1,
        }
    }
}
