//! The `fault` lines of a scenario, which is the text description of a simulation run.
//!
//! All faults are generated or written by hand before the run starts. They are never chosen randomly per event, so a
//! failing scenario can be shrunk by removing faults. A fault starts at a fixed time, or when a node enters a
//! [`ProtocolPhase`].

use super::hooks::HookFaultMode;
use super::line::{Line, Nanos, Value, lines, words};
use super::phase::{ProtocolPhase, Role};
use crate::clock::{MS, SEC};
use anyhow::{Context, Result, anyhow};
use wukong_api::limits::CLOCK_DOWNTIME_MAX_MS;
use wukong_api::store::keys::table;
use wukong_api::store::{Family, Query};

/// Milliseconds per hour.
pub const HOUR_MS: i64 = 3_600_000;

/// The kind of an injected fault. Parameters such as `after` and `share` are fields of [`FaultFields`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// The process crashes after `after` more events of kind `trigger`, or after 5 seconds at the latest. With the
    /// defaults, it crashes immediately. It restarts after `down`.
    #[default]
    Crash,
    /// The process shuts down gracefully and restarts after `down`.
    Shutdown,
    /// No disk sync completes.
    DiskStall,
    /// No disk read completes.
    ReadStall,
    /// Every disk sync takes `amount` milliseconds longer.
    SlowDisk,
    /// Writes fail because the disk is full.
    DiskFull,
    /// Disk syncs fail.
    SyncError,
    /// Disk reads fail.
    ReadError,
    /// The wall clock jumps by `amount` milliseconds.
    ClockJump,
    /// The shard `shard` stops running. `shard=255` pauses all shards of the node.
    Pause,
    /// A fraction `share` of all client connections is aborted.
    Storm,
    /// A fraction `share` of all clients stops reading.
    Freeze,
    /// The shards are notified that disk space is low.
    LowSpace,
    /// One load (a storage read) of the row kind `rows` fails, after `after` such loads have succeeded. In half of the
    /// cases, a member list changes before the load is retried.
    LoadError,
    /// One client sends `after` messages of `amount` bytes each at once, to exceed the limit on pending SENDs of a
    /// connection.
    Flood,
    /// All traffic between the nodes `node` and `to` is blocked.
    Partition,
    /// Traffic from `node` to `to` is blocked. The opposite direction still works.
    OneWay,
    /// Shard messages from `node` to `to` are blocked. Votes, log replication and pings still pass.
    BlockShardMsgs,
    /// A frame of more than `amount` bytes from `node` to `to` stalls its stream, as on a path with a wrong MTU.
    DropLarge,
    /// The link between `node` and `to` breaks once per `period`, and stays broken for `down`. With several links, each
    /// breaks `amount` milliseconds after the previous one.
    Flap,
    /// All traffic between `node` and the other nodes is blocked.
    Isolate,
    /// Traffic between `node` and `to` is held back until the fault ends.
    Delay,
    /// The link between `node` and `to` breaks and is established again.
    Reset,
    /// The latency of all links between nodes is multiplied by `amount`.
    SlowNet,
    /// Clients and backends pause, so that channels quiesce (stop their timers and heartbeats).
    Idle,
    /// All nodes shut down gracefully and restart, one at a time. Each shutdown starts at least `duration` after the
    /// previous one, and only when the cluster is healthy.
    RollingRestart,
    /// The node writes `after` more RECVs and then pauses for `duration` at the next RECV, possibly in the middle of a
    /// fan-out.
    Hang,
    /// The disk is copied. After `duration`, the node crashes and runs on that copy for `down`. It then crashes again
    /// and gets its newest disk back.
    Rollback,
    /// A fraction `share` of the node's rows of the kind `data` becomes corrupt. The scrub finds that after `duration`.
    BitRot,
    /// The hook receiver or interceptor with ID `to` misbehaves, as specified by `mode`, in a fraction `share` of its
    /// calls.
    Hook,
    /// An operator transfers the leadership of `slot` to `node`. If that node is not a follower that the leader can
    /// reach, the target is the next such follower.
    Transfer,
    /// An operator sets the per-user rate limits of `node` far too low, and restores them after `duration`.
    LowLimits,
    /// An operator removes the feed of the `registers` line from all nodes, and adds it again after `duration`.
    RemoveFeed,
    /// The disruptive sites among those of `run inject=` may fire.
    Inject,
    /// Each of the next `after` frames to `node` follows a copy that is addressed wrongly or is malformed.
    StrayFrames,
}

