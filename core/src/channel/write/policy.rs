//! Caches the data that a channel's leader needs to authorize SENDs, so that most SENDs need no store read (semantics
//! 4.6.9).
//!
//! This data is the channel's *record* (a `ChannelRecord`, which holds its flags) and entries of its member, deny and
//! allow lists. If the channel id names another user, the data also includes a *contact check*, which looks up the
//! sender in that user's deny and allow lists.
//!
//! A change invalidates the cached data before the change is acknowledged. Cached data may be used only
//! under a valid *lease*, which is a time-limited permission from the node that leads the data's slot.
//!
//! The result of a load or a contact check that overlaps a change is stale. It still authorizes the SENDs that arrived
//! before it was requested, because frequent changes would otherwise starve them.

use crate::channel::access_rows::ListGenerations;
use crate::channel::{ChannelLoad, ChannelRun, Channels};
use crate::ctx::Ctx;
use crate::hook::intercept::is_intercepted;
use crate::ids::channel::CMD_SUFFIX;
use crate::ids::{ChannelKey, SlotId, channel_type, kind};
use crate::map::BTreeMap;
use crate::pools::Handler;
use crate::router::{EarlierSends, Router};
use crate::shard_msg::{ChannelRef, CheckRequester, ContactCheckRequest, ContactMetadata, SendEvent, ShardRequest};
use crate::store::QueryResult;
use crate::store::access::{AccessError, AccessInput, Action, Contact, ListEntries, authorize, authorize_user};
use crate::store::lists::{ChannelFloors, ChannelRecord, ListHead, ListKind};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::{Actor, ReasonCode, Text};

/// The state of the account to which a message is addressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Account {
    Active,
    Banned,
    /// The directory does not know the uid. No invalidation ends this state, so it is never cached.
    Unknown,
}

/// The result of a contact check.
#[derive(Clone, Copy, Debug)]
struct Recipient {
    contact: Contact,
    account: Account,
}

impl Recipient {
    const fn of(found: &ContactMetadata) -> Self {
        Self { contact: found.contact(), account: if found.ban { Account::Banned } else { Account::Active } }
    }

    /// Returns the reason why the account gets no message from a user in the channel `key`, if there is one.
    fn refusal(self, ctx: &Ctx, key: &ChannelKey) -> Option<ReasonCode> {
        match self.account {
            Account::Active => None,
            _ if key.kind != channel_type::PERSON => None,
            Account::Banned => ctx.config.access.strict.then_some(ReasonCode::BAN),
            Account::Unknown => Some(ReasonCode::CHANNEL_NOT_EXIST),
        }
    }
}

/// The result of a contact check, and the value of [`Router::contact_version`] for which it holds.
type CachedContact = (Recipient, u32);

/// The cached data about one sender. `None` means that the data is not loaded.
#[derive(Clone, Copy, Debug, Default)]
struct SenderMetadata {
    entries: Option<ListEntries>,
    /// The contact check with the visitor of a support channel.
    contact: Option<CachedContact>,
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

/// A load or a contact check in flight.
#[derive(Clone, Debug, Default)]
struct PendingLoad {
    /// The senders whose list entries are read, in query order. Empty for a load of the record and a contact check.
    senders: Vec<Text>,
    /// The message ID of each SEND that may use the result despite a change, and the index of its sender in `senders`.
    sends: Vec<(i64, usize)>,
    /// The generations in the keys of the list entries.
    generations: ListGenerations,
    /// Whether the cache was invalidated after the load started.
    is_stale: bool,
    /// The SENDs that a contact check serves.
    earlier: EarlierSends,
}

/// The result of a load that overlapped a change.
#[derive(Clone, Debug)]
struct StaleRows {
    record: Option<ChannelRecord>,
    /// The list entries for each SEND that arrived before the load started and is still undecided, by message ID.
    entries: BTreeMap<i64, ListEntries>,
}

/// The cached data that one channel needs to authorize SENDs.
#[derive(Clone, Debug, Default)]
pub(in crate::channel) struct PolicyCache {
    /// Whether the channel's record has been loaded.
    loaded: bool,
    /// The channel's record, or `None` if the channel was never created.
    record: Option<Box<ChannelRecord>>,
    /// The data about recent senders. A person channel does not use it.
    senders: BTreeMap<Text, SenderMetadata>,
    /// The contact checks of a channel of two users, indexed by [`party`].
    contacts: [Option<CachedContact>; 2],
    loading: Option<Box<PendingLoad>>,
    stale_rows: Option<Box<StaleRows>>,
    /// The result of the latest contact check, and the undecided SENDs that it serves even if it is stale.
    last_check: Option<Box<(Recipient, EarlierSends)>>,
}

impl PolicyCache {
    pub(super) fn set_record(&mut self, record: Option<&ChannelRecord>) {
        self.loaded = true;
        self.record = record.cloned().map(Box::new);
    }

