//! Channels that begin with a client's message. One costs as much as six messages in a channel that is there, and needs several writes
//! one after the other. Hundreds that one user opens at once would go through them in step, and everybody's message would wait for
//! turns and writes that are full of them. So a user opens a few at a time; the others wait here, where they cost nothing.

use super::{Channel, Channels, Phase};
use crate::ctx::Ctx;
use crate::limits;
use crate::mail::Notice;
use crate::map::BTreeMap;
use crate::slot::Slots;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use slab::Slab;
use wukong_proto::Text;

/// Where a channel is that begins with a client's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opening {
    /// It is there, or nobody opens it.
    Not,
    Waits,
    UnderWay,
}

/// Index and activation of a channel.
type Place = (u32, u64);

#[derive(Clone, Debug, Default)]
struct Opener {
    under_way: Vec<Place>,
    waiting: VecDeque<Place>,
}

/// Who opens channels of this shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Openings {
    openers: BTreeMap<Text, Opener>,
    /// Who opens which.
    by_channel: BTreeMap<Place, Text>,
}

impl Openings {
    /// Channels that somebody opens.
    pub fn len(&self) -> usize {
        self.by_channel.len().max(self.openers.len())
    }

    /// A channel leaves memory, whatever became of it. Those that wait for it look themselves.
    pub fn forget(&mut self, place: Place) {
        let Some(uid) = self.by_channel.remove(&place) else { return };
        let Some(opener) = self.openers.get_mut(&uid) else { return };
        opener.under_way.retain(|p| *p != place);
        opener.waiting.retain(|p| *p != place);
        if opener.under_way.is_empty() && opener.waiting.is_empty() {
            self.openers.remove(&uid);
        }
    }
}

impl Channels {
    /// What the slot says of a channel is known. False: it has to be opened, and waits for others that the same user opens.
    pub(super) fn may_open(&mut self, ctx: &mut Ctx, index: u32) -> bool {
        let channel = &mut self.slab[index as usize];
        if !channel.control.is_missing() {
            return true;
        }
        let Some(first) = channel.admission.queued().next().filter(|e| e.conn.who.call().is_none()) else {
            return true;
        };
        let (conn, uid) = (first.conn, first.from_uid.clone());
        let to = ctx.home(&uid).shard;
        ctx.tell(to, Notice::NewChat { conn, uid: uid.clone() });
        let place = (index, channel.activation);
        let opener = self.openings.openers.entry(uid.clone()).or_default();
        self.openings.by_channel.insert(place, uid);
        if opener.under_way.len() < ctx.config.pages.openings as usize {
            opener.under_way.push(place);
            channel.opening = Opening::UnderWay;
            return true;
        }
        opener.waiting.push_back(place);
        channel.opening = Opening::Waits;
        channel.look_again(ctx, index);
        false
    }

    /// Something has happened to a channel that may have been all that its opening needed.
    pub(super) fn opened(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        if channel.opening == Opening::UnderWay && !channel.is_opening() {
            channel.opening = Opening::Not;
            self.open_next(ctx, slots, index);
        }
    }

    /// A channel that waits looks itself, too: whoever was before it may have ended in any way.
    pub(super) fn on_opening_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        if self.slab[index as usize].opening == Opening::Waits {
            self.slab[index as usize].look_again(ctx, index);
            self.open_next(ctx, slots, index);
        }
    }

    /// Opens what the user of this channel has waiting, as far as they may.
    fn open_next(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let Self { openings: Openings { openers, by_channel }, slab, .. } = self;
        let place = (index, slab[index as usize].activation);
        let Some(uid) = by_channel.get(&place).cloned() else { return };
        let Some(opener) = openers.get_mut(&uid) else { return };
        let mut still = |slab: &Slab<Channel>, place: &Place, opening| {
            let channel = slab.get(place.0 as usize).filter(|c| c.activation == place.1 && c.opening == opening);
            let still = channel.is_some_and(Channel::is_opening);
            if !still {
                by_channel.remove(place);
            }
            still
        };
        opener.under_way.retain(|place| still(slab, place, Opening::UnderWay));
        let mut next = Vec::new();
        while opener.under_way.len() < ctx.config.pages.openings as usize
            && let Some(place) = opener.waiting.pop_front()
        {
            if still(slab, &place, Opening::Waits) {
                slab[place.0 as usize].opening = Opening::UnderWay;
                opener.under_way.push(place);
                next.push(place.0);
            }
        }
        if opener.under_way.is_empty() {
            openers.remove(&uid);
        }
        for index in next {
            self.slab[index as usize].ensure_directory(ctx, index);
            self.decide(ctx, slots, index);
        }
    }
}

impl Channel {
    /// It is not there yet, and somebody sees to it that it will be.
    fn is_opening(&self) -> bool {
        self.control.is_wanted() && self.phase != Phase::Stopped && !(self.leading && self.directory.is_ready())
    }

    fn look_again(&mut self, ctx: &mut Ctx, index: u32) {
        self.ask_at = ctx.now.mono + limits::READ_RETRY;
        self.arm(ctx, index);
    }
}