/// The rows that a `bit-rot` fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptData {
    /// Committed messages.
    Messages,
    /// The head rows of channels that are quiesced on all voters.
    Heads,
    /// The Raft state and the logs of slots, and their lists of dirty channels.
    SlotState,
    /// The tables of slots.
    Tables,
    /// The stored time and the reservations of message IDs.
    NodeState,
}

/// The links that a `one-way`, `block-shard-msgs`, `drop-large` or `flap` fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkSet {
    /// The link from `node` to `to`.
    One,
    /// The links from `node` to all other nodes.
    Out,
    /// The links from all other nodes to `node`.
    In,
    /// All links of `node`, in both directions.
    All,
}

/// The kind of event that a `crash` or `hang` fault counts before it takes effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Trigger {
    /// Any output of a shard.
    #[default]
    Outputs,
    /// Writes that a shard submits to storage.
    Persists,
    /// Completed disk syncs.
    Syncs,
    /// SENDACK frames written to clients.
    Acks,
    /// RECV frames written to clients.
    Recvs,
    /// RECV frames of group channels.
    GroupRecvs,
    /// Messages sent to another shard.
    ShardMsgs,
}

/// Selects which writes survive a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CrashSurvival {
    /// Only synced writes survive, as after a power loss.
    #[default]
    Synced,
    /// All writes survive, as after the process is killed.
    All,
    /// Synced writes and a random prefix of the unsynced writes survive.
    Prefix,
}

/// The kind of rows that a `load-error` fault makes unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowKind {
    /// The row that holds the flags of a channel or a user.
    Record,
    /// The member, deny and allow lists of a channel.
    Members,
    /// The token of a device.
    Device,
    /// A user's memberships, command cursors and unacknowledged commands.
    User,
    /// A channel's generation row and its metadata row. The metadata records whether the channel's participants
    /// have membership rows.
    Generation,
    /// Stream events of messages.
    Events,
    /// A slot's outbox entries, and the rows that mark replaced member, deny and allow lists for removal.
    Outbox,
    /// A channel's head row, which summarizes its log, and its dirty marker, which says that the head row may be behind
    /// the log.
    Head,
    /// Log entries and epoch markers.
    Log,
    /// The deduplication index of messages.
    Dedup,
}

impl RowKind {
    /// All row kinds.
    pub const ALL: [Self; 10] = [
        Self::Record,
        Self::Members,
        Self::Device,
        Self::User,
        Self::Generation,
        Self::Events,
        Self::Outbox,
        Self::Head,
        Self::Log,
        Self::Dedup,
    ];

    /// Returns the kind of rows that `query` reads, or `None` if load errors do not apply to its table.
    #[must_use]
    pub fn from_query(query: &Query) -> Option<Self> {
        let (Query::Get { family, key } | Query::Range { family, from: key, .. }) = query;
        Some(match (family, *key.get(2)?) {
            (Family::Meta, table::RECORD) => Self::Record,
            (Family::Meta, table::MEMBERS | table::DENIED | table::ALLOWED) => Self::Members,
            (Family::Meta, table::DEVICE) => Self::Device,
            (Family::Meta, table::MEMBERSHIP | table::COMMAND_CURSOR | table::UNACKED_COMMANDS) => Self::User,
            (Family::Meta, table::GENERATION | table::CHANNEL_META) => Self::Generation,
            (Family::Meta, table::EVENTS | table::STREAM) => Self::Events,
            (Family::Meta, table::OUTBOX | table::OBSOLETE_LIST) => Self::Outbox,
            (Family::Raft, table::HEAD | table::DIRTY) => Self::Head,
            (Family::Log | Family::EpochMarkers, _) => Self::Log,
            (Family::Index, table::DEDUP) => Self::Dedup,
            _ => return None,
        })
    }
}

/// The nodes that a fault applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The node with this zero-based index, modulo the node count.
    Node(u8),
    /// All nodes.
    All,
    /// The node that leads the slot `slot` when the fault starts.
    Leader,
    /// The nodes of the zone with this letter, written `zone-a`. An `isolate` fault keeps the links between them.
    Zone(char),
}

impl Value for Target {
    fn parse(word: &str) -> Result<Self> {
        if let Some(zone) = word.strip_prefix("zone-").and_then(|letter| letter.parse().ok()) {
            return Ok(Self::Zone(zone));
        }
        match word {
            "all" => Ok(Self::All),
            "leader" => Ok(Self::Leader),
            _ => u8::parse(word)
                .map(Self::Node)
                .map_err(|_| anyhow!("invalid node `{word}`; expected a node index, `all`, `leader` or `zone-a`")),
        }
    }

