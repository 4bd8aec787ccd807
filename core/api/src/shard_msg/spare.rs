//! Reuses the boxes of pushes and push acks. They only keep a shard message small, and most are emptied at once.

use super::{Push, PushAck};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem::take;

/// Maximum number of boxes of each type.
const SPARE_BOXES_MAX: usize = 256;

/// The unused boxes of a shard. Their values own no memory.
#[derive(Clone, Debug, Default)]
pub struct SpareBoxes {
    pushes: BoxPool<Push>,
    acks: BoxPool<PushAck>,
}

impl SpareBoxes {
    /// Moves `push` into a spare box, or into a new one.
    #[inline]
    pub fn box_push(&mut self, push: Push) -> Box<Push> {
        self.pushes.fill(push)
    }

    /// Returns the push and keeps its box.
    #[inline]
    pub fn unbox_push(&mut self, mut boxed: Box<Push>) -> Push {
        let recipients = take(&mut boxed.recipients);
        let deliveries = take(&mut boxed.deliveries);
        let push = Push { id: boxed.id, source: boxed.source, recipients, deliveries };
        self.pushes.keep(boxed);
        push
    }

    /// Moves `ack` into a spare box, or into a new one.
    #[inline]
    pub fn box_ack(&mut self, ack: PushAck) -> Box<PushAck> {
        self.acks.fill(ack)
    }

    /// Returns the ack and keeps its box.
    #[inline]
    pub fn unbox_ack(&mut self, mut boxed: Box<PushAck>) -> PushAck {
        let slots = take(&mut boxed.slots);
        let offline = take(&mut boxed.offline);
        let ack = PushAck { id: boxed.id, slots, outcome: boxed.outcome, offline };
        self.acks.keep(boxed);
        ack
    }
}

#[derive(Clone, Debug)]
struct BoxPool<T>(Vec<Box<T>>);

impl<T> Default for BoxPool<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> BoxPool<T> {
    fn fill(&mut self, value: T) -> Box<T> {
        let Some(mut boxed) = self.0.pop() else { return Box::new(value) };
        *boxed = value;
        boxed
    }

    fn keep(&mut self, boxed: Box<T>) {
        if self.0.len() < SPARE_BOXES_MAX {
            self.0.push(boxed);
        }
    }
}
