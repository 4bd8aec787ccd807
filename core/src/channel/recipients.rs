//! Who receives what a channel distributes (semantics 5.2, 5.4): the two of a person channel, or the members as the slot's rows have
//! them. Few members are kept in memory until a change; many are read page by page for every push.

use super::Channels;
use super::policy::PolicyCache;
use crate::ctx::{Ctx, LoadWaiter};
use crate::error::StoreFault;
use crate::ids::channel::base_key;
use crate::ids::{ChannelKey, SlotId, kind};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::shard_msg::Deliveries;
use crate::store::lists::{ChannelRecord, ListKind};
use crate::store::{Family, Query, QueryResult, keys};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use smallvec::SmallVec;
use wukong_proto::Text;

/// Recipients by their slot, whose leader is looked up with every push. In a node that is alone slots never move, and the lowest one of
/// each shard stands for all of that shard.
pub(super) type PushTargets = SmallVec<[(SlotId, Arc<[Text]>); 2]>;

/// What is known of the recipients.
#[derive(Clone, Debug)]
pub(super) enum Recipients {
    /// All of them; true: they depend on nothing that changes.
    Cached(PushTargets, bool),
    /// Being read, all or none.
    Loading,
    Unknown,
    /// Too many to be kept.
    TooMany,
}

/// A push to many recipients, page by page.
#[derive(Clone, Debug)]
pub(super) struct MemberScan {
    push_id: u64,
    deliveries: Deliveries,
    /// The page that waits for credit.
    page: Option<PushTargets>,
    /// The last members of the page before it, and of itself.
    previous_last_uid: Text,
    last_uid: Text,
    generation: u64,
    /// Number of the load of the page that is on its way.
    load_id: u64,
    /// There are pages after this one.
    has_more: bool,
}

/// Uids grouped as [`Targets`], in order.
pub(super) fn group_by_slot<'a>(ctx: &Ctx, uids: impl Iterator<Item = &'a str>) -> PushTargets {
    let (mut by_slot, standalone) = (BTreeMap::<SlotId, Vec<Text>>::new(), ctx.config.is_standalone());
    for uid in uids {
        let leader = ctx.leader_for_key(uid);
        let slot = if standalone { SlotId(leader.shard.id().0.into()) } else { leader.slot };
        by_slot.entry(slot).or_default().push(Text::from(uid));
    }
    by_slot.into_iter().map(|(slot, uids)| (slot, Arc::from(uids))).collect()
}

/// About the memory that a list of recipients takes.
pub(super) fn uids_size(uids: &[Text]) -> usize {
    size_of_val(uids) + uids.iter().map(|uid| uid.len()).sum::<usize>()
}

impl Recipients {
    fn for_channel(ctx: &Ctx, key: &ChannelKey) -> Self {
        match kind::pair(key) {
            Some((a, b)) => {
                let both = core::iter::once(a).chain((a != b).then_some(b));
                Self::Cached(group_by_slot(ctx, both), true)
            }
            None => Self::Unknown,
        }
    }
}

/// What is known of the members, who receive, and what is being read of them.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct MemberCache {
    recipients: Recipients,
    /// A push that takes several pages of recipients.
    scan: Option<Box<MemberScan>>,
    /// Of the last read.
    load_id: u64,
    /// When members that could not be read are read again, if no other read begins before.
    retry_at: Instant,
}

