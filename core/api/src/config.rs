//! What a shard is told when it is made: what the operator chose, and what the shell knows of the data directory.

mod hooks;

pub use hooks::{ChannelTypes, FeedConfig, HookConfig, Interceptor};

use alloc::vec::Vec;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Incarnation, NodeId, ShardId, SlotId, StoreId, channel, shard_of};
use wukong_base::limits;
#[cfg(feature = "mutants")]
use wukong_base::mutants::Mutant;
use wukong_base::page_sizes::PageSizes;
use wukong_proto::Text;
use wukong_raft::config::Replica;
use wukong_store::cluster::ClusterState;

/// What the operator chose. Equal on all shards of a node but for `shard`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardConfig {
    pub node: NodeId,
    pub shard: ShardId,
    pub shards: u8,
    pub slots: u16,
    /// Require a token that `/user/token` stored (semantics 3.2 step 2).
    pub token_auth: bool,
    /// Token of the manager uid; without one nobody is the manager.
    #[serde(skip)]
    pub manager_token: Option<Text>,
    /// The uid that logs in with the manager token.
    pub manager_uid: Text,
    /// A person's allow list is asked (`whitelistOffOfPerson: false`).
    pub person_whitelist: bool,
    /// What one address may do at this shard.
    pub address_limits: AddressLimits,
    /// What one user may cost.
    pub user_limits: UserLimits,
    /// Bytes waiting to be written to all connections of this shard: beyond it the one with most is closed (`limits::OUTPUT_BUFFER_TOTAL_MAX`).
    pub output_buffer_max: usize,
    /// Payload bytes of RECVs without RECVACK, counted for each connection (`limits::UNACKED_TOTAL_BYTES_MAX`).
    pub unacked_max: usize,
    /// Clean rows each slot keeps in memory; results do not depend on it (decisions A4).
    pub overlay_rows_max: usize,
    /// Channels in memory (`limits::CHANNELS_MAX`).
    pub channels_max: usize,
    /// Memory of recent message keys; results do not depend on it.
    pub dedup_bytes_max: usize,
    /// The nodes of the cluster with their stores, this one among them. Empty: this process alone.
    pub replicas: Vec<Replica>,
    /// Names the cluster: frames of another one are dropped.
    pub cluster: u128,
    /// What this node expects in the cluster's slot. None: there is no such slot.
    pub state: Option<ClusterState>,
    /// Work mail in flight to one shard, at least `limits::CONNS_PER_UID`; results do not depend on it.
    pub shard_msg_credit: usize,
    /// Bytes of mail in one frame (`limits::SHARD_LINK_FRAGMENT_BYTES`); results do not depend on it.
    pub fragment_bytes_max: usize,
    /// For the simulator: one in so many near mails is encoded and decoded; 0: none. Results do not depend on it.
    pub shard_msg_encode_every: u32,
    /// For the simulator: each far mail is noted when it leaves and when it arrives.
    pub trace_shard_msgs: bool,
    /// Entries a slot keeps in its log behind the applied one.
    pub slot_log_suffix: u64,
    /// Entries it keeps for members that lack them, beyond those.
    pub slot_log_max: u64,
    /// Bytes of data waiting for a peer from which on it gets no more; results do not depend on it.
    pub link_pause_bytes: usize,
    /// When settled channels are compared with those of other members (`limits::ANTI_ENTROPY_INTERVAL`).
    pub anti_entropy_interval: Duration,
    /// The same after something is new (`limits::AUDIT_SOON`).
    pub anti_entropy_delay: Duration,
    /// Timeouts that tests may shorten.
    pub timeouts: ShardTimeouts,
    /// For so long at least the rows of a deleted message stay, so that a resend finds it. None: they stay for good.
    pub prune_delay: Option<Duration>,
    /// Bytes waiting to be written from which on a connection is lagging, and beyond which it is closed (`limits::OUTBOUND_LAGGING_BYTES`,
    /// `limits::OUTBOUND_BYTES_MAX`).
    pub outbound_lagging: usize,
    pub outbound_max: usize,
    /// Messages that a connection may miss whose client does not read (`limits::MISSED_MAX`).
    pub missed_max: usize,
    /// Conversations of one answer (`limits::CONVERSATIONS_MAX`).
    pub conversations_max: u32,
    /// How much is done at once where more may follow; results do not depend on it.
    pub page_sizes: PageSizes,
    /// Who is told and asked, until `Input::Hooks` says otherwise.
    pub hooks: HookConfig,
    /// Changes the seeds of hash tables and nothing else; results do not depend on it.
    #[serde(skip)]
    pub hash_salt: u64,
    /// The planted bug of this run.
    #[cfg(feature = "mutants")]
    #[serde(skip)]
    pub mutant: Option<Mutant>,
}

