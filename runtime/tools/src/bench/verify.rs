//! What the server stored, read back through POST /channel/messagesync: each accepted message once, without a gap.

use serde_json::{Value, json};
use wukong_client::blocking::Api;
use wukong_proto::Text;

use super::check::{ChannelCheck, Flaws};
use super::message::Messages;
use super::plan::Room;
use super::target::Target;

const PAGE: u64 = 1000;

/// What one channel must hold.
#[derive(Clone, Debug)]
pub struct Expected {
    /// Its number in the names of messages.
    index: u32,
    /// As its reader calls it.
    channel: Text,
    kind: u8,
    reader: Text,
    name: String,
    /// Messages sent, accepted, and refused with unknown outcome.
    sent: u64,
    accepted: u64,
    uncertain: u64,
    senders: u64,
}

impl Expected {
    /// What `check` saw of `room`, number `index` of the run.
    #[must_use]
    pub fn of(index: u32, room: &Room, check: &ChannelCheck) -> Expected {
        let (accepted, uncertain) = check.accepted();
        Expected {
            index,
            channel: if room.kind == 1 && room.reader == room.to { room.seen_as.clone() } else { room.to.clone() },
            kind: room.kind,
            reader: room.reader.clone(),
            name: check.name().to_owned(),
            sent: check.count(),
            accepted,
            uncertain,
            senders: check.senders() as u64,
        }
    }

    /// A channel of one writer whose `count` messages were all accepted.
    #[must_use]
    pub fn written(index: u32, room: &Room, count: u64) -> Expected {
        let check = ChannelCheck::new(room.to.as_str().to_owned(), 1, 0);
        Expected { sent: count, accepted: count, ..Expected::of(index, room, &check) }
    }

    /// Id and type, as in the list of its reader's conversations.
    #[must_use]
    pub fn seen_by_reader(&self) -> (&str, u64) {
        (self.channel.as_str(), self.kind.into())
    }

    /// The last message, as its name tells it. For a channel with one writer, and nothing refused.
    #[must_use]
    pub fn last(&self) -> (u32, u64) {
        (self.index, self.sent.saturating_sub(1))
    }

    /// How many messages of it were accepted.
    #[must_use]
    pub fn accepted(&self) -> u64 {
        self.accepted
    }
}

/// Pages through every channel; returns the number of messages found.
///
/// # Errors
/// The API is not there or does not answer as specified.
pub fn verify(target: &Target, messages: &Messages, expected: &[Expected], flaws: &mut Flaws) -> Result<u64, String> {
    let api = target.api("reading the channels back")?;
    let mut found = 0;
    for expected in expected {
        let mut stored = Stored::new(expected);
        loop {
            let (rows, more) = page(&api, expected, stored.next_seq, PAGE)?;
            for row in &rows {
                stored.on_row(row, messages, flaws);
            }
            if rows.is_empty() || !more {
                break;
            }
        }
        stored.finish(flaws);
        found += stored.count;
    }
    Ok(found)
}

/// Reads one message of every channel: that with the seq that the last one must have; and that none comes after it.
///
/// # Errors
/// The API is not there or does not answer as specified.
pub fn verify_ends(
    target: &Target,
    messages: &Messages,
    expected: &[Expected],
    flaws: &mut Flaws,
) -> Result<(), String> {
    let api = target.api("reading the channels back")?;
    for expected in expected {
        let (rows, _) = page(&api, expected, expected.accepted.max(1), 2)?;
        let last = expected.accepted.checked_sub(1);
        let found = rows.iter().map(|row| messages.parse(row["client_msg_no"].as_str().unwrap_or("").as_bytes()));
        if !found.eq(last.map(|no| Some((expected.index, no)))) {
            flaws.add("stored: end", || format!("{}: message {last:?} must be the last, not {rows:?}", expected.name));
        }
    }
    Ok(())
}

