//! What happened, as oracles read it: intents of clients, what entered and left the shards, what the disk held then.

pub mod cluster;
pub(crate) mod fault_windows;
pub mod hooks;
pub mod model;
pub mod payloads;

use crate::scenario::fault::FaultKind;
use model::Model;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::config::UserLimits;
use wukong_api::error::CloseReason;
use wukong_api::ids::{ChannelKey, channel, channel_type};
use wukong_api::page_sizes::PageSizes;
use wukong_proto::{Flags, Text};

/// Index of a connection over the whole run.
pub type ConnIx = u32;
/// Index of a user.
pub type UserIx = u32;
/// Index of a message that a client wanted to send.
pub type IntentIx = u32;
/// Index of a channel.
pub type ChannelIx = u32;

/// Device of an intent that a back end sent.
pub const BACKEND: u32 = u32::MAX;

/// A message that a client, or a back end, wanted to send; repetitions are the same intent.
#[derive(Clone, Debug, Default)]
pub struct Intent {
    pub from: UserIx,
    /// [`BACKEND`] for the API.
    pub device: u32,
    /// The channel in whose log it belongs: of a command that of the channel's commands. None for a channel that cannot exist.
    pub channel: Option<ChannelIx>,
    pub client_seq: u32,
    /// client_msg_no; empty = no idempotency.
    pub msg_no: Text,
    pub bytes: u32,
    pub defect: SendDefect,
    pub flags: Flags,
    pub expire: u32,
    /// Exactly these receive it; nobody is named for a message to everybody in a channel.
    pub audience: Vec<UserIx>,
    /// A back end has it judged by the rights of its sender.
    pub check_permissions: bool,
    /// A batch is one payload: so many intents from here on carry the tag of this one.
    pub batch: u32,
}

/// What is wrong with an intent on purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SendDefect {
    #[default]
    None,
    /// The key of an earlier intent with another payload.
    Conflict,
    Signature,
    ChannelId,
    ChannelType,
    /// The payload is longer than allowed.
    Size,
}

/// The token of the manager, where there is one.
pub const MANAGER_TOKEN: &str = "the manager's token";

/// One connection.
#[derive(Clone, Debug, Default)]
pub struct ConnInfo {
    pub device: u32,
    pub user: UserIx,
    pub version: u8,
    pub shard: u8,
    pub incarnation: u64,
    /// When the client opened it.
    pub opened: u64,
    pub flag: u8,
    pub device_id: Text,
    /// What CONNECT carried; none when there was none.
    pub token: Option<Text>,
    /// The most bytes that waited to be written to it, and were not credited.
    pub peak_buffered: u64,
    /// When the first byte was written that its client, or the kernel, has not taken yet.
    pub buffered_since: u64,
    /// About so many of those that wait are messages; the others answer what the client said.
    pub buffered_push_bytes: u64,
}

impl ConnInfo {
    /// The node at its other end.
    #[must_use]
    pub const fn node(&self) -> u8 {
        self.shard >> 4
    }
}

/// A channel, or the commands of one.
#[derive(Clone, Debug)]
pub struct Channel {
    pub key: ChannelKey,
    /// Both parties of a person or agent channel; the visitor of a visitors or customer service channel; nobody otherwise.
    pub users: Vec<UserIx>,
    /// The channel whose commands these are.
    pub origin: Option<ChannelIx>,
}

impl Channel {
    /// Its two parties, if nobody else can take part in it.
    #[must_use]
    pub fn pair(&self) -> Option<&[UserIx]> {
        matches!(self.key.kind, channel_type::PERSON | channel_type::AGENT).then_some(&self.users)
    }
}

/// An API call and what was known when it began and ended.
#[derive(Clone, Debug)]
pub struct Call {
    pub request: ApiRequest,
    /// The node that was asked.
    pub node: usize,
    pub started: u64,
    /// When its shard read it.
    pub accepted: Option<u64>,
    pub ended: Option<u64>,
    pub response: Option<ApiResponse>,
    /// For each channel it may read: the last acknowledged seq when it began, and the last written one when it ended.
    pub bounds: Vec<(ChannelIx, u64, u64)>,
    /// Everything it returned was durable when it was answered.
    pub durable: bool,
    pub lost: bool,
    /// The message that it sends; the first one of a batch.
    pub intent: Option<IntentIx>,
    /// Earliest and latest calendar time while it lasted, ms.
    pub wall: (u64, u64),
    /// What was wrong with the message when its sending was answered.
    pub violations: ViolationFlags,
}

