//! The target row of a slot: the members to which its leader moves the slot (cluster-and-raft 4.16).
//!
//! The leader copies the target from the topology into the slot's own log. Each later leader therefore works toward
//! the same or a newer target, even if its node has an older topology.

use super::attributes::decode;
use super::command::{AppliedChange, ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::keys::{self, table};
use crate::rows::CorruptRow;
use crate::rows::codec::command_type;
use crate::topology::SlotTarget;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::SlotId;

impl SlotCommand for Box<SlotTarget> {
    command_type!(85);

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![keys::target(slot)]
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let stored = decode::<SlotTarget>(&rows[0])?;
        if self.version <= stored.map_or(0, |stored| stored.version) {
            return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
        }
        let written = vec![table::target::put(slot, self)];
        Ok(ApplyResult { applied_change: Some(AppliedChange::Target(self.clone())), ..ApplyResult::done(written) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::RowFormat;
    use crate::tables::Command;
    use wukong_base::replica::Replica;

    #[test]
    fn only_a_newer_target_is_stored() {
        let target = |version| SlotTarget { version, voters: vec![Replica::default()], learners: Vec::new() };
        let apply = |version, row: Option<Bytes>| {
            let result = Command::SetTarget(Box::new(target(version))).apply(SlotId(3), 9, &[row]);
            result.written.into_iter().next().and_then(|(_, row)| row)
        };
        let row = apply(4, None);
        assert_eq!(row.as_ref().map(SlotTarget::decode), Some(Ok(target(4))));
        assert_eq!([apply(0, None), apply(3, row.clone()), apply(4, row.clone())], [None, None, None]);
        assert_eq!(apply(5, row), Some(target(5).to_bytes()));
    }
}
