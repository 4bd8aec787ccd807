//! Checks the invariant `HEAD-REQUEST`: a voter reports no log end for a channel that is dirty on its disk.
//!
//! A slot leader reads an idle channel without a recovery if a majority reports the same log end
//! (cluster-and-raft 4.19). The head row of a dirty replica may omit committed messages. A read shows that only if the
//! leader's log ends exactly at that row, but this check applies to every response.

use super::World;
use crate::state_machine::SimStateMachine;
use std::collections::BTreeMap;
use wukong_core::ids::{ChannelKey, ShardAddr, slot_of};
use wukong_core::observation::ShardMsgTrace;
use wukong_core::shard_msg::{ShardMsg, ShardRequest, ShardResponse};
use wukong_core::store::{Family, keys};

/// The head requests in flight that were sent to a dirty replica, by requester, voter and read ID. Each value holds
/// the channel and the number of the batch that wrote its dirty row.
#[derive(Debug, Default)]
pub(super) struct DirtyHeadRequests(BTreeMap<(ShardAddr, ShardAddr, u64), (ChannelKey, u64)>);

impl<M: SimStateMachine> World<M> {
    /// Records `msg` if it is a head request, and checks it if it is the response to one.
    pub(super) fn check_head_requests(&mut self, trace: &ShardMsgTrace, msg: &ShardMsg) {
        match msg {
            ShardMsg::Request(ShardRequest::Heads { channels, .. }) => {
                for (read_id, key) in channels {
                    if let Some(batch_no) = self.dirty_row_batch(trace.to, key) {
                        self.dirty_head_requests.0.insert((trace.from, trace.to, *read_id), (key.clone(), batch_no));
                    }
                }
            }
            ShardMsg::Response(ShardResponse::Heads { ends, .. }) => {
                for (read_id, end) in ends {
                    let request = self.dirty_head_requests.0.remove(&(trace.to, trace.from, *read_id));
                    // If the dirty row is still the same, it existed whenever the voter read its disk.
                    let stayed_dirty = request.filter(|(key, no)| self.dirty_row_batch(trace.from, key) == Some(*no));
                    let Some((key, _)) = stayed_dirty else { continue };
                    self.coverage.hit("head request at dirty voter");
                    if let Some(end) = end {
                        let n = self.host_at(trace.from);
                        let message = format!("n{n} reported {end:?} for {}, but its replica is dirty", key.id);
                        self.report_violation("HEAD-REQUEST", message);
                    }
                }
            }
            _ => {}
        }
    }

    /// Returns the number of the batch that wrote the dirty row of channel `key` on the node of `voter`, or `None` if
    /// there is no such row.
    fn dirty_row_batch(&self, voter: ShardAddr, key: &ChannelKey) -> Option<u64> {
        let row_key = keys::dirty(slot_of(&key.id, self.scenario.node.slots), key);
        Some(self.nodes[self.host_at(voter)].storage.disk.row(Family::Raft, &row_key)?.batch_no)
    }
}
