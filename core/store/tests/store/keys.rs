//! Checks that storage keys parse back to their parts, sort like their parts, and lie in exactly the intended ranges.

use crate::generators::{channel, feed, list, number, text};
use bytes::Bytes;
use proptest::prelude::*;
use wukong_base::ids::{ChannelNo, DeadLetterId, SlotId};
use wukong_store::Family;
use wukong_store::keys::{self, hook, table};
use wukong_store::tables::Table;

/// Generates slot ids on both sides of a byte boundary.
fn slot() -> impl Strategy<Value = SlotId> {
    prop::sample::select(vec![0, 1, 255, 256]).prop_map(SlotId)
}

fn contains((from, to): &(Bytes, Bytes), key: &Bytes) -> bool {
    from <= key && key < to
}

proptest! {
    #[test]
    fn keys_parse_to_their_parts(
        (slot, channel, uid, list, feed) in (slot(), channel(), text(), list(), feed()),
        (a, b, part) in (number(), number(), any::<u16>()),
    ) {
        let (some_channel, non_empty_uid) = (Some(channel.clone()), Some(uid.clone()).filter(|uid| !uid.is_empty()));
        prop_assert_eq!(&keys::parse_channel(&keys::record(slot, &channel)), &some_channel);
        let membership = keys::membership(slot, &uid, &channel);
        prop_assert_eq!(table::membership::parse(&membership), Some((uid.clone(), channel.clone())));
        prop_assert_eq!(table::membership::parse(&keys::after(&membership)), None);
        prop_assert_eq!(&table::events::parse(&keys::events(slot, &channel, a)).map(|key| key.0), &some_channel);
        prop_assert_eq!(&table::stream::parse(&keys::stream(slot, &channel, &uid)).map(|key| key.0), &some_channel);
        let entry = keys::list_entry(slot, &channel, list, a, &uid);
        prop_assert_eq!(&keys::parse_list_entry(&entry, &channel), &non_empty_uid);
        prop_assert_eq!(&keys::parse_system(&keys::system(slot, &uid)), &non_empty_uid);
        prop_assert_eq!(keys::parse_snapshot_row(slot, &keys::snapshot_row(slot, &entry[2..])), Some(entry));
        prop_assert_eq!(keys::parse_numbered(&keys::outbox_entry(slot, a)), Some(a));
        prop_assert_eq!(keys::parse_message_id(&keys::message_id(slot, a as i64)), Some(a as i64));
        let log = keys::log(slot, ChannelNo(a), b);
        prop_assert_eq!((keys::parse_log_channel_no(&log), keys::parse_log_seq(&log)), (Some(ChannelNo(a)), Some(b)));
        let audience = keys::audience(slot, ChannelNo(a), &uid, b);
        prop_assert_eq!(keys::parse_audience(&audience), Some((uid.as_bytes(), b)));
        let id = DeadLetterId { slot, index: a, part };
        prop_assert_eq!(hook::parse_dead_letter(&hook::dead_letter(id)), Some(id));
        let task = hook::log_task(slot, feed, &channel, a);
        prop_assert_eq!(keys::hook_task(slot, &hook::task_name(&task)), task);
    }

    #[test]
    fn numeric_keys_sort_like_their_parts(a in (slot(), number(), number()), b in (slot(), number(), number())) {
        let log = |(slot, channel_no, seq)| keys::log(slot, ChannelNo(channel_no), seq);
        prop_assert_eq!(log(a).cmp(&log(b)), a.cmp(&b));
        let entry = |(slot, index, _)| keys::slot_entry(slot, index);
        prop_assert_eq!(entry(a).cmp(&entry(b)), (a.0, a.1).cmp(&(b.0, b.1)));
        let audience = |(_, _, seq)| keys::audience(a.0, ChannelNo(1), "u", seq);
        prop_assert_eq!(audience(a).cmp(&audience(b)), a.2.cmp(&b.2));
    }

    #[test]
    fn list_range_holds_entries_after_cursor_in_uid_order(
        a in (channel(), list(), number()),
        other in prop::option::of((channel(), list(), number())),
        (after, uid) in (text(), text()),
    ) {
        let (slot, b) = (SlotId(1), other.unwrap_or_else(|| a.clone()));
        let entry = keys::list_entry(slot, &b.0, b.1, b.2, &uid);
        let is_selected = a == b && (after.is_empty() || *uid > *after);
        prop_assert_eq!(contains(&keys::list_range(slot, &a.0, a.1, a.2, &after), &entry), is_selected);
        prop_assert_eq!(entry.cmp(&keys::list_entry(slot, &b.0, b.1, b.2, &after)), (*uid).cmp(&*after));
    }

    /// One id is often a prefix of the other, which must not put its rows into the other's range.
    #[test]
    fn range_holds_only_rows_of_its_owner(
        (a, b, uid) in (text(), text(), text()),
        (c, d, seq, flag) in (channel(), channel(), number(), any::<u8>()),
        (e, f) in (feed(), feed()),
    ) {
        let (slot, no) = (SlotId(1), ChannelNo(seq));
        prop_assert_eq!(contains(&keys::devices_range(slot, &a), &keys::device(slot, &b, flag)), a == b);
        let memberships = keys::user_rows_range(slot, table::MEMBERSHIP, &a);
        prop_assert_eq!(contains(&memberships, &keys::membership(slot, &b, &c)), a == b);
        prop_assert_eq!(contains(&keys::dedup_range(slot, no, &a), &keys::dedup(slot, no, &uid, &b)), a == b);
        let prefix = |id| wukong_store::tables::Table::erasable(id).unwrap().log_prefix(slot, &c, 0, None);
        let [events, sessions] = [table::EVENTS, table::STREAM].map(|id| keys::prefix_range(prefix(id)));
        prop_assert_eq!(contains(&events, &keys::events(slot, &d, seq)), c == d);
        prop_assert_eq!(contains(&sessions, &keys::stream(slot, &d, &a)), c == d);
        prop_assert_eq!(contains(&hook::range(slot, table::HOOK_TASK, e), &hook::user_task(slot, f, &a)), e == f);
    }

    #[test]
    fn key_lies_in_range_of_its_table_and_slot(
        (slot, other_slot, channel, uid, n, feed) in (slot(), slot(), channel(), text(), number(), feed()),
    ) {
        let rows = [
            (table::DEVICE, keys::device(slot, &uid, 255)),
            (table::GENERATION, keys::generation_row(slot, &channel)),
            (table::CHANNEL_META, keys::channel_meta(slot, &channel)),
            (table::RECORD, keys::record(slot, &channel)),
            (table::OUTBOX, keys::outbox_entry(slot, n)),
            (table::SYSTEM, keys::system(slot, &uid)),
            (table::OBSOLETE_LIST, keys::obsolete_list(slot, n)),
            (table::EVENTS, keys::events(slot, &channel, n)),
            (table::STREAM, keys::stream(slot, &channel, &uid)),
            (table::DELETIONS, keys::deletions(slot, n)),
            (table::ERASED, keys::erased(slot, n)),
            (table::RETENTION_RULE, keys::retention_rule(slot, &channel)),
            (table::MEMBERSHIP, keys::membership(slot, &uid, &channel)),
            (table::COMMAND_CURSOR, keys::command_cursor(slot, &uid, &channel)),
            (table::UNACKED_COMMANDS, keys::unacked_commands(slot, &uid)),
            (table::HOOK_TASK, hook::user_task(slot, feed, &uid)),
            (table::FEED_CURSOR, keys::feed_cursor(slot, feed, &channel)),
            (table::REPORTED_CONNS, keys::reported_conns(slot, feed, &uid)),
        ];
        for (id, key) in &rows {
            prop_assert_eq!(Table::for_key(Family::Meta, key).and_then(|table| table.table_id), Some(*id));
            for (other_id, _) in &rows {
                let range = (keys::singleton(other_slot, *other_id), keys::table_end(other_slot, *other_id));
                prop_assert_eq!(contains(&range, key), (slot, id) == (other_slot, other_id));
            }
        }
    }
}