    fn show(&self) -> String {
        match self {
            Self::Node(n) => n.show(),
            Self::All => "all".into(),
            Self::Leader => "leader".into(),
            Self::Zone(zone) => format!("zone-{zone}"),
        }
    }
}

words! {
    FaultKind:
        "crash" = FaultKind::Crash,
        "shutdown" = FaultKind::Shutdown,
        "disk-stall" = FaultKind::DiskStall,
        "read-stall" = FaultKind::ReadStall,
        "slow-disk" = FaultKind::SlowDisk,
        "disk-full" = FaultKind::DiskFull,
        "sync-error" = FaultKind::SyncError,
        "read-error" = FaultKind::ReadError,
        "clock-jump" = FaultKind::ClockJump,
        "pause" = FaultKind::Pause,
        "storm" = FaultKind::Storm,
        "freeze" = FaultKind::Freeze,
        "low-space" = FaultKind::LowSpace,
        "load-error" = FaultKind::LoadError,
        "flood" = FaultKind::Flood,
        "partition" = FaultKind::Partition,
        "one-way" = FaultKind::OneWay,
        "isolate" = FaultKind::Isolate,
        "delay" = FaultKind::Delay,
        "reset" = FaultKind::Reset,
        "slow-net" = FaultKind::SlowNet,
        "idle" = FaultKind::Idle,
        "rolling-restart" = FaultKind::RollingRestart,
        "hang" = FaultKind::Hang,
        "rollback" = FaultKind::Rollback,
        "bit-rot" = FaultKind::BitRot,
        "block-shard-msgs" = FaultKind::BlockShardMsgs,
        "drop-large" = FaultKind::DropLarge,
        "flap" = FaultKind::Flap,
        "transfer" = FaultKind::Transfer,
        "low-limits" = FaultKind::LowLimits,
        "remove-feed" = FaultKind::RemoveFeed,
        "inject" = FaultKind::Inject,
        "stray-frames" = FaultKind::StrayFrames,
        "hook" = FaultKind::Hook;
    RowKind:
        "record" = RowKind::Record,
        "members" = RowKind::Members,
        "device" = RowKind::Device,
        "user" = RowKind::User,
        "generation" = RowKind::Generation,
        "events" = RowKind::Events,
        "outbox" = RowKind::Outbox,
        "head" = RowKind::Head,
        "log" = RowKind::Log,
        "dedup" = RowKind::Dedup;
    Trigger:
        "outputs" = Trigger::Outputs,
        "persists" = Trigger::Persists,
        "syncs" = Trigger::Syncs,
        "acks" = Trigger::Acks,
        "recvs" = Trigger::Recvs,
        "group-recvs" = Trigger::GroupRecvs,
        "shard-msgs" = Trigger::ShardMsgs;
    CorruptData:
        "messages" = CorruptData::Messages,
        "heads" = CorruptData::Heads,
        "slot-state" = CorruptData::SlotState,
        "tables" = CorruptData::Tables,
        "node-state" = CorruptData::NodeState;
    LinkSet: "one" = LinkSet::One, "out" = LinkSet::Out, "in" = LinkSet::In, "all" = LinkSet::All;
    CrashSurvival: "synced" = CrashSurvival::Synced, "all" = CrashSurvival::All, "prefix" = CrashSurvival::Prefix;
}

impl FaultKind {
    /// Returns whether the simulator must revert the fault explicitly when its duration ends.
    #[must_use]
    pub const fn needs_undo(self) -> bool {
        matches!(
            self,
            Self::Freeze
                | Self::LowSpace
                | Self::Partition
                | Self::OneWay
                | Self::BlockShardMsgs
                | Self::DropLarge
                | Self::Isolate
                | Self::Rollback
                | Self::SlowNet
                | Self::Idle
                | Self::LowLimits
                | Self::RemoveFeed
        )
    }

    /// Returns whether the fault is an operator's action, which only `sim` can perform and `sim-runtime` cannot.
    #[must_use]
    pub const fn is_operator_action(self) -> bool {
        matches!(self, Self::Transfer | Self::LowLimits | Self::RemoveFeed)
    }
}