    /// Stores the new record and invalidates the cached senders, after the record or a list changed.
    pub(super) fn on_record_changed(&mut self, record: &ChannelRecord) {
        self.set_record(Some(record));
        self.senders.clear();
        if let Some(load) = &mut self.loading {
            load.is_stale = true;
        }
    }

    /// Invalidates the cached record and senders after a snapshot replaced the slot's rows. Unlike a single change, the
    /// snapshot can contain changes from before the waiting SENDs, so no earlier load may authorize them.
    pub(super) fn invalidate(&mut self) {
        self.loaded = false;
        self.senders.clear();
        self.stale_rows = None;
        if let Some(load) = &mut self.loading {
            load.is_stale = true;
            load.sends.clear();
        }
    }

    pub const fn is_loaded(&self) -> bool {
        self.loaded
    }

    pub fn list(&self, list: ListKind) -> ListHead {
        self.record.as_ref().map_or_else(ListHead::default, |record| *record.list(list))
    }

    /// Returns the value for [`AccessInput::record`].
    pub fn record(&self) -> Option<Option<&ChannelRecord>> {
        self.loaded.then_some(self.record.as_deref())
    }

    /// Returns the floors in the log of `key`. A command log has none.
    pub fn floors(&self, key: &ChannelKey) -> ChannelFloors {
        self.record.as_ref().filter(|_| !key.id.ends_with(CMD_SUFFIX)).map(|record| record.floors).unwrap_or_default()
    }

    /// Returns the number of senders whose data is cached.
    pub fn sender_count(&self) -> usize {
        self.senders.len()
    }

    /// Returns the lookup of the sender in the lists of `recipient`, unless they may have changed before `event`.
    fn contact(&self, ctx: &Router, key: &ChannelKey, event: &SendEvent, recipient: &str) -> Option<Recipient> {
        if ctx.is_system_uid(recipient) {
            return Some(Recipient { contact: Contact::SystemAccount, account: Account::Active });
        }
        self.current_contact(ctx, key, &event.from_uid, recipient).or_else(|| {
            let (contact, sends) = self.last_check.as_deref()?;
            sends.contains(ctx, recipient, event).then_some(*contact)
        })
    }

    fn current_contact(&self, ctx: &Router, key: &ChannelKey, sender: &Text, recipient: &str) -> Option<Recipient> {
        let cached =
            party(key, sender, recipient).map_or_else(|| self.senders.get(sender)?.contact, |at| self.contacts[at]);
        cached.filter(|(_, version)| *version == ctx.contact_version(recipient)).map(|(contact, _)| contact)
    }

    fn set_contact(&mut self, ctx: &Ctx, key: &ChannelKey, sender: &Text, recipient: &str, found: ContactMetadata) {
        let contact = Some((Recipient::of(&found), found.cache_version));
        if let Some(party) = party(key, sender, recipient) {
            self.contacts[party] = contact;
        } else {
            self.reserve_senders(ctx, usize::from(!self.senders.contains_key(sender)));
            self.senders.entry(sender.detached()).or_default().contact = contact;
        }
    }

