//! The hook tasks for an edited or recalled message, or a changed group (docs/guide/hooks.md).

use crate::hooks::{HookTask, TaskSubject};
use crate::keys::hook::numbered_task;
use crate::rows::RowFormat;
use crate::rows::codec::message;
use crate::tables::command::WrittenRow;
use crate::tables::hooks::ChangedHookTask;
use alloc::vec::Vec;
use wukong_base::ids::{ChannelKey, Feed, FeedKind, Receiver, SlotId};

/// The part of a command that enqueues hook tasks when the command takes effect. The default enqueues none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpdateHookParams {
    /// The hook receivers to notify. Each gets one task.
    pub receivers: Vec<Receiver>,
    /// The time of the proposal in steady clock milliseconds.
    pub now_ms: u64,
}

message!(UpdateHookParams { 1 receivers, 2 now_ms });

impl UpdateHookParams {
    /// Appends one task per receiver to `written`, and returns the tasks. `index` is the log index of the command.
    ///
    /// A task holds only the seq of the message. Each delivery reads the content that is current at that time.
    pub(crate) fn apply(
        &self,
        (slot, index): (SlotId, u64),
        (channel, generation, seq): (&ChannelKey, u64, u64),
        written: &mut Vec<WrittenRow>,
    ) -> Vec<ChangedHookTask> {
        // No message has such a seq, and its task could not be decoded.
        if !(1..1 << 63).contains(&seq) {
            return Vec::new();
        }
        let subject = TaskSubject::Log { channel: channel.clone(), generation, offline: Vec::new() };
        self.enqueue((slot, index), FeedKind::Updated, &subject, seq, written)
    }

    /// Like [`Self::apply`], for the item of any `subject` at the position `seq`, which must not be 0.
    pub(crate) fn enqueue(
        &self,
        (slot, index): (SlotId, u64),
        kind: FeedKind,
        subject: &TaskSubject,
        seq: u64,
        written: &mut Vec<WrittenRow>,
    ) -> Vec<ChangedHookTask> {
        let add = |(part, to): (u16, &Receiver)| {
            let feed = Feed { to: *to, kind };
            let subject = subject.clone();
            let task = HookTask { feed, delivered_to: seq - 1, pending_to: seq, since_ms: self.now_ms, subject };
            let key = numbered_task(slot, feed, index, part);
            written.push((key.clone(), Some(task.to_bytes())));
            ChangedHookTask { feed, key, task: Some(task) }
        };
        (0..=u16::MAX).zip(&self.receivers).map(add).collect()
    }
}
