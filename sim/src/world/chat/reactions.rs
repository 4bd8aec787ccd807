//! Generates the reactions of the chat workload, and the reads of their feed.

use super::{ChatWorkload, Job};
use wukong_check::history::chat::{OUTSIDERS, members};
use wukong_core::api::{ApiRequest, ApiResponse, FindMessages, React, ReadReactions, ReadUpdates};
use wukong_core::ids::channel_type::PERSON;
use wukong_proto::Text;

impl ChatWorkload {
    /// Sometimes queues a reaction to a recent message, or a read of the whole feed.
    pub(super) fn run_reaction_action(&mut self, index: usize) {
        let rng = &mut self.reaction_rng;
        let channel = &self.channels[index];
        let Some(message_id) = channel.messages.values().rev().nth(rng.index(3)).map(|m| m.id) else { return };
        let kind = channel.key.kind;
        let uids = if kind != PERSON && rng.chance(100) { &OUTSIDERS[..] } else { members(kind) };
        let uid = *rng.pick(uids);
        let emoji = *rng.pick(&["", "a", "b", "c"]);
        let limit = *rng.pick(&[0, 7]);
        let request =
            React { locator: channel.locator(uid), message_id, emoji: emoji.into(), floor: 0, as_backend: false };
        match rng.weighted(&[20, 2, 78]) {
            0 => self.queue(index, uid, request),
            1 => self.queue_reaction_sync(index, uid, limit),
            _ => {}
        }
    }

    pub(super) fn queue_reaction_sync(&mut self, channel: usize, uid: &str, limit: u32) {
        let query = ReadUpdates { locator: self.channels[channel].locator(uid), cursor: None, limit, floor: 0 };
        self.queue(channel, uid, ReadReactions { query });
    }

    /// Reads an acknowledged reaction back, or continues a read of the feed.
    pub(super) fn on_reaction_response(&mut self, job: &Job, response: &ApiResponse) {
        match (&job.request, response) {
            (ApiRequest::React(react), ApiResponse::Done) => {
                let locator = react.locator.clone();
                let ids = vec![react.message_id];
                let from_uid = Text::EMPTY;
                let find = FindMessages { locator, seqs: Vec::new(), ids, client_msg_nos: Vec::new(), from_uid };
                self.queue(job.channel, &job.uid, find);
            }
            (ApiRequest::ReadReactions(read), ApiResponse::Reactions(page)) if page.more => {
                let query = ReadUpdates { cursor: Some(page.next), ..read.query.clone() };
                self.queue(job.channel, &job.uid, ReadReactions { query });
            }
            _ => {}
        }
    }
}