lines! {
    /// The keys of a `fault` line. Each [`FaultKind`] uses only some of them.
    FaultFields "fault" {
        /// Start time of the fault, as a duration since the start of the run.
        at: Nanos = Nanos(0),
        /// The phase that starts the fault. With `none`, the fault starts at `at`. Otherwise it starts `delay` after
        /// the first time from `at` on at which a node enters the phase.
        on: ProtocolPhase = ProtocolPhase::None,
        /// With `on`, the duration after `at` within which the phase must occur. Otherwise the fault does not start.
        within: Nanos = Nanos(4 * SEC),
        /// With `on`, the duration from the phase to the start of the fault.
        delay: Nanos = Nanos(0),
        /// With `on`, the affected node. It replaces `node`.
        role: Role = Role::Actor,
        /// With `on`, the node at the other end of the link. It replaces `to`.
        to_role: Role = Role::Peer,
        /// The affected nodes: a zero-based node index, `all`, `leader`, or a zone such as `zone-a`.
        node: Target = Target::Node(0),
        /// The slot whose leader is affected if `node=leader`, or the slot of a `transfer`.
        slot: u16 = 0,
        /// Index of the node at the other end of the link. In a `hook` fault, the ID of the receiver.
        to: u8 = 1,
        /// The affected links. Any value but `one` replaces `to`.
        links: LinkSet = LinkSet::One,
        /// Duration from one break of a `flap` to the next.
        period: Nanos = Nanos(3 * SEC),
        /// Duration of the fault.
        duration: Nanos = Nanos(0),
        /// A count: the events to wait for (`crash`, `hang`), the loads to skip (`load-error`), the messages to send
        /// (`flood`), or the frames to copy (`stray-frames`).
        after: u32 = 0,
        /// The kind of event that `after` counts in a `crash` or a `hang`.
        trigger: Trigger = Trigger::Outputs,
        /// The writes that survive a `crash`.
        keep: CrashSurvival = CrashSurvival::Synced,
        /// Duration from a `crash` or the end of a `shutdown` until the process restarts, for which a `rollback`
        /// uses the older copy, or for which a `flap` breaks a link.
        down: Nanos = Nanos(200 * MS),
        /// A magnitude: milliseconds (`slow-disk`, `flap`, and signed for `clock-jump`), bytes per message (`flood`) or
        /// frame (`drop-large`), or a latency factor (`slow-net`).
        amount: i64 = 0,
        /// Index of the shard that a `pause` affects. 255 means all shards. With `on`, any other value means the
        /// shard that takes part in the phase.
        shard: u8 = 255,
        /// Fraction of the connections (`storm`, `freeze`) or calls (`hook`) that is affected, per mille.
        share: u32 = 1000,
        /// The kind of rows that a `load-error` affects.
        rows: RowKind = RowKind::Record,
        /// The rows that `bit-rot` affects.
        data: CorruptData = CorruptData::Messages,
        /// Whether `bit-rot` changes the bytes that a read returns. Otherwise the read fails.
        garbled: bool = false,
        /// The behavior of the receiver during a `hook` fault.
        mode: HookFaultMode = HookFaultMode::Down,
    }
}

/// One injected fault, written as `fault KIND key=value ...`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fault {
    /// The kind of the fault.
    pub kind: FaultKind,
    /// The start time, the target and the other parameters.
    pub fields: FaultFields,
}

impl Fault {
    /// Parses the words that follow `fault` on a scenario line.
    ///
    /// # Errors
    ///
    /// Returns an error if the kind is missing or unknown, or if a `key=value` pair is invalid.
    pub fn parse(words: &[&str]) -> Result<Self> {
        let (kind, rest) = words.split_first().context("fault: missing kind; expected `fault KIND key=value ...`")?;
        Ok(Self { kind: FaultKind::parse(kind)?, fields: super::line::parse_fields(rest)? })
    }

    /// Formats the fault as a scenario line.
    #[must_use]
    pub fn line(&self) -> String {
        self.fields.line().replacen("fault", &format!("fault {}", self.kind.show()), 1)
    }
}

impl super::Scenario {
    /// Returns `true` if the server must detect every clock jump until the time `at`: all jumps are on the same node,
    /// and none can be mistaken for downtime. Also returns `true` if there are no jumps.
    #[must_use]
    pub fn has_only_detectable_jumps(&self, at: u64) -> bool {
        let jumps =
            || self.faults.iter().filter(|f| f.kind == FaultKind::ClockJump && f.fields.at.0 <= at).map(|f| &f.fields);
        let is_one_node = |node: Target| self.node.nodes == 1 || matches!(node, Target::Node(_));
        jumps().all(|jump| jump.amount.unsigned_abs() > CLOCK_DOWNTIME_MAX_MS && is_one_node(jump.node))
            && jumps().zip(jumps().skip(1)).all(|(a, b)| a.node == b.node)
    }
}
