//! The configuration of a shard: the operator's settings, and the runtime's information about the data directory.

mod anonymous;
mod hooks;
mod levels;
pub mod limits;
mod seq_skip;

pub use anonymous::AnonymousLimits;
pub use hooks::{ChannelTypes, FeedConfig, HookConfig, Interceptor};
pub use levels::FeatureLevels;
pub use seq_skip::SeqSkip;
pub use wukong_base::ids::access_rules::{AccessRules, HistoryVisibility};

use alloc::string::String;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, Incarnation, NodeId, ShardId, ShardMap, SlotId, StoreId, channel};
use wukong_base::page_sizes::PageSizes;
use wukong_proto::Text;
use wukong_raft::config::Replica;
use wukong_store::access::AccessInput;
use wukong_store::cluster::ClusterState;
use wukong_store::topology::{NodeRecord, Topology};

/// The settings of a shard. All shards of a node have the same values, except for `shard`.
///
/// A setting that "does not affect results" may change performance or memory use, but not what the server stores or
/// returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardConfig {
    /// The id of this node.
    pub node: NodeId,
    /// The index of this shard, less than `shards`.
    pub shard: ShardId,
    /// The number of shards on this node.
    pub shards: u8,
    /// The number of slots that users and channels hash to. It must be equal on all nodes.
    pub slots: u16,
    /// Whether a login needs a token that was stored with `/user/token` (semantics 3.2 step 2).
    pub token_auth: bool,
    /// Whether a client may also log in with a JWT (semantics 3.9).
    pub jwt_login: bool,
    /// Whether a connection is closed after its JWT has expired.
    pub jwt_close_on_expiry: bool,
    /// The token of `manager_uid`. `None` means that no client can log in as the manager.
    #[serde(skip)]
    pub manager_token: Option<Text>,
    /// A second token of `manager_uid`, which is set while the operator replaces `manager_token`.
    #[serde(skip)]
    pub accepted_manager_token: Option<Text>,
    /// The uid that logs in with the manager token.
    pub manager_uid: Text,
    /// Whether person channels enforce the recipient's allow list (upstream's `whitelistOffOfPerson: false`).
    pub person_whitelist: bool,
    /// Whether a read or deletion that names a channel and a user requires the user to be on the member list. If
    /// `false`, the backend is responsible for this check (decisions D21).
    pub membership_check: bool,
    /// The settings for what users may do.
    pub access: AccessRules,
    /// Whether read receipts are recorded, which show a user's read position to other users.
    pub read_receipts: bool,
    /// Whether users can search for each other, and cannot write to unknown uids. It needs feature level 2.
    pub directory: bool,
    /// Whether binary connections that have not opted in to hints get them as command messages.
    pub hint_commands: bool,
    /// The rate at which each user may mark conversations as read on connections. `None` rejects these requests, and 0
    /// means unlimited.
    pub mark_reads_per_second: Option<u32>,
    /// The connection limits per IP address on this shard.
    pub address_limits: AddressLimits,
    /// The rate limits per user.
    pub user_limits: UserLimits,
    /// The limits of anonymous visitors, for the whole node.
    pub anonymous_limits: AnonymousLimits,
    /// The maximum total size of this shard's client output buffers, in bytes. Above it, the connection with the
    /// largest buffer is closed. Defaults to `limits::OUTPUT_BUFFER_TOTAL_MAX`.
    pub output_buffer_max: usize,
    /// The limit on the payload bytes of unacknowledged RECVs, summed over all connections. When the sum exceeds this
    /// limit, each connection may use only an equal share of the limit. Defaults to `limits::UNACKED_TOTAL_BYTES_MAX`.
    pub unacked_max: usize,
    /// The number by which a small host divides the limits of the queues for SENDs, writes and pushes, and of the
    /// caches of recent log rows and of contact checks. From 1 to 8.
    pub queue_divisor: usize,
    /// The maximum number of clean (already durable) rows in each slot's row cache, which is called the overlay. It
    /// does not affect results (decisions A4).
    pub overlay_rows_max: usize,
    /// The maximum estimated size in bytes of this shard's channels in memory. Near the limit, the least recently used
    /// channels are evicted. Defaults to `limits::CHANNEL_BYTES_MAX`.
    pub channel_bytes_max: usize,
    /// The maximum number of channels that this shard loads or creates at a time for SENDs. The value must be at least
    /// 1. Defaults to `limits::ACTIVATIONS_MAX`.
    pub activations_max: usize,
    /// The size of the cache of recent message keys for deduplication, in bytes. It does not affect results.
    pub dedup_bytes_max: usize,
    /// The nodes of the cluster and the placement of its slots, or `None` on a standalone node. The shard replaces the
    /// value whenever it learns a higher version, so the initial value may be out of date.
    pub topology: Option<Topology>,
    /// The address that this node advertises to its peers, as `host:port`. If it is empty, the topology keeps the
    /// address that it has.
    pub peer_addr: String,
    /// This node's failure domain. Empty if the node has none.
    pub zone: String,
    /// The cluster id. Frames from nodes of another cluster are dropped.
    pub cluster: u128,
    /// The cluster state that this node expects to find in the cluster slot (see [`Self::cluster_slot`]). It holds the
    /// cluster's identity and shared settings. `None` means that there is no cluster slot.
    pub state: Option<ClusterState>,
    /// The highest settings revision with which this node has run a hook that `state` neither has nor removes, if any.
    pub dropped_hook_revision: Option<u64>,
    /// The free disk space in bytes below which the node is low on space.
    pub reserve_bytes: u64,
    /// The feature levels at the start of the process. They take precedence over the level in `state`.
    pub levels: FeatureLevels,
    /// The time after startup for which the node opens no link unless all other nodes have checked its store. Without
    /// this wait, an older copy of a data directory could form a majority with a node that lacks the same writes.
    pub store_check_wait: Duration,
    /// Whether the operator has decided that the store takes part in the cluster even if it is an older copy.
    pub accept_rollback: bool,
    /// The seqs that new channels skip because the data was restored from a backup.
    pub seq_skip: SeqSkip,
    /// The restore epoch, which clients know as the *content epoch*. It is 0 if the data was never restored, and equal
    /// on all nodes. A restore can reuse message versions, so two versions are comparable only within one epoch.
    pub content_epoch: u64,
    /// The maximum number of [`Work`](crate::shard_msg::Work) messages in flight to one shard. A work message carries a
    /// login or a chat message to its next processing stage. The value must be at least 1, and
    /// does not affect results.
    pub shard_msg_credit: usize,
    /// The maximum number of bytes of shard messages in one frame to another node. A larger batch is sent in fragments.
    /// It does not affect results. Defaults to `limits::SHARD_LINK_FRAGMENT_BYTES`.
    pub fragment_bytes_max: usize,
    /// Simulator setting: if this is `n`, every `n`th local shard message is encoded and decoded, to test the codec. 0
    /// disables the test. It does not affect results.
    pub shard_msg_encode_every: u32,
    /// Simulator setting: emits an observation whenever a remote shard message is sent or received.
    pub trace_shard_msgs: bool,
    /// The number of applied entries that a slot retains in its log.
    pub slot_log_suffix: u64,
    /// The maximum number of log entries that a slot retains for lagging replicas. A replica that lags further needs a
    /// snapshot.
    pub slot_log_max: u64,
    /// Replication to a peer pauses when this many bytes of log data are queued for that peer. It does not affect
    /// results.
    pub link_pause_bytes: usize,
    /// The number of unacknowledged channel appends that a follower remembers per link.
    pub link_ack_window: usize,
    /// The interval between two bulk sync passes with a replica that is in sync. Defaults to
    /// `limits::ANTI_ENTROPY_INTERVAL`.
    pub anti_entropy_interval: Duration,
    /// The bytes per second that bulk sync may copy for the slots that this shard leads. 0 means unlimited.
    pub sync_rate: u64,
    /// The time over which the node closes its sessions before it stops or leaves its cluster. Zero disables the drain.
    pub drain_time: Duration,
    /// Timeouts that tests may shorten.
    pub timeouts: ShardTimeouts,
    /// The minimum time for which the rows of a deleted message are retained, so that a resend is recognized as a
    /// duplicate. `None` means that the rows are never pruned.
    pub prune_delay: Option<Duration>,
    /// The size of a connection's output buffer, in bytes, at which the connection counts as *lagging*. A lagging
    /// connection *misses* new stored messages: they are not buffered, but read from the log later. Defaults to
    /// `limits::OUTBOUND_LAGGING_BYTES`.
    pub outbound_lagging: usize,
    /// The size of a connection's output buffer, in bytes, above which the connection is closed. Defaults to
    /// `limits::OUTBOUND_BYTES_MAX`.
    pub outbound_max: usize,
    /// The maximum number of missed messages (see `outbound_lagging`) of a connection that has been lagging for
    /// `limits::LAGGING_TIMEOUT`. Above it, the connection is closed. The limit is multiplied by
    /// `limits::MISSED_READING_FACTOR` while the client is still reading. Defaults to `limits::MISSED_MESSAGES_MAX`.
    pub missed_max: usize,
    /// The maximum number of conversations in one response. Defaults to `limits::CONVERSATIONS_MAX`.
    pub conversations_max: u32,
    /// The page sizes of paged operations. They do not affect results.
    pub page_sizes: PageSizes,
    /// The initial hook configuration. `Input::Hooks` replaces it.
    pub hooks: HookConfig,
    /// A salt for the seeds of hash tables. It does not affect results.
    #[serde(skip)]
    pub hash_salt: u64,
}