    /// Clears the cached senders if `count` more would exceed the limit.
    fn reserve_senders(&mut self, ctx: &Ctx, count: usize) {
        if count > 0 && self.senders.len() + count > ctx.config.page_sizes.senders as usize {
            self.senders.clear();
        }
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
        event: &'a SendEvent,
        queued: impl Iterator<Item = &'a SendEvent>,
    ) -> SendDecision {
        let sender = &event.from_uid;
        let call = ctx.start_handler(Handler::ChannelAuthorize);
        let is_system = event.system || ctx.is_system_uid(sender);
        let recipient = if is_system { None } else { kind::counterpart(key, sender) };
        let checked = recipient.and_then(|recipient| self.contact(ctx, key, event, recipient));
        let contact = checked.map(|checked| checked.contact);
        let entries = self.senders.get(sender).and_then(|sender| sender.entries);
        let may_be_muted = self.stale_rows.is_some() || entries.is_some_and(|entries| entries.muted_until_ms > 0);
        let input = AccessInput {
            record: self.record(),
            entries,
            contact,
            now_ms: if may_be_muted { ctx.steady_ms() } else { 0 },
            ..ctx.config.access_input(key)
        };
        let result = if is_system {
            match authorize(&Actor::Backend, &input, Action::Send) {
                // A notice also reports that the group is disbanded, or that a member has left a banned group.
                Err(AccessError::Rejected(_)) if event.is_notice() => Ok(0),
                result => result,
            }
        } else {
            self.authorize_sender(event, &input)
        };
        let refusal = checked.and_then(|checked| checked.refusal(ctx, key));
        let result = result.and_then(|floor| refusal.map_or(Ok(floor), |reason| Err(AccessError::Rejected(reason))));
        ctx.finish_handler(call);
        // Check the leases even if data is missing, so that the lease renewal and the request for the data run in
        // parallel.
        let is_exempt = is_system || contact == Some(Contact::SystemAccount);
        let uses_system_uids = is_exempt || matches!(result, Err(AccessError::Rejected(_)));
        let lease_wait = check_leases(ctx, slot, event, recipient.filter(|_| !is_exempt), uses_system_uids);
        match (result, lease_wait) {
            (Err(AccessError::NeedsRecord), _) => self.load(ctx, key, channel_ref, core::iter::empty(), false),
            (Err(AccessError::NeedsEntries), _) => {
                let queued = queued.take(ctx.config.page_sizes.drain as usize);
                let has_lease = lease_wait != Some(SendDecision::Wait);
                self.load(ctx, key, channel_ref, [event].into_iter().chain(queued), has_lease);
            }
            (Err(AccessError::NeedsContact), _) => {
                let recipient = recipient.unwrap_or_default();
                // The shard also caches the users who have no lists.
                if let Some(found) = ctx.cached_contact(recipient) {
                    self.set_contact(ctx, key, sender, recipient, found);
                    return self.authorize(ctx, (slot, key), channel_ref, event, queued);
                }
                self.request_contact_check(ctx, channel_ref, recipient, event, queued);
            }
            (_, Some(wait)) => {
                ctx.wait_for_lease(ChannelRun::Ready { index: channel_ref.index });
                return wait;
            }
            (Ok(_), None) => {
                self.drop_stale_entries(event);
                return SendDecision::Allow;
            }
            (Err(AccessError::Rejected(reason)), None) => {
                ctx.count_error(Handler::ChannelAuthorize);
                self.drop_stale_entries(event);
                return SendDecision::Reject(reason);
            }
        }
        SendDecision::Wait
    }

