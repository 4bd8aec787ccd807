//! What is under way in a shard. Each of these is, or is part of, a sum that decides what else is taken: one that does not come back to
//! nothing makes the shard refuse more and more.

use super::ShardView;
use alloc::vec::Vec;

/// Amounts by name.
pub type Amounts = Vec<(&'static str, usize)>;

impl ShardView<'_> {
    /// What is under way or waits, as far as there is any. A shard that nobody wants anything of comes to rest: then there is none.
    /// Looks at everything: not for every turn.
    #[must_use]
    pub fn under_way(&self) -> Amounts {
        let s = self.shard;
        let mut all = Amounts::new();
        all.extend(s.ctx.under_way());
        all.extend(s.ctx.forwards_under_way());
        all.extend(s.ctx.asks.under_way());
        all.extend(s.ctx.desk.under_way());
        all.extend(s.conns.under_way());
        all.extend(s.users.under_way());
        all.extend(s.channels.under_way());
        all.extend(s.cluster_pusher.under_way());
        all.extend(s.slots.under_way());
        all.extend(s.feeds.under_way());
        all.extend([
            ("questions to checkers", s.checks.under_way()),
            ("deliveries in push queues", s.pusher.len()),
            ("pushes that a slot has not accepted", s.channels.pending_pushes()),
            ("bytes of pushes without a channel that have not left", s.ctx.debtors.unpushed_bytes),
            ("slots that are given away", s.transfers.under_way()),
            ("reads of the cluster's state", s.cluster.as_ref().map_or(0, |cluster| cluster.under_way())),
            ("calls", s.calls.len()),
            ("changes of lists that owe rows", s.outbox.len()),
            ("room for them that is taken", s.outbox.open()),
            ("lists that go", s.sweep.len()),
            ("questions about people's lists", s.pairs.len()),
            ("machines that wait for a lease", s.ctx.lease_waiters()),
            ("changes that others have to forget", s.grants.under_way()),
        ]);
        all.retain(|(_, amount)| *amount > 0);
        all
    }
}
