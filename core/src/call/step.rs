//! The steps of a call. [`Execute`] is the first step, and each later step is a closure.
//!
//! An operation returns a [`Pending`] result, and [`Pending::then`] attaches the step that receives it:
//!
//! ```text
//! env.load(table::record::get(slot, &channel)).then(move |env, record| {
//!     env.propose(slot, command_for(record))?.then_respond(())
//! })
//! ```
//!
//! Unlike a future, a closure can be cloned with its shard.

use super::list_order::ListHold;
use super::{CallEnv, CallInput, wait};
use crate::api::{ApiResponse, RequestSpec};
use crate::error::Refusal;
use crate::ids::SlotId;
use crate::tables::Outcome;
use alloc::boxed::Box;
use core::fmt;

/// The execution of an API request.
pub(crate) trait Execute: RequestSpec {
    /// Runs the first step. The request has passed [`Validate::check`](crate::api::Validate::check).
    fn start(self, env: &mut CallEnv<'_>) -> StepResult;
}

/// A later step of a call, which receives a `T`.
pub(crate) trait Step<T>: FnOnce(&mut CallEnv<'_>, T) -> StepResult + Clone + Send + 'static {}

impl<T, F: FnOnce(&mut CallEnv<'_>, T) -> StepResult + Clone + Send + 'static> Step<T> for F {}

/// The result of one step of a call. An error ends the call with that refusal.
pub(crate) type StepResult = Result<NextAction, Refusal>;

/// The action to take after a successful step.
pub(crate) enum NextAction {
    /// Ends the call with this response.
    Respond(ApiResponse),
    /// Keeps the call pending until its operation completes.
    Wait(Box<dyn Continuation>, Option<ListHold>),
}

/// Ends the call with `data`, which must be the request's [`RequestSpec::Response`].
pub(crate) fn respond(data: impl Into<ApiResponse>) -> StepResult {
    Ok(NextAction::Respond(data.into()))
}

/// Returns the result that an input holds, or `None` if it belongs to another kind of operation.
type Extractor<T> = fn(CallInput) -> Option<Result<T, Refusal>>;

/// The result of an operation in flight.
#[must_use = "a call must wait for each operation that it starts"]
pub(crate) struct Pending<T> {
    extract: Extractor<T>,
    /// The slot that this shard must still lead when the result arrives, if any.
    led_slot: Option<SlotId>,
    list_hold: Option<ListHold>,
}

impl<T: 'static> Pending<T> {
    pub const fn new(extract: Extractor<T>) -> Self {
        Self { extract, led_slot: None, list_hold: None }
    }

    /// Ends the call with `Busy` if this shard does not lead `slot` when the result arrives. `Busy` means that nothing
    /// has changed, so the call must not have proposed a command yet.
    pub const fn while_leading(self, slot: SlotId) -> Self {
        Self { led_slot: Some(slot), ..self }
    }

    /// Makes conflicting list changes wait during the operation.
    pub const fn holding_list(self, hold: ListHold) -> Self {
        Self { list_hold: Some(hold), ..self }
    }

    /// Runs `next` with the result. A failed operation ends the call instead.
    pub fn then(self, next: impl Step<T>) -> StepResult {
        self.then_result(move |env, result| next(env, result?))
    }

    /// Runs `next` even if the operation fails.
    pub fn then_result(self, next: impl Step<Result<T, Refusal>>) -> StepResult {
        let Self { extract, led_slot, list_hold } = self;
        let step = move |env: &mut CallEnv<'_>, input: CallInput| {
            let result = env.accept(extract(input), led_slot)?;
            next(env, result)
        };
        Ok(NextAction::Wait(Box::new(step), list_hold))
    }

    /// Ends the call with `data` once the operation has succeeded.
    pub fn then_respond(self, data: impl Into<ApiResponse> + Clone + Send + 'static) -> StepResult {
        self.then(move |_, _| respond(data))
    }
}

impl Pending<Outcome> {
    /// Passes every outcome to the next step, even that of a command that was not applied.
    pub const fn unchecked(self) -> Self {
        Self { extract: wait::ANY_OUTCOME.extract, ..self }
    }
}

impl CallEnv<'_> {
    /// Checks an extracted result. This is not part of the closures, so that it is compiled only once per type.
    fn accept<T>(&mut self, result: Option<T>, led_slot: Option<SlotId>) -> Result<T, Refusal> {
        let result = result.ok_or_else(|| self.unexpected_result())?;
        led_slot.map(|slot| self.led_slot(slot)).transpose()?;
        Ok(result)
    }

    /// Counts a result for which the call does not wait, and returns the call's refusal. Earlier steps may have taken
    /// effect, so the outcome is unknown. This is not an assertion, because another node can send such a result.
    pub(crate) fn unexpected_result(&mut self) -> Refusal {
        self.ctx.counters.shard.unexpected_call_results += 1;
        Refusal::Timeout
    }
}

/// The next step of a pending call, without its type.
pub(crate) trait Continuation: Send {
    fn resume(self: Box<Self>, env: &mut CallEnv<'_>, input: CallInput) -> StepResult;

    fn clone_box(&self) -> Box<dyn Continuation>;
}

impl<F: Step<CallInput>> Continuation for F {
    fn resume(self: Box<Self>, env: &mut CallEnv<'_>, input: CallInput) -> StepResult {
        (*self)(env, input)
    }

    fn clone_box(&self) -> Box<dyn Continuation> {
        Box::new(self.clone())
    }
}

impl Clone for Box<dyn Continuation> {
    fn clone(&self) -> Self {
        (**self).clone_box()
    }
}

impl fmt::Debug for dyn Continuation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Continuation")
    }
}
