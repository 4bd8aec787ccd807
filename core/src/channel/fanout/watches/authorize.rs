//! The last handler of the SUB chain, which decides from the rows of the channel's slot whether users may subscribe.
//!
//! The key of a list entry contains the list's generation, which is stored in the channel record. Each load reads the
//! record together with the entries, and is repeated if it has used another generation.

use super::respond;
use crate::channel::{ChannelLoad, Channels};
use crate::ctx::{Ctx, Handler};
use crate::ids::{ChannelKey, channel_type, kind, slot_of};
use crate::router::Router;
use crate::shard_msg::watch::{WatchOp, WatchRequest, WatchResponse};
use crate::slot::Slots;
use crate::store::lists::{ChannelRecord, ListKind};
use crate::store::{Family, Query, QueryResult, keys};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::ReasonCode;

/// Loads the channel record, and the users' entries in generation `generation` of the deny list.
pub(super) fn load(ctx: &mut Ctx, request: Box<WatchRequest>, generation: u64) {
    let WatchOp::Authorize(uids) = &request.op else { return };
    let (slot, channel) = (slot_of(&request.channel.id, ctx.config.slots), &request.channel);
    let entries = uids.iter().map(|uid| keys::list_entry(slot, channel, ListKind::Denied, generation, uid));
    let rows = [keys::record(slot, channel)].into_iter().chain(entries);
    let queries: Vec<Query> = rows.map(|key| Query::Get { family: Family::Meta, key }).collect();
    ctx.load(ChannelLoad::Subscribers { request, generation }, queries);
}

/// Returns whether users who are not members may read and follow the channel `key`. An info channel is public by its
/// type. The backend must open a data or live channel with `allow_stranger`. A ban or disbanding closes it again.
pub fn is_open(key: &ChannelKey, record: &ChannelRecord) -> bool {
    let is_opted_in = record.flags.allow_stranger && !record.flags.ban && !record.flags.disband;
    let is_public = key.kind == channel_type::INFO || (kind::can_be_open(key.kind) && is_opted_in);
    is_public && record.list(ListKind::Allowed).count == 0
}

/// Returns the SUBACK reason for one user. `is_denied` is `true` if the user is on the deny list.
fn decide(key: &ChannelKey, record: Option<&ChannelRecord>, is_denied: bool) -> ReasonCode {
    let rules = kind::rules(key.kind);
    match record {
        None if rules.requires_record => ReasonCode::CHANNEL_NOT_EXIST,
        Some(record) if rules.enforces_flags && record.flags.ban => ReasonCode::BAN,
        Some(record) if rules.enforces_flags && record.flags.disband => ReasonCode::DISBAND,
        Some(_) if is_denied => ReasonCode::IN_BLACKLIST,
        Some(record) if !is_open(key, record) => ReasonCode::NOT_IN_WHITELIST,
        _ => ReasonCode::SUCCESS,
    }
}

impl Channels {
    /// Responds to [`WatchOp::Authorize`] after its rows were loaded. `results` is `None` if the load failed.
    pub(in crate::channel) fn on_subscribers_loaded(
        ctx: &mut Router,
        slots: &Slots,
        request: Box<WatchRequest>,
        generation: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        // On a former leader, a snapshot of the slot may be replacing the rows.
        let leads = slots.leads(slot_of(&request.channel.id, ctx.config.slots));
        let Some(results) = results.filter(|results| leads && results.iter().all(QueryResult::is_readable)) else {
            return respond(ctx, request.reply_to, WatchResponse::Unavailable);
        };
        let mut results = results.into_iter();
        let Ok(record) = QueryResult::decode_row::<ChannelRecord>(results.next()) else {
            ctx.report_undecodable_row();
            return respond(ctx, request.reply_to, WatchResponse::Unavailable);
        };
        let current = record.as_ref().map_or(generation, |record| record.list(ListKind::Denied).generation);
        if current != generation {
            return load(ctx, request, current);
        }
        let mut reasons = Vec::new();
        for entry in results {
            let call = ctx.start_handler(Handler::SubAuthorize);
            let reason = decide(&request.channel, record.as_ref(), matches!(entry, QueryResult::Point(Some(_))));
            ctx.finish_handler(call);
            if reason != ReasonCode::SUCCESS {
                ctx.count_error(Handler::SubAuthorize);
            }
            reasons.push(reason);
        }
        respond(ctx, request.reply_to, WatchResponse::Reasons(reasons));
    }
}
