//! Determines the recipients of a channel's messages (semantics 5.2, 5.4): the two users named in the id of a person or
//! agent channel, or else the members stored in the slot's rows.
//!
//! A *push* sends a batch of messages to the recipients. A small member list is cached until it changes. A large one is
//! *scanned*, that is, read page by page, unless `large_lists.rs` has it. Sending a page needs flow control *credit*.

use super::floors::MemberFloors;
use super::large_lists::MemberPage;
use crate::channel::limits;
use crate::channel::write::PolicyCache;
use crate::channel::{ChannelLoad, Channels};
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::channel::base_key;
use crate::ids::{ChannelKey, SlotId, SlotSet, kind, slot_of};
use crate::router::Router;
use crate::shard_msg::Uids;
use crate::store::access::AccessInput;
use crate::store::lists::{ChannelFloors, ChannelRecord, ListKind};
use crate::store::{Family, Query, QueryResult, keys};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use smallvec::SmallVec;
use wukong_proto::Text;

/// Recipients grouped by slot. They are not grouped by shard, because a slot's leader can change between pushes.
pub(super) type PushTargets = SmallVec<[(SlotId, Uids); 2]>;

/// The cache state of a channel's recipients.
#[derive(Clone, Debug)]
pub(super) enum Recipients {
    /// All recipients are cached. The flag is `true` if they can never change, as in a person channel.
    Cached(PushTargets, bool),
    /// A load is in flight. The next state is `Cached` if all recipients fit in one page, and `TooMany` otherwise.
    Loading,
    /// The recipients have not been loaded, or were invalidated.
    Unknown,
    /// The recipients exceed one page.
    TooMany,
    /// The members changed during each of the last loads. The next push scans them, because a scan tolerates changes.
    Changing,
}

/// The state of a push whose recipients are read page by page.
#[derive(Clone, Debug, Default)]
pub(super) struct MemberScan {
    /// The loaded page that has not been sent yet, for example because it waits for credit.
    page: Option<PushTargets>,
    /// The last uid of the previous page.
    previous_last_uid: Text,
    /// The last uid of the most recently loaded page. Empty before the first page is loaded.
    last_uid: Text,
    /// The generation (version) of the member list that is being scanned.
    generation: u64,
    /// The id of the page load in flight.
    load_id: u64,
    /// Whether the members may have changed since the latest load started, so that its page must not be cached.
    is_stale: bool,
    /// Whether more pages follow the most recently loaded one.
    has_more: bool,
}

/// Groups `uids` by slot. The groups are in ascending order, and the uids of each group keep their order.
pub(super) fn group_by_slot<'a>(ctx: &Ctx, uids: impl Iterator<Item = &'a str>) -> PushTargets {
    group_texts(ctx, uids.map(Text::from))
}

fn group_texts(ctx: &Ctx, uids: impl Iterator<Item = Text>) -> PushTargets {
    let mut uids: SmallVec<[(SlotId, Text); 2]> = uids.map(|uid| (slot_of(&uid, ctx.config.slots), uid)).collect();
    uids.sort_by_key(|(slot, _)| *slot);
    let mut list: Uids = uids.iter_mut().map(|(_, uid)| core::mem::take(uid)).collect();
    uids.chunk_by(|a, b| a.0 == b.0).map(|group| (group[0].0, list.split_to(group.len()))).collect()
}

/// Returns the slots of `targets`.
pub(super) fn slots_of(targets: &PushTargets) -> SlotSet {
    targets.iter().map(|(slot, _)| *slot).collect()
}

/// Returns the approximate memory used by a list of recipients, in bytes.
pub(super) fn uids_size(uids: &[Text]) -> usize {
    size_of_val(uids) + uids.iter().map(|uid| uid.len()).sum::<usize>()
}

impl Recipients {
    fn for_channel(ctx: &Ctx, key: &ChannelKey) -> Self {
        match kind::pair(key) {
            Some((a, b)) => {
                let both = core::iter::once(a).chain((a != b).then_some(b));
                Self::Cached(group_texts(ctx, both.map(|uid| key.id.slice_ref(uid))), true)
            }
            None => Self::Unknown,
        }
    }
}

