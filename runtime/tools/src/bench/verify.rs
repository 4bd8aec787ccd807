//! Reads the stored messages of each channel through `POST /channel/messagesync`. Checks that the seqs have no gaps,
//! that each sender's messages are in order and not duplicated, and that the number of stored messages matches the
//! number of accepted messages. Messages with an unknown outcome may add to the stored count.
//!
//! The `client_msg_no` of each message encodes two numbers: the index of the channel, and the message number. The load
//! generator numbers the messages of each channel from 0, in the order in which it sends them.

use anyhow::{Context, Result};
use wukong_client::blocking::Api;
use wukong_client::{Channel, HistoryRange, Message, Page};
use wukong_proto::Text;

use super::check::{ChannelCheck, Violations};
use super::message::MessageFactory;
use super::plan::{ChannelSpec, PERSON};
use super::report::Report;
use super::target::Target;

const PAGE_SIZE: u32 = 1000;

/// The expected contents of one channel.
#[derive(Clone, Debug)]
pub struct ExpectedChannel {
    /// The channel index that is encoded in each `client_msg_no`.
    index: u32,
    /// The channel ID as seen by `reader`. In a person channel, this is the uid of the other user.
    channel: Text,
    channel_type: u8,
    /// The uid on whose behalf the channel is read.
    reader: Text,
    /// The channel's name in violation reports.
    name: String,
    /// The number of messages sent.
    sent: u64,
    /// The number of messages that the server accepted.
    accepted: u64,
    /// The number of messages that were rejected with an error that does not say whether they were stored.
    uncertain: u64,
    /// The number of senders. They take turns, so sender `no % senders` sent message number `no`.
    senders: u64,
    /// If `true`, `reader` sent the messages, so none of them is unread.
    reader_is_sender: bool,
}

impl ExpectedChannel {
    /// Builds the expected contents of channel `index` from the counts that `check` recorded.
    #[must_use]
    pub fn from_check(index: u32, spec: &ChannelSpec, check: &ChannelCheck) -> ExpectedChannel {
        let (accepted, uncertain) = check.accepted();
        ExpectedChannel {
            index,
            channel: if spec.channel_type == PERSON && spec.reader == spec.send_channel_id {
                spec.recv_channel_id.clone()
            } else {
                spec.send_channel_id.clone()
            },
            channel_type: spec.channel_type,
            reader: spec.reader.clone(),
            name: check.name().to_owned(),
            sent: check.sent_count(),
            accepted,
            uncertain,
            senders: check.senders() as u64,
            reader_is_sender: spec.channel_type == PERSON && spec.reader == spec.recv_channel_id,
        }
    }

    /// Builds the expected contents of a channel with one sender whose `count` messages were all accepted.
    #[cfg(test)]
    #[must_use]
    pub fn all_accepted(index: u32, spec: &ChannelSpec, count: u64) -> ExpectedChannel {
        let check = spec.new_check();
        ExpectedChannel { sent: count, accepted: count, ..ExpectedChannel::from_check(index, spec, &check) }
    }

    /// Returns the same person channel as its other user sees it.
    #[must_use]
    pub fn for_other_user(&self) -> ExpectedChannel {
        let channel = self.reader.clone();
        let reader = self.channel.clone();
        ExpectedChannel { channel, reader, reader_is_sender: !self.reader_is_sender, ..self.clone() }
    }

    /// Returns the channel as the reader addresses it.
    #[must_use]
    pub fn channel(&self) -> Channel {
        Channel { id: self.channel.to_string(), kind: self.channel_type }
    }

    /// Checks the response to a read of up to `limit` messages from seq 1.
    pub fn check_first_page(&self, page: &Page, limit: u32, messages: &MessageFactory, violations: &mut Violations) {
        let expected = ExpectedChannel { accepted: self.accepted.min(limit.into()), ..self.clone() };
        let mut verifier = ChannelVerifier::new(&expected, 1);
        page.messages.iter().for_each(|row| verifier.on_row(row, messages, violations));
        verifier.finish(violations);
    }

    /// Returns the uid on whose behalf the channel is read.
    #[must_use]
    pub fn reader(&self) -> &str {
        self.reader.as_str()
    }

    /// Returns the reader's unread count, if the reader has never marked a message as read.
    #[must_use]
    pub fn unread(&self) -> u64 {
        if self.reader_is_sender { 0 } else { self.accepted }
    }

    /// Returns the (channel ID, channel type) under which the channel appears in the reader's conversation list.
    #[must_use]
    pub fn conversation_key(&self) -> (&str, u8) {
        (self.channel.as_str(), self.channel_type)
    }

    /// Returns the (channel index, message number) of the last message. Valid only for a channel with one sender and no
    /// rejected messages.
    #[must_use]
    pub fn last_message(&self) -> (u32, u64) {
        (self.index, self.sent.saturating_sub(1))
    }

    /// Returns the number of messages that the server accepted in this channel.
    #[must_use]
    pub fn accepted(&self) -> u64 {
        self.accepted
    }
}

/// Reads and checks all messages of every channel unless `violations` already has an entry. Adds the number of
/// messages to `report`.
///
/// # Errors
/// Fails if an API request fails or its response is malformed.
pub fn verify_and_report(
    target: &Target,
    messages: &MessageFactory,
    expected: &[ExpectedChannel],
    violations: &mut Violations,
    report: &mut Report,
) -> Result<()> {
    if violations.is_empty() {
        eprintln!("reading {} channels back", expected.len());
        let count = verify(target, messages, expected, violations)?;
        report.add_row("stored", format!("{count} messages read back, each accepted message stored once, no gaps"));
        report.set("read_back", count.into());
    }
    Ok(())
}

