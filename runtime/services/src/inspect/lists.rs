//! Paginated lists of all channels and all users.
//!
//! Channels and users are spread over the slots. Every slot stores its keys in the same order, so a page is built by
//! merging the slots' sorted tables. The cost of a page does not depend on the total number of keys.

use super::limits::SCANNED_KEYS_MAX;
use super::{ReadResult, get_row, scan_rows, user};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use wukong_api::error::StoreFault;
use wukong_api::ids::{ChannelKey, SlotId, channel_type};
use wukong_api::store::keys::{self, table};
use wukong_api::store::lists::{ChannelRecord, ListKind};
use wukong_api::store::rows::{ChannelHead, GenerationRow};
use wukong_api::store::{Family, Snapshot};
use wukong_types::inspect::{ChannelSummary, UserSummary};

/// Identifies a channel or a user. Sorts like the storage keys: shorter IDs come first, so `u9` is before `u10`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntityKey {
    /// The length of `id` in bytes. This field must be first, because the derived ordering depends on it.
    length: usize,
    /// The channel ID or uid.
    pub id: String,
    /// The channel type, or `u8::MAX` for a user. A user can have many rows, whose keys all start with the uid. With
    /// `u8::MAX`, a seek past this key skips all of these rows.
    pub kind: u8,
}

impl EntityKey {
    /// Creates the key of a channel, or of a user if `kind` is `u8::MAX`.
    #[must_use]
    pub fn new(id: &str, kind: u8) -> Self {
        Self { length: id.len(), id: id.to_owned(), kind }
    }

    pub(super) fn channel_key(&self) -> ChannelKey {
        ChannelKey { id: self.id.as_str().into(), kind: self.kind }
    }
}

/// Selects one page of a list.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListQuery {
    /// Only IDs that start with this prefix are listed. An empty prefix matches all IDs.
    pub prefix: String,
    /// The page starts after this key. `None` selects the first page.
    pub after: Option<EntityKey>,
    /// The maximum number of entries.
    pub limit: usize,
}

/// One page of channels or users.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListPage<T> {
    /// The entries with their keys, in key order.
    pub entries: Vec<(EntityKey, T)>,
    /// The last key that was scanned, to pass as [`ListQuery::after`] for the next page. `None` if this is the last
    /// page.
    pub next: Option<EntityKey>,
}

impl<T> ListPage<T> {
    /// Merges the pages of several nodes into one page of at most `limit` entries.
    ///
    /// The result ends no later than the smallest `next` key of the input pages. The node that returned that key has
    /// not scanned further, so a longer page could miss some of its keys.
    #[must_use]
    pub fn merge(pages: Vec<Self>, limit: usize) -> Self {
        let mut next = pages.iter().filter_map(|page| page.next.clone()).min();
        let mut entries: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
        entries.retain(|(entity, _)| next.as_ref().is_none_or(|next| entity <= next));
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        // Several nodes list the entries of a slot that has no leader.
        entries.dedup_by(|a, b| a.0 == b.0);
        if entries.len() > limit {
            entries.truncate(limit);
            next = entries.last().map(|(entity, _)| entity.clone());
        }
        Self { entries, next }
    }
}

/// Lists the channels that have a `ChannelRecord` (flags and list sizes) or a message log.
pub fn list_channels(
    store: &dyn Snapshot,
    slots: &[SlotId],
    query: &ListQuery,
) -> ReadResult<ListPage<ChannelSummary>> {
    scan_page(store, slots, [table::GENERATION, table::RECORD], query, |slot, entity| {
        describe_channel(store, slot, &entity.channel_key())
    })
}

/// Lists the users who have a registered device or a channel membership.
pub fn list_users(store: &dyn Snapshot, slots: &[SlotId], query: &ListQuery) -> ReadResult<ListPage<UserSummary>> {
    scan_page(store, slots, [table::DEVICE, table::MEMBERSHIP], query, |slot, entity| {
        Ok(Some(UserSummary { uid: entity.id.clone(), devices: user::read_devices(store, slot, &entity.id)? }))
    })
}