/// The cached recipients of a channel, and the state of their loads.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct MemberCache {
    recipients: Recipients,
    /// The scan for the current push, if its recipients span several pages.
    scan: Option<Box<MemberScan>>,
    /// The floors of the cached recipients or of the loaded page. `None` if there are none.
    pub floors: Option<Box<MemberFloors>>,
    /// The id of the latest load. Results with another id are stale.
    load_id: u64,
    /// The time at which to retry a failed load, unless another load starts first.
    retry_at: Instant,
    /// The number of consecutive loads that were discarded because the members changed.
    discarded_loads: u8,
}

impl MemberCache {
    pub fn new(ctx: &Ctx, key: &ChannelKey, activation: u64) -> Self {
        let recipients = Recipients::for_channel(ctx, key);
        // `activation` is unique each time a channel is loaded into memory. Deriving the load ids from it prevents this
        // channel from accepting a load result of an earlier channel with the same slab index. The low 24 bits count
        // the loads of this activation.
        let load_id = activation << 24;
        Self { recipients, scan: None, floors: None, load_id, retry_at: Instant::NEVER, discarded_loads: 0 }
    }

    pub const fn recipients(&self) -> &Recipients {
        &self.recipients
    }

    pub const fn retry_at(&self) -> Instant {
        self.retry_at
    }

    pub fn invalidate(&mut self) {
        if !matches!(self.recipients, Recipients::Cached(_, true)) {
            self.recipients = Recipients::Unknown;
            self.load_id += 1;
        }
    }

    pub const fn is_scanning(&self) -> bool {
        self.scan.is_some()
    }

    /// Returns the scan and its loaded page, or `None` if no page waits to be sent.
    pub fn loaded_page(&self) -> Option<(&MemberScan, &PushTargets)> {
        self.scan.as_deref().and_then(|scan| Some((scan, scan.page.as_ref()?)))
    }

    /// Drops the loaded page after it was sent.
    pub fn drop_page(&mut self) {
        if let Some(scan) = &mut self.scan {
            scan.page = None;
        }
    }

    /// Ends the scan. The result of a page load that is still in flight will be ignored.
    pub fn end_scan(&mut self) {
        if self.scan.take().is_some() {
            self.load_id += 1;
        }
    }

    /// Invalidates the cached recipients after the channel's [`ChannelRecord`] or one of its user lists changed. The
    /// next push reloads them.
    pub fn on_record_changed(&mut self, record: &ChannelRecord) {
        let generation = record.list(ListKind::Members).generation;
        let mut is_loading = matches!(self.recipients, Recipients::Loading);
        if let Some(scan) = &mut self.scan {
            // The page in flight is newer than the messages of the scan, so it may address them. A reload is preferred,
            // because only a current page can be cached.
            if scan.generation == generation && self.discarded_loads >= limits::DISCARDED_MEMBER_LOADS_MAX {
                scan.is_stale = true;
                self.recipients = Recipients::Unknown;
                return;
            }
            // A scan in progress continues in the new member list, starting after the last uid that the scan loaded.
            scan.generation = generation;
            is_loading = scan.page.is_none() && scan.load_id == self.load_id;
        }
        self.invalidate();
        self.discarded_loads = self.discarded_loads.saturating_add(is_loading.into());
        if self.scan.is_none() && self.discarded_loads >= limits::DISCARDED_MEMBER_LOADS_MAX {
            self.recipients = Recipients::Changing;
        }
    }