impl Call {
    #[must_use]
    pub fn new(request: ApiRequest, started: u64) -> Self {
        Self {
            request,
            node: 0,
            started,
            accepted: None,
            ended: None,
            response: None,
            bounds: Vec::new(),
            durable: true,
            lost: false,
            intent: None,
            wall: (0, u64::MAX),
            violations: ViolationFlags::default(),
        }
    }

    /// A call that was answered, for histories made by hand.
    #[must_use]
    pub fn completed(request: ApiRequest, started: u64, ended: u64, response: ApiResponse) -> Self {
        Self { ended: Some(ended), response: Some(response), ..Self::new(request, started) }
    }
}

/// Facts that a check found wrong when something left a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ViolationFlags(pub u16);

impl ViolationFlags {
    /// No row of that channel and seq is on the disk.
    pub const ABSENT: u16 = 1;
    /// The row may be lost by a crash at this instant.
    pub const NOT_DURABLE: u16 = 1 << 1;
    /// The row holds something else.
    pub const ROW_MISMATCH: u16 = 1 << 2;
    /// A participant has no membership row.
    pub const NO_MEMBERSHIP: u16 = 1 << 3;
    pub const SIGNATURE: u16 = 1 << 4;
    pub const PAYLOAD: u16 = 1 << 5;
    pub const CHANNEL_ID: u16 = 1 << 6;
    pub const FROM_UID: u16 = 1 << 7;
    pub const TIMESTAMP: u16 = 1 << 8;
    pub const FLAGS: u16 = 1 << 9;
    /// It names a client_seq or client_msg_no that was never sent on this device.
    pub const UNSOLICITED: u16 = 1 << 10;
    pub const NOT_FOR_USER: u16 = 1 << 11;

    const NAMES: [&'static str; 12] = [
        "no such row on disk",
        "row not durable",
        "row on disk differs",
        "a participant has no membership row",
        "wrong signature",
        "payload does not decrypt to what was sent",
        "wrong channel id for this recipient",
        "wrong from uid",
        "timestamp differs from the stored one",
        "wrong header flags",
        "answers something never asked",
        "user takes no part in the channel",
    ];

    #[must_use]
    pub const fn has(self, bits: u16) -> bool {
        self.0 & bits != 0
    }

    #[must_use]
    pub fn names(self) -> String {
        let set_flags = Self::NAMES.iter().enumerate().filter(|(i, _)| self.0 & (1 << i) != 0);
        set_flags.map(|(_, n)| *n).collect::<Vec<_>>().join(", ")
    }
}

/// The cursors of a user's row of a channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursors {
    pub live: bool,
    pub join: u64,
    pub read: u64,
    pub deleted: u64,
}

