//! Copies the messages of one channel from the source server to the target server, and compares the copies with the
//! originals.

use super::limits;
use super::model::{Channel, Message};
use super::server_api::{Error, Result};
use super::worker::Worker;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;
use wukong_api::limits::{IMPORT_BYTES_MAX, IMPORT_MESSAGES_MAX};

const ROUTE: &str = "/message/import";

impl Worker<'_> {
    fn target_last_seq(&self, channel: &Channel) -> Result<u64> {
        #[derive(Deserialize)]
        struct MaxSeqResponse {
            message_seq: u64,
        }
        Ok(self.target.get::<MaxSeqResponse>(&format!("/channel/max_message_seq?{}", channel.query()))?.message_seq)
    }

    /// Returns the seq up to which the channel has been copied, or 0 if it is empty on the target.
    ///
    /// Fails if the target's last message did not come from the source.
    fn last_copied_seq(&self, channel: &Channel) -> Result<u64> {
        let last = self.target_last_seq(channel)?;
        if last == 0 {
            return Ok(0);
        }
        let (original, copy) = (
            channel.read_messages(&self.source.0, last, 1)?.pop(),
            channel.read_messages(&self.target, last, 1)?.pop(),
        );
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

    /// Copies the messages that the target does not have yet. Returns the last seq of the channel.
    pub fn copy_messages(&mut self, channel: &Channel) -> Result<u64> {
        let mut last = self.last_copied_seq(channel)?;
        self.progress.add(last);
        loop {
            let page = self.source.messages(channel, last)?;
            if page.is_empty() {
                return Ok(last);
            }
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for original in page {
                // A streamed message has content that was added later through events. Copy that content before the
                // message itself. A resumed import skips the messages that the target already has, so in the opposite
                // order an interruption could leave a message without its content.
                self.copy_events(channel, &original)?;
                // The target requires consecutive seqs. Store a placeholder (an expired, empty message) for each seq
                // that the source lacks, and for a message that is too large.
                for seq in last + 1..=original.message_seq {
                    let is_importable = seq == original.message_seq && original.is_within_limits();
                    let message = if is_importable { original.clone() } else { Message::placeholder(seq, &original) };
                    if batch.len() == IMPORT_MESSAGES_MAX || bytes + message.payload_bytes() > IMPORT_BYTES_MAX {
                        self.append(channel, &std::mem::take(&mut batch))?;
                        bytes = 0;
                    }
                    bytes += message.payload_bytes();
                    batch.push(message);
                }
                last = original.message_seq;
            }
            self.append(channel, &batch)?;
        }
    }

    /// Copies the streamed content of a message. If the target rejects it, records a problem and continues.
    fn copy_events(&mut self, channel: &Channel, message: &Message) -> Result<()> {
        match message.event_requests(channel).iter().try_for_each(|event| self.target.post_ok("/message/event", event))
        {
            Err(Error::Refused(reason) | Error::Unimportable(reason)) => {
                self.add_problem(format!(
                    "failed to copy the streamed content of message {}: {reason}",
                    message.message_seq
                ));
                Ok(())
            }
            result => result,
        }
    }

    /// Copies the streamed content of a message again, because the stream may have continued after the first copy.
    /// Returns `true` if the message is then equal on both servers, and `false` if it still differs or is not streamed.
    fn catch_up_stream(&mut self, channel: &Channel, original: &Message) -> Result<bool> {
        if !original.is_streamed() {
            return Ok(false);
        }
        self.copy_events(channel, original)?;
        Ok(channel
            .read_messages(&self.target, original.message_seq, 1)?
            .iter()
            .any(|copy| copy.comparable_content() == original.comparable_content()))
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
        })?;
        self.progress.add(batch.len() as u64);
        Ok(())
    }

    /// Compares the messages of a channel on both servers, and records each difference as a problem. Skips expired
    /// messages. If streamed content differs, first tries to copy it again.
    pub fn check_messages(&mut self, channel: &Channel) -> Result<()> {
        let (target_last, mut last) = (self.target_last_seq(channel)?, 0);
        let mut copies = BTreeMap::new();
        while let page @ [_, ..] = &self.source.messages(channel, last)?[..] {
            for original in page {
                self.progress.add(original.message_seq - last);
                last = original.message_seq;
                if last > target_last {
                    self.add_problem(format!(
                        "the source server has new messages after seq {target_last}; run the import again"
                    ));
                    return Ok(());
                }
                if has_expired(original) {
                    continue;
                }
                // Read the next page from the target if the current page ends before this message.
                if copies.range(last..).next().is_none() {
                    let page = channel.read_messages(&self.target, last, IMPORT_MESSAGES_MAX)?;
                    copies = page.into_iter().map(|m| (m.message_seq, m)).collect();
                }
                let problem = match copies.get(&last) {
                    Some(copy) if copy.comparable_content() == original.comparable_content() => continue,
                    Some(copy)
                        if copy.message_id == original.message_id && self.catch_up_stream(channel, original)? =>
                    {
                        continue;
                    }
                    Some(_) => "differs between the servers",
                    None if original.is_within_limits() => "is missing on the target server",
                    None => {
                        "was skipped: its payload, from_uid, client_msg_no or topic is too long for the target server"
                    }
                };
                self.add_problem(format!("message {last} {problem}"));
            }
        }
        if last < target_last {
            self.add_problem(format!("the last seq is {target_last} on the target server but {last} on the source"));
        }
        Ok(())
    }
}

/// Returns `true` if the message has expired or is about to expire. The target server hides expired messages.
fn has_expired(message: &Message) -> bool {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    message.expire != 0 && message.timestamp.saturating_add(message.expire.into()) < now + limits::CLOCK_SKEW_SECONDS
}
