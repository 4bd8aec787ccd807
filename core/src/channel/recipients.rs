//! Who receives what a channel distributes (semantics 5.2, 5.4): the two of a person channel, or the members as the slot's rows have
//! them. Few members are kept in memory until a change; many are read page by page for every push.

use super::Channels;
use super::policy::Policy;
use crate::ctx::{Ctx, LoadWaiter};
use crate::error::StoreFault;
use crate::ids::channel::original;
use crate::ids::{ChannelKey, SlotId, kind};
use crate::limits;
use crate::mail::Deliveries;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::store::lists::{ChannelRecord, List};
use crate::store::{Family, Found, Query, keys};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use smallvec::SmallVec;
use wukong_proto::Text;

/// Recipients by their slot, whose leader is looked up with every push. In a node that is alone slots never move, and the lowest one of
/// each shard stands for all of that shard.
pub(super) type Targets = SmallVec<[(SlotId, Arc<[Text]>); 2]>;

/// What is known of the recipients.
#[derive(Clone, Debug)]
pub(super) enum Recipients {
    /// All of them; true: they depend on nothing that changes.
    Known(Targets, bool),
    /// Being read, all or none.
    Reading,
    Unknown,
    /// Too many to be kept.
    Many,
}

/// A push to many recipients, page by page.
#[derive(Clone, Debug)]
pub(super) struct Walk {
    push: u64,
    deliveries: Deliveries,
    /// The page that waits for credit.
    page: Option<Targets>,
    /// The last members of the page before it, and of itself.
    before: Text,
    after: Text,
    generation: u64,
    /// Number of the load of the page that is on its way.
    loading: u64,
    /// There are pages after this one.
    more: bool,
}

/// Uids grouped as [`Targets`], in order.
pub(super) fn by_home<'a>(ctx: &Ctx, uids: impl Iterator<Item = &'a str>) -> Targets {
    let (mut homes, alone) = (BTreeMap::<SlotId, Vec<Text>>::new(), ctx.config.alone());
    for uid in uids {
        let home = ctx.home(uid);
        let slot = if alone { SlotId(home.shard.id().0.into()) } else { home.slot };
        homes.entry(slot).or_default().push(Text::from(uid));
    }
    homes.into_iter().map(|(slot, uids)| (slot, Arc::from(uids))).collect()
}

/// About the memory that a list of recipients takes.
pub(super) fn bytes_of(uids: &[Text]) -> usize {
    size_of_val(uids) + uids.iter().map(|uid| uid.len()).sum::<usize>()
}

impl Recipients {
    fn of(ctx: &Ctx, key: &ChannelKey) -> Self {
        match kind::pair(key) {
            Some((a, b)) => {
                let both = core::iter::once(a).chain((a != b).then_some(b));
                Self::Known(by_home(ctx, both), true)
            }
            None => Self::Unknown,
        }
    }
}

/// What is known of the members, who receive, and what is being read of them.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct Members {
    recipients: Recipients,
    /// A push that takes several pages of recipients.
    walk: Option<Box<Walk>>,
    /// Of the last read.
    number: u64,
    /// When members that could not be read are read again, if no other read begins before.
    retry_at: Instant,
}

impl Members {
    pub fn new(ctx: &Ctx, key: &ChannelKey, activation: u64) -> Self {
        let recipients = Recipients::of(ctx, key);
        // No two channels in memory may take each other's for theirs.
        Self { recipients, walk: None, number: activation << 24, retry_at: Instant::NEVER }
    }

    pub const fn recipients(&self) -> &Recipients {
        &self.recipients
    }

    pub const fn retry_at(&self) -> Instant {
        self.retry_at
    }

    pub fn forget(&mut self) {
        if !matches!(self.recipients, Recipients::Known(_, true)) {
            self.recipients = Recipients::Unknown;
            self.number += 1;
        }
    }

    pub const fn is_walking(&self) -> bool {
        self.walk.is_some()
    }

    pub fn walk(&mut self) -> Option<&mut Walk> {
        self.walk.as_deref_mut()
    }

    /// The page that is on its way, if there is one, comes for nobody.
    pub fn end_walk(&mut self) {
        if self.walk.take().is_some() {
            self.number += 1;
        }
    }

    /// A list changed: who receives is asked again with the next push.
    pub fn touched(&mut self, ctx: &Ctx, record: &ChannelRecord) {
        // A push that is under way goes on in the list as it is now, behind whom it has reached.
        if let Some(walk) = &mut self.walk {
            walk.generation = record.list(List::Members).generation;
        }
        if ctx.mutant(Mutant::RecipientsKeptOverChange) {
            return;
        }
        self.forget();
    }

    /// Begins to read who receives: the record first, if it is not known.
    pub fn read(&mut self, ctx: &mut Ctx, (slot, key): (SlotId, &ChannelKey), index: u32, policy: &Policy) {
        self.recipients = Recipients::Reading;
        (self.number, self.retry_at) = (self.number + 1, Instant::NEVER);
        let rows = if policy.is_known() {
            members_page(ctx, slot, key, policy.list(List::Members).generation, &Text::default())
        } else {
            Query::Get { family: Family::Meta, key: keys::record(slot, &original(key)) }
        };
        ctx.load(LoadWaiter::ChannelMembers(index, self.number), [rows]);
    }

