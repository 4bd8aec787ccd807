//! Looks up whether a user is banned from sending (semantics 4.4.3). A connection caches this flag, and requests it
//! again when its copy is stale.

use super::UserLoad;
use crate::ids::ConnRef;
use crate::ids::channel::person_key;
use crate::router::Router;
use crate::shard_msg::ShardResponse;
use crate::store::lists::ChannelRecord;
use crate::store::{Family, Query, QueryResult, keys};
use alloc::vec::Vec;
use wukong_proto::Text;

/// Starts loading the flags of the user `uid`. They are stored in a [`ChannelRecord`] whose channel ID is the uid.
/// [`on_record_loaded`] handles the result.
pub fn load_send_ban(ctx: &mut Router, reply_to: ConnRef, uid: &Text) {
    let key = keys::record(ctx.leader_for_key(uid).slot, &person_key(uid));
    ctx.load(UserLoad::Record(reply_to), [Query::Get { family: Family::Meta, key }]);
}

/// Responds to `reply_to` with the send ban from the loaded [`ChannelRecord`]. A user without a record is not banned.
/// If the load failed (`results` is `None`) or the record is corrupt, the response has `banned: None`.
pub fn on_record_loaded(ctx: &mut Router, reply_to: ConnRef, results: Option<Vec<QueryResult>>) {
    let record = QueryResult::decode_row::<ChannelRecord>(results.and_then(|f| f.into_iter().next())).ok();
    let banned = record.map(|record| record.is_some_and(|r| r.flags.send_ban));
    ctx.respond(reply_to.shard, ShardResponse::SendBan { conn: reply_to.id, banned, retry_later: false });
}
