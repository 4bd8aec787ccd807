//! What is stored about one person, as the API shows it.

use super::{Read, decode, row, rows};
use serde_json::{Value, json};
use wukong_api::ids::{ChannelKey, SlotId};
use wukong_api::store::lists::{ChannelRecord, List, Listed};
use wukong_api::store::rows::{Device, Membership};
use wukong_api::store::{Family, Snapshot, keys};

/// No part of a token leaves this function.
pub fn devices(store: &dyn Snapshot, slot: SlotId, uid: &str) -> Read<Value> {
    let all = rows(store, Family::Meta, keys::devices_range(slot, uid), 1 << u8::BITS)?;
    let shown = all.iter().map(|(key, value)| {
        let device: Device = decode(value)?;
        Ok(json!({"device_flag": key.last(), "device_level": device.level, "has_token": !device.token.is_empty()}))
    });
    shown.collect()
}

/// Null for somebody who was never in the channel.
pub fn position(store: &dyn Snapshot, slot: SlotId, uid: &str, channel: &ChannelKey) -> Read<Value> {
    let found = row::<Membership>(store, Family::Meta, &keys::membership(slot, uid, channel))?;
    Ok(found.map_or(Value::Null, |m| json!({"live": m.live, "read_seq": m.read_seq, "deleted_to": m.deleted_to})))
}

pub fn lists(store: &dyn Snapshot, slot: SlotId, uid: &str, channel: &ChannelKey) -> Read<Value> {
    let record = row::<ChannelRecord>(store, Family::Meta, &keys::record(slot, channel))?.unwrap_or_default();
    let on = |list| {
        let key = keys::listed(slot, channel, list, record.list(list).generation, uid);
        row::<Listed>(store, Family::Meta, &key)
    };
    let since = on(List::Members)?.map(|member| member.since_ms);
    Ok(json!({
        "subscriber": since.is_some(), "subscribed_at_ms": since,
        "blacklisted": on(List::Denied)?.is_some(), "whitelisted": on(List::Allowed)?.is_some(),
    }))
}
