//! Quiet reads (cluster-and-raft 4.19): in a cluster, too, reading a settled channel wakes nobody, elects nobody and writes nothing. The
//! slot is confirmed first, so its record of the channel is not older than the read. Then the rows of this node are the whole log
//!
//! - if the record names this very process as the leader: nobody else has committed anything, and a load sees all of its writes; or
//! - if a majority of the voters is settled at the same end: whatever was committed is on one of them, which would be dirty or longer.
//!
//! Otherwise the channel is activated, and its group confirms the read.

use super::read::{answer, empty};
use super::{Channels, Phase, head};
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, ShardAddr, SlotId, channel, shard_of};
use crate::limits;
use crate::mail::{Answer, Question, ReadJob, SettledEnd};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::raft::config::{Config, Replica};
use crate::slot::{Slots, Waiter};
use crate::store::rows::{Assignment, ChannelHead, Format};
use crate::store::{Family, Found, Query, keys};
use crate::tables::Outcome;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// A read that waits for the head rows of other voters.
#[derive(Clone, Debug)]
struct Comparison {
    job: Box<ReadJob>,
    head: ChannelHead,
    has_deletions: bool,
    members: Config,
    /// Settled at the same end; this replica is the first.
    equal: Vec<Replica>,
    missing: Vec<(ShardAddr, Replica)>,
    until: Instant,
}

/// Reads by their tickets, and what other nodes ask for theirs.
#[derive(Clone, Debug)]
pub(super) struct Quiet {
    confirming: BTreeMap<u64, Box<ReadJob>>,
    /// Later tickets are given up later.
    comparing: BTreeMap<u64, Comparison>,
    /// What each shard is asked at the end of the turn.
    gathered: BTreeMap<ShardAddr, Vec<(u64, ChannelKey)>>,
    /// Questions whose rows are being read: who asks, with its tickets.
    serving: BTreeMap<u64, (ShardAddr, Vec<u64>)>,
    next: u64,
    timer_at: Instant,
}

impl Default for Quiet {
    fn default() -> Self {
        let (confirming, comparing, gathered, serving) = Default::default();
        Self { confirming, comparing, gathered, serving, next: 0, timer_at: Instant::NEVER }
    }
}

impl Quiet {
    pub fn len(&self) -> usize {
        self.confirming.len() + self.comparing.len() + self.gathered.len() + self.serving.len()
    }

    pub fn note_deletions(&mut self, key: &ChannelKey) {
        self.comparing.values_mut().for_each(|c| c.has_deletions |= c.job.channel == *key);
    }

    const fn ticket(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// One mail to each shard for all channels of the turn.
    pub fn flush(&mut self, ctx: &mut Ctx) {
        while let Some((to, all)) = self.gathered.pop_first() {
            for channels in all.chunks(limits::HEADS_MAX) {
                ctx.counters.heads_asked += 1;
                ctx.ask_shard(to, Question::Heads { back: ctx.me(), channels: channels.to_vec() });
            }
        }
    }

    fn arm(&mut self, ctx: &mut Ctx) {
        let at = self.comparing.first_key_value().map_or(Instant::NEVER, |(_, first)| first.until);
        ctx.arm(Timer::Heads, &mut self.timer_at, at);
    }
}

/// The head row of a load that begins with it and with the dirty row, if it is exact.
fn settled(found: &[Found]) -> Option<ChannelHead> {
    let [Found::Point(Some(head)), Found::Point(None), ..] = found else { return None };
    ChannelHead::decode(head).ok()
}

/// Epochs do not count: all entries of a settled log are committed, so two of one length have the same ones.
const fn end_of(head: &ChannelHead) -> SettledEnd {
    SettledEnd { generation: head.generation, last: head.end.index }
}

/// The shard that has the slot at another voter, if mail reaches it.
pub(super) fn shard_at(ctx: &Ctx, voter: Replica, slot: SlotId) -> Option<ShardAddr> {
    let peer = ctx.peer(voter.node).filter(|peer| peer.store == voter.store)?;
    Some(ctx.linked(voter.node)?.beside(shard_of(slot, peer.shards)))
}

impl Channels {
    /// A read at a node that is not alone.
    pub(super) fn read_in_cluster(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<ReadJob>) {
        let channel = self.by_key.get(&job.channel).map(|index| &self.slab[*index as usize]);
        if channel.is_some_and(|c| c.head.is_dirty() || c.phase == Phase::Stopped) {
            return self.read_by_group(ctx, slots, *job);
        }
        let (ticket, slot) = (self.reads.quiet.ticket(), ctx.home(&job.channel.id).slot);
        self.reads.quiet.confirming.insert(ticket, job);
        slots.confirm(ctx, slot, Waiter::Read { ticket });
    }

