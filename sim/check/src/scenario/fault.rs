//! Fault episodes: drawn or written beforehand, never rolled per event, so that a run can be shrunk.

use super::hooks::How;
use super::line::{Line, Span, Value, lines, words};
use crate::clock::MS;
use wukong_api::store::keys::table;
use wukong_api::store::{Family, Query};

/// What goes wrong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The process dies, at once or after `after` more events of kind `of`; it starts again after `down`.
    #[default]
    Crash,
    /// Graceful stop, then start after `down`.
    Stop,
    /// No sync completes.
    Stall,
    /// Every sync takes `by` more.
    Slow,
    /// Writes are refused: no space.
    Full,
    /// Syncs fail.
    Io,
    /// Reads fail.
    Read,
    /// The calendar jumps by `by`.
    Jump,
    /// One shard (or all, `shard=255`) does nothing.
    Pause,
    /// A share of all connections breaks.
    Storm,
    /// A share of all clients stops reading.
    Freeze,
    /// There is little space left, and the shards are told so.
    Low,
    /// The next load that asks for certain `rows`, or the one `after` so many of them, cannot read them; then a list changes.
    Miss,
    /// Somebody sends `after` messages of `by` bytes at once, more than a connection may have unanswered.
    Flood,
    /// Nothing passes between two nodes.
    Cut,
    /// Nothing passes from the one to the other.
    OneWay,
    /// The same for class Mail alone: votes, logs and pings pass.
    MailCut,
    /// Nothing passes between a node and all others.
    Isolate,
    /// What is under way between two nodes arrives late.
    Late,
    /// The connection of two nodes breaks, and comes back.
    Reset,
    /// Latency between nodes is `by` times higher.
    SlowNet,
    /// Clients and back ends pause: channels settle.
    Idle,
    /// The operator deletes channel `after`, and tries again until it is done.
    Delete,
    /// All nodes stop gracefully and start again, one after the other. The next one waits until the cluster is whole, and `span` at least.
    Roll,
    /// In the middle of a fan-out, when it has written `after` more RECVs, the node stands still.
    Hang,
    /// Receiver or checker `to` treats a `share` of its calls as `how` says.
    Hook,
}

/// What a crash or a hang waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Of {
    #[default]
    Outputs,
    Persists,
    Syncs,
    Acks,
    Recvs,
    GroupRecvs,
    Mails,
}

/// What a crash leaves of what was not synced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Keep {
    /// Only what was synced: the power failed.
    #[default]
    Synced,
    /// Everything written: the process was killed.
    All,
    /// A prefix of random length.
    Some,
}

/// Which rows cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rows {
    /// The record of a channel or a user.
    Record,
    /// Who is on a channel's lists.
    Members,
    /// The token of a device.
    Device,
    /// What a user is in, and has taken.
    User,
    /// Where a channel is, and whether its participants see it.
    Place,
    /// Events of messages.
    Events,
    /// What a slot owes to others, and lists that go.
    Owed,
    /// A channel's head row.
    Head,
    Log,
    /// Keys of messages.
    Keys,
}

impl Rows {
    pub const ALL: [Self; 10] = [
        Self::Record,
        Self::Members,
        Self::Device,
        Self::User,
        Self::Place,
        Self::Events,
        Self::Owed,
        Self::Head,
        Self::Log,
        Self::Keys,
    ];

    /// What a query asks for.
    #[must_use]
    pub fn of(query: &Query) -> Option<Self> {
        let (Query::Get { family, key } | Query::Range { family, from: key, .. }) = query;
        Some(match (family, *key.get(2)?) {
            (Family::Meta, table::RECORD) => Self::Record,
            (Family::Meta, table::MEMBERS | table::DENIED | table::ALLOWED) => Self::Members,
            (Family::Meta, table::DEVICE) => Self::Device,
            (Family::Meta, table::MEMBERSHIP | table::COMMAND_CURSOR | table::HAND_OUT) => Self::User,
            (Family::Meta, table::ASSIGNMENT | table::CHANNEL_META) => Self::Place,
            (Family::Meta, table::EVENTS | table::STREAM) => Self::Events,
            (Family::Meta, table::OWED | table::DEAD) => Self::Owed,
            (Family::Raft, table::HEAD | table::DIRTY) => Self::Head,
            (Family::Log | Family::Marks, _) => Self::Log,
            (Family::Index, table::DEDUP) => Self::Keys,
            _ => return None,
        })
    }
}

