//! All channels and all people, page by page. Each slot keeps its names in the same order, so a page is a merge of their tables, and
//! costs the same however many names there are.

use super::limits::PASSED_MAX;
use super::{Read, person, row, rows};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use wukong_api::error::StoreFault;
use wukong_api::ids::{ChannelKey, SlotId, channel_type};
use wukong_api::store::keys::{self, table};
use wukong_api::store::lists::{ChannelRecord, List};
use wukong_api::store::rows::{Assignment, ChannelHead};
use wukong_api::store::{Family, Snapshot};

/// A channel or a user, in the order of keys: shorter ids first, so `u9` stands before `u10`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    length: usize,
    pub id: String,
    /// The type of a channel. A user has the highest, and so stands for all rows under the uid.
    pub kind: u8,
}

impl Name {
    #[must_use]
    pub fn new(id: &str, kind: u8) -> Self {
        Self { length: id.len(), id: id.to_owned(), kind }
    }

    pub(super) fn key(&self) -> ChannelKey {
        ChannelKey { id: self.id.as_str().into(), kind: self.kind }
    }
}

/// Which page is wanted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listing {
    pub prefix: String,
    pub after: Option<Name>,
    pub limit: usize,
}

/// Entries as the API shows them, by name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Page {
    pub entries: Vec<(Name, Value)>,
    /// Nothing behind this one was looked at. `None`: that was all.
    pub next: Option<Name>,
}

impl Page {
    /// One page from those of several nodes. It ends where the first of them does, or names would be left out.
    #[must_use]
    pub fn merge(pages: Vec<Self>, limit: usize) -> Self {
        let mut next = pages.iter().filter_map(|page| page.next.clone()).min();
        let mut entries: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
        entries.retain(|(name, _)| next.as_ref().is_none_or(|next| name <= next));
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        if entries.len() > limit {
            entries.truncate(limit);
            next = entries.last().map(|(name, _)| name.clone());
        }
        Self { entries, next }
    }
}

/// Channels that have a record or a log.
pub fn channels(store: &dyn Snapshot, slots: &[SlotId], listing: &Listing) -> Read<Page> {
    page(store, slots, [table::ASSIGNMENT, table::RECORD], listing, |slot, name| channel(store, slot, &name.key()))
}

/// People who have a registered device or a channel.
pub fn users(store: &dyn Snapshot, slots: &[SlotId], listing: &Listing) -> Read<Page> {
    page(store, slots, [table::DEVICE, table::MEMBERSHIP], listing, |slot, name| {
        Ok(Some(json!({"uid": name.id, "devices": person::devices(store, slot, &name.id)?})))
    })
}

fn page(
    store: &dyn Snapshot,
    slots: &[SlotId],
    tables: [u8; 2],
    listing: &Listing,
    entry: impl Fn(SlotId, &Name) -> Read<Option<Value>>,
) -> Read<Page> {
    let next_in = |slot, after: Option<&Name>| -> Read<_> {
        let [a, b] = tables.map(|table| first(store, slot, table, &listing.prefix, after));
        Ok(a?.into_iter().chain(b?).min().map(|name| (name, slot)))
    };
    let (mut heads, mut page) = (BTreeSet::new(), Page::default());
    for &slot in slots {
        heads.extend(next_in(slot, listing.after.as_ref())?);
    }
    for _ in 0..PASSED_MAX {
        let Some((name, slot)) = heads.pop_first().filter(|_| page.entries.len() < listing.limit) else { break };
        heads.extend(next_in(slot, Some(&name))?);
        page.entries.extend(entry(slot, &name)?.map(|entry| (name.clone(), entry)));
        page.next = (!heads.is_empty()).then_some(name);
    }
    Ok(page)
}

/// The first name of a table behind `after` that begins with `prefix`. Those of each length lie together: two seeks for each at most.
fn first(store: &dyn Snapshot, slot: SlotId, of: u8, prefix: &str, after: Option<&Name>) -> Read<Option<Name>> {
    let key = |length: usize, text: &str, rest: &[u8]| {
        [&keys::single(slot, of)[..], &(length as u16).to_be_bytes(), text.as_bytes(), rest].concat()
    };
    let mut from =
        after.map_or_else(|| key(prefix.len(), prefix, &[]), |name| key(name.length, &name.id, &[name.kind, 0]));
    while let Some((found, _)) = rows(store, Family::Meta, (from.into(), keys::table_end(slot, of)), 1)?.pop() {
        let (id, kind) = parse(&found).ok_or(StoreFault::Corrupt)?;
        if id.starts_with(prefix) {
            let of_user = matches!(of, table::DEVICE | table::MEMBERSHIP);
            return Ok(Some(Name::new(id, if of_user { u8::MAX } else { kind })));
        }
        from = key((id.len() + usize::from(id > prefix)).max(prefix.len()), prefix, &[]);
    }
    Ok(None)
}

/// The id that a key begins with, and the byte behind it.
fn parse(key: &[u8]) -> Option<(&str, u8)> {
    let (length, rest) = key.get(3..)?.split_first_chunk()?;
    let (id, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    Some((std::str::from_utf8(id).ok()?, *rest.first()?))
}

fn channel(store: &dyn Snapshot, slot: SlotId, key: &ChannelKey) -> Read<Option<Value>> {
    let has_log = row::<Assignment>(store, Family::Meta, &keys::assignment(slot, key))?.is_some_and(|a| !a.deleted);
    let record = row::<ChannelRecord>(store, Family::Meta, &keys::record(slot, key))?;
    // A record of that type holds the lists of a person, who is no channel.
    if !has_log && (record.is_none() || key.kind == channel_type::PERSON) {
        return Ok(None);
    }
    let mut last_seq = 0;
    if has_log && let Some(head) = row::<ChannelHead>(store, Family::Raft, &keys::head(slot, key))? {
        // The head of a busy channel lags behind its log.
        last_seq = head.end.index;
        let [from, to] = [last_seq, u64::MAX].map(|seq| keys::log(slot, head.channel_no, seq));
        store.scan(Family::Log, &from, &to, true, &mut |found, _| {
            last_seq = keys::parse_log_seq(found).unwrap_or(last_seq);
            false
        })?;
    }
    let record = record.unwrap_or_default();
    Ok(Some(json!({
        "channel_id": key.id.as_str(), "channel_type": key.kind, "slot": slot.0, "last_seq": last_seq,
        "subscriber_count": record.list(List::Members).count,
        "ban": u8::from(record.flags.ban), "disband": u8::from(record.flags.disband), "send_ban": u8::from(record.flags.send_ban),
    })))
}
