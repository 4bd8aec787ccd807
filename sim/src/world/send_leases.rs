//! Checks the invariant `LEASE`: a shard forwards a client's SEND only if it held a lease for the sender's slot at some
//! time after the SEND arrived. The lease covers the sender's cached send ban (semantics 4.6.9).
//!
//! A client notices a missing lease only if its ban changes while an invalidation is lost. This check needs no fault,
//! only a shard that was idle for longer than a lease lasts.

use super::World;
use crate::state_machine::SimStateMachine;
use std::collections::BTreeMap;
use wukong_core::config::ShardTimeouts;
use wukong_core::ids::{ShardAddr, SlotId, slot_of};
use wukong_core::router_limits::LEASE_DURATION;
use wukong_core::shard_msg::{SendEvent, ShardMsg, ShardResponse, Work};
use wukong_core::time::Instant;

/// The latest expiry time of the granted leases on the holder's clock, by holder and by slot.
///
/// The key omits the granting node, because a SEND does not show which node its shard regarded as the leader.
#[derive(Debug, Default)]
pub(super) struct GrantedLeases(BTreeMap<(ShardAddr, SlotId), Instant>);

impl<M: SimStateMachine> World<M> {
    /// Records `msg` if it grants a lease to the shard `to`, and checks it if it forwards a client's SEND. Does nothing
    /// under the production runtime, which does not report the messages between the shards of one node.
    pub(super) fn check_send_leases(&mut self, to: ShardAddr, msg: &ShardMsg) {
        match msg {
            _ if self.runtime.is_some() => {}
            ShardMsg::Response(ShardResponse::Lease { from, sent_at }) => {
                let map = self.nodes[self.host_at(*from)].shard_map;
                for slot in (0..self.scenario.node.slots).map(SlotId).filter(|slot| map.shard_of(*slot) == from.id()) {
                    let expires_at = self.granted_leases.0.entry((to, slot)).or_insert(Instant(0));
                    *expires_at = (*expires_at).max(Instant(*sent_at) + LEASE_DURATION);
                }
            }
            ShardMsg::Work(Work::ChannelSend(send)) if send.conn.id.call().is_none() => self.check_sender_lease(send),
            _ => {}
        }
    }

    fn check_sender_lease(&mut self, send: &SendEvent) {
        let holder = send.conn.shard;
        let slot = slot_of(&send.from_uid, self.scenario.node.slots);
        let n = self.host_at(holder);
        let expires_at = self.granted_leases.0.get(&(holder, slot));
        // The deadline is at most the SEND timeout after the arrival, on the holder's clock.
        if expires_at.is_some_and(|at| *at + ShardTimeouts::default().send > send.deadline) {
            return;
        }
        // A shard grants its own lease without any output.
        let has_led = || self.history.leader_changes_of(slot.0).any(|(_, node, _)| usize::from(node) == n);
        let is_own_slot = holder.id() == self.nodes[n].shard_map.shard_of(slot);
        if is_own_slot && (self.nodes.len() == 1 || self.nodes[n].serves(slot) || has_led()) {
            return;
        }
        let shard = holder.id();
        let SendEvent { message_id, from_uid, .. } = send;
        let message = format!(
            "n{n} shard {shard} forwarded message {message_id} from {from_uid}, but has had no lease for slot {} since \
             the SEND arrived",
            slot.0
        );
        self.report_violation("LEASE", message);
    }
}
