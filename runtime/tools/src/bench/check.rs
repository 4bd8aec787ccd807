//! Per-channel correctness checks for a benchmark run.
//!
//! Every SEND must get exactly one SENDACK. Every accepted message must be delivered to each receiver (a client
//! connection of a channel member) exactly once, in order and without gaps. Only retransmissions with the DUP flag may
//! repeat a delivery. A breach of these rules is a *violation*.
//!
//! The generator numbers the messages of each channel from 0, in the order of sending. This *message number* (`no`) is
//! distinct from the seq that the server assigns.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use wukong_proto::{Flags, ReasonCode, Recv, SendAck};

/// The violations found so far: a count per kind, and descriptions of the first 12.
#[derive(Clone, Debug, Default)]
pub struct Violations {
    counts: BTreeMap<&'static str, u64>,
    examples: Vec<String>,
}

impl Violations {
    /// Records a violation. Calls `describe` only if the violation is kept as an example.
    pub fn add(&mut self, kind: &'static str, describe: impl FnOnce() -> String) {
        *self.counts.entry(kind).or_default() += 1;
        if self.examples.len() < 12 {
            self.examples.push(format!("{kind}: {}", describe()));
        }
    }

    /// Returns `true` if no violation was recorded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Returns the number of violations of each kind.
    #[must_use]
    pub fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.counts
    }

    /// Returns descriptions of the first 12 violations.
    #[must_use]
    pub fn examples(&self) -> &[String] {
        &self.examples
    }
}

/// The state of a message that is in flight or was completed recently. A message is complete once it is rejected, or is
/// acknowledged and delivered to all receivers.
#[derive(Clone, Copy, Debug)]
struct SentMessage {
    /// The scheduled send time, in nanoseconds since the start of the run.
    due: u64,
    acked: bool,
    /// The reason code, if the server rejected the message.
    refused: Option<ReasonCode>,
    /// The ID and seq from the first SENDACK or RECV for this message. `None` until one arrives.
    position: Option<LogPosition>,
    /// The number of receivers that have not received the message yet.
    pending_receivers: u32,
}

/// The message ID and seq that the server assigned to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogPosition {
    id: i64,
    seq: u64,
}

/// The result of checking a SENDACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckOutcome {
    /// The server accepted the message. `due` is its scheduled send time.
    Accepted { due: u64 },
    /// The server rejected the message with this reason code.
    Refused(ReasonCode),
    /// The SENDACK is incorrect, and a violation was recorded.
    Violation,
}

/// The result of checking a RECV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The first delivery of the message to this receiver. `due` is the scheduled send time. `is_last` is `true` if all
    /// receivers now have the message.
    First { due: u64, is_last: bool },
    /// A retransmission with the DUP flag set.
    Retry,
    /// The RECV is incorrect, and a violation was recorded.
    Violation,
}

/// The maximum number of skipped seqs that are tracked per receiver. A gap that would exceed this limit is reported
/// immediately, instead of at the end of the run.
const MISSING_SEQS_MAX: u64 = 1_000;

/// The seqs that one receiver has received.
#[derive(Clone, Debug, Default)]
struct ReceiverState {
    /// The highest seq received, or 0 before the first message.
    last_seq: u64,
    /// Seqs below `last_seq` that have not arrived. Each one becomes a violation: "delivered out of order" if it
    /// arrives later, or "gap" if it never arrives.
    missing_seqs: BTreeSet<u64>,
}

/// Checks the SENDACKs and RECVs of one channel. Its senders send in round-robin order, and its receivers only receive.
#[derive(Clone, Debug, Default)]
pub struct ChannelCheck {
    name: Rc<str>,
    /// The message number of the first element of `sent`.
    first_no: u64,
    sent: VecDeque<SentMessage>,
    receiver_states: Vec<ReceiverState>,
    unacked: u64,
    undelivered: u64,
    /// For each sender, the (message number, seq) of the latest message for which a SENDACK or RECV has reported a seq.
    last_by_sender: Vec<Option<(u64, u64)>>,
    accepted: u64,
    /// The number of rejected messages that may have been stored anyway.
    uncertain: u64,
}

impl ChannelCheck {
    /// Creates the state for a channel without messages. `name` identifies the channel in violations. Message `n` must
    /// be sent by sender `n % senders`.
    #[must_use]
    pub fn new(name: String, senders: usize, receivers: usize) -> ChannelCheck {
        let last_by_sender = vec![None; senders];
        let receiver_states = vec![ReceiverState::default(); receivers];
        ChannelCheck { name: name.into(), last_by_sender, receiver_states, ..ChannelCheck::default() }
    }

    /// Records a sent message with the scheduled send time `due`, and returns its message number.
    pub fn on_send(&mut self, due: u64) -> u64 {
        let pending_receivers = self.receivers();
        self.sent.push_back(SentMessage { due, acked: false, refused: None, position: None, pending_receivers });
        self.unacked += 1;
        self.undelivered += u64::from(pending_receivers);
        self.sent_count() - 1
    }

    /// Returns the number of receivers that must receive each message.
    #[must_use]
    pub fn receivers(&self) -> u32 {
        self.receiver_states.len() as u32
    }

