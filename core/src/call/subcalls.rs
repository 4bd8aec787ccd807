//! Runs API requests as steps of a call, either at the leader of another slot or as a *page*: many requests that run
//! concurrently on this shard.
//!
//! The items of a page are ordinary calls that start in the same turn. They therefore share their loads, and their
//! reads share batches (`read_batches.rs`). They also rely on the parent's confirmation of the slot's leadership.

use super::list_order::ListHold;
use super::step::{Pending, Step};
use super::{CallEnv, CallInput, StepResult, limits};
use crate::api::{ApiRequest, ApiResponse, RequestSpec, ResponseData};
use crate::error::Refusal;
use crate::ids::{Address, CallId, SlotId};
use crate::output::Output;
use crate::router::Router;
use crate::shard_msg::{CallPart, ShardRequest, ShardResponse, Subcall};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

/// The receiver of a call's response.
#[derive(Clone, Copy, Debug)]
pub enum Caller {
    /// The runtime of this node or of another one.
    Api(Address<CallId>),
    /// A call on any shard.
    Parent(Address<CallPart>),
    /// A call on this shard that runs a page.
    Page(CallPart),
    /// The response of a spawned call has no receiver.
    Spawned,
}

impl Caller {
    pub const fn of(subcall: &Subcall) -> Self {
        if subcall.is_page_item { Self::Page(subcall.reply_to.id) } else { Self::Parent(subcall.reply_to) }
    }

    /// Returns the number of the call in whose batches the reads of `call` travel.
    pub(super) const fn read_group(self, call: u64) -> u64 {
        if let Self::Page(parent) = self { parent.call } else { call }
    }

    /// Returns the number of pending calls from which a shard starts no call for this caller.
    pub(super) const fn calls_max(self) -> usize {
        match self {
            Self::Api(_) => limits::CALLS_MAX,
            Self::Parent(_) | Self::Page(_) | Self::Spawned => limits::DEPENDENT_CALLS_MAX,
        }
    }

    /// Returns the number of subcalls that a call for this caller may have in flight at other slots.
    const fn subcalls_max(self) -> usize {
        match self {
            Self::Api(_) | Self::Spawned => limits::SUBCALLS_IN_FLIGHT_MAX,
            Self::Parent(_) | Self::Page(_) => limits::NESTED_SUBCALLS_IN_FLIGHT_MAX,
        }
    }

    pub(super) fn respond(self, ctx: &mut Router, response: ApiResponse) {
        match self {
            Self::Api(to) if to.shard == ctx.me() => ctx.push_output(Output::ApiResponse { call: to.id, response }),
            Self::Api(to) => ctx.respond(to.shard, ShardResponse::Call { call: to.id, response: Box::new(response) }),
            Self::Parent(to) => {
                ctx.respond(to.shard, ShardResponse::Subcall { parent: to.id, response: Box::new(response) });
            }
            Self::Page(parent) => Self::Parent(ctx.local_address(parent)).respond(ctx, response),
            Self::Spawned => {}
        }
    }
}

/// Returns the part number and the result of a subcall, or `None` if `input` is something else.
fn subcall_result<T: ResponseData>(input: CallInput) -> Option<(u32, Result<T, Refusal>)> {
    let CallInput::Subcall(part, response) = input else { return None };
    match *response {
        ApiResponse::Refused(refusal) => Some((part, Err(refusal))),
        response => Some((part, Ok(T::from_response(response)?))),
    }
}

