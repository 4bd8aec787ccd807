//! The timers, storage waiters and run keys of users, and their dispatch.

use super::{Users, ban};
use crate::ctx::Ctx;
use crate::ids::{ConnRef, Epoch, SlotId};
use crate::router::Router;
use crate::slot::Slots;
use crate::store::QueryResult;
use alloc::vec::Vec;

/// A timer of the users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserTimer {
    /// Deadlines of presence resyncs.
    SlotPresence,
}

impl UserTimer {
    /// Calls the handler of the timer.
    pub fn dispatch(self, ctx: &mut Ctx) {
        match self {
            Self::SlotPresence => ctx.run_queue.push_back(UserRun::SlotPresence),
        }
    }
}

/// A load of a user's rows.
#[derive(Clone, Debug)]
pub enum UserLoad {
    /// The rows needed to authenticate a login.
    Auth { login_id: u64 },
    /// A user's stored record, to find out whether the user of this connection is banned from sending.
    Record(ConnRef),
    /// The rows that can revoke the connections of a resync, for the leader of `epoch`.
    Revocations { slot: SlotId, epoch: Epoch },
}

impl UserLoad {
    /// Passes the results to their handler. `results` is `None` if the load failed.
    pub fn dispatch(self, ctx: &mut Router, users: &mut Users, slots: &mut Slots, results: Option<Vec<QueryResult>>) {
        match self {
            Self::Auth { login_id } => users.on_login_rows(ctx, slots, login_id, results),
            Self::Record(reply_to) => ban::on_record_loaded(ctx, reply_to, results),
            Self::Revocations { slot, epoch } => users.on_revocation_rows(ctx, (slot, epoch), results),
        }
    }
}

/// Queued work of the users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserRun {
    /// Updates the presence (the connected users) of the slots that this shard leads.
    SlotPresence,
}

impl UserRun {
    /// Runs the work and returns the number of processed events.
    pub fn dispatch(self, ctx: &mut Router, users: &mut Users, slots: &mut Slots) -> usize {
        match self {
            Self::SlotPresence => users.run_slot_presence(ctx, slots),
        }
        1
    }
}
