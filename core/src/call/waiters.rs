//! The timers and storage waiters of API calls, and their dispatch.

use super::{CallEnv, CallInput, Calls, ChatState};
use crate::error::Refusal;
use crate::ids::SlotId;
use crate::store::QueryResult;
use alloc::vec::Vec;
use bytes::Bytes;

/// A timer of the API calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallTimer {
    /// The deadline of the oldest call.
    Deadlines,
    /// The end of the oldest pause between hints about reactions.
    ReactionHints,
    /// The deadline of the oldest item of a page.
    PageItems,
    /// The end of the oldest pause between hints about a user's profile.
    ProfileHints,
    /// The next page of the pass that adds older profiles to the directory.
    IndexPass,
    /// The next retry of pending notices.
    Notices,
}

impl CallTimer {
    /// Calls the handler of the timer.
    pub fn dispatch(self, calls: &mut Calls, env: &mut CallEnv<'_>) {
        match self {
            Self::Deadlines => calls.on_timer(env.ctx, env.chat),
            Self::PageItems => calls.on_page_items_timer(env.ctx),
            Self::ReactionHints => env.chat.reaction_hints.on_timer(env.ctx, env.slots),
            Self::ProfileHints => ChatState::on_profile_hints_timer(env),
            Self::IndexPass => ChatState::on_index_pass_timer(env),
            Self::Notices => ChatState::on_notices_timer(env),
        }
        calls.start_spawned(env);
        calls.start_unblocked(env);
    }
}

/// A load of an API call.
#[derive(Clone, Debug)]
pub enum CallLoad {
    /// Rows for the call with this number.
    Rows { call: u64 },
    /// Rows of a slot that this node no longer has. The results are meaningless, so the call fails.
    NoReplica { call: u64 },
    /// The row `key`, which is pinned in the overlay of `slot` and stays cached there.
    CachedRow { call: u64, slot: SlotId, key: Bytes },
    /// A page of the pending notices of a slot.
    Notices { slot: SlotId },
}

impl CallLoad {
    /// Passes the results to their handler. `results` is `None` if the load failed.
    pub fn dispatch(self, calls: &mut Calls, env: &mut CallEnv<'_>, results: Option<Vec<QueryResult>>) {
        match self {
            Self::Rows { call } => calls.resume(env, call, CallInput::Rows(results)),
            Self::CachedRow { call, slot, key } => {
                let loaded = results.as_ref().and_then(|results| results.first()?.clone().into_row().ok());
                let is_loaded = loaded.is_some();
                let row = env.slots.finish_read(slot, &key, loaded);
                let results = if is_loaded { Some(alloc::vec![QueryResult::Point(row)]) } else { results };
                calls.resume(env, call, CallInput::Rows(results));
            }
            // Earlier steps of the call may have taken effect.
            Self::NoReplica { call } => calls.resume(env, call, CallInput::Aborted(Refusal::Timeout)),
            Self::Notices { slot } => ChatState::on_notices_page(env, slot, results),
        }
    }
}