impl CallEnv<'_> {
    fn subcall(&self, part: u32, request: ApiRequest, is_page_item: bool) -> ShardRequest {
        let reply_to = self.ctx.local_address(CallPart { call: self.call, part });
        ShardRequest::Subcall(Box::new(Subcall { reply_to, request, is_page_item }))
    }

    /// Runs `first` as the first step of a new call, whose response is dropped. Under overload, it does not run.
    pub(crate) fn spawn(&mut self, first: impl Step<()>) {
        self.spawned.push(Box::new(move |env: &mut CallEnv<'_>, _: CallInput| first(env, ())));
    }

    /// Returns whether the running call is an item of a page.
    pub(crate) const fn is_page_item(&self) -> bool {
        matches!(self.caller, Caller::Page(_))
    }

    /// Returns the end of a `wait` for a missing leader that starts now. An item of a page waits less.
    pub(crate) fn leader_deadline(&self, wait: Duration) -> Instant {
        self.ctx.now.mono + if self.is_page_item() { wait.min(limits::PAGE_ITEM_LEADER_WAIT) } else { wait }
    }

    /// Executes `request` at the leader of `slot`. Needs feature level 2.
    pub(crate) fn call_at_leader<R: RequestSpec>(&mut self, slot: SlotId, request: R) -> Pending<R::Response> {
        let request = self.subcall(0, request.into(), false);
        self.ctx.send_to_leader(self.ctx.slot_leader(slot), request);
        Pending::new(|input| Some(subcall_result(input)?.1))
    }

    /// Executes each request at the leader of its slot, concurrently, and passes the responses to `next` in request
    /// order. The first failure ends the call. Needs feature level 2.
    pub(crate) fn call_at_leaders<R: RequestSpec<Response: Clone>>(
        &mut self,
        requests: Vec<(SlotId, R)>,
        next: impl Step<Vec<R::Response>>,
    ) -> StepResult {
        let responses = alloc::vec![None; requests.len()];
        let unsent = requests.into_iter().map(|(slot, request)| (slot, request.into())).collect();
        collect_all(self, unsent, 0, responses, next)
    }

    /// Runs a page, and passes the responses to `next` in request order. A response is `None` if its request is `None`,
    /// has failed, or has exceeded `limits::PAGE_ITEM_TIMEOUT`.
    ///
    /// All requests must belong to a slot whose leadership this call has confirmed, and must change nothing.
    pub(crate) fn call_page<R: RequestSpec<Response: Clone>>(
        &mut self,
        requests: Vec<Option<R>>,
        next: impl Step<Vec<Option<R::Response>>>,
    ) -> StepResult {
        let responses = alloc::vec![None; requests.len()];
        let mut pending = 0;
        for (part, request) in (0..).zip(requests) {
            let Some(request) = request else { continue };
            let request = self.subcall(part, request.into(), true);
            self.ctx.send_request(self.ctx.me(), request);
            pending += 1;
        }
        collect_page(self, pending, responses, next)
    }
}

/// Sends the subcalls in batches, each after all responses to the previous one, and passes the responses to `next`.
/// `unsent` has the requests for the last of the `responses`, and `pending` is the number of requests in flight.
fn collect_all<T: ResponseData + Clone>(
    env: &mut CallEnv<'_>,
    mut unsent: VecDeque<(SlotId, ApiRequest)>,
    mut pending: usize,
    mut responses: Vec<Option<T>>,
    next: impl Step<Vec<T>>,
) -> StepResult {
    // Requests that leave in one turn share their writes to a node, and their confirmation of its leadership.
    let batch_size = if pending == 0 { env.caller.subcalls_max() } else { 0 };
    while pending < batch_size
        && let Some((slot, request)) = unsent.pop_front()
    {
        let request = env.subcall((responses.len() - unsent.len() - 1) as u32, request, false);
        env.ctx.send_to_leader(env.ctx.slot_leader(slot), request);
        pending += 1;
    }
    if pending == 0 {
        let responses = responses.into_iter().collect::<Option<_>>().ok_or_else(|| env.unexpected_result())?;
        return next(env, responses);
    }
    // A list change that waits here must keep its place among the changes of its list.
    let response = Pending::new(|input| subcall_result::<T>(input).map(Ok)).holding_list(ListHold::UntilDeadline);
    response.then(move |env, (part, result)| {
        *responses.get_mut(part as usize).ok_or_else(|| env.unexpected_result())? = Some(result?);
        collect_all(env, unsent, pending - 1, responses, next)
    })
}

fn collect_page<T: ResponseData + Clone>(
    env: &mut CallEnv<'_>,
    pending: usize,
    mut responses: Vec<Option<T>>,
    next: impl Step<Vec<Option<T>>>,
) -> StepResult {
    if pending == 0 {
        return next(env, responses);
    }
    Pending::new(|input| subcall_result::<T>(input).map(Ok)).then(move |env, (part, result)| {
        *responses.get_mut(part as usize).ok_or_else(|| env.unexpected_result())? = result.ok();
        collect_page(env, pending - 1, responses, next)
    })
}
