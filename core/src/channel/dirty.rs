//! Channels that may owe something when a slot gets a leader (cluster-and-raft 4.23). They are taken up at a pace, so that no SEND waits
//! behind their elections.
//!
//! The leader's own dirty rows are not all of them: two of three voters commit a message, and the third may lead next. So it asks the
//! other voters for theirs when it begins to lead, and each one again when it is linked anew.

use super::Channels;
use super::quiet::shard_at;
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::ids::{ChannelKey, ShardAddr, SlotId};
use crate::limits;
use crate::mail::{Answer, Question};
use crate::mutants::Mutant;
use crate::raft::config::Replica;
use crate::slot::Slots;
use crate::slot::boot::dirty_page;
use crate::store::{Found, keys};
use crate::time::Instant;
use alloc::vec::Vec;

/// What waits for its turn.
#[derive(Clone, Debug)]
pub(super) enum Due {
    Here(ChannelKey),
    /// It is dirty at that voter.
    At(ChannelKey, Replica),
    /// The next page of that shard begins behind it. So a voter has no more than a page waiting here.
    After(ChannelKey, ShardAddr),
}

impl Due {
    pub const fn channel(&self) -> &ChannelKey {
        let (Self::Here(key) | Self::At(key, _) | Self::After(key, _)) = self;
        key
    }
}

/// This shard leads the slot, and asks those of its other voters that are linked.
pub fn ask_voters(ctx: &mut Ctx, slot: SlotId, wanted: impl Fn(&Replica) -> bool) {
    if ctx.mutant(Mutant::DirtyOfLeaderOnly) {
        return;
    }
    for voter in ctx.config.voters(slot, ctx.store).into_iter().filter(wanted) {
        if let Some(to) = shard_at(ctx, voter, slot) {
            ctx.ask_shard(to, Question::Dirty { back: ctx.me(), slot, after: None });
        }
    }
}

/// The leader of a slot asks. Rows tell, and no channel is loaded.
pub fn on_asked(ctx: &mut Ctx, leader: ShardAddr, slot: SlotId, after: Option<&ChannelKey>) {
    let page = dirty_page(ctx, slot, after.map(|key| keys::dirty(slot, key)).as_ref());
    ctx.load(LoadWaiter::DirtyFor(leader, slot), [page]);
}

/// They were read. What the store cannot read is left to anti-entropy.
pub fn on_read(ctx: &mut Ctx, leader: ShardAddr, slot: SlotId, found: Option<Vec<Found>>) {
    let Ok((rows, more)) = Found::page(found) else { return };
    let channels: Vec<ChannelKey> = rows.iter().filter_map(|(key, _)| keys::parse_channel(key)).collect();
    if !channels.is_empty() {
        ctx.answer(leader, Answer::Dirty { by: ctx.me(), slot, channels, more });
    }
}

impl Channels {
    /// A page of the channels that may owe distribution was read.
    pub fn on_dirty(&mut self, ctx: &mut Ctx, slots: &mut Slots, channels: Vec<ChannelKey>) {
        let paced = !ctx.config.alone();
        let paced = ctx.plant(Mutant::HerdFirst, paced, false);
        if paced {
            self.dirty.extend(channels.into_iter().map(Due::Here));
            self.arm_dirty(ctx);
        } else {
            self.activate_dirty(ctx, slots, channels);
        }
    }

    /// The same of another voter.
    pub fn on_dirty_at(
        &mut self,
        ctx: &mut Ctx,
        slots: &Slots,
        by: ShardAddr,
        slot: SlotId,
        page: Vec<ChannelKey>,
        more: bool,
    ) {
        let Some(peer) = ctx.peer(by.node()).filter(|_| slots.leads(slot)) else { return };
        let voter = Replica { node: peer.node, store: peer.store };
        let next = page.last().filter(|_| more).map(|last| Due::After(last.clone(), by));
        self.dirty.extend(page.into_iter().map(|key| Due::At(key, voter)).chain(next));
        self.arm_dirty(ctx);
    }

    /// The link to a process has ended: it is asked from the start when it is back.
    pub fn forget_dirty_at(&mut self, process: ShardAddr) {
        self.dirty.retain(|due| match due {
            Due::Here(_) => true,
            Due::At(_, voter) => voter.node != process.node(),
            Due::After(_, shard) => !shard.is_beside(process),
        });
    }

    /// The next few are due. Most are named by every voter, and count once.
    pub fn on_dirty_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        self.dirty_at = Instant::NEVER;
        let mut share = limits::DIRTY_AT_ONCE.div_ceil(usize::from(ctx.config.shards));
        for _ in 0..limits::DIRTY_PAGE {
            let Some(due) = self.dirty.pop_front() else { break };
            let wanted = self.is_wanted(due.channel());
            match due {
                Due::At(key, voter) if wanted => self.rouse(ctx, slots, &key, voter),
                Due::Here(key) | Due::At(key, _) => self.activate_dirty(ctx, slots, [key]),
                Due::After(key, to) => {
                    let slot = ctx.home(&key.id).slot;
                    ctx.ask_shard(to, Question::Dirty { back: ctx.me(), slot, after: Some(key) });
                }
            }
            share -= usize::from(!wanted);
            if share == 0 {
                break;
            }
        }
        self.arm_dirty(ctx);
    }

    fn arm_dirty(&mut self, ctx: &mut Ctx) {
        if !self.dirty.is_empty() && self.dirty_at == Instant::NEVER {
            ctx.arm(Timer::Dirty, &mut self.dirty_at, ctx.now.mono + limits::DIRTY_PACE);
        }
    }
}
