//! Applies a group's bans and mutes to the backend's edits of its member list (http-api 6.4).
//!
//! An edit skips the banned users instead of failing, so that one ban cannot stop a backend's periodic sync of all
//! members. Below feature level 2 no [`GroupUser`] rows exist, so the result is the same as that of the edit alone.

use super::admission::GroupUser;
use super::{ListEdit, ListOp};
use crate::keys;
use crate::lists::{ChannelRecord, ListEntryRow, ListKind};
use crate::rows::{CorruptRow, RowFormat};
use crate::tables::attributes::decode;
use crate::tables::command::{ApplyResult, ReadRows, WrittenRow};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{SlotId, channel_type};
use wukong_proto::Text;

/// Returns the users whom `edit` may make members of a group.
fn candidates(edit: &ListEdit) -> &[Text] {
    let is_member_list = edit.channel.kind == channel_type::GROUP && edit.list == ListKind::Members;
    if is_member_list && matches!(edit.op, ListOp::Add | ListOp::Set { .. }) { &edit.uids } else { &[] }
}

/// Returns the keys of `edit`, followed by those of the users' restrictions.
pub(super) fn read_keys(slot: SlotId, edit: &ListEdit) -> Vec<Bytes> {
    let mut keys = edit.read_keys(slot);
    keys.extend(candidates(edit).iter().map(|uid| keys::group_user(slot, &edit.channel, uid)));
    keys
}

/// Applies `edit` without its banned users, and continues the mutes of the others. `rows` are those of [`read_keys`].
pub(super) fn apply(
    (slot, index): (SlotId, u64),
    edit: &ListEdit,
    record: ChannelRecord,
    rows: &ReadRows,
) -> Result<ApplyResult, CorruptRow> {
    let uids = candidates(edit);
    let (rows, states) = rows.split_at(rows.len() - uids.len());
    let generation = edit.edited_generation(index);
    let mut banned = BTreeSet::new();
    let mut mutes = BTreeMap::new();
    for (uid, state) in uids.iter().zip(states) {
        let GroupUser { is_banned, muted_until_ms, .. } = decode(state)?.unwrap_or_default();
        if is_banned {
            banned.insert(uid);
        } else if muted_until_ms > 0 {
            mutes.insert(keys::list_entry(slot, &edit.channel, edit.list, generation, uid), muted_until_ms);
        }
    }
    let mut result = if banned.is_empty() {
        edit.apply(slot, index, record, rows)
    } else {
        let (edit, rows) = edit.filter_users(rows, |user| !banned.contains(user.uid));
        edit.apply(slot, index, record, &rows)
    };
    continue_mutes(&mut result.written, &mutes)?;
    Ok(result)
}

/// Sets the end of the mute in those `written` list entries whose keys are in `mutes`.
fn continue_mutes(written: &mut [WrittenRow], mutes: &BTreeMap<Bytes, u64>) -> Result<(), CorruptRow> {
    for (key, row) in written {
        if let Some(&muted_until_ms) = mutes.get(key) {
            *row = decode(row)?.map(|entry| ListEntryRow { muted_until_ms, ..entry }.to_bytes());
        }
    }
    Ok(())
}
