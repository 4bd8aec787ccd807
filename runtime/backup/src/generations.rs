//! Gives each channel log of an incomplete slot a generation row, without which a backup would leave the log out.
//!
//! The row can be corrupt or outdated. A replica can also receive a channel's messages before the slot entry that
//! created the channel. A log keeps its generation if possible, because its deletions and edits are keyed by it.

use crate::Result;
use crate::replicas::{ChannelReplicas, SlotReplica};
use crate::source::Source;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeFrom;
use wukong_api::store::keys::{self, table};
use wukong_api::store::retention::Deletions;
use wukong_api::store::rows::{GenerationRow, RowFormat};

/// The temporary generations of the logs whose channel is unknown.
pub const UNKNOWN_GENERATIONS: RangeFrom<u64> = 1 << 63..;

/// Adds the rows for the newest log of each channel in `logs` to [`SlotReplica::repaired_rows`], unless the channel has
/// a higher generation. Returns the highest generation.
pub fn repair_generations(source: &Source<'_>, best: &mut SlotReplica, logs: &mut ChannelReplicas) -> Result<u64> {
    let slot = best.slot;
    let mut rows = BTreeMap::new();
    let mut owners = BTreeMap::new();
    let mut with_deletions = BTreeSet::new();
    let range = |table| keys::table_range(slot, table);
    best.scan_tables(source, range(table::GENERATION), &[], |row| {
        let channel = keys::parse_channel(&row.key).ok_or_else(|| row.corruption_error())?;
        let stored: GenerationRow = row.decode()?;
        owners.insert(stored.generation, channel.clone());
        rows.insert(channel, stored);
        Ok(())
    })?;
    best.scan_tables(source, range(table::DELETIONS), &[], |row| {
        with_deletions.insert(row.key_suffix()?);
        Ok(())
    })?;
    let known = logs.keys().chain(owners.keys()).chain(&with_deletions).filter(|g| !UNKNOWN_GENERATIONS.contains(*g));
    let mut highest = known.copied().fold(best.end.index, u64::max);
    for (key, mut generation) in
        BTreeMap::from_iter(logs.iter().map(|(generation, log)| (log.key.clone(), *generation)))
    {
        // A row from an older copy may not show that the log has deletions.
        let is_current = |row: &GenerationRow| {
            row.generation == generation && (row.has_deletions || !with_deletions.contains(&generation))
        };
        if rows.get(&key).is_some_and(|row| generation < row.generation || is_current(row)) {
            continue;
        }
        let Some(mut log) = logs.remove(&generation) else { continue };
        // An entry that was never committed can have given the generation to another channel.
        if UNKNOWN_GENERATIONS.contains(&generation) || owners.get(&generation).is_some_and(|owner| *owner != key) {
            highest += 1;
            generation = highest;
            log.head.generation = highest;
        }
        // Only a log that was created after a restore starts with skipped seqs.
        let start = log.read_markers(source, slot)?.first().map_or(log.last_seq, |(_, at)| *at);
        let skipped = start.min(source.info.restore_history.skipped_seqs);
        if skipped > 0 && with_deletions.insert(generation) {
            let deletions = Deletions { seqs: std::iter::once(1..skipped + 1).collect(), ..Deletions::empty(&key) };
            best.repaired_rows.insert(keys::deletions(slot, generation), Some(deletions.to_bytes()));
        }
        let row = GenerationRow { generation, has_deletions: with_deletions.contains(&generation), ..<_>::default() };
        best.repaired_rows.insert(keys::generation_row(slot, &key), Some(row.to_bytes()));
        logs.insert(generation, log);
    }
    Ok(highest)
}