    /// The slot of a read is confirmed, or not.
    pub fn on_read_confirmed(&mut self, ctx: &mut Ctx, slots: &mut Slots, ticket: u64, outcome: &Outcome) {
        let Some(job) = self.reads.quiet.confirming.remove(&ticket) else { return };
        match outcome {
            Outcome::Done => self.read_head(ctx, slots, job),
            _ => answer(ctx, &job, empty(Err(Refusal::Busy))),
        }
    }

    /// This node's head row and dirty row were read, and the slot's record.
    pub(super) fn on_own_head(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        job: Box<ReadJob>,
        found: &[Found],
        record: Option<&Bytes>,
    ) {
        let mut record = match record.map(Assignment::decode) {
            Some(Ok(record)) if !record.deleted => record,
            Some(Err(_)) => return answer(ctx, &job, empty(Err(Refusal::Store(StoreFault::Corrupt)))),
            // Nothing is created by looking.
            _ => return answer(ctx, &job, empty(Ok(()))),
        };
        let Some(head) = settled(found).filter(|head| head.generation == record.generation) else {
            return self.read_by_group(ctx, slots, *job);
        };
        if ctx.mutant(Mutant::ColdReadAfterRestart) {
            record.leader = record.leader.map(|(replica, _)| (replica, ctx.incarnation));
        }
        if head::is_led_here(ctx, &head, &record) {
            return self.read_quietly(ctx, &head, record.has_deletions, job);
        }
        self.compare_heads(ctx, slots, job, head, record);
    }

    fn compare_heads(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        job: Box<ReadJob>,
        head: ChannelHead,
        of: Assignment,
    ) {
        let quiet = &mut self.reads.quiet;
        let (ticket, slot) = (quiet.ticket(), ctx.home(&job.channel.id).slot);
        let leaving = of.voters_out.iter().filter(|voter| !of.voters.contains(voter));
        let reached = |voter: &Replica| Some((shard_at(ctx, *voter, slot)?, *voter));
        let missing: Vec<_> = of.voters.iter().chain(leaving).filter_map(reached).collect();
        for (shard, _) in &missing {
            quiet.gathered.entry(*shard).or_default().push((ticket, job.channel.clone()));
        }
        let members = Config { voters: of.voters, voters_out: of.voters_out, ..Config::default() };
        let (equal, until) = (alloc::vec![ctx.replica()], ctx.now.mono + limits::HEADS_WAIT);
        self.conclude(
            ctx,
            slots,
            ticket,
            Comparison { job, head, has_deletions: of.has_deletions, members, equal, missing, until },
        );
    }

    /// Serves the read, leaves it to the group, or lets it wait for more answers.
    fn conclude(&mut self, ctx: &mut Ctx, slots: &mut Slots, ticket: u64, c: Comparison) {
        let proven = c.members.quorum(|voter| c.equal.contains(&voter));
        let proven = ctx.plant(Mutant::QuietReadOfMinority, proven, true);
        let may_be_equal = |voter| c.equal.contains(&voter) || c.missing.iter().any(|(_, asked)| *asked == voter);
        if proven {
            self.read_quietly(ctx, &c.head, c.has_deletions, c.job);
        } else if ctx.now.mono < c.until && c.members.quorum(may_be_equal) {
            self.reads.quiet.comparing.insert(ticket, c);
        } else {
            ctx.counters.reads_unproven += 1;
            self.read_by_group(ctx, slots, *c.job);
        }
        self.reads.quiet.arm(ctx);
    }