/// Up to `limit` messages from seq `from` on, and whether there are more.
fn page(api: &Api, expected: &Expected, from: u64, limit: u64) -> Result<(Vec<Value>, bool), String> {
    let body = json!({
        "login_uid": expected.reader.as_str(), "channel_id": expected.channel.as_str(),
        "channel_type": expected.kind, "start_message_seq": from, "limit": limit, "pull_mode": 1,
    });
    let mut page = api.post("/channel/messagesync", &body).map_err(|e| format!("POST /channel/messagesync: {e}"))?;
    let more = page["more"] == 1;
    match page["messages"].take() {
        Value::Array(rows) => Ok((rows, more)),
        _ => Err(format!("POST /channel/messagesync answered without messages: {page}")),
    }
}

struct Stored<'a> {
    expected: &'a Expected,
    next_seq: u64,
    /// By sender: the number that its next message has at least.
    next_no: Vec<u64>,
    count: u64,
}

impl Stored<'_> {
    fn new(expected: &Expected) -> Stored<'_> {
        Stored { expected, next_seq: 1, next_no: vec![0; expected.senders as usize], count: 0 }
    }

    fn on_row(&mut self, row: &Value, messages: &Messages, flaws: &mut Flaws) {
        let expected = self.expected;
        let (name, seq) = (row["client_msg_no"].as_str().unwrap_or(""), row["message_seq"].as_u64().unwrap_or(0));
        if seq != self.next_seq {
            flaws.add("stored: gap", || format!("{}: seq {seq} where {} belongs", expected.name, self.next_seq));
        }
        match messages.parse(name.as_bytes()) {
            Some((index, no)) if index == expected.index && no < expected.sent => {
                let next_no = &mut self.next_no[(no % expected.senders) as usize];
                if no < *next_no {
                    flaws
                        .add("stored: twice or out of order", || format!("{}: message {no}, seq {seq}", expected.name));
                }
                *next_no = (*next_no).max(no + 1);
            }
            _ => flaws.add("stored: foreign message", || format!("{}: '{name}', seq {seq}", expected.name)),
        }
        self.next_seq = seq.max(self.next_seq) + 1;
        self.count += 1;
    }

    fn finish(&self, flaws: &mut Flaws) {
        let Expected { name, accepted, uncertain, .. } = self.expected;
        if !(*accepted..=accepted + uncertain).contains(&self.count) {
            flaws.add("stored: count", || {
                format!("{name}: {} stored, {accepted} accepted, {uncertain} uncertain", self.count)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(rows: &[(u64, u64)], senders: u64) -> Vec<&'static str> {
        let messages = Messages::new([3; 16]);
        let room = Room {
            to: "g".into(),
            seen_as: "g".into(),
            kind: 2,
            senders: vec![0],
            receivers: vec![],
            reader: "u".into(),
        };
        let expected = Expected { senders, ..Expected::written(0, &room, 3) };
        let mut flaws = Flaws::default();
        let mut stored = Stored::new(&expected);
        for (no, seq) in rows {
            let row = json!({ "client_msg_no": messages.name(0, *no).as_str(), "message_seq": seq });
            stored.on_row(&row, &messages, &mut flaws);
        }
        stored.finish(&mut flaws);
        flaws.counts().keys().copied().collect()
    }

    #[test]
    fn only_what_was_accepted_and_once() {
        assert_eq!(kinds(&[(0, 1), (1, 2), (2, 3)], 1), [""; 0]);
        assert_eq!(kinds(&[(0, 1), (1, 2)], 1), ["stored: count"]);
        assert_eq!(kinds(&[(0, 1), (1, 2), (2, 4)], 1), ["stored: gap"]);
        assert_eq!(kinds(&[(0, 1), (0, 2), (2, 3)], 1), ["stored: twice or out of order"]);
        assert_eq!(kinds(&[(0, 1), (1, 2), (7, 3)], 1), ["stored: foreign message"]);
    }

    #[test]
    fn two_senders_mix_but_each_keeps_its_order() {
        assert_eq!(kinds(&[(1, 1), (0, 2), (2, 3)], 2), [""; 0]);
        assert_eq!(kinds(&[(1, 1), (2, 2), (0, 3)], 2), ["stored: twice or out of order"]);
    }
}
