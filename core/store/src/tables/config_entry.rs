//! The slot log entry of a Raft configuration change.

use super::command::{ApplyResult, ReadRows, SlotCommand};
use crate::rows::CorruptRow;
use crate::rows::codec::{command_type, message};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::SlotId;

/// The log entry at which a Raft configuration takes effect. Applying it changes nothing.
///
/// The members are in the [`ConfigRow`](crate::replica::ConfigRow) with the entry's index, which is written in the same
/// batch. A starting replica therefore finds its configurations without reading the whole log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfigEntry;

message!(ConfigEntry {});

impl SlotCommand for ConfigEntry {
    command_type!(79);

    fn read_keys(&self, _: SlotId) -> Vec<Bytes> {
        Vec::new()
    }

    fn apply(&self, _: SlotId, _: u64, _: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        Ok(ApplyResult::done(Vec::new()))
    }
}
