//! What a replica begins with: its settings, and what is on its disk.

use super::config::{Config, Replica};
use super::group::Mode;
use super::log::Log;
use super::message::{Entry, Snapshot};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_base::ids::{Epoch, Incarnation};
use wukong_base::mutants::RaftMutant;

/// Times of a group (4.27).
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Shortest time without a leader before an election; the window of every quorum check.
    pub election_timeout: Duration,
    pub heartbeat_interval: Duration,
    /// First repetition of an unanswered request; doubles up to `retry_max`.
    pub retry: Duration,
    pub retry_max: Duration,
    /// How long news of the commit index may wait for company.
    pub hw_update_delay: Duration,
    /// An assigned leader that is idle this long settles.
    pub quiesce_after: Duration,
}

impl Timing {
    /// The longest wait before entries are sent again: a follower that is reachable again has everything within about `election_timeout`.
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

/// Bounds of a group, in bytes unless said otherwise. Beyond them proposals are refused as Busy, or fetching pauses.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// One answer to a fetch; one entry always fits.
    pub fetch_bytes: usize,
    /// Entries not committed yet.
    pub uncommitted_bytes: usize,
    /// Committed entries kept in memory for followers.
    pub tail_bytes: usize,
    /// What a follower received and has not synced.
    pub unsynced_bytes: usize,
    /// Reads waiting for their quorum, a count.
    pub pending_reads: usize,
    /// How many entries a learner may be behind when it is promoted.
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

/// What a replica is told at its start and keeps.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    pub me: Replica,
    pub incarnation: Incarnation,
    pub mode: Mode,
    pub timing: Timing,
    pub bounds: Bounds,
    /// Whether leases are granted and honoured.
    pub lease: bool,
    /// Draws from the lower half of the election jitter.
    pub preferred: bool,
    /// For election jitter and transfer tokens.
    pub seed: u64,
    pub mutant: Option<RaftMutant>,
}

impl GroupConfig {
    /// Whether this bug is planted: see [`wukong_base::mutants`].
    #[inline]
    pub(super) fn has_mutant(&self, m: RaftMutant) -> bool {
        cfg!(feature = "mutants") && self.mutant == Some(m)
    }

    /// What is right, unless this bug is planted: see [`wukong_base::mutants`].
    #[inline]
    pub(super) fn mutate<T>(&self, m: RaftMutant, correct: T, mutated: T) -> T {
        if self.has_mutant(m) { mutated } else { correct }
    }
}

/// What a replica finds on its disk.
#[derive(Clone, Debug)]
pub struct StoredState {
    /// Durable promise and vote.
    pub epoch: Epoch,
    pub voted_for: Option<Replica>,
    pub log: Log,
    /// A position known to be committed: a hint, at most the end.
    pub hw: u64,
    /// Committed entries up to here have been handed on, as far as is known.
    pub distributed: u64,
    /// Entries at the end of the log, as far as the owner has read them. An owner whose rows are derived from entries reads
    /// everything above `hw`, so that it can take them back.
    pub tail: Vec<Entry>,
    /// Configs that the log holds, ascending by index, the first at or before the log's base.
    pub configs: Vec<(u64, Arc<Config>)>,
    /// The snapshot below the log's base, if there is one.
    pub snapshot: Option<Arc<Snapshot>>,
    /// What was acknowledged is not all there: the log is what is left of it.
    pub corrupt: bool,
}
