//! The membership rows of a person channel's participants: a first SENDACK waits until both see the conversation (semantics 6.2.8,
//! INV-34).

use super::append::Promise;
use super::{Channel, Channels};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, channel, kind};
use crate::limits;
use crate::mail::{ChannelRef, Question};
use crate::slot::{Slots, Waiter};
use crate::tables::Command;
use crate::time::Instant;
use alloc::collections::VecDeque;
use smallvec::SmallVec;
use wukong_proto::Text;

/// Whether both participants have their membership row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Unknown,
    Waiting { missing: u8 },
    Ready,
}

/// See the module.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct Directory {
    state: State,
    /// A bit for each participant whose row is asked for and not answered.
    asked: u8,
    acks: VecDeque<Promise>,
    /// When membership rows are asked for again.
    ask_at: Instant,
    /// Participants whose row is committed, while others are missing.
    present: SmallVec<[Text; 2]>,
}

impl Directory {
    /// Of a channel without participants nothing is ever missing.
    pub fn new(key: &ChannelKey, person_whitelist: bool) -> Self {
        let state =
            if kind::participants(key, person_whitelist).next().is_some() { State::Unknown } else { State::Ready };
        Self { state, asked: 0, acks: VecDeque::new(), ask_at: Instant::NEVER, present: SmallVec::new() }
    }

    pub fn is_ready(&self) -> bool {
        self.state == State::Ready
    }

    /// The slot's tables say that all rows are there.
    pub const fn learn_ready(&mut self) {
        self.state = State::Ready;
    }

    /// Acks that wait.
    pub fn owed(&self) -> usize {
        self.acks.len()
    }

    /// An ack whose entry is committed: it leaves now, or once both participants see the conversation.
    pub fn promise(&mut self, ctx: &mut Ctx, p: Promise) {
        if self.is_ready() {
            p.keep(ctx);
        } else {
            self.acks.push_back(p);
        }
    }

    /// When it has something to do.
    pub const fn deadline(&self) -> Instant {
        if matches!(self.state, State::Waiting { .. }) { self.ask_at } else { Instant::NEVER }
    }

    /// Time has passed. True: rows are to be asked for again.
    pub fn on_time(&mut self, now: Instant) -> bool {
        let due = self.ask_at <= now;
        if due {
            // Acks whose owners have answered by now are owed to nobody.
            self.acks.retain(|p| p.deadline() > now);
        }
        due
    }

    /// Asks for the rows that are not known to exist. Repeated by the channel's timer, for those that were refused.
    fn ask(&mut self, ctx: &mut Ctx, key: &ChannelKey, at: ChannelRef) {
        let mut missing = 0;
        for (place, uid) in kind::participants(key, ctx.config.person_whitelist).enumerate() {
            if uid == channel::SYSTEM_UID || self.present.iter().any(|u| **u == *uid) {
                continue;
            }
            missing += 1;
            if self.asked & (1 << place) != 0 {
                continue;
            }
            self.asked |= 1 << place;
            let back = ctx.here(at);
            ctx.ask(ctx.home(uid), Question::Membership { back, uid: Text::from(uid), channel: key.clone() });
        }
        self.state = if missing == 0 { State::Ready } else { State::Waiting { missing } };
        self.ask_at = if missing > 0 { ctx.now.mono + limits::DIRECTORY_RETRY } else { Instant::NEVER };
    }

    /// A user's row is committed. True: it was the last one that was missing.
    fn on_present(&mut self, uid: &Text) -> bool {
        let State::Waiting { missing } = &mut self.state else { return false };
        if self.present.contains(uid) {
            return false;
        }
        self.present.push(uid.clone());
        *missing -= 1;
        if *missing > 0 {
            return false;
        }
        self.state = State::Ready;
        self.present.clear();
        true
    }

    /// This replica does not lead any more, and who leads next does not know whom it owes an ack: they hear that the outcome is unknown.
    pub fn abandon(&mut self, ctx: &mut Ctx) {
        for p in self.acks.drain(..) {
            p.break_off(ctx);
        }
    }

    /// The acks that waited leave.
    fn release(&mut self, ctx: &mut Ctx) {
        while let Some(p) = self.acks.pop_front() {
            p.keep(ctx);
        }
    }
}

impl Channels {
    /// A user's membership row is committed, or may not be.
    pub fn on_membership(&mut self, ctx: &mut Ctx, slots: &mut Slots, at: ChannelRef, uid: &Text, recorded: bool) {
        let index = at.index;
        let Some(channel) = self.get(index, at.activation) else { return };
        if let Some(place) = kind::participants(&channel.key, ctx.config.person_whitelist).position(|of| *of == **uid) {
            channel.directory.asked &= !(1 << place);
        }
        if recorded && channel.directory.on_present(uid) {
            let (slot, key) = (channel.slot, channel.key.clone());
            // Repeating the rows after a crash is harmless, so nobody waits for this.
            slots.propose(ctx, slot, Command::SetDirectoryReady { channel: key }, Waiter::Nobody);
            self.slab[index as usize].directory.release(ctx);
            self.opened(ctx, slots, index);
        }
    }
}

impl Channel {
    /// Sees to it that the participants have their rows.
    pub(super) fn ensure_directory(&mut self, ctx: &mut Ctx, index: u32) {
        if !self.directory.is_ready() {
            let at = self.at(index);
            self.directory.ask(ctx, &self.key, at);
            self.arm(ctx, index);
        }
    }
}
