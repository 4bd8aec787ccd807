//! Checks the rows of a disk against the catalog of tables (`ROW-FORMAT`), on which `check-data`, backups and salvage
//! rely: each row belongs to a table and is valid there, and its table's rules can lower all of its seqs.

use super::World;
use crate::state_machine::SimStateMachine;
use bytes::Bytes;
use wukong_core::ids::ChannelKey;
use wukong_core::store::Family;
use wukong_core::tables::Table;
use wukong_core::tables::owners::{RowRules, SeqClamp};

/// Maximum number of rows that are checked per column family.
const ROWS_MAX: usize = 2_000;
/// The seq at which all logs end for the check of the rules.
const LOG_END: u64 = 1;

/// A row after [`clamp`] has lowered its seqs.
struct Clamped {
    /// The new value, or `None` if the row is dropped.
    value: Option<Bytes>,
    /// The highest seq that the rules have found in the old value.
    seq_max: u64,
}

/// Lowers the seqs in `value` as a salvage does if all logs end at `end`.
fn clamp(rules: &dyn RowRules, value: &Bytes, end: u64) -> Result<Clamped, &'static str> {
    let mut seq_max = 0;
    let mut limit = |_: &ChannelKey, seq: u64| {
        seq_max = seq.max(seq_max);
        seq.min(end)
    };
    let channel = Some(ChannelKey { id: "any".into(), kind: 2 });
    let mut clamp = SeqClamp { channel, limit: &mut limit, is_lost: false };
    let value = rules.clamp(value, &mut clamp).map_err(|_| "cannot be clamped")?;
    Ok(Clamped { value: (!clamp.is_lost).then_some(value), seq_max })
}

fn check_row(family: Family, key: &Bytes, value: &Bytes) -> Result<(), &'static str> {
    let table = Table::for_key(family, key).ok_or("belongs to no table")?;
    (table.reencode)(key, value).ok_or("is invalid")?;
    let Some(rules) = table.rules else { return Ok(()) };
    rules.names(key, value).ok_or("has a malformed key")?;
    if clamp(rules, value, u64::MAX)?.value.as_ref() != Some(value) {
        return Err("is changed by a clamp although no message is lost");
    }
    let Some(lowered) = clamp(rules, value, LOG_END)?.value else { return Ok(()) };
    (table.reencode)(key, &lowered).ok_or("is invalid after a clamp")?;
    if clamp(rules, &lowered, u64::MAX)?.seq_max > LOG_END {
        return Err("has the seq of a lost message after a clamp");
    }
    Ok(())
}

impl<M: SimStateMachine> World<M> {
    /// Checks the rows of one member.
    pub(super) fn check_row_formats(&mut self) {
        let Some(n) = self.membership.members.iter().next().filter(|_| self.options.oracles) else { return };
        let disk = &self.nodes[n].storage.disk;
        let problem = Family::ALL.into_iter().find_map(|family| {
            let step = disk.all_rows(family).count().div_ceil(ROWS_MAX).max(1);
            disk.all_rows(family).step_by(step).find_map(|(key, row)| {
                let problem = check_row(family, key, &row.value).err()?;
                Some(format!("n{n}: the row {key:?} in {} {problem}: {:?}", family.name(), row.value))
            })
        });
        if let Some(message) = problem {
            self.report_violation("ROW-FORMAT", message);
        }
    }
}
