//! The rule of each API request. The simulator does not compile until a new request has one.
//!
//! A rule states what users and backends expect (docs/spec/http-api.md). It takes only the validation of single fields
//! and the conversion of channel IDs from the server's code.

pub(super) mod access;
mod account;
mod admin;
mod consent;
mod conversation_lists;
pub(super) mod conversations;
mod deletions;
mod directory;
mod files;
mod group_changes;
mod groups;
mod lists;
pub(super) mod messages;
pub(super) mod notifications;
mod reactions;
pub(super) mod reports;
pub(super) mod send;
mod updates;
mod users;

use super::Oracle;
use super::execution::{Context, Model, Trace};
use crate::history::History;
use crate::history::requests::{CallOutcome, RequestCall};
use crate::scenario::fault::FaultKind;
use std::fmt::Debug;
use wukong_api::api::{ApiRequest, ApiResponse, RequestSpec, ResponseData};
use wukong_api::error::{ErrorCode, IdError, Refusal};
use wukong_proto::ReasonCode;

/// The refusal of a malformed request. The model does not compare its text.
const INVALID: Refusal = Refusal::invalid("invalid");

/// The reason why an execution of a rule does not end with a matching success.
pub(super) enum Failure {
    /// The request must be rejected.
    Rejected(Refusal),
    /// The request must succeed, but with another response. The text says what was expected.
    Mismatch(String),
}

macro_rules! failure_from {
    ($($source:ty => $convert:expr,)*) => {$(
        impl From<$source> for Failure {
            fn from(source: $source) -> Self {
                Self::Rejected($convert(source))
            }
        }
    )*};
}

failure_from! {
    Refusal => std::convert::identity,
    ErrorCode => Refusal::Coded,
    ReasonCode => Refusal::Reason,
    IdError => Refusal::from,
}

type Result<T = (), E = Failure> = std::result::Result<T, E>;

type Executions = Vec<(Result, Trace)>;

/// The expected behavior of a request.
pub(super) trait Rule: RequestSpec {
    /// Executes the request, which has passed validation, on the model, and compares the result with `reply`.
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result;

    /// Returns all executions of the rule. `response` is `None` unless the call has succeeded.
    fn execute(&self, oracle: &Oracle<'_>, context: Context<'_>, response: Option<&ApiResponse>) -> Executions {
        let data = response.map(|response| Self::Response::from_response(response.clone()));
        oracle.enumerate(context, &|m| {
            self.check()?;
            ensure(!matches!(data, Some(None)), format_args!("a response of another type"))?;
            self.apply(m, Reply(data.as_ref().and_then(Option::as_ref)))
        })
    }
}

/// The data with which the server has responded to a request of type `R`, if the call has succeeded.
pub(super) struct Reply<'a, R: RequestSpec>(Option<&'a R::Response>);

impl<'a, R: RequestSpec> Reply<'a, R> {
    /// Returns the data. A rule calls this once it knows that the request succeeds, and has no change left to make.
    fn get(&self) -> Result<&'a R::Response> {
        self.0.ok_or_else(|| Failure::Mismatch("a success".to_owned()))
    }

    /// Compares a field of the data, unless the outcome is unknown.
    fn expect<T: PartialEq + Debug>(&self, name: &str, field: impl Fn(&'a R::Response) -> T, expected: T) -> Result {
        self.0.map_or(Ok(()), |data| expect(name, field(data), expected))
    }
}

/// Rejects the request unless `condition` holds.
fn require<E>(condition: bool, refusal: E) -> Result<(), E> {
    if condition { Ok(()) } else { Err(refusal) }
}

/// Rejects the request if a size exceeds its documented limit.
fn limit(size: usize, max: usize) -> Result<(), Refusal> {
    require(size <= max, INVALID)
}

/// Compares a value of the response with that of the model.
fn expect<T: PartialEq + Debug>(name: &str, actual: T, expected: T) -> Result {
    if actual == expected { Ok(()) } else { Err(Failure::Mismatch(format!("{name} {expected:?}, not {actual:?}"))) }
}

/// Checks a property of the response. `expectation` describes it.
fn ensure(condition: bool, expectation: std::fmt::Arguments<'_>) -> Result {
    if condition { Ok(()) } else { Err(Failure::Mismatch(expectation.to_string())) }
}

macro_rules! dispatch {
    ($($name:ident,)*) => {
        /// Calls [`Rule::execute`] for any request.
        pub(super) fn execute(
            oracle: &Oracle<'_>,
            context: Context<'_>,
            request: &ApiRequest,
            response: Option<&ApiResponse>,
        ) -> Executions {
            match request {
                $(ApiRequest::$name(request) => request.execute(oracle, context, response),)*
            }
        }
    };
}

wukong_api::with_api_requests!(dispatch);

/// Returns whether each attempt of `request` can add a message, use a quota or increase a version.
pub(super) fn counts_attempts(request: &ApiRequest) -> bool {
    match request {
        ApiRequest::Send(send) => send.client_msg_no.is_empty(),
        ApiRequest::ChangeGroup(change) => !change.actor.is_backend(),
        ApiRequest::SetChannel(set) => !set.flags.keep_send_ban,
        ApiRequest::SetSendBan(set) => set.expected_version.is_none(),
        _ => matches!(request, ApiRequest::SendBatch(_) | ApiRequest::CreateFile(_) | ApiRequest::CreateGroup(_)),
    }
}

/// Returns whether the generated invitations may have exceeded the rate limit of new chats by the end of `call`.
fn may_exceed_limit(h: &History, call: &RequestCall) -> bool {
    let count = |other: &RequestCall| match &other.request {
        ApiRequest::ChangeGroup(change) if other.started <= call.ended => change.uids.len() as u32,
        ApiRequest::CreateGroup(create) if other.started <= call.ended => create.uids.len() as u32,
        _ => 0,
    };
    let mut faults = h.faults.iter().filter(|(kind, ..)| *kind == FaultKind::LowLimits);
    h.rate_limits.new_chats < 100
        || h.requests.calls.iter().map(count).sum::<u32>() > h.rate_limits.new_chats.saturating_mul(h.rate_limits.burst)
        || faults.any(|(_, from, to)| *from <= call.ended && call.started <= *to)
}

/// Returns the outcome of a call for the model, which differs from that of its response in a few cases.
pub(super) fn effective_outcome(h: &History, call: &RequestCall) -> CallOutcome {
    match (call.outcome(), &call.request) {
        // These depend on the progress of an upgrade and on a rate limiter, which have their own checks.
        (CallOutcome::Rejected(Refusal::FeatureLevelTooLow { required, .. }), request)
            if h.requests.has_upgrade && required == request.min_level() =>
        {
            CallOutcome::Unavailable
        }
        (CallOutcome::Rejected(Refusal::Coded(ErrorCode::TooManyInvitations)), _) if may_exceed_limit(h, call) => {
            CallOutcome::Unavailable
        }
        // The `byte_budget` oracle checks that the user has exceeded the budget.
        (CallOutcome::Rejected(Refusal::Coded(ErrorCode::StorageQuotaExceeded)), _)
            if call.charged_bytes().is_some() =>
        {
            CallOutcome::Unavailable
        }
        _ if call.has_unknown_effect() => CallOutcome::Unknown,
        // The response does not tell whether the message is stored.
        (CallOutcome::Succeeded, ApiRequest::Send(send)) if !send::waits(send) => CallOutcome::Unknown,
        (CallOutcome::Succeeded, ApiRequest::SendBatch(_)) if send::has_unknown_result(call) => CallOutcome::Unknown,
        (outcome, _) => outcome,
    }
}
