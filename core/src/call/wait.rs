//! The results for which a call can wait.
//!
//! The common operations of [`CallEnv`](super::CallEnv) return their [`Pending`] result. A call uses the constants here
//! if another module runs its operation, or if it has several operations of one kind in flight.

use super::check_outcome;
use super::step::Pending;
use crate::api::{ApiResponse, EventResponse, OnlineDevice};
use crate::error::Refusal;
use crate::shard_msg::{ContactMetadata, Invalidation, ReadResponse};
use crate::store::QueryResult;
use crate::tables::Outcome;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::{ReasonCode, Text};

/// The result of a message that a call sent.
#[derive(Clone, Copy, Debug)]
pub struct Ack {
    /// The message id that the call allocated. It identifies the SEND that this ack belongs to.
    pub ack_id: i64,
    /// The id of the stored message. It differs from `ack_id` if the SEND was a duplicate.
    pub message_id: i64,
    pub seq: u64,
    pub reason: ReasonCode,
}

/// The result of an operation that a call has started.
#[derive(Debug)]
pub enum CallInput {
    /// The results of a load. `None` means that the load failed.
    Rows(Option<Vec<QueryResult>>),
    /// The outcome of a slot command, a kick or a session renewal.
    Applied(Outcome),
    /// The response to the channel read with this part number.
    Read(u32, Box<ReadResponse>),
    /// The result of looking up this uid in the lists of a user.
    Contact(Text, ContactMetadata),
    /// The ack of a message that the call sent.
    SendAck(Ack),
    /// The interceptors' result: the payload to send, or the reason for the rejection.
    Intercepted(Result<Bytes, ReasonCode>),
    /// No shard can use the data that the call invalidated.
    Invalidated,
    /// The loaded system accounts, as the invalidation that lists them.
    SystemUids(Invalidation),
    /// The slot's outbox has updated the membership rows, or the call's notice is appended, or the wait has timed out.
    Outbox,
    /// The online devices that one slot leader reports.
    Online(Result<Vec<OnlineDevice>, Refusal>),
    /// The channel authority's response to an appended event.
    Event(Box<Result<EventResponse, Refusal>>),
    /// The ids of the channels that one slot leader reports as unchanged.
    Unchanged(Vec<u32>),
    /// The response to the subcall with this part number.
    Subcall(u32, Box<ApiResponse>),
    /// The earlier, conflicting changes of the call's list have ended.
    Unblocked,
    /// The operation cannot complete. The call ends with this refusal, whatever it waits for.
    Aborted(Refusal),
}

macro_rules! pending {
    ($variant:ident $(($($field:ident),*))? => $result:expr) => {
        Pending::new(|input| match input {
            CallInput::$variant $(($($field),*))? => Some($result),
            _ => None,
        })
    };
}

/// The outcome of an applied command. Any other outcome is a failure.
pub(crate) const APPLIED: Pending<Outcome> = pending!(Applied(outcome) => check_outcome(&outcome).map(|()| outcome));
pub(super) const ANY_OUTCOME: Pending<Outcome> = pending!(Applied(outcome) => Ok(outcome));
/// The response to the only read in flight, if it has succeeded.
pub(super) const READ: Pending<Box<ReadResponse>> = pending!(Read(_part, read) => read.result.clone().map(|()| read));
/// The part number and the response of the next read that completes. The step must check the response's `result`.
pub(crate) const ANY_READ: Pending<(u32, Box<ReadResponse>)> = pending!(Read(part, read) => Ok((part, read)));
pub(crate) const CONTACT: Pending<(Text, ContactMetadata)> = pending!(Contact(uid, found) => Ok((uid, found)));
pub(crate) const SEND_ACK: Pending<Ack> = pending!(SendAck(ack) => Ok(ack));
pub(super) const INTERCEPTED: Pending<Result<Bytes, ReasonCode>> = pending!(Intercepted(result) => Ok(result));
pub(super) const INVALIDATED: Pending<()> = pending!(Invalidated => Ok(()));
pub(crate) const SYSTEM_UIDS: Pending<Invalidation> = pending!(SystemUids(list) => Ok(list));
pub(crate) const OUTBOX: Pending<()> = pending!(Outbox => Ok(()));
pub(crate) const ONLINE: Pending<Vec<OnlineDevice>> = pending!(Online(devices) => devices);
pub(crate) const EVENT: Pending<EventResponse> = pending!(Event(result) => *result);
pub(super) const UNBLOCKED: Pending<()> = pending!(Unblocked => Ok(()));
pub(crate) const UNCHANGED: Pending<Vec<u32>> = pending!(Unchanged(ids) => Ok(ids));
