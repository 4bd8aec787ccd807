//! Truncates a slot's log on request (docs/operations/retention.md).
//!
//! The entries of a slot's log contain stream text and tokens. A slot normally retains thousands of applied entries for
//! lagging replicas, so on a quiet server deleted text could stay in the log indefinitely.

use super::slots::{SlotPhase, Slots};
use crate::ids::SlotId;
use crate::raft::group::Input;
use crate::router::Router;

impl Slots {
    /// Returns the index of the last entry that this replica has applied, or 0 if the shard does not host the slot.
    #[must_use]
    pub fn applied_index(&self, id: SlotId) -> u64 {
        self.slots.get(&id.0).map_or(0, |slot| slot.applied)
    }

    /// Removes the log entries up to `up_to` whose effects are durable. Returns `true` if no entry up to `up_to`
    /// remains.
    ///
    /// Does nothing while the replica sends or receives a snapshot. A replica that needs the removed entries receives a
    /// snapshot later.
    pub fn truncate_log(&mut self, ctx: &mut Router, id: SlotId, up_to: u64) -> bool {
        let Some(slot) = self.slots.get_mut(&id.0).filter(|slot| slot.phase != SlotPhase::Absent) else {
            return true;
        };
        let is_running = matches!(slot.phase, SlotPhase::Running | SlotPhase::Serving);
        let is_installing = slot.restoring.is_some() || slot.group.as_ref().is_none_or(|g| g.is_installing_snapshot());
        if !is_running || is_installing {
            return false;
        }
        if slot.outgoing_snapshot.is_none() {
            let upto = up_to.min(slot.durable_applied());
            self.step(ctx, id.0, Input::Compact { upto, keep: 0 });
        }
        self.slots[&id.0].group.as_ref().is_some_and(|group| group.log().base.index >= up_to)
    }
}