    /// Applies the channel's rules to the user who sent `event`. Uses the stale rows only if `input` does not suffice.
    fn authorize_sender(&self, event: &SendEvent, input: &AccessInput<'_>) -> Result<u64, AccessError> {
        let result = authorize_user(&event.from_uid, input, Action::Send);
        if matches!(result, Err(AccessError::NeedsEntries))
            && let Some(rows) = &self.stale_rows
            && let Some(entries) = rows.entries.get(&event.message_id)
        {
            let input = AccessInput { record: Some(rows.record.as_ref()), entries: Some(*entries), ..*input };
            return authorize_user(&event.from_uid, &input, Action::Send);
        }
        result
    }

    /// Ensures that the second authorization of `event`, after its interceptors, uses newer rows.
    fn drop_stale_entries(&mut self, event: &SendEvent) {
        if let Some(load) = &mut self.loading {
            load.sends.retain(|(message_id, _)| *message_id != event.message_id);
            load.earlier.remove(event);
        }
        self.last_check.take_if(|check| check.1.remove(event));
        self.stale_rows.take_if(|rows| rows.entries.remove(&event.message_id).is_some() && rows.entries.is_empty());
    }

    /// Starts loading the record and the missing list entries for `sends`. Does nothing if a load is in flight.
    ///
    /// Without a lease, the rows may lack a change that another leader has acknowledged, so a stale result is not used.
    fn load<'a>(
        &mut self,
        ctx: &mut Ctx,
        key: &ChannelKey,
        channel_ref: ChannelRef,
        sends: impl Iterator<Item = &'a SendEvent>,
        has_lease: bool,
    ) {
        if self.loading.is_some() {
            return;
        }
        let mut load = PendingLoad { generations: ListGenerations::of(self.record.as_deref()), ..Default::default() };
        for event in sends.filter(|event| self.senders.get(&event.from_uid).is_none_or(|s| s.entries.is_none())) {
            let index = load.senders.iter().position(|uid| *uid == event.from_uid).unwrap_or(load.senders.len());
            if index == load.senders.len() {
                load.senders.push(event.from_uid.clone());
            }
            load.sends.extend(has_lease.then_some((event.message_id, index)));
        }
        let queries = load.generations.queries(ctx, key, &load.senders);
        ctx.load(ChannelLoad::Senders { index: channel_ref.index, activation: channel_ref.activation }, queries);
        self.loading = Some(Box::new(load));
    }

