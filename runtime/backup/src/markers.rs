//! Rebuilds epoch markers and sender rows from the messages of a log.

use crate::Result;
use crate::rows::{KeyRange, Row};
use crate::source::Source;
use std::collections::BTreeMap;
use wukong_api::ids::{ChannelNo, Epoch, SlotId};
use wukong_api::store::rows::{ChannelHead, EpochMarkerRow, Replica};
use wukong_api::store::{Family, Record, keys};

fn channel_range(family: Family, slot: SlotId, channel_no: ChannelNo) -> KeyRange {
    KeyRange::new(family, &keys::log(slot, channel_no, 0), &keys::log(slot, channel_no, u64::MAX))
}

/// Returns the channel number and the message of a log row.
pub fn parse_message(row: &Row) -> Option<(u64, Record)> {
    let number = u64::from_be_bytes(*row.key.get(2..)?.first_chunk::<8>()?);
    Some((number, Record::decode(row.key_suffix().ok()?, &row.value).ok()?))
}

/// Returns the epoch markers of the log of `head`, each with the last seq before it.
///
/// Unreadable messages next to a lost marker get the later epoch, so that a diverged log cannot provide them.
pub fn rebuild_markers(
    source: &Source<'_>,
    slot: SlotId,
    store: Replica,
    head: &ChannelHead,
) -> Result<Vec<(Epoch, u64)>> {
    let mut markers = BTreeMap::<Epoch, u64>::new();
    let mut last_seq = 0;
    source.scan_readable(store, &channel_range(Family::EpochMarkers, slot, head.channel_no), |row| {
        if let (Ok(epoch), Ok(marker)) = (row.key_suffix(), row.decode::<EpochMarkerRow>()) {
            markers.insert(Epoch(epoch), marker.at);
        }
        true
    })?;
    source.scan_readable(store, &channel_range(Family::Log, slot, head.channel_no), |row| {
        if let Some((_, record)) = parse_message(&row) {
            markers.entry(record.epoch).or_insert(last_seq);
            last_seq = record.seq;
        }
        true
    })?;
    markers.entry(head.end.epoch).or_insert(last_seq);
    let mut highest = 0;
    for at in markers.values_mut() {
        highest = u64::max(highest, *at);
        *at = highest;
    }
    Ok(markers.into_iter().filter(|(epoch, _)| (1..=head.end.epoch.0).contains(&epoch.0)).collect())
}

/// Returns the last seq of each sender up to the high watermark of `head`, keyed by uid. The stored sender rows can be
/// behind a rebuilt head row, and an erasure would then miss messages.
pub fn rebuild_senders(
    source: &Source<'_>,
    slot: SlotId,
    store: Replica,
    head: &ChannelHead,
) -> Result<BTreeMap<Vec<u8>, u64>> {
    let mut senders = BTreeMap::new();
    source.scan_readable(store, &channel_range(Family::Log, slot, head.channel_no), |row| {
        let message = parse_message(&row).filter(|(_, record)| !record.is_tombstone() && record.seq <= head.hw);
        senders.extend(message.map(|(_, record)| (record.from_uid.as_bytes().to_vec(), record.seq)));
        true
    })?;
    Ok(senders)
}
