//! What happened, as oracles read it: intents of clients, what entered and left the shards, what the disk held then.

pub mod cluster;
pub mod hooks;
pub mod model;
pub mod payloads;
pub(crate) mod troubles;

use crate::scenario::fault::Kind;
use model::Model;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::config::UserLimits;
use wukong_api::error::CloseReason;
use wukong_api::ids::{ChannelKey, channel, channel_type};
use wukong_api::pages::Pages;
use wukong_proto::{Flags, Text};

/// Index of a connection over the whole run.
pub type LinkIx = u32;
/// Index of a user.
pub type UserIx = u32;
/// Index of a message that a client wanted to send.
pub type IntentIx = u32;
/// Index of a channel.
pub type ChannelIx = u32;

/// Device of an intent that a back end sent.
pub const BACK_END: u32 = u32::MAX;

/// A message that a client, or a back end, wanted to send; repetitions are the same intent.
#[derive(Clone, Debug, Default)]
pub struct Intent {
    pub from: UserIx,
    /// [`BACK_END`] for the API.
    pub device: u32,
    /// The channel in whose log it belongs: of a command that of the channel's commands. None for a channel that cannot exist.
    pub channel: Option<ChannelIx>,
    pub client_seq: u32,
    /// client_msg_no; empty = no idempotency.
    pub no: Text,
    pub bytes: u32,
    pub wrong: Wrong,
    pub flags: Flags,
    pub expire: u32,
    /// Exactly these receive it; nobody is named for a message to everybody in a channel.
    pub only: Vec<UserIx>,
    /// A back end has it judged by the rights of its sender.
    pub checked: bool,
    /// A batch is one payload: so many intents from here on carry the tag of this one.
    pub batch: u32,
}

/// What is wrong with an intent on purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wrong {
    #[default]
    Nothing,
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
pub struct LinkInfo {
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
    pub most_waiting: u64,
    /// When the first byte was written that its client, or the kernel, has not taken yet.
    pub waits_since: u64,
    /// About so many of those that wait are messages; the others answer what the client said.
    pub pushed: u64,
}

impl LinkInfo {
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
    pub began: u64,
    /// When its shard read it.
    pub taken: Option<u64>,
    pub ended: Option<u64>,
    pub answer: Option<ApiAnswer>,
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
    pub wrong: Wrongs,
}

impl Call {
    #[must_use]
    pub fn new(request: ApiRequest, began: u64) -> Self {
        Self {
            request,
            node: 0,
            began,
            taken: None,
            ended: None,
            answer: None,
            bounds: Vec::new(),
            durable: true,
            lost: false,
            intent: None,
            wall: (0, u64::MAX),
            wrong: Wrongs::default(),
        }
    }

    /// A call that was answered, for histories made by hand.
    #[must_use]
    pub fn answered(request: ApiRequest, began: u64, ended: u64, answer: ApiAnswer) -> Self {
        Self { ended: Some(ended), answer: Some(answer), ..Self::new(request, began) }
    }
}

/// Facts that a check found wrong when something left a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wrongs(pub u16);

impl Wrongs {
    /// No row of that channel and seq is on the disk.
    pub const ABSENT: u16 = 1;
    /// The row may be lost by a crash at this instant.
    pub const NOT_DURABLE: u16 = 1 << 1;
    /// The row holds something else.
    pub const OTHER_ROW: u16 = 1 << 2;
    /// A participant has no membership row.
    pub const NO_MEMBERSHIP: u16 = 1 << 3;
    pub const SIGNATURE: u16 = 1 << 4;
    pub const PAYLOAD: u16 = 1 << 5;
    pub const CHANNEL_ID: u16 = 1 << 6;
    pub const FROM_UID: u16 = 1 << 7;
    pub const TIMESTAMP: u16 = 1 << 8;
    pub const FLAGS: u16 = 1 << 9;
    /// It names a client_seq or client_msg_no that was never sent on this device.
    pub const UNASKED: u16 = 1 << 10;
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
        let held = Self::NAMES.iter().enumerate().filter(|(i, _)| self.0 & (1 << i) != 0);
        held.map(|(_, n)| *n).collect::<Vec<_>>().join(", ")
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
        link: LinkIx,
        reason: u8,
    },
    /// Every shard knows that space is low; or one has learned that it is there again.
    Space {
        low: bool,
    },
    /// The server handled the last byte of a SEND.
    SendIn {
        link: LinkIx,
        intent: IntentIx,
    },
    AckOut {
        link: LinkIx,
        intent: IntentIx,
        id: i64,
        seq: u64,
        reason: u8,
        wrong: Wrongs,
    },
    RecvOut {
        link: LinkIx,
        channel: ChannelIx,
        seq: u64,
        id: i64,
        intent: IntentIx,
        dup: bool,
        wrong: Wrongs,
    },
    /// So many of the RECVs of the turn that ends come from pages: their connections had missed them.
    CaughtUp {
        shard: u8,
        messages: u64,
    },
    /// An EVENT was written; `call` is the first one that said it.
    EventOut {
        link: LinkIx,
        call: u32,
    },
    /// The server handled the last byte of a RECVACK.
    RecvAckIn {
        link: LinkIx,
        id: i64,
    },
    PingIn {
        link: LinkIx,
    },
    PongOut {
        link: LinkIx,
    },
    /// The core asked for the close.
    CloseOut {
        link: LinkIx,
        reason: CloseReason,
    },
    /// The client or the network ended it.
    Broken {
        link: LinkIx,
    },
    /// The client did not read (`on`), or reads again.
    Frozen {
        link: LinkIx,
        on: bool,
    },
    /// DISCONNECT was written.
    Disconnect {
        link: LinkIx,
        reason: u8,
    },
    /// Nothing was heard of a connection for so long: when the core closed it as idle, or when it should have.
    Silent {
        link: LinkIx,
        /// ns.
        span: u64,
        closed: bool,
    },
    /// A user's row of a channel was written over another one.
    RowMoved {
        user: UserIx,
        channel: ChannelIx,
        old: Cursors,
        new: Cursors,
        /// Last seq of the channel that was written by then.
        last: u64,
    },
    /// The same of how far they have taken a channel's commands.
    TakenMoved {
        user: UserIx,
        channel: ChannelIx,
        old: u64,
        new: u64,
    },
    /// A write left the core against the protocol.
    Illegal {
        link: LinkIx,
        what: &'static str,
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
    Phantom {
        batch: u64,
        what: &'static str,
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
        kept: u64,
    },
    Boot {
        incarnation: u64,
    },
    /// The process is about to end after a graceful stop, and has nothing left to hand on.
    Sealed,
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
    Quiet,
    /// Of several nodes: this one began to serve a slot, or ceased to.
    Office {
        slot: u16,
        node: u8,
        on: bool,
    },
}

