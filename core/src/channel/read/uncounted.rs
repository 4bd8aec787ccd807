//! Finds the messages that are visible but never unread: silent and recalled ones (semantics 6.3.3).

use crate::channel::log::{LogId, SeqRange, update_scan};
use crate::ctx::Ctx;
use crate::store::Query;
use crate::store::limits::UNCOUNTED_RUNS_MAX;
use crate::store::retention::{Deletions, SeqSet};
use crate::store::rows::ChannelHead;

/// The newest runs of a log's silent and recalled messages. Older ones are *unlisted*, and only their rows show them.
#[derive(Clone, Debug)]
pub(super) struct UncountedSeqs {
    pub listed: SeqSet,
    /// No silent message above this seq is unlisted.
    silent_to: u64,
    /// No recalled message above this seq is unlisted.
    recalled_to: u64,
    generation: u64,
}

impl UncountedSeqs {
    /// Collects the runs of a log that is committed up to `last_seq`.
    pub fn new(ctx: &Ctx, head: &ChannelHead, last_seq: u64, deletions: Option<&Deletions>) -> Self {
        let runs_max = UNCOUNTED_RUNS_MAX.min(ctx.config.page_sizes.uncounted_runs as usize);
        // A replica has further old runs if its commit index has lagged. All replicas must give the same unread count.
        let mut listed = head.silent.clone();
        listed.keep_newest_runs(runs_max, last_seq);
        let silent_to = if listed.runs().len() < runs_max { 0 } else { listed.first_inside(1) - 1 };
        let mut recalled_to = 0;
        if let Some(deletions) = deletions {
            let mut recalled = deletions.recalled.clone();
            recalled_to = recalled.keep_newest_runs(runs_max, u64::MAX).max(deletions.unlisted_recalls_to);
            listed = listed.union(&recalled);
        }
        Self { listed, silent_to, recalled_to, generation: head.generation }
    }

    /// Returns the highest seq that may be unlisted, or 0.
    pub fn unlisted_to(&self) -> u64 {
        self.silent_to.max(self.recalled_to)
    }

    pub const fn has_unlisted_recalls(&self) -> bool {
        self.recalled_to > 0
    }

    /// Returns the query for the first page of the updates of `seqs`, or `None` if all their recalls are listed.
    pub fn recalls_query(&self, ctx: &Ctx, log: LogId, seqs: SeqRange) -> Option<Query> {
        let sizes = &ctx.config.page_sizes;
        let seqs = SeqRange { hi: seqs.hi.min(self.recalled_to), ..seqs };
        (seqs.len() > 0).then(|| update_scan((log.slot, self.generation), seqs, sizes.log, sizes.scan_bytes as usize))
    }
}
