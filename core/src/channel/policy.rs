//! What a channel's authority keeps of its record and lists, so that most SENDs are judged without a read (semantics 4.6.9). All of
//! it is void with the change that touches it, before that change is answered.

use super::chain::{self, StageResult};
use crate::ctx::{Ctx, LoadWaiter, RunKey};
use crate::hook::intercept::is_intercepted;
use crate::ids::channel::base_key;
use crate::ids::{ChannelKey, SlotId, channel, kind};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::shard_msg::{ChannelRef, ContactCheckRequest, ContactMetadata, SendEvent, ShardRequest};
use crate::store::lists::{ChannelFlags, ChannelRecord, ListHead, ListKind};
use crate::store::rows::{CorruptRow, RowFormat};
use crate::store::{Family, Query, QueryResult, keys};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// What the lists of a channel say of one sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SenderMetadata {
    pub member: bool,
    pub denied: bool,
    pub allowed: bool,
}

/// What becomes of a SEND, as far as the channel's rules go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SendDecision {
    Allow,
    Reject(ReasonCode),
    /// Something has to be read or renewed first, which was asked for.
    Wait,
    /// Only the lease of the system accounts is missing, which other senders may not need.
    WaitForSystemUids,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(super) struct PolicyCache {
    /// The record was read.
    loaded: bool,
    exists: bool,
    flags: ChannelFlags,
    lists: [ListHead; 3],
    /// Of types with lists.
    senders: BTreeMap<Text, SenderMetadata>,
    /// Of person channels: about the first party of the id as a sender, and about the second.
    contacts: [Option<ContactMetadata>; 2],
    /// Something is being read: the senders, in the order of the load.
    loading: Option<Vec<Text>>,
    /// Raised by every change: what was read before is not kept.
    version: u64,
    load_version: u64,
}

impl PolicyCache {
    pub fn set_record(&mut self, record: Option<&ChannelRecord>) {
        self.loaded = true;
        self.exists = record.is_some();
        self.flags = record.map_or_else(ChannelFlags::default, |r| r.flags);
        self.lists = record.map_or_else(Default::default, |r| r.lists);
    }

    /// The record or a list changed.
    pub fn on_record_changed(&mut self, ctx: &Ctx, record: &ChannelRecord) {
        self.set_record(Some(record));
        if ctx.mutant(Mutant::SenderCacheNotInvalidated) {
            return;
        }
        self.senders.clear();
        self.version += 1;
    }

    /// All of it may be otherwise now.
    pub fn invalidate(&mut self) {
        self.loaded = false;
        self.senders.clear();
        self.version += 1;
    }

    pub const fn is_loaded(&self) -> bool {
        self.loaded
    }

    /// There is a record.
    pub const fn exists(&self) -> bool {
        self.exists
    }

    pub const fn flags(&self) -> &ChannelFlags {
        &self.flags
    }

    pub const fn list(&self, list: ListKind) -> &ListHead {
        &self.lists[list as usize]
    }

    pub fn sender(&self, uid: &Text) -> Option<&SenderMetadata> {
        self.senders.get(uid)
    }

    /// About a party of a person channel as a sender.
    pub const fn contact(&self, party: usize) -> Option<ContactMetadata> {
        self.contacts[party]
    }