impl Event {
    /// What is in memory only begins anew: a process started, or another node took over.
    #[must_use]
    pub const fn begins_anew(&self) -> bool {
        matches!(self, Self::Boot { .. } | Self::Office { on: true, .. })
    }
}

/// The first SEND to a channel takes some twenty turns of shards one after another: where each waits for so long, its deadline passes.
pub const BEHIND: u64 = wukong_api::limits::OWED_ACK.as_nanos() as u64 / 20;

/// The whole run.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub users: Vec<Text>,
    pub user_of: BTreeMap<Text, UserIx>,
    pub channels: Vec<Channel>,
    /// The channels of two parties, by each of these; under `None` all other channels.
    pub by_party: BTreeMap<Option<UserIx>, Vec<ChannelIx>>,
    pub channel_of: BTreeMap<Text, ChannelIx>,
    /// The generations that are over (`generations/mod.rs`), by the ids of their committed messages.
    pub generation_of: BTreeMap<i64, ChannelIx>,
    /// From when on each of them may have been gone.
    pub generation_ends: BTreeMap<ChannelIx, u64>,
    /// The channels that they are of.
    pub deleted: std::collections::BTreeSet<ChannelIx>,
    pub links: Vec<LinkInfo>,
    pub intents: Vec<Intent>,
    pub calls: Vec<Call>,
    pub events: Vec<(u64, Event)>,
    /// What went wrong, from when to when.
    pub faults: Vec<(Kind, u64, u64)>,
    /// The longest time a shard was allowed to do nothing; bounds in seconds are lengthened by it.
    pub pause_max: u64,
    /// The longest time in which the disk may have made nothing durable: no row that is owed is paid meanwhile.
    pub stall_max: u64,
    /// The longest time that mail takes from one shard to another without a fault.
    pub mail_max: u64,
    /// Bytes waiting for a client from which on it may lag, and beyond which it may be closed.
    pub outbound: (u64, u64),
    /// How much the shards did at once.
    pub pages: Pages,
    /// Of each node.
    pub shards: u8,
    /// Conversations of one answer, if anybody may have more.
    pub conversations_max: Option<usize>,
    /// The same for all clients of a shard.
    pub backlog: u64,
    /// What one user may do.
    pub pace: UserLimits,
    /// Nothing goes wrong in this run.
    pub calm: bool,
    /// Channels are deleted in it.
    pub deletes: bool,
    /// Messages that were refused because queues were full or the disk was behind.
    pub no_room: u64,
    /// When the processor was given more than it could do: spans, in order and apart, in which inputs waited for [`BEHIND`] or longer
    /// although their shard never rested.
    pub behind: Vec<(u64, u64)>,
    /// Spans, ns, in which one shard was continuously at a scenario's reduced limit of loads in flight. See
    /// [`History::record_throttled`].
    pub throttled: Vec<(u64, u64)>,
    /// So many of them; none counts as one.
    pub nodes: usize,
    pub slots: u16,
    /// When which node began to serve a slot, or ceased to.
    pub offices: Vec<(u64, u16, u8, bool)>,
    pub cluster: cluster::Cluster,
    /// Channels that have a head row on the disk in the end.
    pub heads: Vec<ChannelKey>,
    /// CONNECT needs a token; a message needs the receiver's permission.
    pub tokens: bool,
    /// There is a manager token.
    pub manager: bool,
    pub person_whitelist: bool,
    /// What receivers and checkers saw.
    pub hooks: hooks::Hooked,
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
    pub fn offices_of(&self, slot: u16) -> impl DoubleEndedIterator<Item = (u64, u8, bool)> {
        self.offices.iter().filter(move |(_, of, ..)| *of == slot).map(|(at, _, node, on)| (*at, *node, *on))
    }

    /// An input arrived at a shard, which came to read it only now.
    pub fn waited(&mut self, arrived: u64, now: u64) {
        if now - arrived < BEHIND {
            return;
        }
        let mut from = arrived;
        while let Some(last) = self.behind.pop_if(|(_, to)| *to >= arrived) {
            from = from.min(last.0);
        }
        self.behind.push((from, now));
    }

    /// How much of this span the processor was behind.
    #[must_use]
    pub fn behind_within(&self, from: u64, to: u64) -> u64 {
        self.behind.iter().map(|(a, b)| (*b).min(to).saturating_sub((*a).max(from))).sum()
    }

    /// Records that a shard had `Pages::loads` loads in flight without interruption from `from` to `to`, ns.
    ///
    /// With `pages=2` a shard reads at most 4 rows or ranges at a time instead of about a million, which an ordinary
    /// workload can saturate. Saturation of the server's real limit is not recorded, so it excuses nothing. Neither is
    /// saturation in a cluster, where one node would excuse the timeouts of all others.
    pub fn record_throttled(&mut self, from: u64, to: u64) {
        if self.nodes <= 1 && self.pages.loads < Pages::default().loads && to - from >= BEHIND {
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
        self.model.get_or_init(|| Model::of(self))
    }

    pub fn user(&mut self, uid: &str) -> UserIx {
        if let Some(i) = self.user_ix(uid) {
            return i;
        }
        self.user_of.insert(Text::from(uid), self.users.len() as UserIx);
        self.users.push(Text::from(uid));
        (self.users.len() - 1) as UserIx
    }

    /// The channel of two users, known from now on.
    pub fn channel(&mut self, a: UserIx, b: UserIx) -> ChannelIx {
        let id = channel::compose(&self.users[a as usize], &self.users[b as usize]);
        self.place(ChannelKey { id, kind: channel_type::PERSON }, vec![a, b])
    }

    /// A channel by its stored id, known from now on; `users` as [`Channel`] has them.
    pub fn place(&mut self, key: ChannelKey, users: Vec<UserIx>) -> ChannelIx {
        if let Some(i) = self.channel_of.get(&key.id) {
            return *i;
        }
        let ix = self.channels.len() as ChannelIx;
        self.channel_of.insert(key.id.clone(), ix);
        let channel = Channel { key, users, origin: None };
        match channel.pair() {
            Some(pair) => pair.iter().for_each(|user| self.by_party.entry(Some(*user)).or_default().push(ix)),
            None => self.by_party.entry(None).or_default().push(ix),
        }
        self.channels.push(channel);
        ix
    }

    /// The channels that may hold something for a user, in order: those of commands, or the others.
    #[must_use]
    pub fn channels_of(&self, user: UserIx, commands: bool) -> Vec<ChannelIx> {
        let all = [None, Some(user)].into_iter().filter_map(|party| self.by_party.get(&party)).flatten().copied();
        let mut all: Vec<_> = all.filter(|c| self.channels[*c as usize].origin.is_some() == commands).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The channel of a channel's commands.
    pub fn commands(&mut self, channel: ChannelIx) -> ChannelIx {
        let c = &self.channels[channel as usize];
        let key = ChannelKey { id: channel::command(&c.key.id), kind: c.key.kind };
        let users = c.users.clone();
        let ix = self.place(key, users);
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
    pub fn shown(&self, channel: ChannelIx, user: UserIx) -> Text {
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
        self.user_of.get(uid.as_bytes()).copied()
    }

    /// The generation of `channel` that a message belongs to.
    #[must_use]
    pub fn generation(&self, channel: ChannelIx, id: i64) -> ChannelIx {
        self.generation_of.get(&id).copied().unwrap_or(channel)
    }

    /// The channel of which this is a generation.
    #[must_use]
    pub fn channel_of_generation(&self, generation: ChannelIx) -> ChannelIx {
        self.channel_of.get(&self.channels[generation as usize].key.id).copied().unwrap_or(generation)
    }

    /// So much waited for the client that it may have been called lagging.
    #[must_use]
    pub fn lagged(&self, link: LinkIx) -> bool {
        self.links[link as usize].most_waiting > self.outbound.0
    }

    #[must_use]
    pub fn show_link(&self, link: LinkIx) -> String {
        let l = &self.links[link as usize];
        let (uid, node, shard) = (&self.users[l.user as usize], l.node(), l.shard & 15);
        format!(
            "connection {link} ({uid} of slot {}, device {}, v{}, n{node} shard {shard})",
            self.slot(uid),
            l.device,
            l.version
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
    pub what: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {:.3} s: {}", self.invariant, self.at as f64 / 1e9, self.what)
    }
}
