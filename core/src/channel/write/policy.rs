//! Caches the data that a channel's leader needs to authorize SENDs, so that most SENDs need no store read (semantics
//! 4.6.9).
//!
//! This data is the channel's *record* (a `ChannelRecord`, which holds its flags) and entries of its member, deny and
//! allow lists. A person channel (a chat between two users) uses a *contact check* instead of its own lists. This check
//! looks up the sender in the recipient's deny and allow lists.
//!
//! A change invalidates the cached data before the change is acknowledged. Cached data may be used only
//! under a valid *lease*, which is a time-limited permission from the node that leads the data's slot.

use super::chain::{self, StageResult};
use crate::channel::{ChannelLoad, ChannelRun, Channels};
use crate::ctx::Ctx;
use crate::hook::intercept::is_intercepted;
use crate::ids::channel::base_key;
use crate::ids::{ChannelKey, SlotId, channel, kind};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::{ChannelRef, ContactCheckRequest, ContactMetadata, SendEvent, ShardRequest};
use crate::store::lists::{ChannelFlags, ChannelRecord, ListHead, ListKind};
use crate::store::rows::{CorruptRow, RowFormat};
use crate::store::{Family, Query, QueryResult, keys};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// Whether one sender is on each of a channel's lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::channel) struct SenderMetadata {
    /// Whether the sender is on the member list.
    pub member: bool,
    /// Whether the sender is on the deny list.
    pub denied: bool,
    /// Whether the sender is on the allow list.
    pub allowed: bool,
}

/// The result of authorizing a SEND against the channel's rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SendDecision {
    Allow,
    Reject(ReasonCode),
    /// The SEND must wait for a load or a lease renewal, which has been requested.
    Wait,
    /// The SEND must wait only for the lease on the cached list of system accounts. SENDs of other senders may not need
    /// that lease, so they do not have to wait behind this SEND.
    WaitForSystemUids,
}

/// The cached data that one channel needs to authorize SENDs.
#[derive(Clone, Debug, Default)]
pub(in crate::channel) struct PolicyCache {
    /// Whether the channel's record has been loaded.
    loaded: bool,
    flags: ChannelFlags,
    /// The metadata of each list, such as its size and generation, indexed by `ListKind`. `None` without a record.
    lists: Option<Box<[ListHead; 3]>>,
    /// For each recent sender, the lists that contain the sender. Used only by channel types that have lists.
    senders: BTreeMap<Text, SenderMetadata>,
    /// The contact check results of a person channel: index 0 applies when the first uid in the channel id sends, and
    /// index 1 when the second does.
    contacts: [Option<ContactMetadata>; 2],
    /// `Some` while a load or contact check is in flight. Holds the senders whose list entries are being loaded, in
    /// query order. The vector is empty for a load of the record and for a contact check.
    loading: Option<Vec<Text>>,
    /// Incremented on every change, so that the results of older loads are discarded.
    version: u64,
    /// The value of `version` when the current load started.
    load_version: u64,
}

impl PolicyCache {
    pub(super) fn set_record(&mut self, record: Option<&ChannelRecord>) {
        self.loaded = true;
        self.flags = record.map_or_else(ChannelFlags::default, |r| r.flags);
        self.lists = record.map(|r| Box::new(r.lists));
    }

    /// Stores the new record and invalidates the cached senders, after the record or a list changed.
    pub(super) fn on_record_changed(&mut self, record: &ChannelRecord) {
        self.set_record(Some(record));
        self.senders.clear();
        self.version += 1;
    }

    /// Invalidates the cached record and senders.
    pub(super) fn invalidate(&mut self) {
        self.loaded = false;
        self.senders.clear();
        self.version += 1;
    }

    pub const fn is_loaded(&self) -> bool {
        self.loaded
    }

    /// Returns whether the channel has a record.
    pub const fn exists(&self) -> bool {
        self.lists.is_some()
    }

    pub const fn flags(&self) -> &ChannelFlags {
        &self.flags
    }

    pub fn list(&self, list: ListKind) -> ListHead {
        self.lists.as_ref().map_or_else(ListHead::default, |lists| lists[list as usize])
    }

    /// Returns the number of senders whose list entries are cached.
    pub fn sender_count(&self) -> usize {
        self.senders.len()
    }

    pub fn sender(&self, uid: &Text) -> Option<&SenderMetadata> {
        self.senders.get(uid)
    }

    /// Returns the cached contact check for a sender in a person channel. `party` is the sender's position in the
    /// channel id, 0 or 1.
    pub const fn contact(&self, party: usize) -> Option<ContactMetadata> {
        self.contacts[party]
    }

