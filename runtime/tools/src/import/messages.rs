//! Copies the messages of one channel from the source server to the target server, and compares the copies with the
//! originals.

use super::limits;
use super::model::{Channel, Message};
use super::server_api::{Error, Result};
use super::state::Part;
use super::worker::{Worker, fingerprint};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::{Instant, UNIX_EPOCH};
use wukong_api::limits::{IMPORT_BYTES_MAX, IMPORT_MESSAGES_MAX};

const ROUTE: &str = "/message/import";

/// A seq that advances over consecutive messages while a condition holds for each of them.
struct Watermark {
    part: Part<'static>,
    seq: u64,
    is_blocked: bool,
}

impl Watermark {
    fn advance(&mut self, message: &Message, condition: bool) {
        self.is_blocked |= !condition;
        if !self.is_blocked {
            self.seq = self.seq.max(message.message_seq);
        }
    }
}

impl Worker<'_> {
    /// Copies and verifies the messages and streams that have changed since the previous pass. Returns the last seq of
    /// the channel.
    pub fn copy_messages(&mut self, channel: &Channel) -> Result<u64> {
        let load = |part| {
            self.state.verified(channel, part).map(|seq| Watermark { part, seq: seq.unwrap_or(0), is_blocked: false })
        };
        let mut verified = load(Part::VerifiedSeq)?;
        let mut stable = load(Part::StableSeq)?;
        let listed = self.state.last_seq(channel)?;
        let mut last = stable.seq;
        let mut target_last = None;
        self.progress.add(last);
        loop {
            let start = Instant::now();
            let previously_verified = verified.seq;
            let mut page = self.source.messages(channel, last)?;
            let Some(page_last) = page.last().map(|message| message.message_seq) else { break };
            let mut stored = page_last;
            if page_last > previously_verified {
                stored = target_last.map_or_else(|| self.last_copied_seq(channel), Ok)?;
                self.append_page(channel, stored, &page)?;
                target_last = Some(stored.max(page_last));
            }
            let mut copies = BTreeMap::new();
            for original in &mut page {
                let seq = original.message_seq;
                let is_importable = original.is_within_limits();
                let is_equal = if !is_importable {
                    self.add_problem(format!(
                        "message {seq} was skipped: its payload, from_uid, client_msg_no or topic is too long for the \
                         target server"
                    ));
                    true
                } else if has_expired(original) {
                    self.state.add_omission("expired messages", &format!("message {seq} of {channel}"))?;
                    true
                } else {
                    self.verify_message(channel, original, (previously_verified, stored), &mut copies)?
                };
                verified.advance(original, is_equal);
                stable.advance(original, is_equal && is_importable && !original.is_unfinished_stream());
            }
            [&verified, &stable].iter().try_for_each(|w| self.state.set_verified(channel, w.part, w.seq))?;
            self.progress.add(page_last - std::mem::replace(&mut last, page_last));
            if page_last > previously_verified {
                self.time_on_changes += start.elapsed();
            }
        }
        if last < listed {
            self.add_problem(format!(
                "the source server lists the last seq as {listed}, but returns no messages after seq {last}"
            ));
        }
        Ok(last)
    }

    /// Returns the seq up to which the channel has been copied, or 0 if it is empty on the target.
    ///
    /// Fails if the target's last message did not come from the source.
    fn last_copied_seq(&self, channel: &Channel) -> Result<u64> {
        #[derive(Deserialize)]
        struct MaxSeqResponse {
            message_seq: u64,
        }
        let path = format!("/channel/max_message_seq?{}", channel.query());
        let last = self.target.get::<MaxSeqResponse>(&path)?.message_seq;
        let verified = self.state.verified(channel, Part::VerifiedSeq)?.unwrap_or(0);
        if last == verified {
            return Ok(last);
        } else if last < verified {
            return Err(Error::Fatal(format!(
                "{channel} ends at seq {last} on the target server, but an earlier pass copied it up to seq \
                 {verified}; the target has lost data, so run the import with --full"
            )));
        }
        let original = channel.read_messages(&self.source.0, last, 1)?.pop();
        let copy = channel.read_messages(&self.target, last, 1)?.pop();
        // The target hides expired messages. If it returns nothing, there is no ID to compare, so assume that the
        // message was copied and has expired.
        if original.is_some_and(|original| copy.is_none_or(|copy| copy.message_id == original.message_id)) {
            return Ok(last);
        }
        Err(Error::Unimportable(format!(
            "message {last} on the target server did not come from the source; import into a server that has not been \
             written to"
        )))
    }

    /// Appends the messages of `page` that come after `last`, which is the channel's last seq on the target.
    fn append_page(&self, channel: &Channel, mut last: u64, page: &[Message]) -> Result<()> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for original in &page[page.partition_point(|message| message.message_seq <= last)..] {
            // The target requires consecutive seqs. Store a placeholder (an expired, empty message) for each seq that
            // the source lacks, and for a message that is too large.
            for seq in last + 1..=original.message_seq {
                let is_importable = seq == original.message_seq && original.is_within_limits();
                let message = if is_importable { original.clone() } else { Message::placeholder(seq, original) };
                if batch.len() == IMPORT_MESSAGES_MAX || bytes + message.payload_bytes() > IMPORT_BYTES_MAX {
                    self.append(channel, &std::mem::take(&mut batch))?;
                    bytes = 0;
                }
                bytes += message.payload_bytes();
                batch.push(message);
            }
            last = original.message_seq;
        }
        self.append(channel, &batch)
    }

    /// Appends a batch of messages to the channel on the target, with retries.
    ///
    /// A failed attempt may have stored the first messages of the batch, or may still store them later. A retry skips
    /// the stored messages, and the target accepts each seq only once, so no duplicates are created.
    fn append(&self, channel: &Channel, batch: &[Message]) -> Result<()> {
        let mut is_retry = false;
        self.target.with_retries(ROUTE, |api| {
            let stored = if std::mem::replace(&mut is_retry, true) { self.last_copied_seq(channel)? } else { 0 };
            Ok(match &batch[batch.partition_point(|m| m.message_seq <= stored)..] {
                [] => Ok(()),
                rest => api.post(ROUTE, &channel.request_body(json!({"messages": rest}))).map(drop),
            })
        })
    }

    /// Compares a message with its copy, and first copies its streamed content if that differs. Returns `false` after
    /// reporting a difference.
    ///
    /// An earlier pass has verified the messages up to seq `verified`, and the target had the messages up to seq
    /// `stored` before the current page. `copies` caches the last page that was read from the target.
    fn verify_message(
        &mut self,
        channel: &Channel,
        original: &mut Message,
        (verified, stored): (u64, u64),
        copies: &mut BTreeMap<u64, Message>,
    ) -> Result<bool> {
        let seq = original.message_seq;
        let stream = original.is_streamed().then(|| fingerprint(&original.stream_state()));
        if seq <= verified && (stream.is_none() || stream == self.state.verified(channel, Part::Stream(seq))?) {
            return Ok(true);
        }
        if stream.is_some() {
            original.private_lanes = self.source.private_lanes(channel, original)?;
            let needs_events = seq > stored || original.needs_events(self.read_copy(channel, seq)?.as_ref());
            if needs_events && !self.copy_events(channel, original)? {
                return Ok(false);
            }
            copies.clear();
        }
        if copies.range(seq..).next().is_none() {
            let limit = if stream.is_some() { 1 } else { IMPORT_MESSAGES_MAX };
            *copies =
                channel.read_messages(&self.target, seq, limit)?.into_iter().map(|m| (m.message_seq, m)).collect();
        }
        match copies.get(&seq).map(|copy| original.differing_field(copy)) {
            Some(None) => {
                stream.map_or(Ok(()), |hash| self.state.set_verified(channel, Part::Stream(seq), hash))?;
                return Ok(true);
            }
            Some(Some(field)) => self.add_problem(format!("message {seq} differs between the servers in {field}")),
            None => self.add_problem(format!("message {seq} is missing on the target server")),
        }
        Ok(false)
    }

    fn read_copy(&self, channel: &Channel, seq: u64) -> Result<Option<Message>> {
        Ok(channel.read_messages(&self.target, seq, 1)?.pop().filter(|copy| copy.message_seq == seq))
    }

    /// Copies the streamed content of a message. If the target rejects it, records a problem and returns `false`.
    fn copy_events(&mut self, channel: &Channel, message: &Message) -> Result<bool> {
        match message.event_requests(channel).iter().try_for_each(|event| self.target.post_ok("/message/event", event))
        {
            Err(Error::Refused(reason) | Error::Unimportable(reason)) => {
                let seq = message.message_seq;
                self.add_problem(format!("failed to copy the streamed content of message {seq}: {reason}"));
                Ok(false)
            }
            result => result.map(|()| true),
        }
    }
}

/// Returns `true` if the message has expired or is about to expire. The target server hides expired messages.
fn has_expired(message: &Message) -> bool {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    message.expire != 0 && message.timestamp.saturating_add(message.expire.into()) < now + limits::CLOCK_SKEW_SECONDS
}