/// One thing that happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The server wrote CONNACK.
    Connack {
        conn: ConnIx,
        reason: u8,
    },
    /// Every shard knows that space is low; or one has learned that it is there again.
    DiskSpace {
        low: bool,
    },
    /// The server handled the last byte of a SEND.
    SendIn {
        conn: ConnIx,
        intent: IntentIx,
    },
    AckOut {
        conn: ConnIx,
        intent: IntentIx,
        id: i64,
        seq: u64,
        reason: u8,
        violations: ViolationFlags,
    },
    RecvOut {
        conn: ConnIx,
        channel: ChannelIx,
        seq: u64,
        id: i64,
        intent: IntentIx,
        dup: bool,
        violations: ViolationFlags,
    },
    /// So many of the RECVs of the turn that ends come from pages: their connections had missed them.
    CaughtUp {
        shard: u8,
        messages: u64,
    },
    /// An EVENT was written; `call` is the first one that said it.
    EventOut {
        conn: ConnIx,
        call: u32,
    },
    /// The server handled the last byte of a RECVACK.
    RecvAckIn {
        conn: ConnIx,
        id: i64,
    },
    PingIn {
        conn: ConnIx,
    },
    PongOut {
        conn: ConnIx,
    },
    /// The core asked for the close.
    CloseOut {
        conn: ConnIx,
        reason: CloseReason,
    },
    /// The client or the network ended it.
    ConnBroken {
        conn: ConnIx,
    },
    /// The client did not read (`on`), or reads again.
    Frozen {
        conn: ConnIx,
        on: bool,
    },
    /// DISCONNECT was written.
    Disconnect {
        conn: ConnIx,
        reason: u8,
    },
    /// Nothing was heard of a connection for so long: when the core closed it as idle, or when it should have.
    ConnIdle {
        conn: ConnIx,
        /// ns.
        duration: u64,
        closed: bool,
    },
    /// A user's row of a channel was written over another one.
    CursorsChanged {
        user: UserIx,
        channel: ChannelIx,
        old: Cursors,
        new: Cursors,
        /// Last seq of the channel that was written by then.
        last: u64,
    },
    /// The same of how far they have taken a channel's commands.
    CommandCursorChanged {
        user: UserIx,
        channel: ChannelIx,
        old: u64,
        new: u64,
    },
    /// A write left the core against the protocol.
    ProtocolViolation {
        conn: ConnIx,
        reason: &'static str,
    },
    /// A row of a channel's log was written, not yet durable.
    Stored {
        channel: ChannelIx,
        seq: u64,
        intent: IntentIx,
        id: i64,
        /// Whose disk got it first.
        node: u8,
    },
    /// A log row that no client asked for, or that does not decode.
    PhantomRow {
        batch: u64,
        reason: &'static str,
    },
    /// A head row says `distributed` although a push below it has not arrived.
    EarlyDistributed {
        channel: ChannelIx,
        distributed: u64,
        in_flight: u64,
    },
    /// The process died; batches above `kept` are gone.
    Crash {
        node: u8,
        last_surviving_batch: u64,
    },
    Boot {
        incarnation: u64,
    },
    /// The process is about to end after a graceful stop, and has nothing left to hand on.
    Drained,
    /// The last shard of the process serves: until then those that do may have to refuse for it.
    Ready,
    /// The process of a node was told to stop; and it ends, because it has, or because it took too long.
    Stopping {
        node: u8,
    },
    Stopped {
        node: u8,
    },
    /// A shard was told that a write failed.
    WriteFailed {
        shard: u8,
    },
    Halted {
        shard: u8,
    },
    /// Faults have ended; clients behave.
    RecoveryStarted,
    /// Of several nodes: this one began to serve a slot, or ceased to.
    Leadership {
        slot: u16,
        node: u8,
        on: bool,
    },
}

impl Event {
    /// What is in memory only begins anew: a process started, or another node took over.
    #[must_use]
    pub const fn resets_volatile_state(&self) -> bool {
        matches!(self, Self::Boot { .. } | Self::Leadership { on: true, .. })
    }
}

/// The first SEND to a channel takes some twenty turns of shards one after another: where each waits for so long, its deadline passes.
pub const OVERLOAD_THRESHOLD: u64 = wukong_api::limits::SEND_TIMEOUT.as_nanos() as u64 / 20;

/// The whole run.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub users: Vec<Text>,
    pub user_by_uid: BTreeMap<Text, UserIx>,
    pub channels: Vec<Channel>,
    /// The channels of two parties, by each of these; under `None` all other channels.
    pub channels_by_party: BTreeMap<Option<UserIx>, Vec<ChannelIx>>,
    pub channel_by_id: BTreeMap<Text, ChannelIx>,
    /// The generations that are over (`generations/mod.rs`), by the ids of their committed messages.
    pub generation_by_message: BTreeMap<i64, ChannelIx>,
    /// From when on each of them may have been gone.
    pub generation_ends: BTreeMap<ChannelIx, u64>,
    /// The channels that they are of.
    pub deleted: std::collections::BTreeSet<ChannelIx>,
    pub conns: Vec<ConnInfo>,
    pub intents: Vec<Intent>,
    pub calls: Vec<Call>,
    pub events: Vec<(u64, Event)>,
    /// What went wrong, from when to when.
    pub faults: Vec<(FaultKind, u64, u64)>,
    /// The longest time a shard was allowed to do nothing; bounds in seconds are lengthened by it.
    pub pause_max: u64,
    /// The longest time in which the disk may have made nothing durable: no row that is owed is paid meanwhile.
    pub stall_max: u64,
    /// The longest time that mail takes from one shard to another without a fault.
    pub shard_msg_latency_max: u64,
    /// Bytes waiting for a client from which on it may lag, and beyond which it may be closed.
    pub output_buffer_limits: (u64, u64),
    /// How much the shards did at once.
    pub page_sizes: PageSizes,
    /// Of each node.
    pub shards: u8,
    /// Conversations of one answer, if anybody may have more.
    pub conversations_max: Option<usize>,
    /// The same for all clients of a shard.
    pub shard_output_buffer_max: u64,
    /// What one user may do.
    pub rate_limits: UserLimits,
    /// Nothing goes wrong in this run.
    pub fault_free: bool,
    /// Channels are deleted in it.
    pub has_deletes: bool,
    /// Messages that were refused because queues were full or the disk was behind.
    pub overload_refusals: u64,
    /// When the processor was given more than it could do: spans, in order and apart, in which inputs waited for [`OVERLOAD_THRESHOLD`] or longer
    /// although their shard never rested.
    pub overloaded: Vec<(u64, u64)>,
    /// Spans, ns, in which one shard was continuously at a scenario's reduced limit of loads in flight. See
    /// [`History::record_throttled`].
    pub throttled: Vec<(u64, u64)>,
    /// So many of them; none counts as one.
    pub nodes: usize,
    pub slots: u16,
    /// When which node began to serve a slot, or ceased to.
    pub leader_changes: Vec<(u64, u16, u8, bool)>,
    pub cluster: cluster::ClusterHistory,
    /// Channels that have a head row on the disk in the end.
    pub heads: Vec<ChannelKey>,
    /// CONNECT needs a token; a message needs the receiver's permission.
    pub token_auth: bool,
    /// There is a manager token.
    pub manager_token: bool,
    pub person_whitelist: bool,
    /// What receivers and checkers saw.
    pub hooks: hooks::HookHistory,
    /// What the accepted changes of a back end amount to, worked out when somebody asks.
    pub model: OnceLock<Model>,
}

