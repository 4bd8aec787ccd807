//! Fault episodes: drawn or written beforehand, never rolled per event, so that a run can be shrunk.

use super::hooks::HookFaultMode;
use super::line::{Line, Nanos, Value, lines, words};
use crate::clock::MS;
use wukong_api::store::keys::table;
use wukong_api::store::{Family, Query};

/// What goes wrong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// The process dies, at once or after `after` more events of kind `trigger`; it starts again after `down`.
    #[default]
    Crash,
    /// Graceful stop, then start after `down`.
    Shutdown,
    /// No sync completes.
    DiskStall,
    /// Every sync takes `amount` more.
    SlowDisk,
    /// Writes are refused: no space.
    DiskFull,
    /// Syncs fail.
    SyncError,
    /// Reads fail.
    ReadError,
    /// The calendar jumps by `amount`.
    ClockJump,
    /// One shard (or all, `shard=255`) does nothing.
    Pause,
    /// A share of all connections breaks.
    Storm,
    /// A share of all clients stops reading.
    Freeze,
    /// There is little space left, and the shards are told so.
    LowSpace,
    /// The next load that asks for certain `rows`, or the one `after` so many of them, cannot read them; then a list changes.
    LoadError,
    /// Somebody sends `after` messages of `amount` bytes at once, more than a connection may have unanswered.
    Flood,
    /// Nothing passes between two nodes.
    Partition,
    /// Nothing passes from the one to the other.
    OneWay,
    /// The same for class Mail alone: votes, logs and pings pass.
    BlockShardMsgs,
    /// Nothing passes between a node and all others.
    Isolate,
    /// What is under way between two nodes arrives late.
    Delay,
    /// The connection of two nodes breaks, and comes back.
    Reset,
    /// Latency between nodes is `amount` times higher.
    SlowNet,
    /// Clients and back ends pause: channels settle.
    Idle,
    /// The operator deletes channel `after`, and tries again until it is done.
    DeleteChannel,
    /// All nodes stop gracefully and start again, one after the other. The next one waits until the cluster is whole, and `duration` at least.
    RollingRestart,
    /// In the middle of a fan-out, when it has written `after` more RECVs, the node stands still.
    Hang,
    /// Receiver or checker `to` treats a `share` of its calls as `mode` says.
    Hook,
}

/// What a crash or a hang waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Trigger {
    #[default]
    Outputs,
    Persists,
    Syncs,
    Acks,
    Recvs,
    GroupRecvs,
    ShardMsgs,
}

/// What a crash leaves of what was not synced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CrashSurvival {
    /// Only what was synced: the power failed.
    #[default]
    Synced,
    /// Everything written: the process was killed.
    All,
    /// A prefix of random length.
    Prefix,
}

/// Which rows cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowKind {
    /// The record of a channel or a user.
    Record,
    /// Who is on a channel's lists.
    Members,
    /// The token of a device.
    Device,
    /// What a user is in, and has taken.
    User,
    /// Where a channel is, and whether its participants see it.
    Assignment,
    /// Events of messages.
    Events,
    /// What a slot owes to others, and lists that go.
    Outbox,
    /// A channel's head row.
    Head,
    Log,
    /// Keys of messages.
    Dedup,
}

impl RowKind {
    pub const ALL: [Self; 10] = [
        Self::Record,
        Self::Members,
        Self::Device,
        Self::User,
        Self::Assignment,
        Self::Events,
        Self::Outbox,
        Self::Head,
        Self::Log,
        Self::Dedup,
    ];

    /// What a query asks for.
    #[must_use]
    pub fn from_query(query: &Query) -> Option<Self> {
        let (Query::Get { family, key } | Query::Range { family, from: key, .. }) = query;
        Some(match (family, *key.get(2)?) {
            (Family::Meta, table::RECORD) => Self::Record,
            (Family::Meta, table::MEMBERS | table::DENIED | table::ALLOWED) => Self::Members,
            (Family::Meta, table::DEVICE) => Self::Device,
            (Family::Meta, table::MEMBERSHIP | table::COMMAND_CURSOR | table::UNACKED_COMMANDS) => Self::User,
            (Family::Meta, table::ASSIGNMENT | table::CHANNEL_META) => Self::Assignment,
            (Family::Meta, table::EVENTS | table::STREAM) => Self::Events,
            (Family::Meta, table::OUTBOX | table::OBSOLETE_LIST) => Self::Outbox,
            (Family::Raft, table::HEAD | table::DIRTY) => Self::Head,
            (Family::Log | Family::EpochMarkers, _) => Self::Log,
            (Family::Index, table::DEDUP) => Self::Dedup,
            _ => return None,
        })
    }
}

