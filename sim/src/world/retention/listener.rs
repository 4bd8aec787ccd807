//! Checks the retention invariant (INV-51) for pushes: a deleted message is not pushed, redelivered or retried.
//!
//! One member of the retention channels is logged in. Its device acknowledges only a fifth of the RECVs, so that the
//! server keeps copies of messages that are deleted later.

use super::INVARIANT;
use crate::state_machine::SimStateMachine;
use crate::world::{Event, World};
use wukong_check::clock::SEC;
use wukong_check::history::ConnIx;
use wukong_check::history::scope::{Scope, ScopedFaults};
use wukong_proto::Recv;

/// The uid of the member that is logged in.
pub const LISTENER: &str = "listener";
/// Time for which a push may follow a completed deletion, in nanoseconds. A deletion by rule does not wait for the
/// other shards, and a later API call does not report those messages to the shards again.
const PUSH_GRACE: u64 = SEC;

impl<M: SimStateMachine> World<M> {
    /// Adds the listener's device, which stays connected throughout the run.
    pub(crate) fn add_retention_listener(&mut self) {
        let user = self.history.intern_user(LISTENER);
        let device = self.devices.len() as u32;
        // Protocol version 4 has no EVENT frames, which the history could not attribute to a call.
        let d = self.add_device(user, "dev0", 0, 4);
        d.wants_connection = true;
        d.ack_share = 200;
        self.schedule(SEC, Event::Reconnect { device });
    }

    /// Checks `recv` if it belongs to a channel of the retention workload, and returns `true` in that case.
    pub(crate) fn try_check_retention_recv(&mut self, conn: ConnIx, recv: &Recv) -> bool {
        let Some(model) = self.retention.models.iter().find(|model| model.key.id == recv.channel_id) else {
            return false;
        };
        let is_other_message = model.acks.get(&recv.message_seq).is_some_and(|ack| ack.id != recv.message_id);
        // A node that is unreachable during a deletion learns of it when it reaches the slot's leader again.
        let is_late = |deleted_at: &u64| {
            let h = &self.history;
            let windows = ScopedFaults::new(h).of(Scope::conn(h, conn) | Scope::key(h, &model.key.id));
            !h.exempts("INV-51: push after deletion", self.now <= windows.cluster_deadline(*deleted_at, PUSH_GRACE))
        };
        if is_other_message || model.confirmed_deleted_at.get(&recv.message_seq).is_some_and(is_late) {
            self.report_violation(INVARIANT, format!("the listener got a deleted or wrong message: {recv:?}"));
        }
        self.coverage.hit("push in channel with deletions");
        true
    }
}
