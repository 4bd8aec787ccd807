//! Makes the rows of edited and recalled messages agree with the messages that a salvage restores.

use super::channel::{ChannelSalvage, TableRows};
use std::collections::BTreeMap;
use wukong_api::ids::SlotId;
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::rows::{Counter, RowFormat};
use wukong_api::store::updates::{parse_update_seq, updated_to_key};

/// Removes the edited content of the messages that are not restored, because no deletion or erasure would find it.
/// Rebuilds the rows through which reads find the other updates. `rows` holds only `meta` rows, and `channels` is keyed
/// by generation.
pub fn repair_updates(slot: SlotId, channels: &mut BTreeMap<u64, ChannelSalvage>, rows: &mut TableRows) {
    let present =
        BTreeMap::from_iter(channels.iter().map(|(generation, channel)| (*generation, channel.present_seqs())));
    let is_present = |(generation, seq): &(u64, u64)| present.get(generation).is_some_and(|seqs| seqs.contains(*seq));
    let mut updated_to = BTreeMap::new();
    rows.retain(|(_, key), _| match key[2] {
        table::MESSAGE_UPDATE => {
            let message = keys::parse_numbered(key).zip(parse_update_seq(key)).filter(is_present);
            // The rows are in key order, so the highest seq of each log remains.
            updated_to.extend(message);
            message.is_some()
        }
        // No cursor of an update feed is valid after a restore.
        table::UPDATED_TO | table::UPDATE_FEED => false,
        _ => true,
    });
    for (generation, value) in updated_to {
        rows.insert((Family::Meta as u8, updated_to_key(slot, generation)), Counter { value }.to_bytes());
        channels.entry(generation).or_default().has_updates = true;
    }
}