impl Default for ShardConfig {
    fn default() -> Self {
        Self {
            node: NodeId(1001),
            shard: ShardId(0),
            shards: 1,
            slots: 64,
            token_auth: false,
            manager_token: None,
            manager_uid: Text::from(channel::MANAGER_UID),
            person_whitelist: false,
            address_limits: AddressLimits::default(),
            user_limits: UserLimits::default(),
            output_buffer_max: limits::OUTPUT_BUFFER_TOTAL_MAX,
            unacked_max: limits::UNACKED_TOTAL_BYTES_MAX,
            overlay_rows_max: limits::OVERLAY_ROWS_MAX,
            channels_max: limits::CHANNELS_MAX,
            dedup_bytes_max: limits::DEDUP_BYTES_MAX,
            replicas: Vec::new(),
            cluster: 0,
            state: None,
            shard_msg_credit: limits::SHARD_MSG_CREDIT,
            fragment_bytes_max: limits::SHARD_LINK_FRAGMENT_BYTES,
            shard_msg_encode_every: 0,
            trace_shard_msgs: false,
            slot_log_suffix: limits::SLOT_LOG_SUFFIX,
            slot_log_max: limits::SLOT_LOG_MAX,
            link_pause_bytes: limits::LINK_DATA_PAUSE_BYTES,
            anti_entropy_interval: limits::ANTI_ENTROPY_INTERVAL,
            anti_entropy_delay: limits::ANTI_ENTROPY_INITIAL_DELAY,
            timeouts: ShardTimeouts::default(),
            prune_delay: None,
            outbound_lagging: limits::OUTBOUND_LAGGING_BYTES,
            outbound_max: limits::OUTBOUND_BYTES_MAX,
            missed_max: limits::MISSED_MESSAGES_MAX,
            conversations_max: limits::CONVERSATIONS_MAX,
            page_sizes: PageSizes::default(),
            hooks: HookConfig::default(),
            hash_salt: 0,
            #[cfg(feature = "mutants")]
            mutant: None,
        }
    }
}

impl ShardConfig {
    /// Whether this shard has a replica of the slot.
    #[must_use]
    pub fn hosts(&self, slot: SlotId) -> bool {
        let on_all_nodes = self.is_standalone() || self.cluster_slot() == Some(slot);
        shard_of(slot, self.shards) == self.shard && (on_all_nodes || self.ring(slot).any(|r| r.node == self.node))
    }

    /// The slot of the cluster's state. It comes after the `slots` that keys hash to, and has no route, user or channel.
    #[must_use]
    pub fn cluster_slot(&self) -> Option<SlotId> {
        self.state.as_ref().map(|_| SlotId(self.slots))
    }

    /// Who has a replica of a slot and no vote.
    #[must_use]
    pub fn learners(&self, slot: SlotId) -> Vec<Replica> {
        let is_learner = |r: &Replica| self.cluster_slot() == Some(slot) && !self.ring(slot).any(|voter| voter == *r);
        self.replicas.iter().copied().filter(is_learner).collect()
    }

