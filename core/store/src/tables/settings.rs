//! *Setting groups*: small, versioned maps in which the runtime stores plugin settings and console sign-outs
//! (docs/internals/membership.md, "Setting groups"). The core does not interpret the keys and values.

use super::attributes::decode;
use super::command::{ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::keys;
use crate::rows::codec::{command_type, message, row};
use crate::rows::{CorruptRow, Counter, RowFormat};
use alloc::vec::Vec;
use bytes::Bytes;
use core::iter::once;
use serde::{Deserialize, Serialize};
use wukong_base::ids::SlotId;
use wukong_proto::Text;

/// Maximum length in bytes of a group's name, and of a key.
pub const NAME_BYTES_MAX: usize = 1_024;
/// Maximum number of changes in one command.
pub const CHANGES_MAX: usize = 128;
/// Maximum total size in bytes of the values in one command. A page of a read also ends at this size.
pub const VALUE_BYTES_MAX: usize = 512 * 1_024;

/// A key and its new value. `None` deletes the key.
pub type SettingChange = (Text, Option<Bytes>);

/// The value of one key of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingRow(pub Bytes);

row!(SettingRow(1 value));

/// Changes keys of a group and increments its version, if the group has the expected version (type 112).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSettings {
    /// The name of the group.
    pub group: Text,
    /// The version from which the changes were computed.
    pub expected_version: u64,
    /// The changes, in ascending order of their keys.
    pub changes: Vec<SettingChange>,
}

message!(ChangeSettings { 1 group, 2 expected_version, 3 changes } if Self::is_valid);

impl ChangeSettings {
    /// Returns whether the keys are sorted and unique, and the command is within the limits.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let Self { group, changes, .. } = self;
        changes.len() <= CHANGES_MAX
            && changes.is_sorted_by(|a, b| a.0 < b.0)
            && changes.iter().map(|(name, _)| name).chain([group]).all(|name| name.len() <= NAME_BYTES_MAX)
            && changes.iter().flat_map(|(_, value)| value).map(Bytes::len).sum::<usize>() <= VALUE_BYTES_MAX
    }
}

impl SlotCommand for ChangeSettings {
    command_type!(112);

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let changed = self.changes.iter().map(|(name, _)| keys::setting(slot, &self.group, name.as_bytes()));
        once(keys::setting_version(slot, &self.group)).chain(changed).collect()
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let version = decode::<Counter>(&rows[0])?.map_or(0, |row| row.value);
        if version != self.expected_version {
            return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
        }
        let values = self.changes.iter().map(|(_, value)| value.clone().map(|value| SettingRow(value).to_bytes()));
        let rows = once(Some(Counter { value: version.wrapping_add(1) }.to_bytes())).chain(values);
        Ok(ApplyResult::done(self.read_keys(slot).into_iter().zip(rows).collect()))
    }
}