/// Which nodes a fault means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// Counted from 0.
    Node(u8),
    All,
    /// Whoever serves the slot when it begins.
    Leader,
}

impl Value for Target {
    fn parse(word: &str) -> Result<Self, String> {
        match word {
            "all" => Ok(Self::All),
            "leader" => Ok(Self::Leader),
            _ => u8::parse(word)
                .map(Self::Node)
                .map_err(|_| format!("`{word}` is no number of a node, `all` or `leader`")),
        }
    }

    fn show(&self) -> String {
        match self {
            Self::Node(n) => n.show(),
            Self::All => "all".into(),
            Self::Leader => "leader".into(),
        }
    }
}

words! {
    FaultKind:
        "crash" = FaultKind::Crash,
        "shutdown" = FaultKind::Shutdown,
        "disk-stall" = FaultKind::DiskStall,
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
        "delete-channel" = FaultKind::DeleteChannel,
        "rolling-restart" = FaultKind::RollingRestart,
        "hang" = FaultKind::Hang,
        "block-shard-msgs" = FaultKind::BlockShardMsgs,
        "hook" = FaultKind::Hook;
    RowKind:
        "record" = RowKind::Record,
        "members" = RowKind::Members,
        "device" = RowKind::Device,
        "user" = RowKind::User,
        "assignment" = RowKind::Assignment,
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
    CrashSurvival: "synced" = CrashSurvival::Synced, "all" = CrashSurvival::All, "prefix" = CrashSurvival::Prefix;
}

impl FaultKind {
    /// What may happen to a node alone.
    pub const STANDALONE: [Self; 12] = [
        Self::Crash,
        Self::Shutdown,
        Self::DiskStall,
        Self::SlowDisk,
        Self::DiskFull,
        Self::SyncError,
        Self::ReadError,
        Self::ClockJump,
        Self::Pause,
        Self::Storm,
        Self::Freeze,
        Self::LowSpace,
    ];

    /// What may happen between nodes, with one of which it begins.
    pub const CLUSTER: [Self; 8] = [
        Self::Partition,
        Self::OneWay,
        Self::Isolate,
        Self::Delay,
        Self::Reset,
        Self::SlowNet,
        Self::Idle,
        Self::BlockShardMsgs,
    ];

    /// Something has to be undone when it is over.
    #[must_use]
    pub const fn needs_undo(self) -> bool {
        matches!(
            self,
            Self::Freeze
                | Self::LowSpace
                | Self::Partition
                | Self::OneWay
                | Self::BlockShardMsgs
                | Self::Isolate
                | Self::SlowNet
                | Self::Idle
        )
    }
}

lines! {
    /// One episode.
    FaultFields "fault" {
        at: Nanos = Nanos(0),
        node: Target = Target::Node(0),
        /// Of `node=leader`: the slot.
        slot: u16 = 0,
        /// The node at the other end of a connection, or a receiver.
        to: u8 = 1,
        /// How long it lasts.
        duration: Nanos = Nanos(0),
        after: u32 = 0,
        trigger: Trigger = Trigger::Outputs,
        keep: CrashSurvival = CrashSurvival::Synced,
        down: Nanos = Nanos(200 * MS),
        /// Milliseconds, signed.
        amount: i64 = 0,
        shard: u8 = 255,
        /// Per mille.
        share: u32 = 1000,
        rows: RowKind = RowKind::Record,
        mode: HookFaultMode = HookFaultMode::Down,
    }
}

/// One episode of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fault {
    pub kind: FaultKind,
    pub fields: FaultFields,
}

impl Fault {
    /// # Errors
    /// What is wrong with the words.
    pub fn parse(words: &[&str]) -> Result<Self, String> {
        let (kind, rest) = words.split_first().ok_or("fault: which one?")?;
        Ok(Self { kind: FaultKind::parse(kind)?, fields: super::line::parse_fields(rest)? })
    }

    #[must_use]
    pub fn line(&self) -> String {
        self.fields.line().replacen("fault", &format!("fault {}", self.kind.show()), 1)
    }
}
