//! Limits the size of the edits in a slot's log (cluster-and-raft 4.15).
//!
//! The log is normally compacted by its number of entries. An edit holds a whole payload, so one user could otherwise
//! keep tens of gigabytes in the log, which no retention rule removes.

use crate::ctx::Ctx;
use crate::raft::group::Input;
use crate::tables::Command;

/// Size of an interval, in bytes, per entry of `ShardConfig::slot_log_suffix`.
const BYTES_PER_ENTRY: u64 = 8 * 1_024;

/// Divides the applied entries into *intervals* with equal sizes of edits. The last complete interval is retained.
#[derive(Clone, Debug, Default)]
pub(super) struct EditBytes {
    /// The index after which the current interval starts.
    start: u64,
    /// The size of the payloads in the current interval.
    bytes: u64,
    /// The `start` and the number of entries of the last complete interval. `None` after its compaction.
    completed: Option<(u64, u64)>,
}

impl EditBytes {
    /// Counts the command that was applied at `index`.
    pub fn on_applied(&mut self, ctx: &Ctx, index: u64, command: &Command) {
        let Command::Update(update) = command else { return };
        self.bytes += update.edit.as_ref().map_or(0, |(_, payload)| payload.len() as u64);
        if self.bytes >= ctx.config.slot_log_suffix.saturating_mul(BYTES_PER_ENTRY) {
            *self = Self { start: index, bytes: 0, completed: Some((self.start, index.saturating_sub(self.start))) };
        }
    }

    /// Returns the compaction that is due, if any. The effects of the entries up to `durable` must be on disk.
    pub fn take_compaction(&mut self, ctx: &Ctx, durable: u64) -> Option<Input> {
        let (upto, entries) = self.completed.take_if(|(start, _)| *start <= durable)?;
        // A lagging replica may use about five more intervals, as in the compaction by count.
        Some(Input::Compact { upto, keep: entries.saturating_mul(5).min(ctx.config.slot_log_max) })
    }
}