impl History {
    /// There are several nodes.
    #[must_use]
    pub const fn is_cluster(&self) -> bool {
        self.nodes > 1
    }

    /// The slot of a uid, or of the id of a channel.
    #[must_use]
    pub fn slot(&self, key: &str) -> u16 {
        wukong_api::ids::slot_of(key, self.slots.max(1)).0
    }

    /// When which node began to serve a slot, or ceased to.
    pub fn leader_changes_of(&self, slot: u16) -> impl DoubleEndedIterator<Item = (u64, u8, bool)> {
        self.leader_changes
            .iter()
            .filter(move |(_, changed_slot, ..)| *changed_slot == slot)
            .map(|(at, _, node, on)| (*at, *node, *on))
    }

    /// An input arrived at a shard, which came to read it only now.
    pub fn record_input_delay(&mut self, arrived: u64, now: u64) {
        if now - arrived < OVERLOAD_THRESHOLD {
            return;
        }
        let mut from = arrived;
        while let Some(last) = self.overloaded.pop_if(|(_, to)| *to >= arrived) {
            from = from.min(last.0);
        }
        self.overloaded.push((from, now));
    }

    /// How much of this span the processor was behind.
    #[must_use]
    pub fn overloaded_within(&self, from: u64, to: u64) -> u64 {
        self.overloaded.iter().map(|(a, b)| (*b).min(to).saturating_sub((*a).max(from))).sum()
    }

    /// Records that a shard had `PageSizes::loads` loads in flight without interruption from `from` to `to`, ns.
    ///
    /// With `page_size=2` a shard reads at most 4 rows or ranges at a time instead of about a million, which an ordinary
    /// workload can saturate. Saturation of the server's real limit is not recorded, so it excuses nothing. Neither is
    /// saturation in a cluster, where one node would excuse the timeouts of all others.
    pub fn record_throttled(&mut self, from: u64, to: u64) {
        if self.nodes <= 1 && self.page_sizes.loads < PageSizes::default().loads && to - from >= OVERLOAD_THRESHOLD {
            self.throttled.push((from, to));
        }
    }

    /// Whether one uninterrupted span of [`History::throttled`] covers more than half of the time from `from` to `to`.
    #[must_use]
    pub fn was_throttled(&self, from: u64, to: u64) -> bool {
        self.throttled.iter().any(|(a, b)| (*b).min(to).saturating_sub((*a).max(from)) > (to - from) / 2)
    }

    /// What channels, lists and tokens may have been when.
    pub fn model(&self) -> &Model {
        self.model.get_or_init(|| Model::new(self))
    }

    pub fn intern_user(&mut self, uid: &str) -> UserIx {
        if let Some(i) = self.user_ix(uid) {
            return i;
        }
        self.user_by_uid.insert(Text::from(uid), self.users.len() as UserIx);
        self.users.push(Text::from(uid));
        (self.users.len() - 1) as UserIx
    }

    /// The channel of two users, known from now on.
    pub fn intern_person_channel(&mut self, a: UserIx, b: UserIx) -> ChannelIx {
        let id = channel::compose(&self.users[a as usize], &self.users[b as usize]);
        self.intern_channel(ChannelKey { id, kind: channel_type::PERSON }, vec![a, b])
    }

