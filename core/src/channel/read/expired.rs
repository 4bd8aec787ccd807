//! Remembers the long runs of expired messages that reads have skipped to find a channel's newest message.
//!
//! Such messages stay in the log until the next retention pass. Without this cache, their sender would make every
//! conversation list of every member read all of them again.

use crate::channel::limits;
use crate::channel::log::SeqRange;
use crate::clock::{AgeClock, Expiry};
use crate::ids::ChannelKey;
use crate::map::BTreeMap;
use crate::store::retention::SeqSet;
use core::iter::once;
use core::ops::Range;

/// The expired messages and the next expiry that one read has found.
#[derive(Clone, Debug)]
pub(super) struct ExpiryScan {
    /// The first expiry among the unexpired messages that the read has examined.
    pub next: Expiry,
    /// The seqs of messages that are expired or deleted.
    pub gone: SeqSet,
    /// The newest seqs of the log, if the read has found them to be expired or deleted.
    pub tail: Range<u64>,
    /// Whether the read has skipped messages without loading them.
    pub has_skipped: bool,
}

impl ExpiryScan {
    pub fn new() -> Self {
        Self { next: Expiry::NEVER, gone: SeqSet::default(), tail: 0..0, has_skipped: false }
    }

    /// Removes the seqs that are known to be gone from the start of the descending range `unscanned`.
    pub fn skip_gone(&mut self, unscanned: &mut SeqRange) {
        if let (true, run) = self.gone.run_at(unscanned.hi) {
            self.has_skipped |= unscanned.take(unscanned.hi + 1 - run.start).len() > 0;
        }
    }

    /// Returns all seqs that are known to be gone.
    pub fn all_gone(&self) -> SeqSet {
        self.gone.union(&once(self.tail.clone()).collect())
    }
}

#[derive(Clone, Debug)]
struct ExpiredLog {
    generation: u64,
    gone: SeqSet,
    /// The clock at which the messages had expired.
    clock: AgeClock,
}

/// The newest runs of expired messages in a shard's channels.
#[derive(Clone, Debug, Default)]
pub(super) struct ExpiredRuns(BTreeMap<ChannelKey, ExpiredLog>);

impl ExpiredRuns {
    /// Returns seqs of the log `generation` of `channel` that are expired or deleted at `clock`.
    pub fn get(&self, clock: AgeClock, channel: &ChannelKey, generation: u64) -> SeqSet {
        let log = self.0.get(channel).filter(|log| log.generation == generation && clock.follows(log.clock));
        log.map(|log| log.gone.clone()).unwrap_or_default()
    }

    /// Stores the findings of a read that ends at `clock`, unless it has skipped only a few messages.
    pub fn insert(&mut self, clock: AgeClock, channel: &ChannelKey, generation: u64, scan: &ExpiryScan) {
        if scan.tail.end.saturating_sub(scan.tail.start) < limits::EXPIRED_RUN_MIN {
            return;
        }
        if self.0.len() >= limits::EXPIRED_LOGS_MAX && !self.0.contains_key(channel) {
            self.0.clear();
        }
        let mut gone = scan.all_gone();
        gone.keep_newest_runs(limits::EXPIRED_RUNS_MAX, u64::MAX);
        let key = ChannelKey { id: channel.id.detached(), kind: channel.kind };
        self.0.insert(key, ExpiredLog { generation, gone, clock });
    }
}
