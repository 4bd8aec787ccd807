//! Caches the member lists that exceed one page, so that a push costs what its online recipients cost (semantics 5.4).
//!
//! The pages of a scan fill the cache. A list has one *part* per slot, which is an immutable shared list of uids. A
//! join or a removal replaces one part. A part crosses a link once (`router/shared_uids.rs`), and the user authority
//! remembers its online users (`pusher/online.rs`).
//!
//! # Safety argument
//!
//! - A push still names all members, and the user authority still decides who is online when it handles the push. The
//!   rules for order, acks and leader changes are therefore those of a small group.
//! - A list is used only at the version of the channel's record. Its version advances only with the edit that directly
//!   follows it. A missed edit, as after a snapshot or a slot move, thus leaves the list unusable.
//! - The pages are adjacent, and each reflects the edits before the list was started. Later edits are applied after the
//!   last page, so it does not matter whether a page already reflects them.

use super::floors::{MemberFloors, RecentFloors};
use super::recipients::{PushTargets, uids_size};
use crate::channel::{Channels, limits};
use crate::hook::offline;
use crate::ids::channel::base_key;
use crate::ids::{ChannelKey, SlotId, kind, slot_of};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::{Delivery, Uids};
use crate::store::access::AccessInput;
use crate::store::lists::{ChannelRecord, ListEntryRow, ListKind, MemberDelta};
use crate::store::rows::RowFormat;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::mem::take;
use wukong_proto::Text;

/// One loaded page of a member list.
pub(super) struct MemberPage<'a> {
    /// The uid after which the page starts. Empty for the first page.
    pub after: &'a Text,
    pub uids: &'a [Text],
    /// The list entries of `uids`.
    pub rows: &'a [(Bytes, Bytes)],
    pub has_more: bool,
}

/// The data that the next part of a slot is built from.
#[derive(Clone, Debug, Default)]
struct PartUpdate {
    /// The members from loaded pages, in uid order.
    loaded: Vec<Text>,
    /// The users who joined, with their floors, and those who were removed (`None`).
    edits: BTreeMap<Text, Option<u64>>,
}

#[derive(Clone, Debug, Default)]
struct LargeList {
    /// The [`ChannelRecord::version`] that `parts` and `updates` together reflect.
    version: u64,
    /// The generation of the stored member list.
    generation: u64,
    /// The uid up to which the members are loaded. `None` once the list is complete.
    loaded_up_to: Option<Text>,
    /// The parts that are not empty, in slot order.
    parts: PushTargets,
    updates: BTreeMap<SlotId, PartUpdate>,
    floors: RecentFloors,
    /// The estimated size of `parts`.
    part_bytes: usize,
    /// The estimated size of `updates`.
    update_bytes: usize,
    /// The time of the latest push or loaded page.
    used_at: Instant,
}

impl LargeList {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.part_bytes + self.update_bytes + self.floors.bytes()
    }

    fn record_edit(&mut self, ctx: &Router, uid: &str, floor: Option<u64>) {
        let update = self.updates.entry(slot_of(uid, ctx.config.slots)).or_default();
        if update.edits.insert(Text::from(uid), floor).is_none() {
            self.update_bytes += limits::CACHED_UID_BYTES + uid.len();
        }
    }

    /// Replaces the parts that have updates.
    fn apply_updates(&mut self, ctx: &mut Router) {
        if self.updates.is_empty() {
            return;
        }
        for (slot, PartUpdate { loaded: mut uids, edits }) in take(&mut self.updates) {
            let at = self.parts.partition_point(|(other, _)| *other < slot);
            if self.parts.get(at).is_some_and(|(other, _)| *other == slot) {
                cover!(ctx, "cached member list edited");
                let (_, previous) = self.parts.remove(at);
                ctx.release_uids(&previous);
                self.part_bytes -= previous.bytes();
                uids = previous.to_vec();
            }
            uids.retain(|uid| !edits.contains_key(uid));
            for (uid, floor) in edits {
                self.floors.set(ctx, &uid, floor.unwrap_or(0));
                uids.extend(floor.map(|_| uid));
            }
            uids.sort();
            if !uids.is_empty() {
                self.part_bytes += uids_size(&uids);
                self.parts.insert(at, (slot, Uids::shared(ctx.pushes.next_attempt_id(), &uids)));
            }
        }
        self.update_bytes = 0;
        debug_assert_eq!(self.part_bytes, self.parts.iter().map(|(_, uids)| uids.bytes()).sum::<usize>());
    }
}

/// The cached large member lists of a shard. A list outlasts its channel's eviction, and also serves the command
/// channel.
#[derive(Clone, Debug, Default)]
pub(super) struct LargeLists(BTreeMap<ChannelKey, LargeList>);

impl LargeLists {
    fn bytes(&self) -> usize {
        self.0.values().map(LargeList::bytes).sum()
    }

    fn remove(&mut self, ctx: &mut Router, key: &ChannelKey) {
        for (_, uids) in self.0.remove(key).into_iter().flat_map(|list| list.parts) {
            ctx.release_uids(&uids);
        }
    }

