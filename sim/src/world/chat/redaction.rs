//! Checks on the disks that exactly the edited and recalled messages lose their original payload (INV-51).

use crate::state_machine::SimStateMachine;
use crate::world::World;
use crate::world::ground_truth::channel_log_by_key;
use std::collections::BTreeSet;
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::store::Record;
use wukong_core::store::redaction::REDACTED_PAYLOAD;

impl<M: SimStateMachine> World<M> {
    /// Returns the message ID of each requested edit and recall, and whether the request was acknowledged.
    fn requested_updates(&self) -> impl Iterator<Item = (i64, bool)> {
        self.history.chat.calls.iter().filter_map(|call| {
            let ApiRequest::UpdateMessage(update) = &call.request else { return None };
            Some((update.message_id, matches!(call.response, Some(ApiResponse::Updated(_)))))
        })
    }

    /// Checks a log row that node `n` has written.
    pub(in crate::world) fn check_redaction(&mut self, n: usize, record: &Record) {
        if record.payload != REDACTED_PAYLOAD {
            return;
        }
        self.coverage.hit("row redacted");
        if self.requested_updates().all(|(id, _)| id != record.message_id)
            && !self.device_sync.has_updated(record.message_id)
        {
            self.report_violation("INV-51", format!("n{n} redacted a message that was not changed: {record:?}"));
        }
    }

    /// Describes a voter that still has the original payload of an edited or recalled message, if there is one.
    pub(in crate::world) fn find_replaced_payload(&self) -> Option<String> {
        // Pruning is enabled only together with the retention workload.
        if self.scenario.retention.channels == 0 {
            return None;
        }
        let replaced = BTreeSet::from_iter(self.requested_updates().filter_map(|(id, acked)| acked.then_some(id)));
        self.chat.channels.iter().find_map(|channel| {
            self.config_for(&channel.key.id).voters.iter().find_map(|n| {
                let log =
                    channel_log_by_key(&self.nodes[n].storage.disk, self.scenario.node.slots, &channel.key).ok()?;
                let record = log.iter().find(|r| replaced.contains(&r.message_id) && r.payload != REDACTED_PAYLOAD)?;
                Some(format!("n{n} still has the replaced payload of message {} of {}", record.seq, channel.key.id))
            })
        })
    }
}
