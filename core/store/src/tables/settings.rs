//! *Setting groups*: small, versioned maps in which the runtime stores plugin settings and console sign-outs
//! (docs/internals/membership.md, "Setting groups"). The core does not interpret the keys and values.

use super::command::{ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::keys::{self, table};
use crate::rows::{CorruptRow, Counter, RowFormat, RowReader, get_vec, put_bytes32, put_text, put_u64, put_vec};
use alloc::vec::Vec;
use bytes::{BufMut, Bytes};
use core::iter::once;
use serde::{Deserialize, Serialize};
use wukong_base::ids::SlotId;
use wukong_proto::Text;

const KIND: u16 = 112;
/// Maximum length in bytes of a group's name, and of a key.
pub const NAME_BYTES_MAX: usize = 1_024;
/// Maximum number of changes in one command.
pub const CHANGES_MAX: usize = 128;
/// Maximum total size in bytes of the values in one command. A page of a read also ends at this size.
pub const VALUE_BYTES_MAX: usize = 512 * 1_024;

/// A key and its new value. `None` deletes the key.
pub type SettingChange = (Text, Option<Bytes>);

/// Returns the key of the [`Counter`] row with the version of `group`. A group without that row has version 0.
#[must_use]
pub fn version_key(slot: SlotId, group: &str) -> Bytes {
    let mut key = keys::prefix(slot, table::SETTING_VERSION, group.len());
    key.put_slice(group.as_bytes());
    key.freeze()
}

/// Returns the key of a [`SettingRow`].
#[must_use]
pub fn key(slot: SlotId, group: &str, name: &[u8]) -> Bytes {
    let mut key = keys::prefix(slot, table::SETTING, 2 + group.len() + name.len());
    keys::put_text16(&mut key, group);
    key.put_slice(name);
    key.freeze()
}

/// The value of one key of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingRow(pub Bytes);

impl RowFormat for SettingRow {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_bytes32(out, &self.0);
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        r.bytes32().map(Self)
    }
}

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
    fn kind(&self) -> u16 {
        KIND
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_text(out, self.group.as_bytes());
        put_u64(self.expected_version, out);
        put_vec(&self.changes, out, |(name, value), out| {
            put_text(out, name.as_bytes());
            out.push(u8::from(value.is_some()));
            value.iter().for_each(|value| put_bytes32(out, value));
        });
    }

    fn get(kind: u16, r: &mut RowReader) -> Result<Option<Self>, CorruptRow> {
        if kind != KIND {
            return Ok(None);
        }
        let (group, expected_version) = (r.text()?, r.u64()?);
        let changes = get_vec(r, |r| Ok((r.text()?, r.flag()?.then(|| r.bytes32()).transpose()?)))?;
        Some(Self { group, expected_version, changes }).filter(Self::is_valid).map(Some).ok_or(CorruptRow)
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let changed = self.changes.iter().map(|(name, _)| key(slot, &self.group, name.as_bytes()));
        once(version_key(slot, &self.group)).chain(changed).collect()
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let version = rows[0].as_ref().map(Counter::decode).transpose()?.map_or(0, |row| row.value);
        if version != self.expected_version {
            return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
        }
        let values = self.changes.iter().map(|(_, value)| value.clone().map(|value| SettingRow(value).to_bytes()));
        let rows = once(Some(Counter { value: version.wrapping_add(1) }.to_bytes())).chain(values);
        Ok(ApplyResult::done(self.read_keys(slot).into_iter().zip(rows).collect()))
    }
}
