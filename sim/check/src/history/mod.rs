//! The history of a simulation run, which the simulator records and the oracles check.
//!
//! A history holds:
//!
//! - the messages that clients and backends intended to send (*intents*);
//! - the frames and API calls that entered and left the shards;
//! - the results of comparing each outgoing frame or response with the simulated disks at the moment it was sent.
//!
//! A *command* is a message with the `sync_once` flag. The commands of a channel are stored in a separate *command
//! channel*. A *load* is a storage read that a shard starts.
//!
//! Unless stated otherwise, times are nanoseconds since the start of the run.

mod cases;
pub mod cluster;
pub(crate) mod conn_lifetimes;
mod event;
pub mod fault_windows;
pub mod hooks;
pub mod intervals;
pub mod model;
mod node_set;
pub mod payloads;
pub mod requests;
pub mod scope;
pub mod sessions;
mod violation;

pub use cases::Cases;
pub use event::Event;
pub use node_set::NodeSet;
pub use violation::{Subject, Violation, ViolationFlags};

use crate::scenario::fault::FaultKind;
use model::Model;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::config::UserLimits;
use wukong_api::error::{ErrorCode, Refusal, StoreFault};
use wukong_api::ids::{ChannelKey, channel, channel_type};
use wukong_api::page_sizes::PageSizes;
use wukong_proto::{Flags, Text};

/// Index into [`History::conns`]. Unique within a run.
pub type ConnIx = u32;
/// Index into [`History::users`].
pub type UserIx = u32;
/// Index into [`History::intents`].
pub type IntentIx = u32;
/// Index into [`History::channels`].
pub type ChannelIx = u32;

/// The value of [`Intent::device`] for a message that a backend sent through the API.
pub const BACKEND: u32 = u32::MAX;

/// A message that a client or a backend intended to send. All retries of the message share one intent.
#[derive(Clone, Debug, Default)]
pub struct Intent {
    /// The sender.
    pub from: UserIx,
    /// Index of the sending device, or [`BACKEND`] for a message sent through the API.
    pub device: u32,
    /// The channel whose log should store the message. For a command, this is the command channel. `None` if the
    /// channel ID or type is invalid.
    pub channel: Option<ChannelIx>,
    /// The `client_seq` of the most recent SEND of this intent. 0 for a message sent through the API.
    pub client_seq: u32,
    /// The `client_msg_no`. If empty, the message is not deduplicated.
    pub msg_no: Text,
    /// Payload size in bytes.
    pub bytes: u32,
    /// The deliberate error in the message, if any.
    pub defect: SendDefect,
    /// The header flags of the message.
    pub flags: Flags,
    /// Message lifetime in seconds. 0 means that the message does not expire.
    pub expire: u32,
    /// The users to whom the sender restricts the message. Empty if the message is for the whole channel.
    pub audience: Vec<UserIx>,
    /// Whether the backend asked the server to check the sender's permissions.
    pub check_permissions: bool,
}

/// A deliberate error in a SEND, used to test that the server rejects it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SendDefect {
    /// The SEND is valid.
    #[default]
    None,
    /// The SEND reuses the `client_msg_no` of an earlier intent with a different payload.
    Conflict,
    /// The signature (`msg_key`) is wrong.
    Signature,
    /// The channel ID is invalid or reserved.
    ChannelId,
    /// The channel type is not supported.
    ChannelType,
    /// The payload exceeds the size limit.
    Size,
}

/// The manager token that the server uses if the scenario enables one.
pub const MANAGER_TOKEN: &str = "the manager's token";

/// One client connection.
#[derive(Clone, Debug, Default)]
pub struct ConnInfo {
    /// Index of the device that opened the connection.
    pub device: u32,
    /// The user that the device logs in as.
    pub user: UserIx,
    /// The protocol version that the client requests.
    pub version: u8,
    /// The owner shard: the node index in the high four bits and the shard index in the low four bits.
    pub shard: u8,
    /// The owner process: the node index in the high 32 bits and the incarnation in the low 32 bits.
    pub incarnation: u64,
    /// Time at which the client opened the connection.
    pub opened: u64,
    /// The device flag (0 app, 1 web, 2 PC).
    pub flag: u8,
    /// The device ID that the client sends in CONNECT.
    pub device_id: Text,
    /// The token sent in CONNECT, or `None` if the client sent no CONNECT.
    pub token: Option<Text>,
    /// Peak size of the output buffer as the shard saw it, in bytes. A byte counts from when the shard writes it until
    /// the runtime reports it as sent.
    pub peak_buffered: u64,
    /// Time at which the shard wrote the oldest byte that the client or the kernel has not accepted yet.
    pub buffered_since: u64,
    /// Estimated number of buffered bytes that belong to RECV frames. The rest are responses to the client's requests.
    pub buffered_push_bytes: u64,
}