    /// Authorizes a SEND with the cached data. Requests any data or lease that is missing.
    ///
    /// `queued` holds the SENDs behind `event`. If list entries must be loaded for the sender of `event`, the same load
    /// also reads the entries for the senders of those SENDs.
    pub(super) fn authorize<'a>(
        &mut self,
        ctx: &mut Router,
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
        };
        let (stage_result, handler) = chain::authorize(ctx, &send);
        // Check the leases even if data is missing, so that the lease renewal and the request for the data run in
        // parallel.
        let lease_wait = check_leases(ctx, (slot, key), event, stage_result);
        match (stage_result, lease_wait) {
            (StageResult::NeedsData, _) if self.copy_cached_contact(ctx, key, &event.from_uid) => {
                self.authorize(ctx, (slot, key), channel_ref, event, queued)
            }
            (StageResult::NeedsData, _) => {
                self.load_metadata(ctx, (slot, key), channel_ref, &event.from_uid, queued);
                SendDecision::Wait
            }
            (_, Some(wait)) => {
                ctx.wait_for_lease(ChannelRun::Ready { index: channel_ref.index });
                wait
            }
            (StageResult::Allow | StageResult::Continue, None) => SendDecision::Allow,
            (StageResult::Reject(reason), None) => {
                ctx.count_error(handler);
                SendDecision::Reject(reason)
            }
        }
    }

    /// Takes the contact check for `sender` from the shard's cache of users without a record. Returns `true` if that
    /// changed this cache.
    fn copy_cached_contact(&mut self, ctx: &Router, key: &ChannelKey, sender: &Text) -> bool {
        let Some((a, b)) = kind::pair(key) else { return false };
        let (party, recipient) = if a == &**sender { (0, b) } else { (1, a) };
        let contact = ctx.cached_contact(recipient);
        contact.is_some() && core::mem::replace(&mut self.contacts[party], contact) != contact
    }

    /// Starts loading the data needed to authorize `first_sender` and the senders in `queued`. Does nothing if a load
    /// is already in flight.
    fn load_metadata<'a>(
        &mut self,
        ctx: &mut Router,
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
            return ctx
                .load(ChannelLoad::Senders { index: channel_ref.index, activation: channel_ref.activation }, [record]);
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
        ctx.load(ChannelLoad::Senders { index: channel_ref.index, activation: channel_ref.activation }, queries);
        self.loading = Some(senders);
    }

    fn request_contact_check(&mut self, ctx: &mut Router, key: &ChannelKey, channel_ref: ChannelRef, sender: &Text) {
        let Some(recipient) = channel::peer(channel::base_id(&key.id), sender) else { return };
        let (leader, cache_version) = (ctx.leader_for_key(recipient), ctx.contact_version(recipient));
        let reply_to = ctx.local_address(channel_ref);
        let request = ContactCheckRequest {
            reply_to,
            recipient: Text::from(recipient),
            sender: sender.detached(),
            cache_version,
            is_ban_check: false,
        };
        self.loading = Some(Vec::new());
        ctx.send_to_leader(leader, ShardRequest::ContactCheck(Box::new(request)));
    }

    /// Caches the loaded record or list entries.
    ///
    /// # Errors
    ///
    /// Fails if the load failed or the record is corrupt. The caller then rejects the queued SENDs, and the next SEND
    /// starts a new load.
    pub(super) fn on_loaded(&mut self, ctx: &Ctx, results: Option<Vec<QueryResult>>) -> Result<(), ()> {
        let Some(senders) = self.loading.take() else { return Ok(()) };
        let Ok(rows) = QueryResult::rows(results) else { return Err(()) };
        if self.load_version != self.version {
            // The cache was invalidated during the load. The waiting SEND starts a new load.
            return Ok(());
        }
        if !self.loaded {
            let record = rows.first().cloned().flatten().map(|r| ChannelRecord::decode(&r)).transpose();
            return record.map(|r| self.set_record(r.as_ref())).map_err(|CorruptRow| ());
        }
        if self.senders.len() + senders.len() > ctx.config.page_sizes.senders as usize {
            self.senders.clear();
        }
        // Each sender has three rows, in the order of `ListKind::ALL`.
        for (uid, row) in senders.into_iter().zip(rows.chunks_exact(3)) {
            let metadata =
                SenderMetadata { member: row[0].is_some(), denied: row[1].is_some(), allowed: row[2].is_some() };
            self.senders.insert(uid.detached(), metadata);
        }
        Ok(())
    }

    /// Caches the result of checking `sender` against the recipient's lists.
    ///
    /// # Errors
    ///
    /// Fails if the recipient's lists could not be read.
    pub(super) fn on_contact_checked(
        &mut self,
        ctx: &mut Router,
        key: &ChannelKey,
        sender: &Text,
        contact: ContactMetadata,
    ) -> Result<(), ()> {
        self.loading = None;
        if contact.unreadable {
            return Err(());
        }
        if let Some((a, b)) = kind::pair(key).filter(|_| !contact.retry_later) {
            let (party, recipient) = if a == &**sender { (0, b) } else { (1, a) };
            self.contacts[party] = Some(contact);
            ctx.cache_contact(recipient, contact);
        }
        Ok(())
    }
}