impl Default for ShardConfig {
    fn default() -> Self {
        Self {
            node: NodeId(1001),
            shard: ShardId(0),
            shards: 1,
            slots: 64,
            token_auth: false,
            jwt_login: false,
            jwt_close_on_expiry: true,
            manager_token: None,
            accepted_manager_token: None,
            manager_uid: Text::from(channel::MANAGER_UID),
            person_whitelist: false,
            membership_check: true,
            access: AccessRules::default(),
            read_receipts: false,
            directory: false,
            hint_commands: false,
            mark_reads_per_second: None,
            address_limits: AddressLimits::default(),
            user_limits: UserLimits::default(),
            anonymous_limits: AnonymousLimits::DEFAULT,
            output_buffer_max: limits::OUTPUT_BUFFER_TOTAL_MAX,
            unacked_max: limits::UNACKED_TOTAL_BYTES_MAX,
            queue_divisor: 1,
            overlay_rows_max: limits::OVERLAY_ROWS_MAX,
            channel_bytes_max: limits::CHANNEL_BYTES_MAX,
            activations_max: limits::ACTIVATIONS_MAX,
            dedup_bytes_max: limits::DEDUP_BYTES_MAX,
            topology: None,
            peer_addr: String::new(),
            zone: String::new(),
            cluster: 0,
            state: None,
            levels: FeatureLevels::default(),
            store_check_wait: Duration::ZERO,
            dropped_hook_revision: None,
            reserve_bytes: 512 << 20,
            accept_rollback: false,
            seq_skip: SeqSkip::default(),
            content_epoch: 0,
            shard_msg_credit: limits::SHARD_MSG_CREDIT,
            fragment_bytes_max: limits::SHARD_LINK_FRAGMENT_BYTES,
            shard_msg_encode_every: 0,
            trace_shard_msgs: false,
            slot_log_suffix: limits::SLOT_LOG_SUFFIX,
            slot_log_max: limits::SLOT_LOG_MAX,
            link_pause_bytes: limits::LINK_DATA_PAUSE_BYTES,
            link_ack_window: limits::LINK_ACK_WINDOW,
            anti_entropy_interval: limits::ANTI_ENTROPY_INTERVAL,
            sync_rate: limits::SYNC_RATE,
            drain_time: Duration::ZERO,
            timeouts: ShardTimeouts::default(),
            prune_delay: None,
            outbound_lagging: limits::OUTBOUND_LAGGING_BYTES,
            outbound_max: limits::OUTBOUND_BYTES_MAX,
            missed_max: limits::MISSED_MESSAGES_MAX,
            conversations_max: limits::CONVERSATIONS_MAX,
            page_sizes: PageSizes::default(),
            hooks: HookConfig::default(),
            hash_salt: 0,
        }
    }
}

