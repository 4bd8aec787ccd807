//! Generates the pins of the chat workload. Only the backend has the right to pin in its groups.

use super::{ChatWorkload, GROUP, Job};
use wukong_check::history::chat::{OUTSIDERS, members};
use wukong_core::api::{ApiRequest, PinMessage, ReadPins};
use wukong_core::ids::channel_type::PERSON;
use wukong_core::tables::pins::PINS_MAX;

impl ChatWorkload {
    /// Sometimes queues a change of a recent message's pin, or pins more messages at once than the list can hold.
    pub(super) fn run_pin_action(&mut self, index: usize) {
        let channel = &self.channels[index];
        let is_direct = channel.key.kind == PERSON;
        let rng = &mut self.pin_rng;
        let count = [0, 1, PINS_MAX + 10][rng.weighted(&[850, 145, 5])];
        let uid = if is_direct || rng.chance(100) { *rng.pick(members(channel.key.kind)) } else { "" };
        let is_pinned = count > 1 || rng.chance(700);
        let ids = Vec::from_iter(channel.messages.values().rev().skip(rng.index(3)).take(count).map(|m| m.id));
        self.queue_pins(index, uid, ids, is_pinned);
    }

    /// Pins the newest messages of the group while it is being filled for its bulk deletion.
    pub(super) fn pin_bulk_messages(&mut self) {
        let ids = Vec::from_iter(self.channels[GROUP].messages.values().rev().take(20).map(|message| message.id));
        self.queue_pins(GROUP, "", ids, true);
    }

    fn queue_pins(&mut self, index: usize, uid: &str, ids: Vec<i64>, is_pinned: bool) {
        for message_id in ids {
            let locator = self.channels[index].locator(uid);
            self.queue(index, uid, PinMessage { locator, message_id, is_pinned, floor: 0 });
        }
    }

    /// Lets a random user read the pins after a change, unless several further changes are in flight.
    pub(super) fn on_pin_response(&mut self, job: &Job) {
        let is_change = |job: &Job| matches!(job.request, ApiRequest::PinMessage(_));
        let is_last = self.attempts.values().filter(|attempt| is_change(&attempt.job)).count() < 2;
        if is_change(job) && is_last {
            let channel = &self.channels[job.channel];
            let kind = channel.key.kind;
            let uids = if kind != PERSON && self.pin_rng.chance(100) { &OUTSIDERS[..] } else { members(kind) };
            let uid = *self.pin_rng.pick(uids);
            self.queue(job.channel, uid, ReadPins { locator: channel.locator(uid), floor: 0 });
        }
    }
}