impl Channels {
    /// Resumes admission after the rows needed to authorize SENDs were loaded.
    ///
    /// `results` is `None` if the load failed. The queued SENDs are then rejected.
    pub(in crate::channel) fn on_policy_loaded(
        &mut self,
        ctx: &mut Router,
        index: u32,
        activation: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(channel) = self.get(index, activation) else { return };
        let result = channel.write.policy.on_loaded(ctx, results);
        self.resume_admission(ctx, index, result);
    }

    /// Resumes admission in a person channel (a chat between two users) after `sender` was looked up in the recipient's
    /// deny and allow lists.
    ///
    /// If the recipient's slot is not ready yet, the check is retried later.
    pub fn on_contact_checked(
        &mut self,
        ctx: &mut Router,
        channel_ref: ChannelRef,
        sender: &Text,
        metadata: ContactMetadata,
    ) {
        let index = channel_ref.index;
        let Some(channel) = self.get(index, channel_ref.activation) else { return };
        if metadata.is_ban_check {
            return channel.on_ban_checked(ctx, index, sender, metadata);
        }
        let result = channel.write.policy.on_contact_checked(ctx, &channel.key, sender, metadata);
        if metadata.retry_later {
            return ctx.wait_for_lease(ChannelRun::Ready { index });
        }
        self.resume_admission(ctx, index, result);
    }

    /// Schedules the channel to continue admitting SENDs. If `result` is an error, first rejects the queued SENDs.
    pub(super) fn resume_admission(&mut self, ctx: &mut Router, index: u32, result: Result<(), ()>) {
        let channel = &mut self.slab[index as usize];
        if result.is_err() {
            channel.write.admission.refuse_queued(ctx);
            channel.write.admission.intercepting.fail_blocked();
        }
        channel.schedule(ctx, index);
    }
}

/// Checks the leases on all cached data that the decision for `event` depends on. Returns `None` if they are all valid.
/// Otherwise returns the decision that tells the SEND to wait.
///
/// Checking a lease also starts its renewal, so all required leases are checked even after one was found expired.
fn check_leases(
    ctx: &mut Router,
    (slot, key): (SlotId, &ChannelKey),
    event: &SendEvent,
    stage_result: StageResult,
) -> Option<SendDecision> {
    // The cache of the channel's own record and lists is valid only while this shard leads the channel's slot.
    let mut leases_valid = ctx.check_lease(ctx.me()) && ctx.slot_leader(slot).shard == ctx.me();
    // A message from the server itself depends on neither the recipient's lists nor the list of system accounts.
    if event.system {
        return (!leases_valid).then_some(SendDecision::Wait);
    }
    let is_person = kind::rules(key.kind).permission == kind::SendPermission::Person;
    let recipient = is_person.then(|| channel::peer(channel::base_id(&key.id), &event.from_uid)).flatten();
    let exempt = ctx.is_system_uid(&event.from_uid) || recipient.is_some_and(|uid| ctx.is_system_uid(uid));
    if let Some(recipient) = recipient.filter(|_| !exempt) {
        leases_valid &= ctx.check_lease(ctx.leader_for_key(recipient).shard);
    }
    // The list of system accounts is stored in slot 0. System accounts bypass checks and interceptors. So if a SEND is
    // allowed for an ordinary user and is not intercepted, that list cannot change the decision. Such SENDs continue
    // while the leader of slot 0 is unavailable.
    let must_wait_for_system_uids =
        (exempt || matches!(stage_result, StageResult::Reject(_)) || is_intercepted(ctx, event))
            && !ctx.check_system_lease();
    if leases_valid {
        must_wait_for_system_uids.then_some(SendDecision::WaitForSystemUids)
    } else {
        Some(SendDecision::Wait)
    }
}
