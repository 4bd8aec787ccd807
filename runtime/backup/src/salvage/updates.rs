//! Makes the rows of edits, recalls and reactions agree with the messages that a salvage restores.

use super::channel::{ChannelSalvage, TableRows};
use std::collections::BTreeMap;
use wukong_api::ids::SlotId;
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::rows::{Counter, RowFormat};
use wukong_api::store::tables::changes::{ChangeFeed, FeedEntry, FeedHead};
use wukong_api::tables::reactions::{Reaction, ReactionCounts};

/// Rebuilds the rows through which reads find the updates. `rows` holds only `meta` rows, and `channels` is keyed
/// by generation.
pub fn repair_updates(slot: SlotId, channels: &mut BTreeMap<u64, ChannelSalvage>, rows: &mut TableRows) {
    let mut updated_to = BTreeMap::new();
    rows.retain(|(_, key), _| match key[2] {
        table::MESSAGE_UPDATE => {
            // The rows are in key order, so the highest seq of each log remains.
            updated_to.extend(table::message_update::parse(key));
            true
        }
        table::REACTION => {
            if let Some((generation, ..)) = table::reaction::parse(key) {
                channels.entry(generation).or_default().has_reactions = true;
            }
            true
        }
        // No cursor of an update feed is valid after a restore.
        table::UPDATED_TO | table::RECENT_DELETIONS => false,
        _ => true,
    });
    for (generation, value) in updated_to {
        rows.insert((Family::Meta as u8, keys::updated_to(slot, generation)), Counter { value }.to_bytes());
        channels.entry(generation).or_default().has_updates = true;
    }
}

/// Makes the counts of reactions agree with the reactions in `rows`.
pub fn recount_reactions(slot: SlotId, rows: &mut TableRows) {
    rows.retain(|(_, key), _| key[2] != table::REACTION_COUNTS);
    let mut reactions = Vec::new();
    for ((_, key), row) in rows.iter().filter(|((_, key), _)| key[2] == table::REACTION) {
        if let (Some((generation, seq, _)), Ok(reaction)) = (table::reaction::parse(key), Reaction::decode(row)) {
            reactions.push((keys::reaction_counts(slot, generation, seq), reaction));
        }
    }
    reactions.sort_by_key(|(_, reaction)| reaction.position);
    for (key, reaction) in reactions {
        let row = rows.entry((Family::Meta as u8, key)).or_default();
        let mut counts = ReactionCounts::decode(row).unwrap_or_default();
        counts.users += 1;
        counts.add(&reaction.emoji);
        *row = counts.to_bytes();
    }
}

/// Makes the change feeds list exactly the attributes in `rows`.
pub fn rebuild_feeds(rows: &mut TableRows) {
    rows.retain(|(_, key), _| !matches!(key[2], table::LOG_CHANGE | table::USER_CHANGE));
    let listed = rows.iter().filter_map(|((_, key), row)| Some((ChangeFeed::listing(key, row)?, key.clone())));
    for ((feed, position), key) in Vec::from_iter(listed) {
        rows.insert((Family::Meta as u8, feed.entry_key(position)), FeedEntry { key }.to_bytes());
        let row = rows.entry((Family::Meta as u8, feed.head_key())).or_default();
        let head = FeedHead::decode(row).unwrap_or_default();
        *row = FeedHead { last: head.last.max(position), ..head }.to_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::store::updates::UpdateRow;

    #[test]
    fn counts_agree_with_the_salvaged_reactions() {
        let (slot, meta) = (SlotId(3), Family::Meta as u8);
        let reactions = [(1, "ann", "a"), (1, "bob", ""), (2, "ann", "a")].map(|(seq, uid, emoji)| {
            let row = Reaction { emoji: emoji.into(), ..Reaction::default() };
            ((meta, keys::reaction(slot, 7, seq, uid)), row.to_bytes())
        });
        let counts = |seq, users, count| {
            let row = ReactionCounts { users, emojis: vec![("a".into(), count)] };
            ((meta, keys::reaction_counts(slot, 7, seq)), row.to_bytes())
        };
        let mut rows = TableRows::from_iter(reactions.iter().cloned().chain([counts(1, 5, 4), counts(3, 1, 1)]));
        recount_reactions(slot, &mut rows);
        assert_eq!(rows, TableRows::from_iter(reactions.into_iter().chain([counts(1, 2, 1), counts(2, 1, 1)])));
    }

    #[test]
    fn feeds_list_exactly_the_salvaged_attributes() {
        let (slot, kind, meta) = (SlotId(3), table::MESSAGE_UPDATE, Family::Meta as u8);
        let key = |seq| keys::message_update(slot, 7, seq);
        let entry = |at, seq| ((meta, keys::log_change(slot, 7, kind, at)), FeedEntry { key: key(seq) }.to_bytes());
        let update = ((meta, key(1)), UpdateRow { position: 5, ..UpdateRow::default() }.to_bytes());
        let head = ((meta, keys::log_feed(slot, 7, kind)), FeedHead { last: 5, ..FeedHead::default() }.to_bytes());
        let mut rows = TableRows::from([update.clone(), entry(4, 2)]);
        rebuild_feeds(&mut rows);
        assert_eq!(rows, TableRows::from([update, head, entry(5, 1)]));
    }
}