impl ShardConfig {
    /// Returns the tokens with which `manager_uid` can log in.
    pub fn manager_tokens(&self) -> impl Iterator<Item = &Text> {
        self.manager_token.iter().chain(&self.accepted_manager_token)
    }

    /// Returns the input for an authorization in `channel`, without any stored data.
    #[must_use]
    pub const fn access_input<'a>(&'a self, channel: &'a ChannelKey) -> AccessInput<'a> {
        AccessInput::new(channel, &self.access, self.person_whitelist)
    }

    /// Returns the maximum size in bytes of the large member lists that a shard caches for its channels.
    #[must_use]
    pub fn member_lists_bytes(&self) -> usize {
        (self.page_sizes.member_lists_bytes as usize).min(self.channel_bytes_max / 2)
    }

    /// Returns how this node checks the token of a login.
    #[must_use]
    pub const fn token_source(&self) -> TokenSource {
        match (self.hooks.token_check, self.token_auth) {
            (Some(_), _) => TokenSource::Backend,
            (None, true) => TokenSource::Stored,
            (None, false) => TokenSource::Unchecked,
        }
    }

    /// Returns the map by which this process assigns slots to its shards.
    #[must_use]
    pub fn shard_map(&self) -> ShardMap {
        self.levels.shard_map(self.shards, self.topology.as_ref())
    }