/// Which nodes a fault means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Where {
    /// Counted from 0.
    Node(u8),
    All,
    /// Whoever serves the slot when it begins.
    Leader,
}

impl Value for Where {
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
    Kind: "crash" = Kind::Crash, "stop" = Kind::Stop, "stall" = Kind::Stall, "slow" = Kind::Slow, "full" = Kind::Full,
        "io" = Kind::Io, "read" = Kind::Read, "jump" = Kind::Jump, "pause" = Kind::Pause, "storm" = Kind::Storm,
        "freeze" = Kind::Freeze, "low" = Kind::Low, "miss" = Kind::Miss, "flood" = Kind::Flood,
        "cut" = Kind::Cut, "one-way" = Kind::OneWay, "isolate" = Kind::Isolate, "late" = Kind::Late,
        "reset" = Kind::Reset, "slow-net" = Kind::SlowNet, "idle" = Kind::Idle, "delete" = Kind::Delete,
        "roll" = Kind::Roll, "hang" = Kind::Hang, "mail-cut" = Kind::MailCut,
        "hook" = Kind::Hook;
    Rows: "record" = Rows::Record, "members" = Rows::Members, "device" = Rows::Device, "user" = Rows::User,
        "place" = Rows::Place, "events" = Rows::Events, "owed" = Rows::Owed, "head" = Rows::Head, "log" = Rows::Log,
        "keys" = Rows::Keys;
    Of: "outputs" = Of::Outputs, "persists" = Of::Persists, "syncs" = Of::Syncs, "acks" = Of::Acks,
        "recvs" = Of::Recvs, "group-recvs" = Of::GroupRecvs, "mails" = Of::Mails;
    Keep: "synced" = Keep::Synced, "all" = Keep::All, "some" = Keep::Some;
}

impl Kind {
    /// What may happen to a node alone.
    pub const ALONE: [Self; 12] = [
        Self::Crash,
        Self::Stop,
        Self::Stall,
        Self::Slow,
        Self::Full,
        Self::Io,
        Self::Read,
        Self::Jump,
        Self::Pause,
        Self::Storm,
        Self::Freeze,
        Self::Low,
    ];

    /// What may happen between nodes, with one of which it begins.
    pub const BETWEEN: [Self; 8] =
        [Self::Cut, Self::OneWay, Self::Isolate, Self::Late, Self::Reset, Self::SlowNet, Self::Idle, Self::MailCut];

    /// Something has to be undone when it is over.
    #[must_use]
    pub const fn ends(self) -> bool {
        matches!(
            self,
            Self::Freeze
                | Self::Low
                | Self::Cut
                | Self::OneWay
                | Self::MailCut
                | Self::Isolate
                | Self::SlowNet
                | Self::Idle
        )
    }
}

lines! {
    /// One episode.
    Fields "fault" {
        at: Span = Span(0),
        node: Where = Where::Node(0),
        /// Of `node=leader`: the slot.
        slot: u16 = 0,
        /// The node at the other end of a connection, or a receiver.
        to: u8 = 1,
        /// How long it lasts.
        span: Span = Span(0),
        after: u32 = 0,
        of: Of = Of::Outputs,
        keep: Keep = Keep::Synced,
        down: Span = Span(200 * MS),
        /// Milliseconds, signed.
        by: i64 = 0,
        shard: u8 = 255,
        /// Per mille.
        share: u32 = 1000,
        rows: Rows = Rows::Record,
        how: How = How::Down,
    }
}

/// One episode of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    pub fields: Fields,
}

impl Fault {
    /// # Errors
    /// What is wrong with the words.
    pub fn parse(words: &[&str]) -> Result<Self, String> {
        let (kind, rest) = words.split_first().ok_or("fault: which one?")?;
        Ok(Self { kind: Kind::parse(kind)?, fields: super::line::made(rest)? })
    }

    #[must_use]
    pub fn line(&self) -> String {
        self.fields.line().replacen("fault", &format!("fault {}", self.kind.show()), 1)
    }
}