    /// Starts loading the recipients. If `policy` has not cached the [`ChannelRecord`], loads the record first, because
    /// the record holds the generation of the member list.
    pub fn load(&mut self, ctx: &mut Ctx, (slot, key): (SlotId, &ChannelKey), index: u32, policy: &PolicyCache) {
        self.recipients = Recipients::Loading;
        self.load_id += 1;
        self.retry_at = Instant::NEVER;
        let query = if policy.is_loaded() {
            members_query(ctx, slot, key, policy.list(ListKind::Members).generation, &Text::default())
        } else {
            Query::Get { family: Family::Meta, key: keys::record(slot, &base_key(key)) }
        };
        ctx.load(ChannelLoad::Members { index, load_id: self.load_id }, [query]);
    }

    /// Starts a push whose recipients are read page by page with [`Self::load_next_page`].
    pub fn start_scan(&mut self, policy: &PolicyCache) {
        if matches!(self.recipients, Recipients::Changing) {
            self.recipients = Recipients::Unknown;
        }
        let generation = policy.list(ListKind::Members).generation;
        self.scan = Some(Box::new(MemberScan { generation, has_more: true, ..MemberScan::default() }));
    }

    /// Loads the next page of the current scan.
    pub fn load_next_page(&mut self, ctx: &mut Ctx, (slot, key): (SlotId, &ChannelKey), index: u32) {
        let Some(scan) = &mut self.scan else { return };
        debug_assert!(scan.page.is_none(), "the previous page of members must be sent before the next one is loaded");
        self.load_id += 1;
        self.retry_at = Instant::NEVER;
        scan.load_id = self.load_id;
        scan.is_stale = false;
        let query = members_query(ctx, slot, key, scan.generation, &scan.last_uid);
        ctx.load(ChannelLoad::Members { index, load_id: self.load_id }, [query]);
    }
}

fn members_query(ctx: &Ctx, slot: SlotId, key: &ChannelKey, generation: u64, after: &Text) -> Query {
    let range = keys::list_range(slot, &base_key(key), ListKind::Members, generation, after);
    Query::page(Family::Meta, range, ctx.config.page_sizes.members, limits::APPEND_BYTES_MAX as u32)
}

/// Groups a page of members by slot.
///
/// Channels of the types "customer service" and "visitors" have one extra recipient, the *visitor*, who is named in the
/// channel id. The visitor is always part of the first page, regardless of the uid order.
fn page_targets(ctx: &Ctx, key: &ChannelKey, uids: &[Text], is_first_page: bool) -> PushTargets {
    let visitor = kind::visitor(key);
    let others = uids.iter().map(|u| &**u).filter(|u| Some(*u) != visitor);
    group_by_slot(ctx, others.chain(visitor.filter(|_| is_first_page)))
}