    fn read_quietly(&mut self, ctx: &mut Ctx, head: &ChannelHead, has_deletions: bool, job: Box<ReadJob>) {
        ctx.counters.reads_quiet += 1;
        let has_deletions = ctx.plant(Mutant::QuietReadShowsDeleted, has_deletions, false);
        self.read_log(ctx, head, head.end.index, has_deletions, job);
    }

    /// Another voter says where its logs end.
    pub fn on_heads(&mut self, ctx: &mut Ctx, slots: &mut Slots, by: ShardAddr, ends: Vec<(u64, Option<SettledEnd>)>) {
        for (ticket, end) in ends {
            let Some(mut c) = self.reads.quiet.comparing.remove(&ticket) else { continue };
            let asked = c.missing.iter().position(|(shard, _)| *shard == by).map(|at| c.missing.swap_remove(at).1);
            c.equal.extend(asked.filter(|_| end == Some(end_of(&c.head))));
            self.conclude(ctx, slots, ticket, c);
        }
    }

    /// This process will not answer.
    pub fn on_heads_lost(&mut self, ctx: &mut Ctx, slots: &mut Slots, process: ShardAddr) {
        for (ticket, mut c) in core::mem::take(&mut self.reads.quiet.comparing) {
            c.missing.retain(|(shard, _)| !shard.is_beside(process));
            self.conclude(ctx, slots, ticket, c);
        }
    }

    /// Voters that stand still are not waited for any longer.
    pub fn on_heads_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        self.reads.quiet.timer_at = Instant::NEVER;
        while let Some(first) = self.reads.quiet.comparing.first_entry().filter(|c| c.get().until <= ctx.now.mono) {
            let (ticket, c) = first.remove_entry();
            self.conclude(ctx, slots, ticket, c);
        }
        self.reads.quiet.arm(ctx);
    }

    /// The leader of a slot asks where logs end here. Rows tell, and no channel is loaded.
    pub fn on_heads_asked(&mut self, ctx: &mut Ctx, back: ShardAddr, channels: &[(u64, ChannelKey)]) {
        let quiet = &mut self.reads.quiet;
        let tickets = channels.iter().map(|(ticket, _)| *ticket).collect();
        let fit = (1..=limits::HEADS_MAX).contains(&channels.len())
            && channels.iter().all(|(_, key)| channel::origin(&key.id).len() <= limits::CHANNEL_ID_MAX);
        if !fit || quiet.serving.len() >= limits::HEADS_SERVED_MAX {
            return tell_ends(ctx, back, tickets, &[]);
        }
        let rows = channels.iter().flat_map(|(_, key)| {
            let slot = ctx.home(&key.id).slot;
            [keys::head(slot, key), keys::dirty(slot, key)]
        });
        let rows: Vec<Query> = rows.map(|key| Query::Get { family: Family::Raft, key }).collect();
        let load = quiet.ticket();
        quiet.serving.insert(load, (back, tickets));
        ctx.load(LoadWaiter::Heads(load), rows);
    }

    /// They were read; `None` = the store could not.
    pub fn on_head_rows(&mut self, ctx: &mut Ctx, load: u64, found: Option<Vec<Found>>) {
        if let Some((back, tickets)) = self.reads.quiet.serving.remove(&load) {
            tell_ends(ctx, back, tickets, &found.unwrap_or_default());
        }
    }
}

/// Two rows for each ticket. What was not read counts as not settled.
fn tell_ends(ctx: &mut Ctx, to: ShardAddr, tickets: Vec<u64>, found: &[Found]) {
    let mut heads = found.chunks_exact(2).map(settled);
    let ends = tickets.into_iter().map(|ticket| (ticket, heads.next().flatten().as_ref().map(end_of))).collect();
    ctx.answer(to, Answer::Heads { by: ctx.me(), ends });
}
