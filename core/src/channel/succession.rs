//! The channels of a slot whose leader changes (cluster-and-raft 4.23). The old leader lets them settle if it has the time. The new one
//! takes up those that somebody wants at once, and those that are only dirty at a pace, so that no SEND waits behind their elections.

use super::{Channel, Channels};
use crate::ctx::{Ctx, Timer};
use crate::ids::{ChannelKey, SlotId};
use crate::limits;
use crate::map::BTreeSet;
use crate::mutants::Mutant;
use crate::raft::config::Replica;
use crate::raft::group::Input;
use crate::slot::Slots;
use crate::time::Instant;
use alloc::vec::Vec;

impl Channels {
    /// A page of the channels that may owe distribution was read.
    pub fn on_dirty(&mut self, ctx: &mut Ctx, slots: &mut Slots, channels: Vec<ChannelKey>) {
        let paced = !ctx.config.alone();
        let paced = ctx.plant(Mutant::HerdFirst, paced, false);
        if paced {
            self.dirty.extend(channels);
            self.arm_dirty(ctx);
        } else {
            self.activate_dirty(ctx, slots, channels);
        }
    }

    /// The next few are due.
    pub fn on_dirty_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        self.dirty_at = Instant::NEVER;
        let share = limits::DIRTY_AT_ONCE.div_ceil(usize::from(ctx.config.shards));
        let due = self.dirty.drain(..share.min(self.dirty.len())).collect();
        self.activate_dirty(ctx, slots, due);
        self.arm_dirty(ctx);
    }

    fn arm_dirty(&mut self, ctx: &mut Ctx) {
        if !self.dirty.is_empty() && self.dirty_at == Instant::NEVER {
            ctx.arm(Timer::Dirty, &mut self.dirty_at, ctx.now.mono + limits::DIRTY_PACE);
        }
    }

    /// Slots in which a SEND is not answered, or a message not pushed. Looks at all channels.
    #[must_use]
    pub fn busy_slots(&self) -> BTreeSet<SlotId> {
        let idle = |c: &Channel| {
            c.admission.is_empty() && c.appended.is_empty() && c.directory.owed() == 0 && c.outgoing.is_done()
        };
        self.slab.iter().filter(|(_, c)| !idle(c)).map(|(_, c)| c.slot).collect()
    }

    /// Whether that member lacks much of an active channel of the slot. Looks at all channels.
    #[must_use]
    pub fn is_behind(&self, slot: SlotId, member: Replica) -> bool {
        let mut groups = self.slab.iter().filter(|(_, c)| c.slot == slot).filter_map(|(_, c)| c.group.as_ref());
        groups.any(|g| {
            !g.is_settled() && g.peer_durable(member).is_some_and(|at| at.index + limits::BALANCE_LAG_MAX < g.hw())
        })
    }

    /// Those of the slot that owe nothing settle now: its next leader neither elects them nor pushes their last messages again.
    pub fn settle_slot(&mut self, ctx: &mut Ctx, slots: &mut Slots, slot: SlotId) {
        let led = self.slab.iter().filter(|(_, c)| c.slot == slot && c.leading && c.head.is_dirty());
        for index in led.map(|(index, _)| index).collect::<Vec<_>>() {
            if let Some(group) = self.slab.get_mut(index).and_then(|c| c.group.as_mut()) {
                group.settle_soon();
                self.step(ctx, slots, index as u32, Input::Time);
            }
        }
    }
}