    /// Judges a SEND with what is known.
    pub fn authorize<'a>(
        &mut self,
        ctx: &mut Ctx,
        (slot, key): (SlotId, &ChannelKey),
        channel_ref: ChannelRef,
        event: &SendEvent,
        queued: impl Iterator<Item = &'a SendEvent>,
    ) -> SendDecision {
        let send = chain::SendContext {
            key,
            from_uid: &event.from_uid,
            is_system: event.system || ctx.is_system_uid(&event.from_uid),
            policy: self,
            person_whitelist: ctx.config.person_whitelist,
            ctx,
        };
        let stage_result = chain::authorize(&send);
        // Also before a question, so that both share a round trip.
        let lease_wait =
            if ctx.config.is_standalone() { None } else { check_leases(ctx, (slot, key), event, stage_result) };
        match (stage_result, lease_wait) {
            (StageResult::NeedsData, _) => {
                self.load_metadata(ctx, (slot, key), channel_ref, &event.from_uid, queued);
                SendDecision::Wait
            }
            (_, Some(wait)) => {
                ctx.wait_for_lease(RunKey::Channel(channel_ref.index));
                wait
            }
            (StageResult::Allow | StageResult::Continue, None) => SendDecision::Allow,
            (StageResult::Reject(reason), None) => SendDecision::Reject(reason),
        }
    }

    /// Reads what judging `first`, and whoever else is queued, needs.
    fn load_metadata<'a>(
        &mut self,
        ctx: &mut Ctx,
        (slot, key): (SlotId, &ChannelKey),
        channel_ref: ChannelRef,
        first_sender: &Text,
        queued: impl Iterator<Item = &'a SendEvent>,
    ) {
        if self.loading.is_some() {
            return;
        }
        self.load_version = self.version;
        let base = base_key(key);
        if !self.loaded {
            self.loading = Some(Vec::new());
            let record = Query::Get { family: Family::Meta, key: keys::record(slot, &base) };
            return ctx.load(LoadWaiter::ChannelSenders(channel_ref.index, channel_ref.activation), [record]);
        }
        if kind::rules(key.kind).permission == kind::SendPermission::Person {
            return self.request_contact_check(ctx, key, channel_ref, first_sender);
        }
        let mut senders = alloc::vec![first_sender.clone()];
        for event in queued.take(ctx.config.page_sizes.drain as usize) {
            if !self.senders.contains_key(&event.from_uid) && !senders.contains(&event.from_uid) {
                senders.push(event.from_uid.clone());
            }
        }
        let list_query = |uid: &Text, list| {
            let key = keys::list_entry(slot, &base, list, self.list(list).generation, uid);
            Query::Get { family: Family::Meta, key }
        };
        let queries: Vec<Query> = senders.iter().flat_map(|u| ListKind::ALL.map(|list| list_query(u, list))).collect();
        ctx.load(LoadWaiter::ChannelSenders(channel_ref.index, channel_ref.activation), queries);
        self.loading = Some(senders);
    }

    fn request_contact_check(&mut self, ctx: &mut Ctx, key: &ChannelKey, channel_ref: ChannelRef, sender: &Text) {
        let Some(recipient) = channel::peer(channel::base_id(&key.id), sender) else { return };
        let (leader, cache_version) = (ctx.leader_for_key(recipient), ctx.contact_version(recipient));
        let reply_to = ctx.local_address(channel_ref);
        let request = ContactCheckRequest {
            reply_to,
            recipient: Text::from(recipient),
            sender: sender.detached(),
            cache_version,
        };
        self.loading = Some(Vec::new());
        ctx.send_to_leader(leader, ShardRequest::ContactCheck(Box::new(request)));
    }

    /// The rows were read; `None` = the store could not: judged SENDs are refused, and asked about again with the next one.
    pub fn on_loaded(&mut self, ctx: &Ctx, results: Option<Vec<QueryResult>>) -> Result<(), ()> {
        let Some(senders) = self.loading.take() else { return Ok(()) };
        let Ok(rows) = QueryResult::rows(results) else { return Err(()) };
        if self.load_version != self.version {
            // Void meanwhile: asked again by whoever waits.
            return Ok(());
        }
        if !self.loaded {
            let record = rows.first().cloned().flatten().map(|r| ChannelRecord::decode(&r)).transpose();
            return record.map(|r| self.set_record(r.as_ref())).map_err(|CorruptRow| ());
        }
        if self.senders.len() + senders.len() > ctx.config.page_sizes.senders as usize {
            self.senders.clear();
        }
        for (uid, row) in senders.into_iter().zip(rows.chunks_exact(3)) {
            let metadata =
                SenderMetadata { member: row[0].is_some(), denied: row[1].is_some(), allowed: row[2].is_some() };
            self.senders.insert(uid.detached(), metadata);
        }
        Ok(())
    }

    /// What a person's lists say of the sender.
    pub fn on_contact_checked(&mut self, key: &ChannelKey, sender: &Text, contact: ContactMetadata) -> Result<(), ()> {
        self.loading = None;
        if contact.unreadable {
            return Err(());
        }
        if let Some((a, _)) = kind::pair(key).filter(|_| !contact.retry_later) {
            self.contacts[usize::from(a != &**sender)] = Some(contact);
        }
        Ok(())
    }
}

/// `None`: all that a verdict rests on still holds. Every lease that it needs is renewed, also when an earlier one is cold.
fn check_leases(
    ctx: &mut Ctx,
    (slot, key): (SlotId, &ChannelKey),
    event: &SendEvent,
    stage_result: StageResult,
) -> Option<SendDecision> {
    // The channel's own record and lists are old, too, once its slot has another leader.
    let mut leases_valid = ctx.check_lease(ctx.config.node) && ctx.slot_leader(slot).shard == ctx.me();
    if event.system {
        return (!leases_valid).then_some(SendDecision::Wait);
    }
    let is_person = kind::rules(key.kind).permission == kind::SendPermission::Person;
    let recipient = is_person.then(|| channel::peer(channel::base_id(&key.id), &event.from_uid)).flatten();
    let exempt = ctx.is_system_uid(&event.from_uid) || recipient.is_some_and(|uid| ctx.is_system_uid(uid));
    if let Some(recipient) = recipient.filter(|_| !exempt) {
        leases_valid &= ctx.check_lease(ctx.leader_for_key(recipient).shard.node());
    }
    // What passes anyway does not depend on who is a system account, so the leader of slot 0 does not hold up everybody.
    let needs_system_uids = (exempt || matches!(stage_result, StageResult::Reject(_)) || is_intercepted(ctx, event))
        && !ctx.check_system_lease();
    if leases_valid { needs_system_uids.then_some(SendDecision::WaitForSystemUids) } else { Some(SendDecision::Wait) }
}