    /// Returns whether the slot exists and maps to this shard. This node need not have a replica of it.
    #[must_use]
    pub fn owns(&self, slot: SlotId) -> bool {
        (slot.0 < self.slots || self.cluster_slot() == Some(slot)) && self.shard_map().shard_of(slot) == self.shard
    }

    /// Returns the cluster slot, which replicates the cluster state, or `None` if there is no such slot.
    ///
    /// The ordinary slots have the ids `0..slots`, and the cluster slot has the id `slots`. The cluster slot has no
    /// users or channels, and no entry in the routing table.
    #[must_use]
    pub fn cluster_slot(&self) -> Option<SlotId> {
        self.state.as_ref().map(|_| SlotId(self.slots))
    }

    /// Returns whether this node belongs to no cluster. If so, no other node can lead a slot or apply an entry before
    /// this node does. The result never changes in a process, and is `false` in a cluster of one node.
    #[must_use]
    pub const fn is_standalone(&self) -> bool {
        self.topology.is_none()
    }

    /// Returns the replica that should lead the slot, or `None` on a standalone node. While the slot is moving, that
    /// replica may not be a voter yet.
    #[must_use]
    pub fn preferred_leader(&self, slot: SlotId) -> Option<Replica> {
        self.topology.as_ref()?.placement(slot)?.target.voters.first().copied()
    }

    /// Returns the nodes whose store may open links, in ascending order of node id. A standalone node has none.
    pub fn admitted_nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.topology.iter().flat_map(Topology::admitted_nodes)
    }
}

/// The source against which a node checks the token of a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenSource {
    /// The node accepts any token.
    Unchecked,
    /// The tokens that were stored with `/user/token`.
    Stored,
    /// The backend's token check.
    Backend,
}

/// The timeouts of a shard that tests may shorten. They must not exceed their defaults, because other limits depend on
/// those values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardTimeouts {
    /// The time from a rejected login until the server closes the connection.
    pub refused_close: Duration,
    /// The time from a kick until the server closes the connection.
    pub kick_close: Duration,
    /// The delay before the server closes a user's connections of one device type, after the token of that device type
    /// was replaced with a token of level master.
    pub token_kick_close: Duration,
    /// The time after which a SEND without an outcome fails with `SYSTEM_ERROR`. It must be equal on all nodes.
    pub send: Duration,
    /// The time for which a SEND waits until its channel may be loaded. It then fails with `RATE_LIMIT`.
    pub activation_wait: Duration,
    /// The time for which a slot's preferred leader must be connected and caught up before leadership is transferred
    /// back to it.
    pub rebalance: Duration,
}

impl Default for ShardTimeouts {
    fn default() -> Self {
        Self {
            refused_close: limits::REFUSED_CLOSE_DELAY,
            kick_close: limits::KICK_CLOSE_DELAY,
            token_kick_close: limits::TOKEN_KICK_CLOSE_DELAY,
            send: limits::SEND_TIMEOUT,
            activation_wait: limits::ACTIVATION_WAIT,
            rebalance: limits::BALANCE_DELAY,
        }
    }
}

/// Information about the data directory that the runtime passes to a new shard. The shard loads all other stored state
/// itself.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct BootInfo {
    /// The unique id of the data directory.
    pub store: StoreId,
    /// The incarnation of this process, which counts the process starts on the data directory. The runtime increments
    /// the number and syncs it to disk before it creates the shard (cluster-and-raft P8).
    pub incarnation: Incarnation,
}

/// The kind of timer that set the deadline that `StateMachine::poll_timeout` returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TimerKind {
    /// The shard has work that is ready to run, so the deadline is the current time.
    Run,
    /// A timer of client connections, of SENDs that were forwarded to another shard, or of online status tracking.
    Conn,
    /// The resend timer for unacknowledged RECVs.
    Retry,
    /// A timer of channels, such as for pending pushes or pruning.
    Channel,
    /// A timer of slots, such as for leases or leadership transfers.
    Slot,
    /// A timer of the links to other nodes: a frame or an acknowledgment must be sent, or a stalled link must be reset.
    Link,
    /// A timer of API calls, requests to slot leaders or hook calls.
    Call,
    /// A timer of the graceful shutdown.
    Shutdown,
}

/// The limits that the operator can change while a shard runs. [`ShardConfig`] has the initial values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLimits {
    /// The new value of [`ShardConfig::address_limits`].
    pub address: AddressLimits,
    /// The new value of [`ShardConfig::user_limits`].
    pub user: UserLimits,
    /// The new value of [`ShardConfig::output_buffer_max`].
    pub output_buffer_max: usize,
    /// The new value of [`ShardConfig::sync_rate`].
    pub sync_rate: u64,
}

