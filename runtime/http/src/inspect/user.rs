//! Reads the stored data of one user and converts it to API JSON.

use super::{ReadResult, decode, get_row, scan_rows};
use serde_json::{Value, json};
use wukong_api::ids::{ChannelKey, SlotId};
use wukong_api::store::lists::{ChannelRecord, ListEntryRow, ListKind};
use wukong_api::store::rows::{Device, Membership};
use wukong_api::store::{Family, Snapshot, keys};

/// Returns the user's registered devices. The result shows whether a device has a token, but never any part of the
/// token.
pub fn read_devices(store: &dyn Snapshot, slot: SlotId, uid: &str) -> ReadResult<Value> {
    // A user has at most one row for each value of the `u8` device flag.
    let device_rows = scan_rows(store, Family::Meta, keys::devices_range(slot, uid), 1 << u8::BITS)?;
    let entries = device_rows.iter().map(|(key, value)| {
        let device: Device = decode(value)?;
        Ok(json!({"device_flag": key.last(), "device_level": device.level, "has_token": !device.token.is_empty()}))
    });
    entries.collect()
}

/// Returns the user's membership row for a channel, or `null` if there is no such row. The result shows whether the
/// membership is active (`live`), the seq up to which the user has read (`read_seq`), and the seq up to which the user
/// has deleted the conversation (`deleted_to`).
pub fn read_position(store: &dyn Snapshot, slot: SlotId, uid: &str, channel: &ChannelKey) -> ReadResult<Value> {
    let membership = get_row::<Membership>(store, Family::Meta, &keys::membership(slot, uid, channel))?;
    Ok(membership.map_or(Value::Null, |m| json!({"live": m.live, "read_seq": m.read_seq, "deleted_to": m.deleted_to})))
}

/// Returns whether the user is on the channel's member, deny and allow lists. The JSON fields use upstream WuKongIM's
/// terms: subscriber, blacklist and whitelist.
pub fn read_list_entries(store: &dyn Snapshot, slot: SlotId, uid: &str, channel: &ChannelKey) -> ReadResult<Value> {
    let record = get_row::<ChannelRecord>(store, Family::Meta, &keys::record(slot, channel))?.unwrap_or_default();
    let get_entry = |list| {
        // Replacing a list increases its generation, so only an entry of the current generation counts.
        let key = keys::list_entry(slot, channel, list, record.list(list).generation, uid);
        get_row::<ListEntryRow>(store, Family::Meta, &key)
    };
    let since_ms = get_entry(ListKind::Members)?.map(|member| member.since_ms);
    Ok(json!({
        "subscriber": since_ms.is_some(), "subscribed_at_ms": since_ms,
        "blacklisted": get_entry(ListKind::Denied)?.is_some(), "whitelisted": get_entry(ListKind::Allowed)?.is_some(),
    }))
}
