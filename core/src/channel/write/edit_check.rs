//! Checks a user's edit like a new message, so that an edit cannot bypass moderation (semantics 6.10.4).
//!
//! An *edit check* is a SEND that is neither stored nor delivered. An API call on the channel's own shard submits it.
//! It passes the channel's policy, the interceptors and the sender's bans. A rejection reaches the call as the ack of
//! the SEND. An accepted payload, which an interceptor may have changed, reaches the call as the response to a read.

use crate::router::Router;
use crate::shard_msg::{ReadResponse, Reader, SendEvent, ShardResponse};
use crate::store::Record;
use alloc::boxed::Box;
use alloc::vec;

/// Returns `true` if the SEND is an edit check.
pub(super) fn is_edit_check(event: &SendEvent) -> bool {
    event.extras.as_ref().is_some_and(|extras| extras.revision.is_some())
}

/// Returns the payload of an accepted edit check to its call.
pub(super) fn accept(ctx: &mut Router, event: &SendEvent) {
    let Some(call) = event.conn.id.call() else { return };
    let records = vec![Record { payload: event.payload.clone(), ..Record::default() }];
    let response = Box::new(ReadResponse { records, ..ReadResponse::empty(Ok(())) });
    ctx.respond(event.conn.shard, ShardResponse::Read { reader: Reader::Call { call, part: 0 }, response });
}
