//! The settings and the stored state from which a replica is created.

use super::config::{Config, Replica};
use super::group::Mode;
use super::log::Log;
use super::message::{Entry, Snapshot};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_base::ids::{Epoch, Incarnation};
use wukong_base::mutants::RaftMutant;

/// The timeouts and intervals of a group (cluster-and-raft 4.27).
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Minimum time without contact from a leader before a follower campaigns (`T_min` in the spec). Also the window of
    /// every quorum check.
    pub election_timeout: Duration,
    /// Time between two heartbeats. An assigned leader sends heartbeats only while reads are pending.
    pub heartbeat_interval: Duration,
    /// Initial delay before a request without a response is resent. The delay doubles up to `retry_max`.
    pub retry: Duration,
    /// Maximum delay between two retries.
    pub retry_max: Duration,
    /// How long the leader waits for new entries to carry a new commit index before it sends the index in a separate
    /// message.
    pub hw_update_delay: Duration,
    /// Idle time after which an assigned leader quiesces the group.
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
            quiesce_after: Duration::from_secs(10),
        }
    }
}

/// The resource limits of a group.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Maximum bytes of entries in one response to a fetch. A larger entry is sent on its own.
    pub fetch_bytes: usize,
    /// Bytes of uncommitted entries at which the leader rejects proposals with `Busy`.
    pub uncommitted_bytes: usize,
    /// Bytes of in-memory entries above which the leader evicts the committed entries that it caches for followers.
    pub tail_bytes: usize,
    /// Bytes of received but unsynced entries above which a follower stops accepting items.
    pub unsynced_bytes: usize,
    /// Maximum number of pending reads. Further reads are rejected with `Busy`.
    pub pending_reads: usize,
    /// Maximum number of entries by which a learner may lag when it is promoted.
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
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The identity of this replica.
    pub me: Replica,
    /// The incarnation of this process, which must increase with every restart.
    pub incarnation: Incarnation,
    /// Whether the leader is elected or assigned.
    pub mode: Mode,
    /// The timeouts and intervals.
    pub timing: Timing,
    /// The limits on memory use and queue lengths.
    pub bounds: Bounds,
    /// Whether lease reads are enabled. Enabling them disables elections before the election timeout when a link goes
    /// down.
    pub lease: bool,
    /// Whether this replica is the preferred leader. It uses only the lower half of the election timeout's jitter, so
    /// it tends to campaign first.
    pub preferred: bool,
    /// Random seed for election jitter and transfer tokens.
    pub seed: u64,
    /// The deliberate bug to enable for a test, if any. Ignored unless the `mutants` feature is enabled.
    pub mutant: Option<RaftMutant>,
}

impl GroupConfig {
    /// Returns `true` if mutant `m` is enabled. See [`wukong_base::mutants`].
    #[inline]
    pub(super) fn has_mutant(&self, m: RaftMutant) -> bool {
        cfg!(feature = "mutants") && self.mutant == Some(m)
    }

    /// Returns `mutated` if mutant `m` is enabled, and `correct` otherwise. See [`wukong_base::mutants`].
    #[inline]
    pub(super) fn mutate<T>(&self, m: RaftMutant, correct: T, mutated: T) -> T {
        if self.has_mutant(m) { mutated } else { correct }
    }
}

/// The state that the application loads from disk to create a replica.
#[derive(Clone, Debug)]
pub struct StoredState {
    /// The epoch from the last durable hard state.
    pub epoch: Epoch,
    /// The candidate that the replica voted for in `epoch`, if any.
    pub voted_for: Option<Replica>,
    /// The bounds and epoch markers of the stored log.
    pub log: Log,
    /// An index that is known to be committed. It may be lower than the true commit index, and must not exceed the last
    /// log index.
    pub hw: u64,
    /// Index up to which the committed entries are known to have been distributed.
    pub distributed: u64,
    /// The last entries of the log, in order and without gaps. May be empty.
    ///
    /// An application that derives rows from entries must load all entries above `hw`, so that it can remove those rows
    /// after a truncation.
    pub tail: Vec<Entry>,
    /// Pairs of log index and configuration, in ascending order. The first must be at or before the base of the log.
    pub configs: Vec<(u64, Arc<Config>)>,
    /// The snapshot that covers the compacted prefix of the log, if any.
    pub snapshot: Option<Arc<Snapshot>>,
    /// Whether acknowledged entries were lost. `log` then describes the remaining entries.
    pub corrupt: bool,
}
