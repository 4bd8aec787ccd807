//! Serves contact checks. A *contact check* looks up a sender in the recipient's deny list and allow list (semantics
//! 4.6.4).
//!
//! The shard that authorizes an action in a channel whose id names the recipient requests the check. The leader of
//! the recipient's slot serves the request, because that slot stores the recipient's lists. A user's lists and flags
//! are stored in the same format as a channel's, so each check first reads the recipient's [`ChannelRecord`].

use crate::channel::{ChannelLoad, Channels};
use crate::ctx::Ctx;
use crate::ids::channel::person_key;
use crate::ids::{SlotId, slot_of};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::{ContactCheckRequest, ContactMetadata, ShardResponse};
use crate::slot::Slots;
use crate::store::lists::{ChannelRecord, ListKind};
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, keys};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A contact check that waits for rows from the store. A check needs up to two loads: first the recipient's
/// `ChannelRecord`, then the list entries.
#[derive(Clone, Debug)]
struct PendingCheck {
    request: Box<ContactCheckRequest>,
    /// The recipient's `ChannelRecord`. `None` while the first load is in flight.
    record: Option<ChannelRecord>,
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

impl ContactChecks {
    /// Returns the number of checks in flight.
    pub fn len(&self) -> usize {
        self.in_flight.len()
    }

    /// Starts a contact check by loading the recipient's [`ChannelRecord`].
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
        let key = keys::record(slot, &person_key(&request.recipient));
        self.load(ctx, PendingCheck { request, record: None }, alloc::vec![Query::Get { family: Family::Meta, key }]);
    }

    fn load(&mut self, ctx: &mut Ctx, check: PendingCheck, queries: Vec<Query>) {
        let load_id = self.next_load_id;
        self.next_load_id += 1;
        self.in_flight.insert(load_id, check);
        ctx.load(ChannelLoad::ContactCheck { load_id }, queries);
    }

    /// Handles the rows of either load of a check. If the first load found a `ChannelRecord`, starts the second load,
    /// which reads the sender's entries in the deny list and the allow list. In all other cases, responds to the
    /// request.
    ///
    /// `results` is `None` if the read failed. After a failed read or a corrupt row, the response has `unreadable` set.
    fn on_loaded(&mut self, ctx: &mut Router, load_id: u64, results: Option<Vec<QueryResult>>) {
        let Some(PendingCheck { request, record }) = self.in_flight.remove(&load_id) else { return };
        let unreadable = ContactMetadata { unreadable: true, ..ContactMetadata::default() };
        let Ok(rows) = QueryResult::rows(results) else { return respond(ctx, &request, unreadable) };
        if let Some(record) = record {
            let metadata = ContactMetadata {
                denied: rows[0].is_some(),
                allowed: rows[1].is_some(),
                allow_stranger: record.flags.allow_stranger,
                // Messages to oneself are exempt from this flag.
                whitelist_only: record.flags.whitelist_only && request.sender != request.recipient,
                ban: record.flags.ban,
                send_ban: record.flags.send_ban,
                ..ContactMetadata::default()
            };
            return respond(ctx, &request, metadata);
        }
        match rows[0].as_ref().map(ChannelRecord::decode) {
            // Most users have no record and therefore no lists.
            None => respond(ctx, &request, ContactMetadata { has_no_record: true, ..ContactMetadata::default() }),
            Some(Err(_)) => respond(ctx, &request, unreadable),
            Some(Ok(record)) => {
                let slot = slot_of(&request.recipient, ctx.config.slots);
                let key = person_key(&request.recipient);
                let list_query = |list| {
                    let key = keys::list_entry(slot, &key, list, record.list(list).generation, &request.sender);
                    Query::Get { family: Family::Meta, key }
                };
                let queries = alloc::vec![list_query(ListKind::Denied), list_query(ListKind::Allowed)];
                self.load(ctx, PendingCheck { request, record: Some(record) }, queries);
            }
        }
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