impl MemberCache {
    pub fn new(ctx: &Ctx, key: &ChannelKey, activation: u64) -> Self {
        let recipients = Recipients::for_channel(ctx, key);
        // No two channels in memory may take each other's for theirs.
        Self { recipients, scan: None, load_id: activation << 24, retry_at: Instant::NEVER }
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

    pub fn scan_mut(&mut self) -> Option<&mut MemberScan> {
        self.scan.as_deref_mut()
    }

    /// The page that is on its way, if there is one, comes for nobody.
    pub fn end_scan(&mut self) {
        if self.scan.take().is_some() {
            self.load_id += 1;
        }
    }

    /// A list changed: who receives is asked again with the next push.
    pub fn on_record_changed(&mut self, ctx: &Ctx, record: &ChannelRecord) {
        // A push that is under way goes on in the list as it is now, behind whom it has reached.
        if let Some(scan) = &mut self.scan {
            scan.generation = record.list(ListKind::Members).generation;
        }
        if ctx.mutant(Mutant::RecipientCacheNotInvalidated) {
            return;
        }
        self.invalidate();
    }

    /// Begins to read who receives: the record first, if it is not known.
    pub fn load(&mut self, ctx: &mut Ctx, (slot, key): (SlotId, &ChannelKey), index: u32, policy: &PolicyCache) {
        self.recipients = Recipients::Loading;
        (self.load_id, self.retry_at) = (self.load_id + 1, Instant::NEVER);
        let query = if policy.is_loaded() {
            members_query(ctx, slot, key, policy.list(ListKind::Members).generation, &Text::default())
        } else {
            Query::Get { family: Family::Meta, key: keys::record(slot, &base_key(key)) }
        };
        ctx.load(LoadWaiter::ChannelMembers(index, self.load_id), [query]);
    }

    /// A push that is read page by page: see [`Self::load_next_page`].
    pub fn start_scan(&mut self, push_id: u64, deliveries: Deliveries, policy: &PolicyCache) {
        let generation = policy.list(ListKind::Members).generation;
        let last_uid = Text::default();
        let scan = MemberScan {
            push_id,
            deliveries,
            page: None,
            previous_last_uid: Text::default(),
            last_uid,
            generation,
            load_id: 0,
            has_more: true,
        };
        self.scan = Some(Box::new(scan));
    }

    /// Reads the next page of a walk.
    pub fn load_next_page(&mut self, ctx: &mut Ctx, (slot, key): (SlotId, &ChannelKey), index: u32) {
        let Some(scan) = &mut self.scan else { return };
        debug_assert!(scan.page.is_none(), "a page that nobody was told of is passed over");
        (self.load_id, self.retry_at) = (self.load_id + 1, Instant::NEVER);
        scan.load_id = self.load_id;
        let query = members_query(ctx, slot, key, scan.generation, &scan.last_uid);
        ctx.load(LoadWaiter::ChannelMembers(index, self.load_id), [query]);
    }
}

fn members_query(ctx: &Ctx, slot: SlotId, key: &ChannelKey, generation: u64, after: &Text) -> Query {
    let (from, to) = keys::list_range(slot, &base_key(key), ListKind::Members, generation, after);
    let (rows_max, bytes_max) = (ctx.config.page_sizes.members, limits::APPEND_BYTES_MAX as u32);
    Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false }
}

/// The uids of a page. The visitor comes with the first one, whatever page of the members they are on.
fn page_targets(ctx: &Ctx, key: &ChannelKey, uids: &[Text], is_first_page: bool) -> PushTargets {
    let visitor = kind::visitor(key);
    let others = uids.iter().map(|u| &**u).filter(|u| Some(*u) != visitor);
    group_by_slot(ctx, others.chain(visitor.filter(|_| is_first_page)))
}

