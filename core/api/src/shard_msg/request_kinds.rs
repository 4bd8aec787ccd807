//! Declares each kind of [`ShardRequest`] once: its response, and its retry, confirmation, level and validation rules.
//!
//! There are no defaults, so a new variant does not compile until it is listed here.

use super::validate::{are_valid_names, is_valid_channel};
use super::watch::{WatchOp, WatchResponse};
use super::{Access, ContactMetadata, ReadResponse, ShardRequest, ShardResponse};
use crate::api::{ApiRequest, ApiResponse, RetryPolicy, Validate};
use crate::limits;
use alloc::boxed::Box;
use wukong_base::error::Refusal;
use wukong_base::ids::ShardAddr;
use wukong_store::levels::FIRST_LEVEL;
use wukong_store::tables::users::UserCommand;
use wukong_store::tables::{Command, Outcome};

/// Generates the methods of [`ShardRequest`] that depend on its kind.
///
/// `direct` lists the requests that are sent to a specific shard, with their feature levels. `leader` lists the
/// requests to a slot's leader. There, `response` names the variant of [`ShardResponse`] and its field that echoes
/// `reply_to.id`, and `refused` gives its other fields for a failed request. Each remaining entry is the result of the
/// method with the same name.
macro_rules! request_kinds {
    (
        direct { $($direct:pat => $direct_level:expr,)* }
        leader($refusal:ident) { $($request:pat => {
            reply_to: $reply_to:expr,
            response: $response:ident { $id:ident },
            refused: { $($refused:tt)* },
            retry_policy: $retry_policy:expr,
            reads_slot: $reads_slot:expr,
            min_level: $min_level:expr,
            is_valid: $is_valid:expr,
        })* }
    ) => {
        #[allow(unused_variables, reason = "each method uses only some bindings of a request's pattern")]
        impl ShardRequest {
            /// Returns the shard address for the response, or `None` if the request is not for a slot's leader.
            pub fn reply_to_mut(&mut self) -> Option<&mut ShardAddr> {
                match self { $($request => Some(&mut $reply_to.shard),)* $($direct => None,)* }
            }

            /// Converts the request into the response that reports its failure. Returns `None` if the request is not
            /// for a slot's leader. [`Refusal::Timeout`] means that the request may have taken effect.
            pub fn into_refusal(self, $refusal: Refusal) -> Option<ShardResponse> {
                match self {
                    $($request => Some(ShardResponse::$response { $id: $reply_to.id, $($refused)* }),)*
                    $($direct => None,)*
                }
            }

            /// Returns whether `response` has the kind and the requester id that this leader request expects.
            pub fn accepts(&self, response: &ShardResponse) -> bool {
                if let (Self::ContactCheck(check), ShardResponse::UnknownRecipient { channel }) = (self, response) {
                    return check.reply_to.id == super::CheckRequester::Channel(*channel);
                }
                match self {
                    $($request => matches!(response, ShardResponse::$response { $id: id, .. } if *id == $reply_to.id),)*
                    $($direct => false,)*
                }
            }

            /// Returns whether the request may be retried when its outcome is unknown.
            pub fn retry_policy(&self) -> RetryPolicy {
                match self { $($request => $retry_policy,)* $($direct => RetryPolicy::Never,)* }
            }

            /// Returns whether the request reads the slot's tables or the slot's in-memory list of connections. The
            /// leader must confirm its leadership before it serves such a request.
            pub fn reads_slot(&self) -> bool {
                match self { $($request => $reads_slot,)* $($direct => false,)* }
            }

            /// Returns the lowest feature level at which this request may be sent to another node.
            #[must_use]
            pub fn min_level(&self) -> u16 {
                match self { $($request => $min_level,)* $($direct => $direct_level,)* }
            }

            /// Returns whether this request is valid as the content of a `LeaderRequest` from another node.
            pub(super) fn is_valid(&self) -> bool {
                match self { $($request => $is_valid,)* $($direct => false,)* }
            }
        }
    };
}