impl ConnInfo {
    /// Returns whether both connections name the same device. An empty device ID names none.
    #[must_use]
    pub fn has_device_id_of(&self, other: &Self) -> bool {
        !self.device_id.is_empty() && self.device_id == other.device_id
    }

    /// Returns the index of the node that the client is connected to.
    #[must_use]
    pub const fn node(&self) -> u8 {
        self.shard >> 4
    }
}

/// A channel, or the command channel that belongs to one.
#[derive(Clone, Debug)]
pub struct Channel {
    /// The stored channel ID and the channel type.
    pub key: ChannelKey,
    /// For a person or agent channel, both participants. For a visitors or customer service channel, the visitor. Empty
    /// for other types.
    pub users: Vec<UserIx>,
    /// The parent channel if this is a command channel, otherwise `None`.
    pub origin: Option<ChannelIx>,
}

impl Channel {
    /// Returns the two participants of a person or agent channel, or `None` for other channel types.
    #[must_use]
    pub fn pair(&self) -> Option<&[UserIx]> {
        matches!(self.key.kind, channel_type::PERSON | channel_type::AGENT).then_some(&self.users)
    }
}

/// An API call, with the state of the run at its start and its end.
#[derive(Clone, Debug)]
pub struct Call {
    /// The request that the caller sent.
    pub request: ApiRequest,
    /// Index of the node that received the call.
    pub node: usize,
    /// Time at which the caller sent the request.
    pub started: u64,
    /// Time at which a shard read the request, or `None` if no shard did.
    pub accepted: Option<u64>,
    /// Time of the response, or `None` if there was none.
    pub ended: Option<u64>,
    /// The response, or `None` if there was none.
    pub response: Option<ApiResponse>,
    /// The channels that the call may read, each with its last acknowledged seq when the call started.
    pub acked_seqs: Vec<(ChannelIx, u64)>,
    /// Whether all returned messages were durable at the time of the response.
    pub durable: bool,
    /// Whether the process exited before it responded.
    pub lost: bool,
    /// The message that the call sends, if any.
    pub intent: Option<IntentIx>,
    /// For a call that sends a message, the checks that failed when the server responded.
    pub violations: ViolationFlags,
}

impl Call {
    /// Creates a pending call to node 0 that starts at time `started`.
    #[must_use]
    pub fn new(request: ApiRequest, started: u64) -> Self {
        Self {
            request,
            node: 0,
            started,
            accepted: None,
            ended: None,
            response: None,
            acked_seqs: Vec::new(),
            durable: true,
            lost: false,
            intent: None,
            violations: ViolationFlags::default(),
        }
    }

    /// Creates a call that already has a response. Used for handwritten histories in tests.
    #[must_use]
    pub fn completed(request: ApiRequest, started: u64, ended: u64, response: ApiResponse) -> Self {
        Self { ended: Some(ended), response: Some(response), ..Self::new(request, started) }
    }

    /// Returns whether the response is a refusal that guarantees that the call had no effect.
    #[must_use]
    pub const fn was_rejected(&self) -> bool {
        matches!(
            self.response,
            Some(ApiResponse::Refused(
                Refusal::Invalid(_)
                    | Refusal::Reason(_)
                    | Refusal::Busy
                    | Refusal::Store(StoreFault::Full)
                    | Refusal::Coded(ErrorCode::DeviceNotFound)
            ))
        )
    }
}

/// A shard counts as overloaded if its inputs wait at least this long, in nanoseconds.
///
/// The first SEND to a channel needs about 20 consecutive turns (iterations of a shard's event loop). If each turn is
/// delayed this long, the SEND times out.
pub const OVERLOAD_THRESHOLD: u64 = wukong_api::limits::SEND_TIMEOUT.as_nanos() as u64 / 20;

