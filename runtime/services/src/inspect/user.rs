//! Reads the stored data of one user.

use super::{ReadResult, decode, get_row, scan_rows};
use wukong_api::ids::{ChannelKey, SlotId};
use wukong_api::store::lists::{ChannelRecord, ListEntryRow, ListKind};
use wukong_api::store::rows::{self, Membership};
use wukong_api::store::{Family, Snapshot, keys};
use wukong_types::inspect::{Device, ListMembership, ReadPosition};

/// Returns the user's registered devices.
pub fn read_devices(store: &dyn Snapshot, slot: SlotId, uid: &str) -> ReadResult<Vec<Device>> {
    // A user has at most one row for each value of the `u8` device flag.
    let device_rows = scan_rows(store, Family::Meta, keys::devices_range(slot, uid), 1 << u8::BITS)?;
    let entries = device_rows.iter().map(|(key, value)| {
        let device = decode::<rows::Device>(value)?;
        let device_flag = key.last().copied().unwrap_or(0);
        Ok(Device { device_flag, device_level: device.level, has_token: !device.token.is_empty() })
    });
    entries.collect()
}

/// Returns the user's position in a channel, or `None` if the user has no membership row.
pub fn read_position(
    store: &dyn Snapshot,
    slot: SlotId,
    uid: &str,
    channel: &ChannelKey,
) -> ReadResult<Option<ReadPosition>> {
    let membership = get_row::<Membership>(store, Family::Meta, &keys::membership(slot, uid, channel))?;
    Ok(membership.map(|m| ReadPosition { live: m.live, read_seq: m.read_seq, deleted_to: m.deleted_to }))
}

/// Returns whether the user is on the channel's member, deny and allow lists.
pub fn read_list_entries(
    store: &dyn Snapshot,
    slot: SlotId,
    uid: &str,
    channel: &ChannelKey,
) -> ReadResult<ListMembership> {
    let record = get_row::<ChannelRecord>(store, Family::Meta, &keys::record(slot, channel))?.unwrap_or_default();
    let get_entry = |list| {
        // Replacing a list increases its generation, so only an entry of the current generation counts.
        let key = keys::list_entry(slot, channel, list, record.list(list).generation, uid);
        get_row::<ListEntryRow>(store, Family::Meta, &key)
    };
    let since_ms = get_entry(ListKind::Members)?.map(|member| member.since_ms);
    let blacklisted = get_entry(ListKind::Denied)?.is_some();
    let whitelisted = get_entry(ListKind::Allowed)?.is_some();
    Ok(ListMembership { subscriber: since_ms.is_some(), subscribed_at_ms: since_ms, blacklisted, whitelisted })
}
