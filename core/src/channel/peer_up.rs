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
pub(super) struct PeerUpNotifier {
    /// For each who is back, the index of the next channel to be told.
    next_index: BTreeMap<Replica, usize>,
    timer_at: Instant,
}

impl PeerUpNotifier {
    pub const fn new() -> Self {
        Self { next_index: BTreeMap::new(), timer_at: Instant::NEVER }
    }

    pub fn len(&self) -> usize {
        self.next_index.len()
    }
}

impl Channels {
    /// The first page of channels hears of it now.
    pub fn on_peer_up(&mut self, ctx: &mut Ctx, slots: &mut Slots, peer: Replica) {
        self.peer_up.next_index.remove(&peer);
        self.notify_peer_up(ctx, slots, peer, 0);
    }

    /// The next page is due.
    pub fn on_peer_up_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        self.peer_up.timer_at = Instant::NEVER;
        for (peer, from) in core::mem::take(&mut self.peer_up.next_index) {
            self.notify_peer_up(ctx, slots, peer, from);
        }
    }

    fn notify_peer_up(&mut self, ctx: &mut Ctx, slots: &mut Slots, peer: Replica, from: usize) {
        let mut remaining = ctx.config.page_sizes.peer_up;
        for index in from..self.slab.capacity() {
            if !self.slab.get(index).is_some_and(|channel| channel.leading) {
                continue;
            }
            if remaining == 0 {
                self.peer_up.next_index.insert(peer, index);
                if self.peer_up.timer_at == Instant::NEVER {
                    ctx.arm(Timer::PeerUp, &mut self.peer_up.timer_at, ctx.now.mono + limits::PEER_UP_PAGE_INTERVAL);
                }
                return;
            }
            remaining -= 1;
            self.step(ctx, slots, index as u32, Input::PeerUp(peer));
        }
    }
}