/// The connection limits for one IPv4 address or one IPv6 /64 prefix on one shard. 0 disables a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressLimits {
    /// The sustained rate of new connections, per second.
    pub connects_per_second: u32,
    /// The number of connections that may be opened at once after an idle period.
    pub connect_burst: u32,
    /// The maximum number of unauthenticated connections. Above it, the oldest one is closed.
    pub unauthenticated: u32,
}

impl Default for AddressLimits {
    fn default() -> Self {
        Self {
            connects_per_second: limits::ADDRESS_CONNECTS_PER_SECOND,
            connect_burst: limits::ADDRESS_CONNECT_BURST,
            unauthenticated: limits::ADDRESS_UNAUTHENTICATED_MAX,
        }
    }
}

impl AddressLimits {
    /// Returns one shard's share of these limits, rounded up. Connections are spread over all `shards` shards.
    #[must_use]
    pub fn per_shard(self, shards: u8) -> Self {
        let divide = |limit: u32| limit.div_ceil(u32::from(shards.max(1)));
        Self {
            connects_per_second: divide(self.connects_per_second),
            connect_burst: divide(self.connect_burst),
            unauthenticated: divide(self.unauthenticated),
        }
    }
}

/// The sustained rate limits of one user, summed over the user's connections. 0 disables a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserLimits {
    /// The maximum messages per second.
    pub messages: u32,
    /// The maximum payload bytes per second.
    pub bytes: u64,
    /// The maximum number of new chats per second. A new chat is a channel whose first message is from this user.
    pub new_chats: u32,
    /// The maximum bytes per day that the user's messages and edits store. One day's worth may be used at once.
    pub daily_bytes: u64,
    /// The maximum number of log rows that one unread count examines. Never 0.
    pub counted_rows: u32,
    /// The burst size in seconds: after an idle period, this many seconds' worth of each rate may be used at once.
    pub burst: u32,
    /// Whether users are untrusted. If `true`, more connections or logins do not raise a user's rates (semantics
    /// 4.4.5), a sender has a share of each channel's queue, and responses are smaller.
    pub strict: bool,
}

impl UserLimits {
    /// No rate limits and no budget.
    pub const NONE: Self = Self {
        messages: 0,
        bytes: 0,
        new_chats: 0,
        daily_bytes: 0,
        counted_rows: limits::COUNTED_ROWS_MAX,
        burst: 1,
        strict: false,
    };

    /// The defaults for untrusted users.
    pub const STRICT: Self = Self {
        messages: limits::STRICT_MESSAGES_PER_SECOND,
        bytes: limits::STRICT_BYTES_PER_SECOND,
        new_chats: limits::STRICT_NEW_CHATS_PER_SECOND,
        daily_bytes: limits::STRICT_DAILY_BYTES,
        counted_rows: limits::STRICT_COUNTED_ROWS_MAX,
        burst: limits::USER_BURST_SECONDS,
        strict: true,
    };

    /// Returns whether a payload of `bytes` exceeds one second of an untrusted user's rate. The rate alone would not
    /// protect other users, who wait while a shard encrypts a payload for its recipients.
    #[must_use]
    pub fn rejects_payload(&self, bytes: usize) -> bool {
        self.strict && self.bytes > 0 && bytes as u64 > self.bytes.max(limits::STRICT_BYTES_PER_SECOND)
    }

    /// Returns the maximum number of connections of one user.
    #[must_use]
    pub const fn conns_max(&self) -> usize {
        if self.strict { limits::STRICT_CONNS_PER_UID } else { crate::limits::CONNS_PER_UID }
    }

    /// Returns the number of deliveries that a sender is charged for each recipient of a payload of `bytes`.
    #[must_use]
    pub const fn delivery_cost(&self, bytes: usize) -> u32 {
        if self.strict { 1 + (bytes / limits::BYTES_PER_DELIVERY) as u32 } else { 1 }
    }
}

impl Default for UserLimits {
    fn default() -> Self {
        Self {
            messages: limits::USER_MESSAGES_PER_SECOND,
            bytes: limits::USER_BYTES_PER_SECOND,
            new_chats: limits::USER_NEW_CHATS_PER_SECOND,
            daily_bytes: 0,
            counted_rows: limits::COUNTED_ROWS_MAX,
            burst: limits::USER_BURST_SECONDS,
            strict: false,
        }
    }
}
