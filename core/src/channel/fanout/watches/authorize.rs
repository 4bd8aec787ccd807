//! The last handler of the SUB chain, which decides from the rows of the channel's slot whether users may subscribe.

use super::respond;
use crate::channel::access_rows::ListGenerations;
use crate::channel::{ChannelLoad, Channels};
use crate::ctx::Ctx;
use crate::ids::slot_of;
use crate::pools::Handler;
use crate::router::Router;
use crate::shard_msg::watch::{WatchOp, WatchRequest, WatchResponse};
use crate::slot::Slots;
use crate::store::QueryResult;
use crate::store::access::Action;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::ReasonCode;

/// Loads the channel record, and the users' entries in these `generations` of its lists.
pub(super) fn load(ctx: &mut Ctx, request: Box<WatchRequest>, generations: Box<ListGenerations>) {
    let WatchOp::Authorize(uids) = &request.op else { return };
    let queries = generations.queries(ctx, &request.channel, uids);
    ctx.load(ChannelLoad::Subscribers { request, generations }, queries);
}

impl Channels {
    /// Responds to [`WatchOp::Authorize`] after its rows were loaded. `results` is `None` if the load failed.
    pub(in crate::channel) fn on_subscribers_loaded(
        ctx: &mut Router,
        slots: &Slots,
        request: Box<WatchRequest>,
        generations: ListGenerations,
        results: Option<Vec<QueryResult>>,
    ) {
        // On a former leader, a snapshot of the slot may be replacing the rows.
        let leads = slots.leads(slot_of(&request.channel.id, ctx.config.slots));
        let Some(results) = results.filter(|results| leads && results.iter().all(QueryResult::is_readable)) else {
            return respond(ctx, request.reply_to, WatchResponse::Unavailable);
        };
        let WatchOp::Authorize(uids) = &request.op else { return };
        let Ok(rows) = generations.decode(uids.len(), results) else {
            ctx.report_undecodable_row();
            return respond(ctx, request.reply_to, WatchResponse::Unavailable);
        };
        let decisions = match rows.authorize(ctx.config.access_input(&request.channel), uids, Action::Subscribe) {
            Ok(decisions) => decisions,
            Err(generations) => return load(ctx, request, Box::new(generations)),
        };
        let mut reasons = Vec::new();
        for decision in decisions {
            let call = ctx.start_handler(Handler::SubAuthorize);
            let reason = decision.err().unwrap_or(ReasonCode::SUCCESS);
            ctx.finish_handler(call);
            if reason != ReasonCode::SUCCESS {
                ctx.count_error(Handler::SubAuthorize);
            }
            reasons.push(reason);
        }
        respond(ctx, request.reply_to, WatchResponse::Reasons(reasons));
    }
}
