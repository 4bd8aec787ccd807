//! The traits that implement a call: [`Execute`] for its first step, and [`CallState`] for the later steps.

use super::{Ack, CallEnv, check_outcome};
use crate::api::{ApiResponse, EventResponse, OnlineDevice, RequestSpec};
use crate::error::Refusal;
use crate::shard_msg::{ContactMetadata, Invalidation, ReadResponse};
use crate::store::QueryResult;
use crate::tables::Outcome;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt::Debug;
use wukong_proto::{ReasonCode, Text};

/// The result of one step of a call. An error ends the call with that refusal.
pub(super) type StepResult = Result<NextAction, Refusal>;

/// The action to take after a successful step.
#[derive(Debug)]
pub(super) enum NextAction {
    /// Ends the call with this response.
    Respond(ApiResponse),
    /// Keeps the call pending in this state.
    Wait(Box<dyn CallState>),
}

/// Ends the call with `data`, which must be the request's [`RequestSpec::Response`].
pub(super) fn respond(data: impl Into<ApiResponse>) -> StepResult {
    Ok(NextAction::Respond(data.into()))
}

/// Keeps the call pending in a new state.
pub(super) fn wait(state: impl CallState + 'static) -> StepResult {
    Ok(NextAction::Wait(Box::new(state)))
}

/// The execution of an API request.
pub(super) trait Execute: RequestSpec {
    /// Runs the first step. The request has passed [`RequestSpec::check`].
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult;
}

/// The state of a pending call. A state implements the methods for the operations that it starts, and ignores the
/// results of all others. A request that needs no other data can be its own state.
pub(super) trait CallState: StateBox + Debug + Send {
    /// Returns whether the call may still propose a command that changes a list (see `list_order.rs`).
    fn is_changing_list(&self) -> bool {
        false
    }

    /// Returns whether the call has proposed the last command of a list change, and waits for its outcome.
    fn awaits_last_list_command(&self) -> bool {
        false
    }

    /// Continues once the earlier changes of the call's list have ended.
    fn on_unblocked(self: Box<Self>, _env: &mut CallEnv<'_>, _call: u64) -> StepResult {
        self.wait()
    }

    /// Handles the outcome of a slot command or of a kick.
    fn on_applied(self: Box<Self>, _env: &mut CallEnv<'_>, _call: u64, _outcome: &Outcome) -> StepResult {
        self.wait()
    }

    /// Handles the results of a load. `None` means that the load failed.
    fn on_rows(self: Box<Self>, _env: &mut CallEnv<'_>, _call: u64, _results: Option<Vec<QueryResult>>) -> StepResult {
        self.wait()
    }

    /// Handles the response to a channel read.
    #[expect(clippy::boxed_local, reason = "the response arrives in a box, and some states keep it")]
    fn on_read(
        self: Box<Self>,
        _env: &mut CallEnv<'_>,
        _call: u64,
        _part: u32,
        _response: Box<ReadResponse>,
    ) -> StepResult {
        self.wait()
    }

    /// Handles the result of looking up `_uid` in the lists of a user.
    fn on_contact(
        self: Box<Self>,
        _env: &mut CallEnv<'_>,
        _call: u64,
        _uid: &Text,
        _found: ContactMetadata,
    ) -> StepResult {
        self.wait()
    }

    /// Ends the call if [`CallEnv::authorize`] could not send the reads for which this state waits.
    fn on_contact_failed(&self, refusal: Refusal) -> StepResult {
        Err(refusal)
    }

    /// Handles the ack of a message that the call sent.
    fn on_send_ack(self: Box<Self>, _env: &mut CallEnv<'_>, _call: u64, _ack: Ack) -> StepResult {
        self.wait()
    }

    /// Handles the interceptors' result: the payload to send, or the reason for the rejection.
    fn on_intercepted(
        self: Box<Self>,
        _env: &mut CallEnv<'_>,
        _call: u64,
        _result: Result<Bytes, ReasonCode>,
    ) -> StepResult {
        self.wait()
    }

    /// Continues once no shard can use the data that the call invalidated.
    fn on_invalidated(self: Box<Self>, _env: &mut CallEnv<'_>, _call: u64) -> StepResult {
        self.wait()
    }

    /// Handles the loaded system accounts, which `invalidation` lists.
    fn on_system_uids(self: Box<Self>, _env: &mut CallEnv<'_>, _call: u64, _invalidation: &Invalidation) -> StepResult {
        self.wait()
    }

    /// Continues once the slot's outbox has updated the membership rows, or the wait for it has timed out.
    fn on_outbox_completed(self: Box<Self>, _env: &mut CallEnv<'_>, _call: u64) -> StepResult {
        self.wait()
    }

    /// Handles the online devices that one slot leader reports.
    fn on_online(self: Box<Self>, _env: &mut CallEnv<'_>, _call: u64, _devices: Vec<OnlineDevice>) -> StepResult {
        self.wait()
    }

    /// Handles the channel authority's response to an appended event.
    fn on_event(self: Box<Self>, _env: &mut CallEnv<'_>, _call: u64, _response: EventResponse) -> StepResult {
        self.wait()
    }
}

/// The operations on a boxed [`CallState`] that need its concrete type. Every state that is `Clone` has them.
pub(super) trait StateBox {
    /// Keeps the call pending in this state.
    fn wait(self: Box<Self>) -> StepResult;

    /// Clones the state into a new box.
    fn clone_box(&self) -> Box<dyn CallState>;
}

impl<T: CallState + Clone + 'static> StateBox for T {
    fn wait(self: Box<Self>) -> StepResult {
        Ok(NextAction::Wait(self))
    }

    fn clone_box(&self) -> Box<dyn CallState> {
        Box::new(self.clone())
    }
}

impl Clone for Box<dyn CallState> {
    fn clone(&self) -> Self {
        (**self).clone_box()
    }
}

/// Waits for the outcome of the call's last slot command or kick. The value is the response if it succeeds.
#[derive(Clone, Debug)]
pub(super) struct AwaitOutcome<T>(pub T);

impl<T: Into<ApiResponse> + Clone + Debug + Send + 'static> CallState for AwaitOutcome<T> {
    fn on_applied(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, outcome: &Outcome) -> StepResult {
        check_outcome(outcome)?;
        respond(self.0)
    }
}

/// Waits for all shards to invalidate their cached copies of changed data, and then ends the call.
#[derive(Clone, Debug)]
pub(super) struct AwaitInvalidation;

impl CallState for AwaitInvalidation {
    fn on_invalidated(self: Box<Self>, _: &mut CallEnv<'_>, _: u64) -> StepResult {
        respond(())
    }
}