/// Builds a page by merging the keys of `tables` across all `slots`. `load_entry` returns the entry for a key, or
/// `None` to skip the key.
fn scan_page<T>(
    store: &dyn Snapshot,
    slots: &[SlotId],
    tables: [u8; 2],
    query: &ListQuery,
    load_entry: impl Fn(SlotId, &EntityKey) -> ReadResult<Option<T>>,
) -> ReadResult<ListPage<T>> {
    let next_in_slot = |slot, after: Option<&EntityKey>| -> ReadResult<_> {
        let [a, b] = tables.map(|table| first_key_after(store, slot, table, &query.prefix, after));
        Ok(a?.into_iter().chain(b?).min().map(|entity| (entity, slot)))
    };
    // `frontier` holds the next key of each slot, in sorted order.
    let mut frontier = BTreeSet::new();
    let mut page = ListPage { entries: Vec::new(), next: None };
    for &slot in slots {
        frontier.extend(next_in_slot(slot, query.after.as_ref())?);
    }
    for _ in 0..SCANNED_KEYS_MAX {
        let Some((entity, slot)) = frontier.pop_first().filter(|_| page.entries.len() < query.limit) else { break };
        frontier.extend(next_in_slot(slot, Some(&entity))?);
        page.entries.extend(load_entry(slot, &entity)?.map(|entry| (entity.clone(), entry)));
        page.next = (!frontier.is_empty()).then_some(entity);
    }
    Ok(page)
}

/// Returns the first key in a table that sorts after `after` and whose ID starts with `prefix`.
///
/// Keys are sorted by ID length first, and then by ID. Among the IDs of one length, those that start with `prefix` are
/// therefore adjacent, and the function needs at most two seeks per ID length.
fn first_key_after(
    store: &dyn Snapshot,
    slot: SlotId,
    table_id: u8,
    prefix: &str,
    after: Option<&EntityKey>,
) -> ReadResult<Option<EntityKey>> {
    let seek_key = |length: usize, text: &str, rest: &[u8]| {
        [&keys::singleton(slot, table_id)[..], &(length as u16).to_be_bytes(), text.as_bytes(), rest].concat()
    };
    let mut from = after.map_or_else(
        || seek_key(prefix.len(), prefix, &[]),
        |entity| seek_key(entity.length, &entity.id, &[entity.kind, 0]),
    );
    while let Some((row_key, _)) =
        scan_rows(store, Family::Meta, (from.into(), keys::table_end(slot, table_id)), 1)?.pop()
    {
        let (id, kind) = parse_key(&row_key).ok_or(StoreFault::Corrupt)?;
        if id.starts_with(prefix) {
            let is_user_table = matches!(table_id, table::DEVICE | table::MEMBERSHIP);
            return Ok(Some(EntityKey::new(id, if is_user_table { u8::MAX } else { kind })));
        }
        // Seek to `prefix` among the IDs of this length. If `id` already sorts after `prefix`, no later ID of this
        // length can match, so continue with the next length.
        from = seek_key((id.len() + usize::from(id > prefix)).max(prefix.len()), prefix, &[]);
    }
    Ok(None)
}

/// Returns the ID at the start of a row key, and the byte that follows the ID.
fn parse_key(key: &[u8]) -> Option<(&str, u8)> {
    // Skip the slot (2 bytes) and the table (1 byte). The ID follows, preceded by its length as a `u16`.
    let (length, rest) = key.get(3..)?.split_first_chunk()?;
    let (id, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    Some((std::str::from_utf8(id).ok()?, *rest.first()?))
}

/// Returns the summary of a channel, or `None` if the key does not belong to an existing channel.
fn describe_channel(store: &dyn Snapshot, slot: SlotId, key: &ChannelKey) -> ReadResult<Option<ChannelSummary>> {
    let has_log = get_row::<GenerationRow>(store, Family::Meta, &keys::generation_row(slot, key))?.is_some();
    let record = get_row::<ChannelRecord>(store, Family::Meta, &keys::record(slot, key))?;
    // A `ChannelRecord` of type `PERSON` holds a user's own deny and allow lists, and does not represent a channel.
    if !has_log && (record.is_none() || key.kind == channel_type::PERSON) {
        return Ok(None);
    }
    let mut last_seq = 0;
    if has_log && let Some(head) = get_row::<ChannelHead>(store, Family::Raft, &keys::head(slot, key))? {
        // The head row (the stored summary of the log) lags behind while the channel is active. A reverse scan finds
        // the log's actual last entry.
        last_seq = head.end.index;
        let [from, to] = [last_seq, u64::MAX].map(|seq| keys::log(slot, head.channel_no, seq));
        store.scan(Family::Log, &from, &to, true, &mut |row_key, _| {
            last_seq = keys::parse_log_seq(row_key).unwrap_or(last_seq);
            false
        })?;
    }
    let record = record.unwrap_or_default();
    Ok(Some(ChannelSummary {
        channel_id: key.id.to_string(),
        channel_type: key.kind,
        slot: slot.0,
        last_seq,
        subscriber_count: record.list(ListKind::Members).count,
        ban: record.flags.ban.into(),
        disband: record.flags.disband.into(),
        send_ban: record.flags.send_ban.into(),
    }))
}
