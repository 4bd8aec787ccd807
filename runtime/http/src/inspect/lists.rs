//! All channels and all people, page by page. Each slot keeps its names in the same order, so a page is a merge of their tables, and
//! costs the same however many names there are.

use super::limits::SCANNED_KEYS_MAX;
use super::{ReadResult, get_row, scan_rows, user};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use wukong_api::error::StoreFault;
use wukong_api::ids::{ChannelKey, SlotId, channel_type};
use wukong_api::store::keys::{self, table};
use wukong_api::store::lists::{ChannelRecord, ListKind};
use wukong_api::store::rows::{Assignment, ChannelHead};
use wukong_api::store::{Family, Snapshot};

/// A channel or a user, in the order of keys: shorter ids first, so `u9` stands before `u10`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntityKey {
    length: usize,
    pub id: String,
    /// The type of a channel. A user has the highest, and so stands for all rows under the uid.
    pub kind: u8,
}

impl EntityKey {
    #[must_use]
    pub fn new(id: &str, kind: u8) -> Self {
        Self { length: id.len(), id: id.to_owned(), kind }
    }

    pub(super) fn channel_key(&self) -> ChannelKey {
        ChannelKey { id: self.id.as_str().into(), kind: self.kind }
    }
}

/// Which page is wanted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListQuery {
    pub prefix: String,
    pub after: Option<EntityKey>,
    pub limit: usize,
}

/// Entries as the API shows them, by name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ListPage {
    pub entries: Vec<(EntityKey, Value)>,
    /// Nothing behind this one was looked at. `None`: that was all.
    pub next: Option<EntityKey>,
}

impl ListPage {
    /// One page from those of several nodes. It ends where the first of them does, or names would be left out.
    #[must_use]
    pub fn merge(pages: Vec<Self>, limit: usize) -> Self {
        let mut next = pages.iter().filter_map(|page| page.next.clone()).min();
        let mut entries: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
        entries.retain(|(entity, _)| next.as_ref().is_none_or(|next| entity <= next));
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        if entries.len() > limit {
            entries.truncate(limit);
            next = entries.last().map(|(entity, _)| entity.clone());
        }
        Self { entries, next }
    }
}

/// Channels that have a record or a log.
pub fn list_channels(store: &dyn Snapshot, slots: &[SlotId], query: &ListQuery) -> ReadResult<ListPage> {
    scan_page(store, slots, [table::ASSIGNMENT, table::RECORD], query, |slot, entity| {
        describe_channel(store, slot, &entity.channel_key())
    })
}

/// People who have a registered device or a channel.
pub fn list_users(store: &dyn Snapshot, slots: &[SlotId], query: &ListQuery) -> ReadResult<ListPage> {
    scan_page(store, slots, [table::DEVICE, table::MEMBERSHIP], query, |slot, entity| {
        Ok(Some(json!({"uid": entity.id, "devices": user::read_devices(store, slot, &entity.id)?})))
    })
}

fn scan_page(
    store: &dyn Snapshot,
    slots: &[SlotId],
    tables: [u8; 2],
    query: &ListQuery,
    load_entry: impl Fn(SlotId, &EntityKey) -> ReadResult<Option<Value>>,
) -> ReadResult<ListPage> {
    let next_in_slot = |slot, after: Option<&EntityKey>| -> ReadResult<_> {
        let [a, b] = tables.map(|table| first_after(store, slot, table, &query.prefix, after));
        Ok(a?.into_iter().chain(b?).min().map(|entity| (entity, slot)))
    };
    let (mut frontier, mut page) = (BTreeSet::new(), ListPage::default());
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

/// The first name of a table behind `after` that begins with `prefix`. Those of each length lie together: two seeks for each at most.
fn first_after(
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
        from = seek_key((id.len() + usize::from(id > prefix)).max(prefix.len()), prefix, &[]);
    }
    Ok(None)
}

/// The id that a key begins with, and the byte behind it.
fn parse_key(key: &[u8]) -> Option<(&str, u8)> {
    let (length, rest) = key.get(3..)?.split_first_chunk()?;
    let (id, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    Some((std::str::from_utf8(id).ok()?, *rest.first()?))
}

fn describe_channel(store: &dyn Snapshot, slot: SlotId, key: &ChannelKey) -> ReadResult<Option<Value>> {
    let has_log = get_row::<Assignment>(store, Family::Meta, &keys::assignment(slot, key))?.is_some_and(|a| !a.deleted);
    let record = get_row::<ChannelRecord>(store, Family::Meta, &keys::record(slot, key))?;
    // A record of that type holds the lists of a person, who is no channel.
    if !has_log && (record.is_none() || key.kind == channel_type::PERSON) {
        return Ok(None);
    }
    let mut last_seq = 0;
    if has_log && let Some(head) = get_row::<ChannelHead>(store, Family::Raft, &keys::head(slot, key))? {
        // The head of a busy channel lags behind its log.
        last_seq = head.end.index;
        let [from, to] = [last_seq, u64::MAX].map(|seq| keys::log(slot, head.channel_no, seq));
        store.scan(Family::Log, &from, &to, true, &mut |row_key, _| {
            last_seq = keys::parse_log_seq(row_key).unwrap_or(last_seq);
            false
        })?;
    }
    let record = record.unwrap_or_default();
    Ok(Some(json!({
        "channel_id": key.id.as_str(), "channel_type": key.kind, "slot": slot.0, "last_seq": last_seq,
        "subscriber_count": record.list(ListKind::Members).count,
        "ban": u8::from(record.flags.ban), "disband": u8::from(record.flags.disband), "send_ban": u8::from(record.flags.send_ban),
    })))
}
