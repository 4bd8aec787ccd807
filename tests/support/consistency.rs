//! Compares the messages that clients sent with the messages that the server stored. Detects lost, duplicated,
//! reordered and altered messages.

use super::StoredMessage;
use std::collections::{HashMap, HashSet};
use std::fmt;

/// A message that a client sent.
#[derive(Clone, Debug)]
pub struct SentMessage {
    /// The deduplication key, which identifies the message among those of its sender.
    pub client_msg_no: String,
    /// The payload as it was sent.
    pub payload: Vec<u8>,
    /// Message id and seq from the successful SENDACK, or `None` if there was none.
    pub ack: Option<(i64, u64)>,
    /// Whether the server responded with an error. The client does not resend such a message. It may still be stored,
    /// for example if the error was a timeout.
    pub refused: bool,
}

/// All messages that one user sent to one channel.
#[derive(Clone, Debug, Default)]
pub struct SenderLog {
    /// The sender.
    pub uid: String,
    /// The messages, in the order in which they were sent.
    pub sent: Vec<SentMessage>,
}

impl SenderLog {
    /// Creates an empty log for the sender `uid`.
    #[must_use]
    pub fn new(uid: &str) -> SenderLog {
        SenderLog { uid: uid.to_owned(), sent: Vec::new() }
    }

    /// Returns the number of messages that have a successful SENDACK.
    #[must_use]
    pub fn acked(&self) -> usize {
        self.sent.iter().filter(|s| s.ack.is_some()).count()
    }

    /// Returns the number of messages that are neither acknowledged nor rejected.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.sent.iter().filter(|s| s.ack.is_none() && !s.refused).count()
    }
}

/// The result of [`compare`]. Each list has one description per violation.
#[derive(Clone, Debug, Default)]
pub struct ConsistencyReport {
    /// Number of messages that the server has stored.
    pub stored: usize,
    /// Number of messages that have a successful SENDACK.
    pub acked: usize,
    /// Messages that were acknowledged but are not stored.
    pub lost: Vec<String>,
    /// Messages or message ids that are stored more than once.
    pub duplicated: Vec<String>,
    /// Messages that are stored in a different order than they were sent.
    pub reordered: Vec<String>,
    /// Stored messages that were never sent, or whose id, seq or payload differs from the sender's record.
    pub altered: Vec<String>,
    /// For each channel whose seqs are not consecutive from 1, the first position that has the wrong seq.
    pub gaps: Vec<String>,
}

impl ConsistencyReport {
    /// Returns `true` if no violation was found.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        [&self.lost, &self.duplicated, &self.reordered, &self.altered, &self.gaps].iter().all(|l| l.is_empty())
    }

    /// Asserts that no violation was found.
    ///
    /// # Panics
    /// Panics with `context` and the report if there is a violation.
    pub fn assert_clean(&self, context: &str) {
        assert!(self.is_clean(), "{context}: {self}");
    }

    /// Adds the counts and violations of `other`, usually the report of another channel.
    pub fn merge(&mut self, other: ConsistencyReport) {
        self.stored += other.stored;
        self.acked += other.acked;
        self.lost.extend(other.lost);
        self.duplicated.extend(other.duplicated);
        self.reordered.extend(other.reordered);
        self.altered.extend(other.altered);
        self.gaps.extend(other.gaps);
    }
}

impl fmt::Display for ConsistencyReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} acknowledged, {} stored", self.acked, self.stored)?;
        let lists = [
            ("lost", &self.lost),
            ("duplicated", &self.duplicated),
            ("reordered", &self.reordered),
            ("altered", &self.altered),
            ("gaps", &self.gaps),
        ];
        for (name, list) in lists {
            write!(f, ", {} {name}", list.len())?;
            for item in list.iter().take(5) {
                write!(f, "\n    {name}: {item}")?;
            }
        }
        Ok(())
    }
}

/// Compares all stored messages of one channel, starting at seq 1, with the logs of its senders.
#[must_use]
pub fn compare(stored: &[StoredMessage], senders: &[&SenderLog]) -> ConsistencyReport {
    let mut report = ConsistencyReport { stored: stored.len(), ..ConsistencyReport::default() };
    for (index, s) in stored.iter().enumerate() {
        if s.seq != index as u64 + 1 {
            report.gaps.push(format!("position {} has seq {}", index + 1, s.seq));
            break;
        }
    }
    let mut ids = HashSet::new();
    report.duplicated.extend(stored.iter().filter(|s| !ids.insert(s.id)).map(|s| format!("message id {}", s.id)));
    let mut from_known_senders = 0;
    for sender in senders {
        let mut by_msg_no: HashMap<&str, &StoredMessage> = HashMap::new();
        for s in stored.iter().filter(|s| s.from == sender.uid) {
            from_known_senders += 1;
            if let Some(first) = by_msg_no.insert(&s.client_msg_no, s) {
                report.duplicated.push(format!("{} {} at seq {} and {}", s.from, s.client_msg_no, first.seq, s.seq));
            }
        }
        check_sender(sender, &by_msg_no, &mut report);
    }
    if from_known_senders != stored.len() {
        report.altered.push(format!("{} stored messages have an unknown sender", stored.len() - from_known_senders));
    }
    report
}