    /// A push that is read page by page: see [`Self::walk_on`].
    pub fn begin_walk(&mut self, push: u64, deliveries: Deliveries, policy: &Policy) {
        let generation = policy.list(List::Members).generation;
        let after = Text::default();
        let walk =
            Walk { push, deliveries, page: None, before: Text::default(), after, generation, loading: 0, more: true };
        self.walk = Some(Box::new(walk));
    }

    /// Reads the next page of a walk.
    pub fn walk_on(&mut self, ctx: &mut Ctx, (slot, key): (SlotId, &ChannelKey), index: u32) {
        let Some(walk) = &mut self.walk else { return };
        debug_assert!(walk.page.is_none(), "a page that nobody was told of is passed over");
        (self.number, self.retry_at) = (self.number + 1, Instant::NEVER);
        walk.loading = self.number;
        let rows = members_page(ctx, slot, key, walk.generation, &walk.after);
        ctx.load(LoadWaiter::ChannelMembers(index, self.number), [rows]);
    }
}

fn members_page(ctx: &Ctx, slot: SlotId, key: &ChannelKey, generation: u64, after: &Text) -> Query {
    let (from, to) = keys::listed_range(slot, &original(key), List::Members, generation, after);
    let (rows_max, bytes_max) = (ctx.config.pages.members, limits::APPEND_BYTES_MAX as u32);
    Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false }
}

/// The uids of a page. The visitor comes with the first one, whatever page of the members they are on.
fn targets_of(ctx: &Ctx, key: &ChannelKey, uids: &[Text], first: bool) -> Targets {
    let visitor = kind::visitor(key);
    let others = uids.iter().map(|u| &**u).filter(|u| Some(*u) != visitor);
    by_home(ctx, others.chain(visitor.filter(|_| first)))
}

impl Channels {
    /// Members were read; `None` = the store could not.
    pub fn on_members(&mut self, ctx: &mut Ctx, index: u32, number: u64, found: Option<Vec<Found>>) {
        let Some(channel) = self.slab.get_mut(index as usize) else { return };
        if channel.members.number != number {
            // A change came in between: whoever waits for the members asks again.
            match (&channel.members.walk, &channel.members.recipients) {
                (Some(walk), _) if walk.loading == number => {
                    channel.members.walk_on(ctx, (channel.slot, &channel.key), index)
                }
                (None, Recipients::Unknown) => self.distribute(ctx, index),
                _ => {}
            }
            return;
        }
        let found = found.and_then(|f| f.into_iter().next());
        match found {
            Some(Found::Point(row)) if channel.members.walk.is_none() => {
                let record = row.map(|r| <ChannelRecord as crate::store::rows::Format>::decode(&r)).transpose();
                let Ok(record) = record else { return self.stop(ctx, index, Some(StoreFault::Corrupt)) };
                channel.policy.learn(record.as_ref());
                channel.members.read(ctx, (channel.slot, &channel.key), index, &channel.policy);
            }
            Some(Found::Page { rows, more }) => {
                let own = original(&channel.key);
                let uid = |(key, _): &(Bytes, Bytes)| keys::parse_listed(key, &own);
                let Some(uids) = rows.iter().map(uid).collect::<Option<Vec<Text>>>() else {
                    return self.stop(ctx, index, Some(StoreFault::Corrupt));
                };
                if let Some(first) = channel.members.walk.as_ref().map(|w| w.is_first()) {
                    let targets = targets_of(ctx, &channel.key, &uids, first);
                    if let Some(walk) = &mut channel.members.walk {
                        walk.turn(targets, more, &uids);
                        if ctx.mutant(Mutant::PageCutShort) && more {
                            walk.page = Some(targets_of(ctx, &channel.key, &uids[..uids.len() - 1], first));
                        }
                    }
                } else {
                    debug_assert!(
                        matches!(channel.members.recipients, Recipients::Reading),
                        "a page of a push that ended"
                    );
                    let known = || Recipients::Known(targets_of(ctx, &channel.key, &uids, true), false);
                    channel.members.recipients = if more { Recipients::Many } else { known() };
                }
                self.distribute(ctx, index);
            }
            // The store could not read: tried again by the timer.
            _ => {
                channel.members.retry_at = ctx.now.mono + limits::READ_RETRY;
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
        if channel.members.walk.is_some() {
            return channel.members.walk_on(ctx, (channel.slot, &channel.key), index);
        }
        if ctx.mutant(Mutant::MembersReadForEver) {
            return;
        }
        // A change may have come since: then they are unknown already.
        if matches!(channel.members.recipients, Recipients::Reading) {
            channel.members.recipients = Recipients::Unknown;
        }
        self.distribute(ctx, index);
    }
}

impl Walk {
    /// The page that was read.
    pub const fn take_page(&mut self) -> Option<Targets> {
        self.page.take()
    }

    /// There is no credit for it yet.
    pub fn put_back(&mut self, page: Targets) {
        self.page = Some(page);
    }

    /// Number of the push.
    pub const fn push(&self) -> u64 {
        self.push
    }

    pub const fn deliveries(&self) -> &Deliveries {
        &self.deliveries
    }

    /// The member behind whom the page that was read begins.
    pub const fn before_page(&self) -> &Text {
        &self.before
    }

    fn is_first(&self) -> bool {
        self.after.is_empty()
    }

    /// A page was read.
    fn turn(&mut self, targets: Targets, more: bool, uids: &[Text]) {
        self.more = more;
        self.before = core::mem::take(&mut self.after);
        self.after = uids.last().map_or_else(Text::default, Text::detached);
        self.page = Some(targets);
    }

    /// No page is left.
    pub const fn is_over(&self) -> bool {
        !self.more
    }
}