impl Channels {
    /// Members were read; `None` = the store could not.
    pub fn on_members_loaded(&mut self, ctx: &mut Ctx, index: u32, load_id: u64, results: Option<Vec<QueryResult>>) {
        let Some(channel) = self.slab.get_mut(index as usize) else { return };
        if channel.members.load_id != load_id {
            // A change came in between: whoever waits for the members asks again.
            match (&channel.members.scan, &channel.members.recipients) {
                (Some(scan), _) if scan.load_id == load_id => {
                    channel.members.load_next_page(ctx, (channel.slot, &channel.key), index)
                }
                (None, Recipients::Unknown) => self.distribute(ctx, index),
                _ => {}
            }
            return;
        }
        let result = results.and_then(|f| f.into_iter().next());
        match result {
            Some(QueryResult::Point(row)) if channel.members.scan.is_none() => {
                let record = row.map(|r| <ChannelRecord as crate::store::rows::RowFormat>::decode(&r)).transpose();
                let Ok(record) = record else { return self.stop(ctx, index, Some(StoreFault::Corrupt)) };
                channel.policy.set_record(record.as_ref());
                channel.members.load(ctx, (channel.slot, &channel.key), index, &channel.policy);
            }
            Some(QueryResult::Page { rows, more }) => {
                let base = base_key(&channel.key);
                let uid = |(key, _): &(Bytes, Bytes)| keys::parse_list_entry(key, &base);
                let Some(uids) = rows.iter().map(uid).collect::<Option<Vec<Text>>>() else {
                    return self.stop(ctx, index, Some(StoreFault::Corrupt));
                };
                if let Some(is_first_page) = channel.members.scan.as_ref().map(|w| w.is_first_page()) {
                    let targets = page_targets(ctx, &channel.key, &uids, is_first_page);
                    if let Some(scan) = &mut channel.members.scan {
                        scan.set_page(targets, more, &uids);
                        if ctx.mutant(Mutant::MemberPageSkipsLast) && more {
                            scan.page = Some(page_targets(ctx, &channel.key, &uids[..uids.len() - 1], is_first_page));
                        }
                    }
                } else {
                    debug_assert!(
                        matches!(channel.members.recipients, Recipients::Loading),
                        "a page of a push that ended"
                    );
                    let cached = || Recipients::Cached(page_targets(ctx, &channel.key, &uids, true), false);
                    channel.members.recipients = if more { Recipients::TooMany } else { cached() };
                }
                self.distribute(ctx, index);
            }
            // The store could not read: tried again by the timer.
            _ => {
                channel.members.retry_at = ctx.now.mono + limits::READ_RETRY_INTERVAL;
                channel.arm(ctx, index);
            }
        }
    }

    /// Members that could not be read are read again when it is time, if they are still wanted.
    pub(super) fn retry_members(&mut self, ctx: &mut Ctx, index: u32) {
        let channel = &mut self.slab[index as usize];
        if channel.members.retry_at > ctx.now.mono {
            return;
        }
        channel.members.retry_at = Instant::NEVER;
        if channel.members.scan.is_some() {
            return channel.members.load_next_page(ctx, (channel.slot, &channel.key), index);
        }
        if ctx.mutant(Mutant::FailedMemberReadNotRetried) {
            return;
        }
        // A change may have come since: then they are unknown already.
        if matches!(channel.members.recipients, Recipients::Loading) {
            channel.members.recipients = Recipients::Unknown;
        }
        self.distribute(ctx, index);
    }
}

impl MemberScan {
    /// The page that was read.
    pub const fn take_page(&mut self) -> Option<PushTargets> {
        self.page.take()
    }

    /// There is no credit for it yet.
    pub fn restore_page(&mut self, page: PushTargets) {
        self.page = Some(page);
    }

    /// Number of the push.
    pub const fn push_id(&self) -> u64 {
        self.push_id
    }

    pub const fn deliveries(&self) -> &Deliveries {
        &self.deliveries
    }

    /// The member behind whom the page that was read begins.
    pub const fn previous_last_uid(&self) -> &Text {
        &self.previous_last_uid
    }

    fn is_first_page(&self) -> bool {
        self.last_uid.is_empty()
    }

    /// A page was read.
    fn set_page(&mut self, targets: PushTargets, more: bool, uids: &[Text]) {
        self.has_more = more;
        self.previous_last_uid = core::mem::take(&mut self.last_uid);
        self.last_uid = uids.last().map_or_else(Text::default, Text::detached);
        self.page = Some(targets);
    }

    /// No page is left.
    pub const fn is_last_page(&self) -> bool {
        !self.has_more
    }
}
