//! The settings and the stored state from which a Raft replica is created.
//!
//! The *application* is the slot or channel that owns the replica. A slot elects its leader. A channel
//! *inherits* the leader of its slot. An *epoch* is Raft's term, and `hw` (high watermark) is the commit index.

use super::config::{Config, Replica};
use super::group::Mode;
use super::log::Log;
use super::message::{Entry, Snapshot};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_base::ids::{Epoch, Incarnation};

/// The timeouts and intervals of a group (cluster-and-raft 4.27).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Minimum time without contact from a leader before a follower campaigns (`T_min` in the spec). A leader also
    /// considers its quorum lost after this time without contact.
    ///
    /// A follower may campaign earlier if it knows that the leader is gone, or during a leadership transfer.
    pub election_timeout: Duration,
    /// Time between two periodic heartbeats. The leader of a channel sends none.
    pub heartbeat_interval: Duration,
    /// Initial delay before an unanswered request is resent. The delay doubles with each retry, up to `retry_max`.
    pub retry: Duration,
    /// Maximum delay between two retries.
    pub retry_max: Duration,
    /// Delay before the leader of a slot sends a separate message to announce a new commit index. If the leader sends
    /// new entries during this time, that message carries the index instead.
    pub hw_update_delay: Duration,
    /// Time without an append after which the leader of a channel announces its commit index. The followers of a
    /// channel apply nothing, so they need the index only to limit the redelivery after a failover.
    ///
    /// If the last append was the only one within `quiesce_after`, the leader quiesces the group instead.
    pub channel_idle_delay: Duration,
    /// Idle time after which the leader of a channel quiesces the group, that is, stops its timers and messages.
    pub quiesce_after: Duration,
}

impl Timing {
    /// Returns the maximum delay before entries are resent.
    ///
    /// The delay is capped so that a follower that becomes reachable again catches up within about `election_timeout`.
    #[must_use]
    pub fn resend_backoff_max(&self) -> Duration {
        self.election_timeout.min(self.retry_max)
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            election_timeout: Duration::from_secs(1),
            heartbeat_interval: Duration::from_millis(100),
            retry: Duration::from_millis(200),
            retry_max: Duration::from_secs(2),
            hw_update_delay: Duration::from_millis(50),
            channel_idle_delay: Duration::from_millis(500),
            quiesce_after: Duration::from_secs(10),
        }
    }
}

/// The resource limits of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Maximum total size in bytes of the entries in one response to a follower. An entry above this limit is sent on
    /// its own.
    pub fetch_bytes: usize,
    /// Total size in bytes of the uncommitted entries at which the leader starts to reject proposals with `Busy`.
    pub uncommitted_bytes: usize,
    /// Maximum total size in bytes of the entries that the leader keeps in memory for its followers. Only committed
    /// entries are evicted, so uncommitted entries can exceed the limit.
    pub tail_bytes: usize,
    /// Total size in bytes of received but unsynced entries above which a follower stops accepting more.
    pub unsynced_bytes: usize,
    /// Maximum number of pending reads. Further reads are rejected with `Busy`.
    pub pending_reads: usize,
    /// Maximum number of entries by which a learner may lag behind the leader and still be promoted to voter.
    pub catch_up_entries: u64,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            fetch_bytes: 1 << 20,
            uncommitted_bytes: 64 << 20,
            tail_bytes: 4 << 20,
            unsynced_bytes: 16 << 20,
            pending_reads: 1024,
            catch_up_entries: 64,
        }
    }
}

/// The settings of a replica, which are fixed for its lifetime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// The identity of this replica.
    pub me: Replica,
    /// The number of process starts on this data directory. It must increase with every restart.
    pub incarnation: Incarnation,
    /// Whether the leader is elected or inherited.
    pub mode: Mode,
    /// The timeouts and intervals.
    pub timing: Timing,
    /// The limits on memory use and queue lengths.
    pub bounds: Bounds,
    /// Whether this replica is the preferred leader. The random part of its election timeout is halved, so it tends to
    /// campaign first.
    pub preferred: bool,
    /// Random seed for election jitter and for the tokens that authorize leadership transfers.
    pub seed: u64,
}

/// The state that the application loads from disk to create a replica.
#[derive(Clone, Debug)]
pub struct StoredState {
    /// The last epoch that was persisted. For a channel, the epoch of the end of the log.
    pub epoch: Epoch,
    /// The candidate that the replica voted for in `epoch`, if any.
    pub voted_for: Option<Replica>,
    /// The start and end positions of the stored log, and its epoch markers (the positions at which epochs start).
    pub log: Log,
    /// An index that is known to be committed. It may be lower than the true commit index. It must not exceed the last
    /// log index, unless `corrupt` is set.
    pub hw: u64,
    /// Index up to which the committed entries are known to have been distributed, that is, pushed to their recipients.
    pub distributed: u64,
    /// The last entries of the log, in order and without gaps. May be empty.
    ///
    /// If the application stores extra rows for each entry, such as index rows, `tail` must include all entries above
    /// `hw`. These entries may be truncated later, and the application then needs their content to find and delete the
    /// extra rows.
    pub tail: Vec<Entry>,
    /// The membership configurations, each with its log index, in ascending order. The first must be at or before the
    /// base of the log (the last entry that compaction removed). A channel replaces it in its first step.
    pub configs: Vec<(u64, Arc<Config>)>,
    /// The snapshot that covers the compacted prefix of the log, if any.
    pub snapshot: Option<Arc<Snapshot>>,
    /// Whether acknowledged entries may have been lost. `log` then describes the remaining entries.
    ///
    /// The application must store this flag until the replica reports the role [`super::group::Role::Follower`].
    pub corrupt: bool,
}

impl StoredState {
    /// Returns the state to store for a slot's replica that is created after the cluster's bootstrap (cluster-and-raft
    /// 4.18, R5).
    ///
    /// The store may have held a replica of this slot before, and other replicas may still count on its votes and
    /// acknowledgments. `deleted_epoch` is the last epoch of that replica, or 0 if there was none. The new replica
    /// follows no leader of an earlier epoch, and grants no vote until it has caught up. `initial_config` is the
    /// slot's configuration at index 0.
    #[must_use]
    pub fn for_new_replica(deleted_epoch: Epoch, initial_config: Arc<Config>) -> Self {
        Self {
            epoch: deleted_epoch,
            voted_for: None,
            log: Log::default(),
            hw: 0,
            distributed: 0,
            tail: Vec::new(),
            configs: alloc::vec![(0, initial_config)],
            snapshot: None,
            corrupt: true,
        }
    }
}