/// Compares the messages that `sender` sent with `by_msg_no`, the stored messages from that sender by `client_msg_no`.
/// Adds the results to `report`.
fn check_sender(sender: &SenderLog, by_msg_no: &HashMap<&str, &StoredMessage>, report: &mut ConsistencyReport) {
    let mut highest_seq = 0;
    let mut found_count = 0;
    for (index, sent) in sender.sent.iter().enumerate() {
        let name = || format!("{}'s message {index} ({})", sender.uid, sent.client_msg_no);
        report.acked += usize::from(sent.ack.is_some());
        let Some(stored) = by_msg_no.get(sent.client_msg_no.as_str()) else {
            if let Some((id, seq)) = sent.ack {
                report.lost.push(format!("{}, acknowledged as id {id} seq {seq}", name()));
            }
            continue;
        };
        found_count += 1;
        if sent.ack.is_some_and(|ack| ack != (stored.id, stored.seq)) {
            report.altered.push(format!("{}: acknowledged as {:?}, stored as {stored:?}", name(), sent.ack));
        }
        if stored.payload != sent.payload {
            report.altered.push(format!("{}: the payload differs", name()));
        }
        if stored.seq < highest_seq {
            report.reordered.push(format!(
                "{} has seq {}, but an earlier message has seq {highest_seq}",
                name(),
                stored.seq
            ));
        }
        highest_seq = highest_seq.max(stored.seq);
    }
    if found_count != by_msg_no.len() {
        report.altered.push(format!(
            "{} did not send {} of the stored messages",
            sender.uid,
            by_msg_no.len() - found_count
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(msg_no: &str, ack: Option<(i64, u64)>) -> SentMessage {
        SentMessage { client_msg_no: msg_no.into(), payload: msg_no.into(), ack, refused: false }
    }

    fn stored(seq: u64, msg_no: &str) -> StoredMessage {
        StoredMessage {
            seq,
            id: 100 + seq as i64,
            client_msg_no: msg_no.into(),
            from: "a".into(),
            payload: msg_no.into(),
        }
    }

    fn fixture() -> (Vec<StoredMessage>, SenderLog) {
        let sender = SenderLog {
            uid: "a".into(),
            sent: vec![sent("x", Some((101, 1))), sent("y", None), sent("z", Some((103, 3))), sent("w", None)],
        };
        (vec![stored(1, "x"), stored(2, "y"), stored(3, "z")], sender)
    }

    #[test]
    fn matching_logs_are_clean() {
        let (stored, sender) = fixture();
        let report = compare(&stored, &[&sender]);
        assert!(report.is_clean(), "{report}");
        assert_eq!((report.acked, report.stored), (2, 3));
    }

    #[test]
    fn each_kind_of_violation_is_detected() {
        let find = |corrupt: fn(&mut Vec<StoredMessage>, &mut SenderLog)| {
            let (mut stored, mut sender) = fixture();
            corrupt(&mut stored, &mut sender);
            let v = compare(&stored, &[&sender]);
            [v.lost.len(), v.duplicated.len(), v.reordered.len(), v.altered.len(), v.gaps.len()]
        };
        assert_eq!(find(|s, _| drop(s.pop())), [1, 0, 0, 0, 0]);
        assert_eq!(find(|s, _| s.push(stored(4, "x")))[1], 1);
        assert_eq!(find(|s, _| s[1].id = 101)[1], 1);
        assert_eq!(find(|_, a| a.sent.swap(0, 1))[2], 1);
        assert_eq!(find(|s, _| s[0].payload.push(1)), [0, 0, 0, 1, 0]);
        assert_eq!(find(|_, a| a.sent[0].ack = Some((101, 2))), [0, 0, 0, 1, 0]);
        assert_eq!(find(|s, _| s[1].from = "b".into()), [0, 0, 0, 1, 0]);
        assert_eq!(find(|s, _| s[1].client_msg_no = "q".into()), [0, 0, 0, 1, 0]);
        assert_eq!(find(|s, _| drop(s.remove(1))), [0, 0, 0, 0, 1]);
    }
}
