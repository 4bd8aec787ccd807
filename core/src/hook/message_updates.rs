//! Makes the hook feeds follow edits and recalls.

use super::Feeds;
use super::task_state::TaskSource;
use crate::ids::{ChannelKey, SlotId};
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
        for state in self.dispatchers.values_mut().flat_map(|dispatcher| dispatcher.tasks.by_id.values_mut()) {
            if let TaskSource::Stored { task, .. } = &state.source {
                state.stale |= may_refer_to(task, seq) && task.channel() == Some(channel);
            }
        }
        self.on_tasks_changed(ctx, slot, tasks);
    }
}

/// Returns whether an item of `task` may belong to the message `seq` of the task's channel.
fn may_refer_to(task: &HookTask, seq: u64) -> bool {
    match &task.subject {
        TaskSubject::Log { .. } => task.delivered_to < seq && seq <= task.pending_to,
        // A task of an older server version has seq 0.
        TaskSubject::Stream(stream) => [0, seq].contains(&stream.seq),
        TaskSubject::Status { .. } => false,
    }
}
