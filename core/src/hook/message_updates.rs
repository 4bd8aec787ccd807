//! Makes the hook feeds follow edits and recalls.

use super::Feeds;
use super::task_state::TaskSource;
use crate::ids::channel::base_id;
use crate::ids::{ChannelKey, FeedKind, SlotId};
use crate::router::Router;
use crate::store::hooks::{HookTask, TaskSubject};
use crate::tables::hooks::ChangedHookTask;
use alloc::vec::Vec;

impl Feeds {
    /// Handles an edit or recall of the message `seq`. `tasks` are the hook tasks that report the change.
    ///
    /// Items in memory may have the previous content, so their tasks read them again. The channel's other tasks keep
    /// their items, because frequent edits would otherwise delay them indefinitely.
    pub fn on_message_updated(
        &mut self,
        ctx: &mut Router,
        slot: SlotId,
        (channel, seq): (&ChannelKey, u64),
        tasks: Vec<ChangedHookTask>,
    ) {
        self.record_change(channel, Some(seq));
        for state in self.dispatchers.values_mut().flat_map(|dispatcher| dispatcher.tasks.by_id.values_mut()) {
            if let TaskSource::Stored { task, .. } = &state.source {
                state.stale |= may_refer_to(task, seq) && task.channel() == Some(channel);
            }
        }
        self.on_tasks_changed(ctx, slot, tasks);
    }

    /// Makes the offline tasks of `channel` authorize their recipients again, because members may have left.
    ///
    /// A read in flight keeps its result, because frequent changes would otherwise delay its task indefinitely.
    pub fn on_record_changed(&mut self, channel: &ChannelKey) {
        let offline = self.dispatchers.iter_mut().filter(|(feed, _)| feed.kind == FeedKind::Offline);
        for state in offline.flat_map(|(_, dispatcher)| dispatcher.tasks.by_id.values_mut()) {
            if let TaskSource::Stored { task, .. } = &state.source {
                state.stale |=
                    !state.items.is_empty() && task.channel().is_some_and(|log| base_id(&log.id) == &*channel.id);
            }
        }
    }
}

/// Returns whether an item of `task` may belong to the message `seq` of the task's channel.
fn may_refer_to(task: &HookTask, seq: u64) -> bool {
    match &task.subject {
        TaskSubject::Log { .. } => task.delivered_to < seq && seq <= task.pending_to,
        TaskSubject::Stream(stream) => stream.seq == seq,
        TaskSubject::Status { .. } | TaskSubject::Members(_) | TaskSubject::Report(_) => false,
    }
}
