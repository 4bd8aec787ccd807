//! A user's send ban, for connections whose knowledge of it is void (semantics 4.4.3).

use crate::ctx::{Ctx, LoadWaiter};
use crate::ids::ConnRef;
use crate::ids::channel::person;
use crate::mail::Answer;
use crate::store::lists::ChannelRecord;
use crate::store::{Family, Found, Query, keys};
use alloc::vec::Vec;
use wukong_proto::Text;

/// Reads the user's record.
pub fn read(ctx: &mut Ctx, back: ConnRef, uid: &Text) {
    let key = keys::record(ctx.home(uid).slot, &person(uid));
    ctx.load(LoadWaiter::UserRecord(back), [Query::Get { family: Family::Meta, key }]);
}

/// It was read; `None` = the store could not.
pub fn on_record(ctx: &mut Ctx, back: ConnRef, found: Option<Vec<Found>>) {
    let record = Found::decoded::<ChannelRecord>(found.and_then(|f| f.into_iter().next())).ok();
    let banned = record.map(|record| record.is_some_and(|r| r.flags.send_ban));
    ctx.answer(back.shard, Answer::SendBan { conn: back.who, banned });
}