/// The complete record of one run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The uid of each user, indexed by [`UserIx`].
    pub users: Vec<Text>,
    /// Reverse index of `users`.
    pub user_by_uid: BTreeMap<Text, UserIx>,
    /// All channels, indexed by [`ChannelIx`].
    pub channels: Vec<Channel>,
    /// The person and agent channels of each user. The key `None` holds all channels of other types.
    pub channels_by_party: BTreeMap<Option<UserIx>, Vec<ChannelIx>>,
    /// Index of `channels` by stored channel ID.
    pub channel_by_id: BTreeMap<Text, ChannelIx>,
    /// All client connections, indexed by [`ConnIx`].
    pub conns: Vec<ConnInfo>,
    /// All messages that clients and backends intended to send, indexed by [`IntentIx`].
    pub intents: Vec<Intent>,
    /// All API calls, in the order in which they started.
    pub calls: Vec<Call>,
    /// All events as `(time, event)`, in time order.
    pub events: Vec<(u64, Event)>,
    /// The injected faults as `(kind, start, end)`.
    pub faults: Vec<(FaultKind, u64, u64)>,
    /// Maximum latency of a message between two shards when there is no fault.
    pub shard_msg_latency_max: u64,
    /// The two output buffer limits of one connection, in bytes. At the first limit, the connection may be marked as
    /// lagging, which means that it misses pushes and later catches up from the log. Above the second limit, the
    /// connection may be closed.
    pub output_buffer_limits: (u64, u64),
    /// The page sizes of the shards, which limit how much work they do in one step.
    pub page_sizes: PageSizes,
    /// Number of shards per node.
    pub shards: u8,
    /// Maximum number of conversations per response if the scenario reduces it. `None` for the default, which no
    /// simulated user reaches.
    pub conversations_max: Option<usize>,
    /// Maximum total size of the output buffers of one shard, in bytes.
    pub shard_output_buffer_max: u64,
    /// The per-user rate limits.
    pub rate_limits: UserLimits,
    /// Whether the run has no faults, no membership changes and no shard with a delayed start. Faults of hook receivers
    /// do not count.
    pub fault_free: bool,
    /// How often each exemption was used, by name.
    pub exemptions: std::cell::RefCell<BTreeMap<&'static str, u64>>,
    /// The record of the request workload, whose calls and messages are not in the other fields.
    pub requests: requests::RequestHistory,
    /// The time and the node of each rejection because a queue was full or the disk was too slow, in time order.
    pub overload_refusals: Vec<(u64, u8)>,
    /// The time and the node of each turn in which a full write queue has caused such a refusal.
    pub full_write_queues: Vec<(u64, u8)>,
    /// The time and the node of each eviction of a channel for lack of memory, in time order.
    pub early_evictions: Vec<(u64, u8)>,
    /// Whether the limits of admission control are so low that ordinary traffic reaches them.
    pub admission_limited: bool,
    /// The time at which any node first wrote the slot row or the head row of each channel.
    pub channels_created_at: BTreeMap<ChannelKey, u64>,
    /// Intervals of CPU overload. In these intervals, a shard of some node was so busy that its inputs waited for at
    /// least [`OVERLOAD_THRESHOLD`].
    pub overloaded: intervals::Intervals,
    /// Intervals in which one shard continuously had the maximum number of loads in flight, because the scenario
    /// reduced that maximum. See [`History::record_throttled`].
    pub throttled: Vec<(u64, u64)>,
    /// Number of nodes. 0 is treated as 1.
    pub nodes: usize,
    /// Number of slots. 0 is treated as 1.
    pub slots: u16,
    /// All slot leadership changes as `(time, slot, node, gained)`.
    pub leader_changes: Vec<(u64, u16, u8, bool)>,
    /// The records that exist only for a cluster.
    pub cluster: cluster::ClusterHistory,
    /// Whether CONNECT requires a valid token.
    pub token_auth: bool,
    /// The requests to renew a JWT.
    pub renewals: Vec<sessions::Renewal>,
    /// Whether a manager token is configured.
    pub manager_token: bool,
    /// Whether a message in a person channel requires the sender to be on the recipient's allow list, unless the
    /// recipient has `allow_stranger`.
    pub person_whitelist: bool,
    /// Whether the strict permission rules apply, without implicit channel types.
    pub strict: bool,
    /// Whether the directory is enabled.
    pub directory: bool,
    /// Whether the server-wide history visibility is `joined`.
    pub history_joined: bool,
    /// The calls that hook receivers and interceptors received.
    pub hooks: hooks::HookHistory,
    /// Cache for [`History::model()`], filled on first use.
    pub model: OnceLock<Model>,
}

impl History {
    /// Returns whether the run has more than one node.
    #[must_use]
    pub const fn is_cluster(&self) -> bool {
        self.nodes > 1
    }