    /// Restores the memory limit after the list `grown` has grown. Evicts idle lists first and then `grown`, because
    /// busy lists would otherwise evict each other at every push.
    fn enforce_limit(&mut self, ctx: &mut Router, grown: &ChannelKey) {
        while self.bytes() > ctx.config.member_lists_bytes() {
            let oldest = self.0.iter().min_by_key(|(_, list)| list.used_at);
            let idle = oldest.filter(|(_, list)| list.used_at + limits::MEMBER_LIST_IDLE <= ctx.now.mono);
            let Some((key, _)) = idle.or_else(|| self.0.get_key_value(grown)).or(oldest) else { return };
            let key = key.clone();
            self.remove(ctx, &key);
        }
    }

    /// Adds a page that a scan has loaded at the version of `record`. `key` is not that of a command channel.
    pub fn add_page(&mut self, ctx: &mut Router, key: &ChannelKey, record: &ChannelRecord, page: &MemberPage<'_>) {
        let head = record.list(ListKind::Members);
        if self.0.get(key).is_none_or(|list| list.version != record.version) {
            self.remove(ctx, key);
            let starts_large_list = page.after.is_empty() && page.has_more;
            if !starts_large_list || head.count > (ctx.config.member_lists_bytes() / size_of::<Text>()) as u64 {
                return;
            }
            let version = record.version;
            let generation = head.generation;
            let mut list = LargeList { version, generation, loaded_up_to: Some(Text::EMPTY), ..LargeList::default() };
            if let Some(visitor) = kind::visitor(key) {
                list.record_edit(ctx, visitor, Some(0));
            }
            self.0.insert(ChannelKey { id: key.id.detached(), kind: key.kind }, list);
        }
        let Some(list) = self.0.get_mut(key) else { return };
        let Some(loaded_up_to) = list.loaded_up_to.clone().filter(|last| last >= page.after) else { return };
        let known = page.uids.partition_point(|uid| *uid <= loaded_up_to);
        // The copy does not keep the rows in memory.
        let uids = Uids::shared(0, &page.uids[known..]);
        for (uid, (_, row)) in uids.iter().zip(&page.rows[known..]) {
            if record.floors.has_member_floors {
                let Ok(entry) = ListEntryRow::decode(row) else { return self.remove(ctx, key) };
                list.floors.set(ctx, uid, entry.floor);
            }
            list.updates.entry(slot_of(uid, ctx.config.slots)).or_default().loaded.push(uid.clone());
        }
        list.loaded_up_to = page.has_more.then(|| uids.last().cloned().unwrap_or(loaded_up_to));
        list.update_bytes += uids_size(&uids);
        list.used_at = ctx.now.mono;
        self.enforce_limit(ctx, key);
    }

    /// Returns the recipients of `deliveries` in the channel `key`, and their floors. `None` means that the list must
    /// be scanned.
    pub fn recipients<'a>(
        &mut self,
        ctx: &mut Router,
        (key, record): (&ChannelKey, &ChannelRecord),
        deliveries: impl Iterator<Item = &'a Arc<Delivery>> + Clone,
    ) -> Option<(&PushTargets, Option<Box<MemberFloors>>)> {
        let base = base_key(key);
        let is_current = |list: &LargeList| list.version == record.version;
        let list = self.0.get_mut(&base).filter(|list| is_current(list) && list.loaded_up_to.is_none())?;
        // An ack lists the offline recipients for hooks, and only pages limit its size.
        if deliveries.clone().any(|delivery| offline::reports_all_users(ctx, delivery)) {
            return None;
        }
        list.apply_updates(ctx);
        let lowest_seq = deliveries.map(|d| d.seq().max(d.event_seq())).filter(|seq| *seq > 0).min();
        let mut floors = None;
        // The log of a command channel has no floors.
        if let Some(seq) = lowest_seq.filter(|_| base == *key) {
            if seq <= record.floors.all_users.max(list.floors.omitted_up_to()) {
                return None;
            }
            floors =
                list.floors.hiding(AccessInput { record: Some(Some(record)), ..ctx.config.access_input(key) }, seq);
        }
        list.used_at = ctx.now.mono;
        cover!(ctx, "push to a cached member list");
        Some((&list.parts, floors))
    }
}

impl Channels {
    /// Updates the cached large member list of `key` after a command has written `record`.
    pub fn on_member_delta(&mut self, ctx: &mut Router, key: &ChannelKey, record: &ChannelRecord, delta: &MemberDelta) {
        let lists = &mut self.fanout.large_lists;
        let Some(list) = lists.0.get_mut(key) else { return };
        let is_next_edit = list.version == delta.previous_version;
        let is_same_list = list.generation == record.list(ListKind::Members).generation;
        if !(is_next_edit && is_same_list) {
            return lists.remove(ctx, key);
        }
        list.version = record.version;
        // The visitor is a recipient even without being a member.
        for uid in delta.uids.iter().filter(|uid| Some(uid.as_str()) != kind::visitor(key)) {
            list.record_edit(ctx, uid, delta.floor);
        }
        lists.enforce_limit(ctx, key);
    }

    /// Returns the estimated size in bytes of the cached large member lists.
    #[must_use]
    pub fn member_list_bytes(&self) -> usize {
        self.fanout.large_lists.bytes()
    }
}