    /// Starts a contact check for the sender of `event`. Does nothing if a load or another check is in flight.
    fn request_contact_check<'a>(
        &mut self,
        ctx: &mut Router,
        channel_ref: ChannelRef,
        recipient: &str,
        event: &'a SendEvent,
        queued: impl Iterator<Item = &'a SendEvent>,
    ) {
        if self.loading.is_some() {
            return;
        }
        let sender = &event.from_uid;
        let queued = queued.take(ctx.config.page_sizes.drain as usize).filter(|other| other.from_uid == *sender);
        let earlier = EarlierSends::new(ctx, recipient, queued.chain([event]));
        let request = ContactCheckRequest {
            reply_to: ctx.local_address(CheckRequester::Channel(channel_ref)),
            recipient: Text::from(recipient),
            sender: sender.detached(),
            cache_version: ctx.contact_version(recipient),
            is_ban_check: false,
            invitations: 0,
        };
        self.loading = Some(Box::new(PendingLoad { earlier, ..PendingLoad::default() }));
        ctx.send_to_leader(ctx.leader_for_key(recipient), ShardRequest::ContactCheck(Box::new(request)));
    }

    /// Caches the loaded record or list entries. If they are stale, keeps them only for the SENDs of this load.
    ///
    /// # Errors
    ///
    /// Fails if the load failed or the record is corrupt. The caller then rejects the queued SENDs, and the next SEND
    /// starts a new load.
    pub(super) fn on_loaded(&mut self, ctx: &Ctx, results: Option<Vec<QueryResult>>) -> Result<(), ()> {
        let Some(load) = self.loading.take() else { return Ok(()) };
        let PendingLoad { senders, sends, generations, is_stale, .. } = *load;
        let results = results.filter(|results| results.iter().all(QueryResult::is_readable)).ok_or(())?;
        let rows = generations.decode(senders.len(), results).map_err(drop)?;
        self.stale_rows = None;
        if is_stale {
            let entries = BTreeMap::from_iter(sends.iter().filter_map(|(id, at)| Some((*id, *rows.entries.get(*at)?))));
            self.stale_rows = (!entries.is_empty()).then(|| Box::new(StaleRows { record: rows.record, entries }));
            return Ok(());
        }
        if !self.loaded || rows.entries.len() < senders.len() {
            self.set_record(rows.record.as_ref());
            self.senders.clear();
        }
        self.reserve_senders(ctx, senders.len());
        for (uid, entries) in senders.into_iter().zip(rows.entries) {
            self.senders.entry(uid.detached()).or_default().entries = Some(entries);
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
        let load = self.loading.take();
        if contact.unreadable {
            return Err(());
        }
        if let Some(recipient) = kind::counterpart(key, sender).filter(|_| !contact.retry_later) {
            self.set_contact(ctx, key, sender, recipient, contact);
            ctx.cache_contact(recipient, contact);
            self.last_check = load.map(|load| Box::new((Recipient::of(&contact), load.earlier)));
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

    /// Resumes admission after `sender` was looked up in the recipient's deny and allow lists.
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

    /// Resumes admission after a contact check has found no such user. The result holds only for the SENDs that had
    /// arrived before the check.
    pub fn on_unknown_recipient(&mut self, ctx: &mut Router, channel_ref: ChannelRef) {
        let Some(channel) = self.get(channel_ref.index, channel_ref.activation) else { return };
        let policy = &mut channel.write.policy;
        let recipient = Recipient { contact: Contact::Unlisted, account: Account::Unknown };
        policy.last_check = policy.loading.take().map(|load| Box::new((recipient, load.earlier)));
        self.resume_admission(ctx, channel_ref.index, Ok(()));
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

/// Returns a number, 0 or 1, that differs for the two senders of a channel of two users. `None` for other channels.
fn party(key: &ChannelKey, sender: &str, recipient: &str) -> Option<usize> {
    kind::is_two_party(key.kind).then(|| usize::from(sender < recipient))
}

/// Checks the leases on all cached data that the decision for `event` depends on. Returns `None` if they are all valid.
/// Otherwise returns the decision that tells the SEND to wait.
///
/// Checking a lease also starts its renewal, so all required leases are checked even after one was found expired.
fn check_leases(
    ctx: &mut Router,
    slot: SlotId,
    event: &SendEvent,
    recipient: Option<&str>,
    uses_system_uids: bool,
) -> Option<SendDecision> {
    // The cache of the channel's own record and lists is valid only while this shard leads the channel's slot.
    let mut leases_valid = ctx.check_lease(ctx.me()) && ctx.slot_leader(slot).shard == ctx.me();
    // A message from the server itself depends on neither the recipient's lists nor the list of system accounts.
    if event.system {
        return (!leases_valid).then_some(SendDecision::Wait);
    }
    if let Some(recipient) = recipient {
        leases_valid &= ctx.check_lease(ctx.leader_for_key(recipient).shard);
    }
    // The list of system accounts is stored in slot 0. System accounts bypass checks and interceptors. So if a SEND is
    // allowed for an ordinary user and is not intercepted, that list cannot change the decision. Such SENDs continue
    // while the leader of slot 0 is unavailable.
    let must_wait_for_system_uids = (uses_system_uids || is_intercepted(ctx, event)) && !ctx.check_system_lease();
    if leases_valid {
        must_wait_for_system_uids.then_some(SendDecision::WaitForSystemUids)
    } else {
        Some(SendDecision::Wait)
    }
}