    /// Returns the period from the start of a rolling restart until any other fault or change of the members. Returns
    /// `None` if there is no such restart, or if a slot starts with fewer than three voters.
    pub fn rolling_restart(&self) -> Option<std::ops::Range<u64>> {
        let [(FaultKind::RollingRestart, from, _), others @ ..] = &self.faults[..] else { return None };
        let to = others.iter().map(|(_, at, _)| *at).chain(self.cluster.changes_from).min().unwrap_or(u64::MAX);
        let mut voters = self.cluster.voters.values().filter_map(|all| all.first()).flat_map(|(_, sets)| sets);
        (self.nodes >= 3 && voters.all(|set| set.len() >= 3)).then_some(*from..to)
    }

    /// Returns the periods in which any node had a fault of one of these `kinds`.
    pub fn fault_periods(&self, kinds: &[FaultKind]) -> intervals::Intervals {
        self.faults.iter().filter(|(kind, ..)| kinds.contains(kind)).map(|(_, from, to)| (*from, *to)).collect()
    }

    /// Returns `applies`, and counts a use of the exemption `name` if it is `true`.
    pub fn exempts(&self, name: &'static str, applies: bool) -> bool {
        *self.exemptions.borrow_mut().entry(name).or_default() += u64::from(applies);
        applies
    }

    /// Returns whether a wall clock has jumped by the time `at`. A jump can reach every node and outlast its
    /// correction, because the nodes derive their time from each other's clocks and replicate their timestamps.
    pub fn has_clock_jump(&self, at: u64) -> bool {
        self.faults.iter().any(|(kind, from, _)| *kind == FaultKind::ClockJump && *from <= at)
    }

    /// Returns the slot that a uid or a channel ID hashes to.
    #[must_use]
    pub fn slot(&self, key: &str) -> u16 {
        wukong_api::ids::slot_of(key, self.slots.max(1)).0
    }

    /// Returns the leadership changes of `slot` as `(time, node, gained)`, in time order.
    pub fn leader_changes_of(&self, slot: u16) -> impl DoubleEndedIterator<Item = (u64, u8, bool)> {
        self.leader_changes
            .iter()
            .filter(move |(_, changed_slot, ..)| *changed_slot == slot)
            .map(|(at, _, node, on)| (*at, *node, *on))
    }

    /// Records that an input arrived at a shard of `node` at time `arrived`, and that the shard read it at time `now`.
    ///
    /// If the delay is at least [`OVERLOAD_THRESHOLD`], the interval is added to [`History::overloaded`].
    pub fn record_input_delay(&mut self, node: u8, arrived: u64, now: u64) {
        if now - arrived < OVERLOAD_THRESHOLD {
            return;
        }
        self.overloaded.push(arrived, now);
        self.cluster.nodes.entry(node).or_default().overloaded.push(arrived, now);
    }

    /// Records the site of the most recent entry of [`History::faults`].
    pub fn set_fault_site(&mut self, site: cluster::FaultSite) {
        self.cluster.fault_sites.insert(self.faults.len() - 1, site);
    }

    /// Ends the recorded pauses of `node`, which starts a process at `now`. A pause does not affect a later process.
    pub fn end_pauses(&mut self, node: u8, now: u64) {
        for (index, site) in &self.cluster.fault_sites {
            let (kind, _, end) = &mut self.faults[*index];
            if *kind == FaultKind::Pause && site.node() == Some(node) {
                *end = now.min(*end);
            }
        }
    }

    /// Returns the entries of [`History::faults`] that touch `node` or one of its links.
    pub fn faults_of(&self, node: u8) -> impl Iterator<Item = (FaultKind, u64, u64)> {
        let touches = move |index: &usize| match self.cluster.fault_sites.get(index) {
            Some(cluster::FaultSite::Link(a, b)) => [*a, *b].contains(&node),
            site => site.is_none_or(|site| site.node() == Some(node)),
        };
        (0..self.faults.len()).filter(touches).map(|index| self.faults[index])
    }

    /// Records that a shard was at its limit of loads in flight (`PageSizes::loads`) without interruption from `from`
    /// to `to`. Oracles accept such an interval as a reason for a timeout.
    ///
    /// With the scenario setting `page_size=2`, a shard reads at most 4 rows or ranges at a time instead of about a
    /// million, so an ordinary workload can reach the limit.
    ///
    /// Nothing is recorded in these cases:
    ///
    /// - The limit has its production value, which must not cause timeouts.
    /// - The run is a cluster, where one throttled node would justify the timeouts of all other nodes.
    /// - The interval is shorter than [`OVERLOAD_THRESHOLD`].
    pub fn record_throttled(&mut self, from: u64, to: u64) {
        if self.nodes <= 1 && self.page_sizes.loads < PageSizes::default().loads && to - from >= OVERLOAD_THRESHOLD {
            self.throttled.push((from, to));
        }
    }