request_kinds! {
    direct {
        Self::Invalidate { .. } | Self::Lease { .. } | Self::Heads { .. } | Self::Dirty { .. } => FIRST_LEVEL,
        // These requests never leave a process.
        Self::Intercept(_) | Self::Token { .. } => FIRST_LEVEL,
    }
    leader(refusal) {
        Self::Membership { reply_to, uid, channel } => {
            reply_to: reply_to,
            response: Membership { channel },
            refused: { uid, recorded: false },
            // Membership rows are versioned, so a duplicate or late write has no effect.
            retry_policy: RetryPolicy::AnyOrder,
            reads_slot: false,
            min_level: FIRST_LEVEL,
            is_valid: are_valid_names([uid]) && is_valid_channel(channel),
        }
        Self::Memberships(memberships) => {
            reply_to: memberships.reply_to,
            response: Memberships { part_id },
            refused: { recorded: false },
            retry_policy: RetryPolicy::AnyOrder,
            reads_slot: false,
            min_level: FIRST_LEVEL,
            // The slot command that this request becomes reads two rows per user.
            is_valid: 2 * memberships.uids.len() <= limits::READ_SET_MAX
                && are_valid_names(&memberships.uids)
                && is_valid_channel(&memberships.channel),
        }
        Self::SendBan { reply_to, uid } => {
            reply_to: reply_to,
            response: SendBan { conn },
            refused: { banned: None, retry_later: true },
            retry_policy: RetryPolicy::AnyOrder,
            reads_slot: true,
            min_level: FIRST_LEVEL,
            is_valid: are_valid_names([uid]),
        }
        Self::ContactCheck(check) => {
            reply_to: check.reply_to,
            response: ContactCheck { requester },
            refused: {
                sender: check.sender,
                metadata: ContactMetadata { retry_later: true, is_ban_check: check.is_ban_check, ..Default::default() },
            },
            retry_policy: RetryPolicy::AnyOrder,
            reads_slot: true,
            min_level: if matches!(check.reply_to.id, super::CheckRequester::Watcher { .. }) { 2 } else { FIRST_LEVEL },
            is_valid: are_valid_names([&check.recipient, &check.sender]),
        }
        Self::Online { reply_to, .. } => {
            reply_to: reply_to,
            response: Online { call },
            refused: { devices: Err(refusal) },
            retry_policy: RetryPolicy::AnyOrder,
            reads_slot: true,
            min_level: FIRST_LEVEL,
            is_valid: true,
        }
        Self::Unchanged { reply_to, .. } => {
            reply_to: reply_to,
            response: Unchanged { call },
            refused: { ids: alloc::vec::Vec::new() },
            retry_policy: RetryPolicy::AnyOrder,
            reads_slot: true,
            min_level: FIRST_LEVEL,
            is_valid: true,
        }
        Self::Read(job) => {
            reply_to: job.reply_to,
            response: Read { reader },
            refused: { response: Box::new(ReadResponse::empty(Err(refusal))) },
            retry_policy: RetryPolicy::AnyOrder,
            // Only the authorization of the viewer reads the slot. Any other read requests its own confirmation.
            reads_slot: matches!(job.access, Access::Unchecked(_)),
            min_level: job.min_level(),
            is_valid: job.is_valid(),
        }
        Self::Reads(batch) => {
            reply_to: batch.reply_to,
            response: Reads { batch },
            refused: { results: alloc::vec::Vec::new() },
            retry_policy: RetryPolicy::AnyOrder,
            // The batch requests a confirmation for each of its slots.
            reads_slot: false,
            min_level: 2,
            is_valid: batch.is_valid(),
        }
        Self::Subcall(subcall) => {
            reply_to: subcall.reply_to,
            response: Subcall { parent },
            refused: { response: Box::new(ApiResponse::Refused(refusal)) },
            retry_policy: subcall.request.properties().retry_policy,
            reads_slot: subcall.request.properties().reads_slot,
            min_level: 2,
            // Other requests rely on the order in which the leader starts forwarded calls.
            is_valid: matches!(subcall.request, ApiRequest::RecordReceipt(_) | ApiRequest::ReadChannel(_))
                || matches!(subcall.request, ApiRequest::ScanDirectory(_) | ApiRequest::ReadCandidates(_))
                || matches!(subcall.request, ApiRequest::RequestConsent(_) | ApiRequest::PreviewGroup(_))
                || matches!(subcall.request, ApiRequest::RequireKnownUser(_))
                || matches!(subcall.request, ApiRequest::ReadGroupMentions(_) | ApiRequest::ChargeStoredBytes(_)),
        }
        Self::Event(job) => {
            reply_to: job.reply_to,
            response: Event { call },
            refused: { result: Box::new(Err(refusal)) },
            retry_policy: RetryPolicy::Never,
            // A delta is accepted without a log entry, so a deposed leader would accept it and lose it.
            reads_slot: true,
            min_level: FIRST_LEVEL,
            is_valid: job.event.check().is_ok() && is_valid_channel(&job.channel),
        }
        Self::Call { reply_to, request } => {
            reply_to: reply_to,
            response: Call { call },
            refused: { response: Box::new(ApiResponse::Refused(refusal)) },
            retry_policy: request.properties().retry_policy,
            reads_slot: request.properties().reads_slot,
            min_level: request.min_level(),
            // An API request is forwarded unchanged and validated by the shard that serves it.
            is_valid: true,
        }
        Self::Propose { reply_to, slot, command } => {
            reply_to: reply_to,
            response: Proposed { call },
            // `Stale` means that the command was not proposed, so nothing has changed.
            refused: { outcome: Box::new(if refusal == Refusal::Timeout { Outcome::Unknown } else { Outcome::Stale }) },
            retry_policy: match **command {
                // A cursor over command messages only moves forward, so a duplicate or late update has no effect.
                Command::User(UserCommand::AckCommands { clear_unacked: false, .. }) => RetryPolicy::AnyOrder,
                _ => RetryPolicy::Never,
            },
            reads_slot: false,
            min_level: command.min_level(),
            is_valid: command.read_keys(*slot).len() <= limits::READ_SET_MAX,
        }
        Self::Watch(watch) => {
            reply_to: watch.reply_to,
            response: Watch { watcher },
            refused: { response: Box::new(WatchResponse::Unavailable) },
            // A repeated fetch has an outdated cursor, and only restarts the watch.
            retry_policy: RetryPolicy::AnyOrder,
            reads_slot: matches!(watch.op, WatchOp::Authorize(_)),
            min_level: FIRST_LEVEL,
            is_valid: {
                let uids = if let WatchOp::Authorize(uids) = &watch.op { uids.as_slice() } else { &[] };
                is_valid_channel(&watch.channel) && uids.len() <= WatchOp::UIDS_MAX && are_valid_names(uids)
            },
        }
    }
}
