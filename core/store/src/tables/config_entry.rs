//! The slot log entry of a Raft configuration change.

use super::command::{ApplyResult, ReadRows, SlotCommand};
use crate::rows::{CorruptRow, RowReader};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::SlotId;

/// The type number of [`ConfigEntry`].
const CONFIG_KIND: u16 = 79;

/// The log entry at which a Raft configuration takes effect. Applying it changes nothing.
///
/// The members are in the [`ConfigRow`](crate::replica::ConfigRow) with the entry's index, which is written in the same
/// batch. A starting replica therefore finds its configurations without reading the whole log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfigEntry;

impl SlotCommand for ConfigEntry {
    fn kind(&self) -> u16 {
        CONFIG_KIND
    }

    fn put(&self, _: &mut Vec<u8>) {}

    fn get(kind: u16, _: &mut RowReader) -> Result<Option<Self>, CorruptRow> {
        Ok((kind == CONFIG_KIND).then_some(Self))
    }

    fn read_keys(&self, _: SlotId) -> Vec<Bytes> {
        Vec::new()
    }

    fn apply(&self, _: SlotId, _: u64, _: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        Ok(ApplyResult::done(Vec::new()))
    }
}