    /// Returns whether a single interval of [`History::throttled`] covers more than half of the time from `from` to
    /// `to`.
    #[must_use]
    pub fn was_throttled(&self, from: u64, to: u64) -> bool {
        self.throttled.iter().any(|(a, b)| (*b).min(to).saturating_sub((*a).max(from)) > (to - from) / 2)
    }

    /// Returns the model of the possible states of channels, their member, deny and allow lists, and login tokens over
    /// time.
    ///
    /// The model is built on the first call and then cached, so call this only after the run has finished.
    pub fn model(&self) -> &Model {
        self.model.get_or_init(|| Model::new(self))
    }

    /// Returns the index of the user `uid`, adding the user if it is new.
    pub fn intern_user(&mut self, uid: &str) -> UserIx {
        if let Some(i) = self.user_ix(uid) {
            return i;
        }
        self.user_by_uid.insert(Text::from(uid), self.users.len() as UserIx);
        self.users.push(Text::from(uid));
        (self.users.len() - 1) as UserIx
    }

    /// Returns the index of the person channel of users `a` and `b`, adding the channel if it is new.
    pub fn intern_person_channel(&mut self, a: UserIx, b: UserIx) -> ChannelIx {
        let id = channel::compose(&self.users[a as usize], &self.users[b as usize]);
        self.intern_channel(ChannelKey { id, kind: channel_type::PERSON }, vec![a, b])
    }

    /// Returns the index of the channel with the stored ID in `key`, adding the channel if it is new.
    ///
    /// `users` becomes [`Channel::users`] of a new channel.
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

    /// Returns the sorted channels that may contain messages for `user`.
    ///
    /// If `commands` is `true`, returns only command channels. Otherwise returns only ordinary channels.
    #[must_use]
    pub fn channels_of(&self, user: UserIx, commands: bool) -> Vec<ChannelIx> {
        let all =
            [None, Some(user)].into_iter().filter_map(|party| self.channels_by_party.get(&party)).flatten().copied();
        let mut all: Vec<_> = all.filter(|c| self.channels[*c as usize].origin.is_some() == commands).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns the index of the command channel of `channel`, adding it if it is new.
    pub fn intern_command_channel(&mut self, channel: ChannelIx) -> ChannelIx {
        let c = &self.channels[channel as usize];
        let key = ChannelKey { id: channel::command_id(&c.key.id), kind: c.key.kind };
        let users = c.users.clone();
        let ix = self.intern_channel(key, users);
        self.channels[ix as usize].origin = Some(channel);
        ix
    }

    /// Returns the parent of a command channel, or `channel` itself if it is not a command channel.
    #[must_use]
    pub fn origin(&self, channel: ChannelIx) -> ChannelIx {
        self.channels[channel as usize].origin.unwrap_or(channel)
    }

    /// Returns the ID of `channel` as it appears in the SENDs and RECVs of `user`. In a person or agent channel, this
    /// is the uid of the other participant.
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

    /// Returns the index of the user `uid`, or `None` if the user is unknown.
    #[must_use]
    pub fn user_ix(&self, uid: &str) -> Option<UserIx> {
        self.user_by_uid.get(uid.as_bytes()).copied()
    }

    /// Returns whether the output buffer of `conn` ever exceeded the size at which a connection may be marked as
    /// lagging.
    #[must_use]
    pub fn may_have_lagged(&self, conn: ConnIx) -> bool {
        self.conns[conn as usize].peak_buffered > self.output_buffer_limits.0
    }

    /// Describes a connection for violation messages.
    #[must_use]
    pub fn show_conn(&self, conn: ConnIx) -> String {
        let info = &self.conns[conn as usize];
        let uid = &self.users[info.user as usize];
        let node = info.node();
        let shard = info.shard & 15;
        format!(
            "connection {conn} ({uid} of slot {}, device {}, v{}, n{node} shard {shard})",
            self.slot(uid),
            info.device,
            info.version
        )
    }

    /// Returns the stored ID of a channel for violation messages, or `?` if the index is unknown.
    #[must_use]
    pub fn show_channel(&self, channel: ChannelIx) -> String {
        self.channels.get(channel as usize).map_or_else(|| "?".into(), |c| c.key.id.to_string())
    }
}