    /// A channel by its stored id, known from now on; `users` as [`Channel`] has them.
    pub fn intern_channel(&mut self, key: ChannelKey, users: Vec<UserIx>) -> ChannelIx {
        if let Some(i) = self.channel_by_id.get(&key.id) {
            return *i;
        }
        let ix = self.channels.len() as ChannelIx;
        self.channel_by_id.insert(key.id.clone(), ix);
        let channel = Channel { key, users, origin: None };
        match channel.pair() {
            Some(pair) => pair.iter().for_each(|user| self.channels_by_party.entry(Some(*user)).or_default().push(ix)),
            None => self.channels_by_party.entry(None).or_default().push(ix),
        }
        self.channels.push(channel);
        ix
    }

    /// The channels that may hold something for a user, in order: those of commands, or the others.
    #[must_use]
    pub fn channels_of(&self, user: UserIx, commands: bool) -> Vec<ChannelIx> {
        let all =
            [None, Some(user)].into_iter().filter_map(|party| self.channels_by_party.get(&party)).flatten().copied();
        let mut all: Vec<_> = all.filter(|c| self.channels[*c as usize].origin.is_some() == commands).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The channel of a channel's commands.
    pub fn intern_command_channel(&mut self, channel: ChannelIx) -> ChannelIx {
        let c = &self.channels[channel as usize];
        let key = ChannelKey { id: channel::command_id(&c.key.id), kind: c.key.kind };
        let users = c.users.clone();
        let ix = self.intern_channel(key, users);
        self.channels[ix as usize].origin = Some(channel);
        ix
    }

    /// The channel that a log belongs to, be it of commands or not.
    #[must_use]
    pub fn origin(&self, channel: ChannelIx) -> ChannelIx {
        self.channels[channel as usize].origin.unwrap_or(channel)
    }

    /// How a user names a channel, and is shown it: of two parties the other one.
    #[must_use]
    pub fn client_channel_id(&self, channel: ChannelIx, user: UserIx) -> Text {
        let c = &self.channels[self.origin(channel) as usize];
        match (c.key.kind, &c.users[..]) {
            (channel_type::PERSON | channel_type::AGENT, [a, b]) => {
                self.users[if *a == user { *b } else { *a } as usize].clone()
            }
            _ => c.key.id.clone(),
        }
    }

    /// Which intent a stored or pushed payload is: those of a batch differ by their channel.
    #[must_use]
    pub fn intent_of(&self, tag: IntentIx, channel: Option<ChannelIx>) -> Option<IntentIx> {
        let first = self.intents.get(tag as usize)?;
        if first.batch == 0 {
            return Some(tag);
        }
        (tag..tag + first.batch).find(|i| {
            channel.is_none() || self.intents[*i as usize].channel == channel.map(|c| self.channel_of_generation(c))
        })
    }

    #[must_use]
    pub fn user_ix(&self, uid: &str) -> Option<UserIx> {
        self.user_by_uid.get(uid.as_bytes()).copied()
    }

    /// The generation of `channel` that a message belongs to.
    #[must_use]
    pub fn generation(&self, channel: ChannelIx, id: i64) -> ChannelIx {
        self.generation_by_message.get(&id).copied().unwrap_or(channel)
    }

    /// The channel of which this is a generation.
    #[must_use]
    pub fn channel_of_generation(&self, generation: ChannelIx) -> ChannelIx {
        self.channel_by_id.get(&self.channels[generation as usize].key.id).copied().unwrap_or(generation)
    }

    /// So much waited for the client that it may have been called lagging.
    #[must_use]
    pub fn may_have_lagged(&self, conn: ConnIx) -> bool {
        self.conns[conn as usize].peak_buffered > self.output_buffer_limits.0
    }

    #[must_use]
    pub fn show_conn(&self, conn: ConnIx) -> String {
        let info = &self.conns[conn as usize];
        let (uid, node, shard) = (&self.users[info.user as usize], info.node(), info.shard & 15);
        format!(
            "connection {conn} ({uid} of slot {}, device {}, v{}, n{node} shard {shard})",
            self.slot(uid),
            info.device,
            info.version
        )
    }

    #[must_use]
    pub fn show_channel(&self, channel: ChannelIx) -> String {
        self.channels.get(channel as usize).map_or_else(|| "?".into(), |c| c.key.id.to_string())
    }
}

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the invariant, such as `INV-4`.
    pub invariant: &'static str,
    /// ns of the run.
    pub at: u64,
    pub message: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {:.3} s: {}", self.invariant, self.at as f64 / 1e9, self.message)
    }
}
