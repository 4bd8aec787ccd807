//! Checks that the items of a call were read after the last deletion in their channel and after their last edit.

use super::task_state::{TaskSource, TaskState};
use crate::api::hooks::HookItem;
use crate::ids::ChannelKey;
use crate::map::BTreeMap;

/// The order of one feed's reads and of the changes of messages.
#[derive(Clone, Debug, Default)]
pub(super) struct ItemMonitor {
    /// The number of changes so far.
    changes: u64,
    /// The number of the last change of each message. The seq `None` stands for all messages of the channel.
    last_change: BTreeMap<(ChannelKey, Option<u64>), u64>,
    /// The value of `changes` at the start of each task's last read.
    read_after: BTreeMap<u64, u64>,
}

impl ItemMonitor {
    /// Records a change of the message `seq`, or a deletion of any messages if `seq` is `None`.
    pub fn on_change(&mut self, channel: &ChannelKey, seq: Option<u64>) {
        self.changes += 1;
        self.last_change.insert((channel.clone(), seq), self.changes);
    }

    /// Records that a task starts to read its items.
    pub fn on_read(&mut self, task_id: u64) {
        self.read_after.insert(task_id, self.changes);
    }

    /// Checks a call with the first `count` items of a task.
    pub fn on_call(&self, task_id: u64, state: &TaskState, count: usize) {
        let TaskSource::Stored { task, .. } = &state.source else { return };
        let Some(channel) = task.channel() else { return };
        let seqs = state.items.iter().take(count).map(|(_, item)| match item {
            HookItem::Stored { record, .. } | HookItem::Offline { record, .. } => Some(record.seq),
            HookItem::Stream(stream) => Some(stream.seq),
            HookItem::Status { .. } | HookItem::Members(_) | HookItem::Report(_) => None,
        });
        let changed = seqs.chain([None]).filter_map(|seq| self.last_change.get(&(channel.clone(), seq))).max();
        assert!(changed <= self.read_after.get(&task_id), "a hook call has items from before a change of {channel:?}");
    }
}
