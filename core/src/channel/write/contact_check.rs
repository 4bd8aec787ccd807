//! Serves contact checks. A *contact check* looks up a sender in the recipient's deny list and allow list (semantics
//! 4.6.4).
//!
//! The shard that authorizes an action in a channel whose id names the recipient requests the check. The leader of
//! the recipient's slot serves the request, because that slot stores the recipient's lists. A user's lists and flags
//! are stored in the same format as a channel's, so a check loads them with [`ListGenerations`].

use crate::channel::access_rows::ListGenerations;
use crate::channel::{ChannelLoad, Channels};
use crate::ctx::Ctx;
use crate::ids::channel::person_key;
use crate::ids::{SlotId, slot_of};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::{CheckRequester, ContactCheckRequest, ContactMetadata, ShardResponse};
use crate::slot::Slots;
use crate::store::access::ListEntries;
use crate::store::{Query, QueryResult};
use crate::user::known;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::slice;

/// A contact check that waits for rows from the store.
#[derive(Clone, Debug)]
struct PendingCheck {
    request: Box<ContactCheckRequest>,
    /// The generations that the load in flight assumes. `None` if the load tells whether the recipient is known.
    generations: Option<ListGenerations>,
}

/// The contact checks of one shard that wait for rows to be loaded.
#[derive(Clone, Debug, Default)]
pub(super) struct ContactChecks {
    in_flight: BTreeMap<u64, PendingCheck>,
    next_load_id: u64,
}

fn respond(ctx: &mut Router, request: &ContactCheckRequest, metadata: ContactMetadata) {
    let ContactCheckRequest { cache_version, is_ban_check, .. } = *request;
    let metadata = ContactMetadata { cache_version, is_ban_check, ..metadata };
    ctx.respond(
        request.reply_to.shard,
        ShardResponse::ContactCheck { requester: request.reply_to.id, sender: request.sender.clone(), metadata },
    );
}

/// Responds to a check whose recipient has no record. `is_known` is `None` if the load has failed.
fn respond_without_record(ctx: &mut Router, request: &ContactCheckRequest, is_known: Option<bool>) {
    match (is_known, request.reply_to.id) {
        (None, _) => respond(ctx, request, ContactMetadata { unreadable: true, ..ContactMetadata::default() }),
        (Some(false), CheckRequester::Channel(channel)) if !request.is_ban_check => {
            ctx.respond(request.reply_to.shard, ShardResponse::UnknownRecipient { channel });
        }
        // The requester caches a result with `has_no_record`, and then accepts messages to that user.
        (Some(is_known), _) => respond(ctx, request, ContactMetadata { has_no_record: is_known, ..<_>::default() }),
    }
}

impl ContactChecks {
    /// Returns the number of checks in flight.
    pub fn len(&self) -> usize {
        self.in_flight.len()
    }

    /// Starts a contact check by loading the recipient's record.
    ///
    /// Responds with `retry_later` if this shard does not lead the recipient's slot or is not ready to serve it yet.
    fn on_request(&mut self, ctx: &mut Router, slots: &Slots, request: Box<ContactCheckRequest>) {
        let slot = slot_of(&request.recipient, ctx.config.slots);
        // Only a sole voter gets requests for a stopped slot, and no other replica can serve a retry.
        if slots.is_sole_voter() && slots.has_stopped(slot) {
            return respond(ctx, &request, ContactMetadata { unreadable: true, ..ContactMetadata::default() });
        }
        // `leads` is also `false` for a new leader that may not have applied all committed changes yet.
        if !slots.leads(slot) {
            return respond(ctx, &request, ContactMetadata { retry_later: true, ..ContactMetadata::default() });
        }
        self.load(ctx, request, ListGenerations::default());
    }

    fn load(&mut self, ctx: &mut Ctx, request: Box<ContactCheckRequest>, generations: ListGenerations) {
        let queries = generations.queries(ctx, &person_key(&request.recipient), slice::from_ref(&request.sender));
        self.start_load(ctx, PendingCheck { request, generations: Some(generations) }, queries);
    }

    fn start_load(&mut self, ctx: &mut Ctx, check: PendingCheck, queries: Vec<Query>) {
        let load_id = self.next_load_id;
        self.next_load_id += 1;
        self.in_flight.insert(load_id, check);
        ctx.load(ChannelLoad::ContactCheck { load_id }, queries);
    }

    /// Responds to a check, or repeats its load if the recipient's lists have other generations than it has assumed.
    ///
    /// `results` is `None` if the read failed. After a failed read or a corrupt row, the response has `unreadable` set.
    fn on_loaded(&mut self, ctx: &mut Router, load_id: u64, results: Option<Vec<QueryResult>>) {
        let Some(PendingCheck { request, generations }) = self.in_flight.remove(&load_id) else { return };
        let Some(generations) = generations else {
            return respond_without_record(ctx, &request, results.as_deref().and_then(known::decide));
        };
        let Some(rows) = results.and_then(|results| generations.decode(1, results).ok()) else {
            return respond(ctx, &request, ContactMetadata { unreadable: true, ..ContactMetadata::default() });
        };
        // Most users have no record and therefore no lists.
        let Some(record) = rows.record else {
            if !known::has_directory(ctx) {
                return respond_without_record(ctx, &request, Some(true));
            }
            let queries = known::queries(slot_of(&request.recipient, ctx.config.slots), &request.recipient);
            return self.start_load(ctx, PendingCheck { request, generations: None }, queries);
        };
        let has_entries = record.lists.iter().any(|list| list.count > 0);
        let Some(entries) = rows.entries.first().copied().or((!has_entries).then(ListEntries::default)) else {
            return self.load(ctx, request, ListGenerations::of(Some(&record)));
        };
        let metadata = ContactMetadata {
            denied: entries.denied,
            allowed: entries.allowed,
            allow_stranger: record.flags.allow_stranger,
            // Messages to oneself are exempt from this flag.
            whitelist_only: record.flags.whitelist_only && request.sender != request.recipient,
            ban: record.flags.ban,
            send_ban: record.flags.send_ban,
            ..ContactMetadata::default()
        };
        respond(ctx, &request, metadata);
    }
}

impl Channels {
    /// Serves a contact check for a recipient in one of this shard's slots.
    pub fn on_contact_check(
        &mut self,
        ctx: &mut Router,
        slots: &Slots,
        request: Box<ContactCheckRequest>,
        is_rate_limited: bool,
    ) {
        if is_rate_limited {
            return respond(ctx, &request, ContactMetadata { is_rate_limited, ..ContactMetadata::default() });
        }
        self.writes.contact_checks.on_request(ctx, slots, request);
    }

    /// Returns whether a contact check for a recipient in `slot` is in flight.
    pub(in crate::channel) fn has_contact_check_in(&self, ctx: &Ctx, slot: SlotId) -> bool {
        let mut checks = self.writes.contact_checks.in_flight.values();
        checks.any(|check| slot_of(&check.request.recipient, ctx.config.slots) == slot)
    }

    /// Continues a contact check after a load. `results` is `None` if the load failed.
    pub(in crate::channel) fn on_contact_rows_loaded(
        &mut self,
        ctx: &mut Router,
        load_id: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        self.writes.contact_checks.on_loaded(ctx, load_id, results);
    }
}
