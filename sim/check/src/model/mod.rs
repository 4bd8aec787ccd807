//! The sequential model of the product's rules, and the oracles that compare the request workload with it.
//!
//! The model's state is a set of *rows* ([`state`]). Each request has one [`Rule`](rules::Rule): plain sequential code
//! that reads and changes rows, and compares the response with them. The oracle handles concurrency and faults:
//!
//! - It keeps the possible values of each row ([`versions`]). There are several while calls overlap, and after
//!   a call with an unknown outcome.
//! - It runs a rule once for each combination of the values that the rule reads ([`execution`]). One of these
//!   *executions* must match the response. The changes of the matching ones become the new possible values.
//!
//! Each row is therefore linearizable, and a response equals the model's at some moment of its call. Two rows are read
//! and changed at independent moments, because the server has no transactions across slots or logs.

mod calls;
mod execution;
mod frames;
mod hooks;
mod notifications;
mod rules;
mod state;
mod subscriptions;
#[cfg(test)]
mod tests;
mod versions;

use crate::history::fault_windows::FaultWindows;
use crate::history::requests::{RequestHistory, StoredMessage};
use crate::history::{Cases, History, Violation};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use versions::Rows;
use wukong_api::ids::ChannelKey;
use wukong_api::store::Record;

/// A period of simulated time in nanoseconds, including both ends.
type Window = (u64, u64);

/// The model's state throughout one run.
struct Oracle<'a> {
    h: &'a History,
    faults: FaultWindows,
    rows: Rows,
    /// The channel and the row of each message that was written, by message ID.
    messages: BTreeMap<i64, (&'a ChannelKey, &'a Arc<StoredMessage>)>,
    /// Whether an enumeration has exceeded its limit since this flag was last cleared.
    has_overflowed: Cell<bool>,
    /// The total number of executions, without the first one of each enumeration.
    extra_executions: Cell<usize>,
    /// The number of conditions about frames, hook calls and notifications that had too many possible states.
    undecided: Cell<u64>,
}

impl<'a> Oracle<'a> {
    fn new(h: &'a History) -> Self {
        let mut messages = BTreeMap::new();
        for (key, log) in &h.requests.stored {
            messages.extend(log.values().flatten().map(|stored| (stored.record.message_id, (key, stored))));
        }
        Self {
            h,
            faults: FaultWindows::whole_run(h),
            rows: Rows::default(),
            messages,
            has_overflowed: false.into(),
            extra_executions: 0.into(),
            undecided: 0.into(),
        }
    }
}

/// Checks MODEL: the responses, frames, hook calls and notifications of the request workload are those of the model.
/// The cases are the calls, frames and items. Those with too many possible states count as exempted.
pub(crate) fn check(h: &History, _: &[Vec<Record>]) -> Result<Cases, Violation> {
    let RequestHistory { calls, frames, hook_items, .. } = &h.requests;
    if calls.is_empty() {
        return Ok(Cases::default());
    }
    let mut oracle = Oracle::new(h);
    let mut cases = Cases::from(calls::check(&mut oracle)?);
    if oracle.has_overflowed.get() {
        let definite_calls = calls.iter().filter(|call| !call.has_failed()).count();
        cases.exempted = (definite_calls + frames.len() + hook_items.len()) as u64 - cases.checked;
    } else {
        oracle.extra_executions.set(0);
        cases.checked += frames::check(&oracle)? + hooks::check(&oracle)? + notifications::check(&oracle)?;
        cases.exempted = oracle.undecided.get();
    }
    h.exempts("MODEL: too many possible states", cases.exempted > 0);
    Ok(cases)
}