/// Reads and checks all messages of every channel. Returns the number of messages read.
///
/// # Errors
/// Fails if an API request fails or its response is malformed.
pub fn verify(
    target: &Target,
    messages: &MessageFactory,
    expected: &[ExpectedChannel],
    violations: &mut Violations,
) -> Result<u64> {
    let api = target.api("reading the channels back")?;
    let mut total = 0;
    let first_seq = target.skipped_seqs() + 1;
    for expected in expected {
        let mut verifier = ChannelVerifier::new(expected, first_seq);
        loop {
            let Page { messages: rows, more } = read_page(&api, expected, verifier.next_seq, PAGE_SIZE)?;
            for row in &rows {
                verifier.on_row(row, messages, violations);
            }
            if rows.is_empty() || !more {
                break;
            }
        }
        verifier.finish(violations);
        total += verifier.count;
    }
    Ok(total)
}

/// Reads up to `limit` messages, starting at seq `from`.
fn read_page(api: &Api, expected: &ExpectedChannel, from: u64, limit: u32) -> Result<Page> {
    let channel = expected.channel();
    api.block_on(async |api| api.history(&expected.reader, &channel, HistoryRange::From(from), limit).await)
        .context("POST /channel/messagesync")
}

/// Checks the stored messages of one channel as they are read in seq order.
struct ChannelVerifier<'a> {
    expected: &'a ExpectedChannel,
    next_seq: u64,
    /// For each sender, the lowest message number that its next stored message may have.
    next_no: Vec<u64>,
    /// The number of messages read so far.
    count: u64,
}

impl ChannelVerifier<'_> {
    fn new(expected: &ExpectedChannel, first_seq: u64) -> ChannelVerifier<'_> {
        ChannelVerifier { expected, next_seq: first_seq, next_no: vec![0; expected.senders as usize], count: 0 }
    }

    fn on_row(&mut self, row: &Message, messages: &MessageFactory, violations: &mut Violations) {
        let expected = self.expected;
        let client_msg_no = &row.client_msg_no;
        let seq = row.message_seq;
        if seq != self.next_seq {
            violations.add("stored: gap", || format!("{}: got seq {seq}, expected {}", expected.name, self.next_seq));
        }
        match messages.parse_client_msg_no(client_msg_no.as_bytes()) {
            Some((index, no)) if index == expected.index && no < expected.sent => {
                let next_no = &mut self.next_no[(no % expected.senders) as usize];
                if no < *next_no {
                    violations
                        .add("stored: twice or out of order", || format!("{}: message {no}, seq {seq}", expected.name));
                }
                *next_no = (*next_no).max(no + 1);
            }
            _ => {
                violations.add("stored: foreign message", || format!("{}: '{client_msg_no}', seq {seq}", expected.name))
            }
        }
        self.next_seq = seq.max(self.next_seq) + 1;
        self.count += 1;
    }

    fn finish(&self, violations: &mut Violations) {
        let ExpectedChannel { name, accepted, uncertain, .. } = self.expected;
        if !(*accepted..=accepted + uncertain).contains(&self.count) {
            violations.add("stored: count", || {
                format!("{name}: {} stored, {accepted} accepted, {uncertain} uncertain", self.count)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violation_kinds(rows: &[(u64, u64)], senders: u64) -> Vec<&'static str> {
        let messages = MessageFactory::new([3; 16]);
        let spec = ChannelSpec {
            send_channel_id: "g".into(),
            recv_channel_id: "g".into(),
            channel_type: 2,
            senders: vec![0],
            receivers: vec![],
            reader: "u".into(),
        };
        let expected = ExpectedChannel { senders, ..ExpectedChannel::all_accepted(0, &spec, 3) };
        let mut violations = Violations::default();
        let mut verifier = ChannelVerifier::new(&expected, 1);
        for (no, seq) in rows {
            let client_msg_no = messages.client_msg_no(0, *no).to_string();
            let row = Message { client_msg_no, message_seq: *seq, ..Message::default() };
            verifier.on_row(&row, &messages, &mut violations);
        }
        verifier.finish(&mut violations);
        violations.counts().keys().copied().collect()
    }

    #[test]
    fn stored_messages_must_match_accepted_messages() {
        assert_eq!(violation_kinds(&[(0, 1), (1, 2), (2, 3)], 1), [""; 0]);
        assert_eq!(violation_kinds(&[(0, 1), (1, 2)], 1), ["stored: count"]);
        assert_eq!(violation_kinds(&[(0, 1), (1, 2), (2, 4)], 1), ["stored: gap"]);
        assert_eq!(violation_kinds(&[(0, 1), (0, 2), (2, 3)], 1), ["stored: twice or out of order"]);
        assert_eq!(violation_kinds(&[(0, 1), (1, 2), (7, 3)], 1), ["stored: foreign message"]);
    }

    #[test]
    fn senders_may_interleave_but_each_stays_ordered() {
        assert_eq!(violation_kinds(&[(1, 1), (0, 2), (2, 3)], 2), [""; 0]);
        assert_eq!(violation_kinds(&[(1, 1), (2, 2), (0, 3)], 2), ["stored: twice or out of order"]);
    }
}