    /// Returns the number of messages that are waiting for a SENDACK.
    #[must_use]
    pub fn unacked(&self) -> u64 {
        self.unacked
    }

    /// Returns the number of expected deliveries that have not arrived. Rejected messages are excluded.
    #[must_use]
    pub fn undelivered(&self) -> u64 {
        self.undelivered
    }

    /// Returns the number of accepted messages, and the number of rejected messages that may have been stored anyway.
    #[must_use]
    pub fn accepted(&self) -> (u64, u64) {
        (self.accepted, self.uncertain)
    }

    /// Returns the number of messages sent to the channel.
    #[must_use]
    pub fn sent_count(&self) -> u64 {
        self.first_no + self.sent.len() as u64
    }

    /// Returns the number of connections that send to the channel.
    #[must_use]
    pub fn senders(&self) -> usize {
        self.last_by_sender.len()
    }

    /// Returns the name that identifies the channel in violations.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    fn message_mut(&mut self, no: u64) -> Option<&mut SentMessage> {
        self.sent.get_mut(usize::try_from(no.checked_sub(self.first_no)?).ok()?)
    }

    /// Checks a SENDACK for message `no`.
    pub fn on_ack(&mut self, no: u64, ack: &SendAck, violations: &mut Violations) -> AckOutcome {
        let name = self.name.clone();
        let was_sent = no < self.sent_count();
        let sent = match self.message_mut(no) {
            Some(sent) if !sent.acked && sent.refused.is_none() => sent,
            _ => {
                let kind = if was_sent { "duplicate SENDACK" } else { "SENDACK for unknown message" };
                violations.add(kind, || format!("{name}, message {no}"));
                return AckOutcome::Violation;
            }
        };
        let due = sent.due;
        if ack.reason != ReasonCode::SUCCESS {
            sent.refused = Some(ack.reason);
            let delivered = sent.position.is_some();
            let pending_receivers = std::mem::take(&mut sent.pending_receivers);
            self.uncertain += u64::from(is_outcome_unknown(ack.reason));
            self.unacked -= 1;
            self.undelivered -= u64::from(pending_receivers);
            if delivered && !is_outcome_unknown(ack.reason) {
                violations.add("rejected but delivered", || format!("{name}, message {no}: {}", ack.reason));
            }
            self.evict_completed();
            return AckOutcome::Refused(ack.reason);
        }
        sent.acked = true;
        self.accepted += 1;
        self.unacked -= 1;
        let position = LogPosition { id: ack.message_id, seq: ack.message_seq };
        let mut valid = self.check_position(no, position, violations);
        if position.seq == 0 {
            violations.add("no seq", || format!("{name}, message {no} was accepted with seq 0"));
            valid = false;
        }
        self.evict_completed();
        if valid { AckOutcome::Accepted { due } } else { AckOutcome::Violation }
    }

    /// Records the position of message `no`. Returns `false` and adds a violation if the position differs from the one
    /// reported earlier, or breaks the order of the sender's messages.
    fn check_position(&mut self, no: u64, position: LogPosition, violations: &mut Violations) -> bool {
        let name = self.name.clone();
        let sent = self.message_mut(no).expect("the caller checked that the message is tracked");
        if let Some(previous) = sent.position {
            if previous != position {
                violations
                    .add("SENDACK and RECV differ", || format!("{name}, message {no}: {previous:?}, {position:?}"));
            }
            return previous == position;
        }
        sent.position = Some(position);
        let sender = (no % self.last_by_sender.len() as u64) as usize;
        let mut valid = true;
        if let Some((last_no, last_seq)) = self.last_by_sender[sender]
            && (no > last_no) != (position.seq > last_seq)
        {
            violations
                .add("order", || format!("{name}: messages {last_no}, {no} got seq {last_seq}, {}", position.seq));
            valid = false;
        }
        if self.last_by_sender[sender].is_none_or(|(last_no, _)| no > last_no) {
            self.last_by_sender[sender] = Some((no, position.seq));
        }
        valid
    }

    /// Checks a RECV of message `no` at `receiver`. `intact` is `true` if the sender, channel and payload of the RECV
    /// match those of the SEND.
    pub fn on_recv(
        &mut self,
        receiver: usize,
        no: u64,
        recv: &Recv,
        intact: bool,
        violations: &mut Violations,
    ) -> DeliveryOutcome {
        let name = self.name.clone();
        let position = LogPosition { id: recv.message_id, seq: recv.message_seq };
        if !intact {
            violations.add("payload changed", || format!("{name}, message {no}, {position:?}"));
            return DeliveryOutcome::Violation;
        }
        if no >= self.sent_count() {
            violations.add("RECV for unknown message", || format!("{name}, message {no}"));
            return DeliveryOutcome::Violation;
        }
        if self.receiver_states[receiver].missing_seqs.remove(&position.seq) {
            self.on_late_recv(receiver, no, position, violations);
            return DeliveryOutcome::Violation;
        }
        let last_seq = self.receiver_states[receiver].last_seq;
        // If the message was evicted from `sent`, its position is no longer known. Assume that it matches the RECV.
        let known_position = self.message_mut(no).map_or(Some(position), |sent| sent.position);
        if last_seq >= position.seq && known_position == Some(position) {
            if recv.flags.with(Flags::DUP) == recv.flags {
                return DeliveryOutcome::Retry;
            }
            violations.add("delivered twice", || format!("{name}, receiver {receiver}, message {no}: {position:?}"));
            return DeliveryOutcome::Violation;
        }
        // The RECV is not a repeat of an earlier delivery. If the message was already delivered under another position,
        // the server has stored it twice.
        let complete = self.message_mut(no).is_none_or(|sent| sent.pending_receivers == 0 && sent.refused.is_none());
        if complete
            || known_position.is_some_and(|known_position| known_position.seq <= last_seq && known_position != position)
        {
            violations.add("stored twice", || format!("{name}, message {no}: {known_position:?}, {position:?}"));
            return DeliveryOutcome::Violation;
        }
        let mut valid = true;
        // The first message that a receiver gets may have any seq. After that, the seqs must be consecutive.
        if last_seq != 0 && position.seq != last_seq + 1 {
            let missing = last_seq + 1..position.seq;
            let missing_seqs = &mut self.receiver_states[receiver].missing_seqs;
            if position.seq < last_seq || missing.end - missing.start + missing_seqs.len() as u64 > MISSING_SEQS_MAX {
                let kind = if position.seq > last_seq { "gap" } else { "order" };
                violations.add(kind, || format!("{name}, receiver {receiver}: seq {} after {last_seq}", position.seq));
                valid = false;
            } else {
                missing_seqs.extend(missing);
            }
        }
        self.receiver_states[receiver].last_seq = position.seq;
        valid &= self.check_position(no, position, violations);
        let sent = self.message_mut(no).expect("an incomplete message is never evicted");
        let was_pending = sent.refused.is_none();
        sent.pending_receivers -= u32::from(was_pending);
        let SentMessage { due, refused, pending_receivers, .. } = *sent;
        self.undelivered -= u64::from(was_pending);
        match refused {
            None => {}
            Some(reason) if is_outcome_unknown(reason) => {}
            Some(reason) => {
                violations.add("rejected but delivered", || format!("{name}, message {no}: {reason}"));
                valid = false;
            }
        }
        let is_last = pending_receivers == 0 && refused.is_none();
        self.evict_completed();
        if valid { DeliveryOutcome::First { due, is_last } } else { DeliveryOutcome::Violation }
    }

    /// Handles a message that arrived after one with a higher seq. It is reported as out of order instead of lost.
    fn on_late_recv(&mut self, receiver: usize, no: u64, position: LogPosition, violations: &mut Violations) {
        let name = self.name.clone();
        let last_seq = self.receiver_states[receiver].last_seq;
        violations.add("delivered out of order", || {
            format!("{name}, receiver {receiver}: seq {} after {last_seq}", position.seq)
        });
        if self.message_mut(no).is_none() {
            return;
        }
        self.check_position(no, position, violations);
        if let Some(sent) = self.message_mut(no).filter(|sent| sent.refused.is_none() && sent.pending_receivers > 0) {
            sent.pending_receivers -= 1;
            self.undelivered -= 1;
        }
        self.evict_completed();
    }

    /// Evicts completed messages from the front of `sent`. The last 64 messages are always kept, because their
    /// positions are needed to distinguish a retransmission from a message that was stored twice.
    fn evict_completed(&mut self) {
        while self.sent.len() > 64 && self.sent.front().is_some_and(SentMessage::is_complete) {
            self.sent.pop_front();
            self.first_no += 1;
        }
    }

    /// Reports every missing SENDACK and delivery as a violation. Call this at the end of the run.
    pub fn finish(&self, violations: &mut Violations) {
        for (receiver, state) in self.receiver_states.iter().enumerate() {
            for seq in &state.missing_seqs {
                violations.add("gap", || format!("{}, receiver {receiver}: seq {seq} was never delivered", self.name));
            }
        }
        for (no, sent) in (self.first_no..).zip(&self.sent) {
            if !sent.acked && sent.refused.is_none() {
                violations.add("no SENDACK", || format!("{}, message {no}", self.name));
            } else if sent.pending_receivers > 0 {
                let total = self.receivers();
                violations.add("acked but not delivered", || {
                    format!(
                        "{}, message {no}, {:?}: missing at {} of {total} receivers",
                        self.name, sent.position, sent.pending_receivers
                    )
                });
            }
        }
    }
}

impl SentMessage {
    fn is_complete(&self) -> bool {
        self.refused.is_some() || (self.acked && self.pending_receivers == 0)
    }
}

/// Returns `true` if a message that was rejected with `reason` may have been stored anyway, for example because the
/// server timed out while waiting for the commit. The codes are `SystemError` (15) and `NodeNotMatch` (18).
#[must_use]
pub fn is_outcome_unknown(reason: ReasonCode) -> bool {
    matches!(reason.0, 15 | 18)
}

#[cfg(test)]
mod tests;
