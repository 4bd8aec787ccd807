//! A process is linked anew, or has restored a snapshot, and the channels that are led here call it if it lacks something
//! (cluster-and-raft 4.19). They take turns: all at once they would stand before the beats of slots on the link, and have the process
//! load more channels than it can in a beat's time.

use super::Channels;
use crate::ctx::{Ctx, Timer};
use crate::limits;
use crate::map::BTreeMap;
use crate::raft::config::Replica;
use crate::raft::group::Input;
use crate::slot::Slots;
use crate::time::Instant;

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Returned {
    /// For each who is back, the index of the next channel to be told.
    next: BTreeMap<Replica, usize>,
    timer_at: Instant,
}

impl Returned {
    pub const fn new() -> Self {
        Self { next: BTreeMap::new(), timer_at: Instant::NEVER }
    }

    pub fn len(&self) -> usize {
        self.next.len()
    }
}

impl Channels {
    /// The first page of channels hears of it now.
    pub fn on_returned(&mut self, ctx: &mut Ctx, slots: &mut Slots, back: Replica) {
        self.returned.next.remove(&back);
        self.tell_of_return(ctx, slots, back, 0);
    }

    /// The next page is due.
    pub fn on_returned_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        self.returned.timer_at = Instant::NEVER;
        for (back, from) in core::mem::take(&mut self.returned.next) {
            self.tell_of_return(ctx, slots, back, from);
        }
    }

    fn tell_of_return(&mut self, ctx: &mut Ctx, slots: &mut Slots, back: Replica, from: usize) {
        let mut left = ctx.config.pages.returned;
        for index in from..self.slab.capacity() {
            if !self.slab.get(index).is_some_and(|channel| channel.leading) {
                continue;
            }
            if left == 0 {
                self.returned.next.insert(back, index);
                if self.returned.timer_at == Instant::NEVER {
                    ctx.arm(Timer::Returned, &mut self.returned.timer_at, ctx.now.mono + limits::RETURNED_PACE);
                }
                return;
            }
            left -= 1;
            self.step(ctx, slots, index as u32, Input::PeerUp(back));
        }
    }
}