    /// Nobody else may lead its slots: what this process has not applied yet, nobody has.
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        self.replicas.len() <= 1
    }

    /// Who votes in a slot and in its channels, by id. `store` is that of this node.
    #[must_use]
    pub fn voters(&self, slot: SlotId, store: StoreId) -> Vec<Replica> {
        if self.replicas.is_empty() {
            return alloc::vec![Replica { node: self.node, store }];
        }
        let mut voters: Vec<Replica> = self.ring(slot).collect();
        voters.sort_unstable_by_key(|r| r.node);
        voters
    }

    /// Who leads the slot when all is well. None: there is no cluster.
    #[must_use]
    pub fn preferred_leader(&self, slot: SlotId) -> Option<Replica> {
        self.ring(slot).next()
    }

    /// Slot s lies on nodes s, s + 1 and s + 2, counted by id and modulo their number. In the cluster's slot the first 1, 3 or 5 vote.
    fn ring(&self, slot: SlotId) -> impl Iterator<Item = Replica> {
        let mut nodes = self.replicas.clone();
        nodes.sort_unstable_by_key(|r| r.node);
        if self.cluster_slot() == Some(slot) {
            let voter_count = nodes.len().saturating_sub(1) | 1;
            return nodes.into_iter().take(voter_count.min(limits::CLUSTER_VOTERS_MAX));
        }
        nodes.rotate_left(usize::from(slot.0) % self.replicas.len().max(1));
        nodes.into_iter().take(limits::REPLICAS)
    }
}

/// The timeouts of a shard that tests may shorten. Other limits rely on the defaults as upper bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardTimeouts {
    /// The time from a rejected login until the server closes the connection.
    pub refused_close: Duration,
    /// The time from a kick until the server closes the connection.
    pub kick_close: Duration,
    /// The time from a new master token until the server closes the connections of that device type.
    pub token_kick_close: Duration,
    /// The time after which a SEND without an outcome fails with SystemError. It must be equal on all nodes.
    pub send: Duration,
    /// The time for which a slot's preferred leader must be eligible before leadership is transferred to it.
    pub rebalance: Duration,
}

impl Default for ShardTimeouts {
    fn default() -> Self {
        Self {
            refused_close: limits::REFUSED_CLOSE_DELAY,
            kick_close: limits::KICK_CLOSE_DELAY,
            token_kick_close: limits::TOKEN_KICK_CLOSE_DELAY,
            send: limits::SEND_TIMEOUT,
            rebalance: limits::BALANCE_DELAY,
        }
    }
}

/// What the shell knows of the data directory. Everything else is read by the shard itself, with `Load`s.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct BootInfo {
    pub store: StoreId,
    /// Raised and synced by the shell before the shard is made (cluster-and-raft P8).
    pub incarnation: Incarnation,
}

/// Why `poll_timeout` names an instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TimerKind {
    /// The run queue is not empty.
    Run,
    Conn,
    Retry,
    Channel,
    Slot,
    /// Frames that wait for credit, or credit that is owed.
    Link,
    Call,
    Shutdown,
}

/// What the operator may change while a shard runs. [`ShardConfig`] has the first values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLimits {
    /// See [`ShardConfig::address_limits`].
    pub address: AddressLimits,
    /// See [`ShardConfig::user_limits`].
    pub user: UserLimits,
    /// See [`ShardConfig::output_buffer_max`].
    pub output_buffer_max: usize,
}

/// Limits for one IPv4 address, or one /64 of IPv6, at one shard. 0: no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressLimits {
    /// Connections that it may open per second, in the long run.
    pub connects_per_second: u32,
    /// Connections that it may open at once after a pause.
    pub connect_burst: u32,
    /// Connections of it that have not logged in. Beyond it the one that has waited longest goes.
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
    /// The part of one of `shards` shards: connections spread over all of them.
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

/// Rates of one user, all their connections together, in the long run. 0: no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserLimits {
    /// Messages a second.
    pub messages: u32,
    /// Bytes of their payloads a second.
    pub bytes: u64,
    /// Channels a second to which they write the first message.
    pub new_chats: u32,
    /// So many seconds' worth of each may be used at once after a pause.
    pub burst: u32,
}

impl Default for UserLimits {
    fn default() -> Self {
        Self {
            messages: limits::USER_MESSAGES_PER_SECOND,
            bytes: limits::USER_BYTES_PER_SECOND,
            new_chats: limits::USER_NEW_CHATS_PER_SECOND,
            burst: limits::USER_BURST_SECONDS,
        }
    }
}
