//! The messages of one channel.

use super::limits;
use super::model::{Channel, Message};
use super::remote::{Error, Result};
use super::worker::Worker;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;
use wukong_api::limits::{IMPORT_BYTES_MAX, IMPORT_MESSAGES_MAX};

const ROUTE: &str = "/message/import";

impl Worker<'_> {
    fn new_last_seq(&self, channel: &Channel) -> Result<u64> {
        #[derive(Deserialize)]
        struct Last {
            message_seq: u64,
        }
        Ok(self.target.get::<Last>(&format!("/channel/max_message_seq?{}", channel.query()))?.message_seq)
    }

    /// How far the channel is copied, provided that what it ends with came from the old server.
    fn copied_to(&self, channel: &Channel) -> Result<u64> {
        let last = self.new_last_seq(channel)?;
        if last == 0 {
            return Ok(0);
        }
        let (old, new) = (channel.read(&self.source.0, last, 1)?.pop(), channel.read(&self.target, last, 1)?.pop());
        // One that has expired cannot be compared.
        if old.is_some_and(|old| new.is_none_or(|new| new.message_id == old.message_id)) {
            return Ok(last);
        }
        Err(Error::Unfit(format!(
            "the new server has a message {last} of its own there; import into a server that nobody writes to yet"
        )))
    }

    /// Returns the last seq.
    pub fn copy_messages(&mut self, channel: &Channel) -> Result<u64> {
        let mut last = self.copied_to(channel)?;
        self.progress.add(last);
        loop {
            let page = self.source.messages(channel, last)?;
            if page.is_empty() {
                return Ok(last);
            }
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for old in page {
                // First, because a later run begins behind the messages that are stored.
                self.copy_events(channel, &old)?;
                for seq in last + 1..=old.message_seq {
                    let is_kept = seq == old.message_seq && old.fits();
                    let message = if is_kept { old.clone() } else { Message::placeholder(seq, &old) };
                    if batch.len() == IMPORT_MESSAGES_MAX || bytes + message.payload_bytes() > IMPORT_BYTES_MAX {
                        self.append(channel, &std::mem::take(&mut batch))?;
                        bytes = 0;
                    }
                    bytes += message.payload_bytes();
                    batch.push(message);
                }
                last = old.message_seq;
            }
            self.append(channel, &batch)?;
        }
    }

    fn copy_events(&mut self, channel: &Channel, message: &Message) -> Result<()> {
        match message.events(channel).iter().try_for_each(|event| self.target.order("/message/event", event)) {
            Err(Error::Refused(why) | Error::Unfit(why)) => {
                self.problem(format!("message {} lacks what was streamed: {why}", message.message_seq));
                Ok(())
            }
            done => done,
        }
    }

    /// A stream may have ended since its message was copied. Returns whether that was the whole difference.
    fn catch_up_stream(&mut self, channel: &Channel, old: &Message) -> Result<bool> {
        if !old.is_streamed() {
            return Ok(false);
        }
        self.copy_events(channel, old)?;
        Ok(channel.read(&self.target, old.message_seq, 1)?.iter().any(|new| new.content() == old.content()))
    }

    /// Of an attempt that failed the first messages may be stored, or be stored later: the server takes each seq once.
    fn append(&self, channel: &Channel, batch: &[Message]) -> Result<()> {
        let mut again = false;
        self.target.repeat(ROUTE, |api| {
            let stored = if std::mem::replace(&mut again, true) { self.copied_to(channel)? } else { 0 };
            Ok(match &batch[batch.partition_point(|m| m.message_seq <= stored)..] {
                [] => Ok(()),
                rest => api.post(ROUTE, &channel.with(json!({"messages": rest}))).map(drop),
            })
        })?;
        self.progress.add(batch.len() as u64);
        Ok(())
    }

    /// Reads every message from both servers.
    pub fn check_messages(&mut self, channel: &Channel) -> Result<()> {
        let (end, mut last) = (self.new_last_seq(channel)?, 0);
        let mut copies = BTreeMap::new();
        while let page @ [_, ..] = &self.source.messages(channel, last)?[..] {
            for old in page {
                self.progress.add(old.message_seq - last);
                last = old.message_seq;
                if last > end {
                    self.problem(format!("the old server has messages behind {end}: import once more"));
                    return Ok(());
                }
                if has_expired(old) {
                    continue;
                }
                if copies.range(last..).next().is_none() {
                    let page = channel.read(&self.target, last, IMPORT_MESSAGES_MAX)?;
                    copies = page.into_iter().map(|m| (m.message_seq, m)).collect();
                }
                let fault = match copies.get(&last) {
                    Some(new) if new.content() == old.content() => continue,
                    Some(new) if new.message_id == old.message_id && self.catch_up_stream(channel, old)? => continue,
                    Some(_) => "differs",
                    None if old.fits() => "is missing",
                    None => "is left out: its payload, sender, number or topic is too long for this server",
                };
                self.problem(format!("message {last} {fault}"));
            }
        }
        if last < end {
            self.problem(format!("it ends with message {end}, and with {last} at the old server"));
        }
        Ok(())
    }
}

/// Then the new server shows it no more.
fn has_expired(message: &Message) -> bool {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    message.expire != 0 && message.timestamp.saturating_add(message.expire.into()) < now + limits::SKEW_SECONDS
}