impl Channels {
    /// Handles a loaded [`ChannelRecord`] or page of members, and continues to push messages to the recipients.
    ///
    /// `results` is `None` if the load failed. The load is then retried later.
    pub(in crate::channel) fn on_members_loaded(
        &mut self,
        ctx: &mut Router,
        index: u32,
        load_id: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(channel) = self.slab.get_mut(index as usize) else { return };
        if channel.fanout.members.load_id != load_id {
            // The result is stale, for example because the members changed during the load. Reload the members if they
            // are still needed.
            match (&channel.fanout.members.scan, &channel.fanout.members.recipients) {
                (Some(scan), _) if scan.load_id == load_id => {
                    channel.fanout.members.load_next_page(ctx, (channel.slot, &channel.key), index)
                }
                (None, Recipients::Unknown | Recipients::Changing) => self.dispatch(ctx, index),
                (None, Recipients::TooMany) => cover!(ctx, "page of members loaded after its scan"),
                _ => {}
            }
            return;
        }
        let fault = QueryResult::fault(results.as_deref());
        let result = results.and_then(|f| f.into_iter().next());
        match result {
            Some(QueryResult::Point(row)) if channel.fanout.members.scan.is_none() => {
                let record = row.map(|r| <ChannelRecord as crate::store::rows::RowFormat>::decode(&r)).transpose();
                let Ok(record) = record else { return self.stop(ctx, index, Some(StoreFault::Corrupt)) };
                channel.write.on_metadata_loaded(record.as_ref(), None);
                channel.fanout.members.load(ctx, (channel.slot, &channel.key), index, channel.write.policy());
            }
            Some(QueryResult::Page { rows, more }) => {
                let base = base_key(&channel.key);
                let uid = |(key, _): &(Bytes, Bytes)| keys::parse_list_entry(key, &base);
                let Some(uids) = rows.iter().map(uid).collect::<Option<Vec<Text>>>() else {
                    return self.stop(ctx, index, Some(StoreFault::Corrupt));
                };
                if channel.write.policy().floors(&channel.key) != ChannelFloors::default() {
                    let input = AccessInput {
                        record: channel.write.policy().record(),
                        ..ctx.config.access_input(&channel.key)
                    };
                    let Ok(floors) = MemberFloors::decode(input, &uids, &rows) else {
                        return self.stop(ctx, index, Some(StoreFault::Corrupt));
                    };
                    channel.fanout.members.floors = floors;
                }
                ctx.counters.channel.member_pages_read += 1;
                channel.fanout.members.discarded_loads = 0;
                if let Some(scan) = &channel.fanout.members.scan
                    && !scan.is_stale
                    && let Some(Some(record)) = channel.write.policy().record()
                    && scan.generation == record.list(ListKind::Members).generation
                {
                    let page = MemberPage { after: &scan.last_uid, uids: &uids, rows: &rows, has_more: more };
                    self.fanout.large_lists.add_page(ctx, &base, record, &page);
                }
                if let Some(is_first_page) = channel.fanout.members.scan.as_ref().map(|w| w.is_first_page()) {
                    let targets = page_targets(ctx, &channel.key, &uids, is_first_page);
                    if let Some(scan) = &mut channel.fanout.members.scan {
                        scan.set_page(targets, more, &uids);
                    }
                } else {
                    debug_assert!(
                        matches!(channel.fanout.members.recipients, Recipients::Loading),
                        "received a page of members for a scan that has already ended"
                    );
                    let cached = || Recipients::Cached(page_targets(ctx, &channel.key, &uids, true), false);
                    channel.fanout.members.recipients = if more { Recipients::TooMany } else { cached() };
                }
                self.dispatch(ctx, index);
            }
            // The load failed. The channel's timer retries it.
            _ => {
                channel.fanout.members.retry_at = self.read_backoff.on_push_read_failed(ctx, &channel.key, fault);
                channel.arm(ctx, index);
            }
        }
    }

    /// Retries a failed load of members if `retry_at` has been reached and the members are still needed.
    pub(in crate::channel) fn retry_members(&mut self, ctx: &mut Router, index: u32) {
        let channel = &mut self.slab[index as usize];
        if channel.fanout.members.retry_at > ctx.now.mono {
            return;
        }
        channel.fanout.members.retry_at = Instant::NEVER;
        if channel.fanout.members.scan.is_some() {
            return channel.fanout.members.load_next_page(ctx, (channel.slot, &channel.key), index);
        }
        // If the members changed after the failure, the state may already be `Unknown`.
        if matches!(channel.fanout.members.recipients, Recipients::Loading) {
            channel.fanout.members.recipients = Recipients::Unknown;
        }
        self.dispatch(ctx, index);
    }
}

impl MemberScan {
    /// Returns the uid after which the loaded page starts. Empty for the first page.
    pub const fn previous_last_uid(&self) -> &Text {
        &self.previous_last_uid
    }

    fn is_first_page(&self) -> bool {
        self.last_uid.is_empty()
    }

    /// Stores a loaded page and advances the scan position.
    fn set_page(&mut self, targets: PushTargets, more: bool, uids: &[Text]) {
        self.has_more = more;
        self.previous_last_uid = core::mem::take(&mut self.last_uid);
        self.last_uid = uids.last().map_or_else(Text::default, Text::detached);
        self.page = Some(targets);
    }

    /// Returns whether the loaded page is the last one.
    pub const fn is_last_page(&self) -> bool {
        !self.has_more
    }
}
