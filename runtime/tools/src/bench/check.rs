//! What must be true of every run, channel by channel: one ack per SEND, each acked message delivered once to each
//! receiver, in order, no gap.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use wukong_proto::{Flags, ReasonCode, Recv, SendAck};

/// The violations found so far: how many of each kind, and the first few in words.
#[derive(Clone, Debug, Default)]
pub struct Violations {
    counts: BTreeMap<&'static str, u64>,
    examples: Vec<String>,
}

impl Violations {
    /// Adds one.
    pub fn add(&mut self, kind: &'static str, describe: impl FnOnce() -> String) {
        *self.counts.entry(kind).or_default() += 1;
        if self.examples.len() < 12 {
            self.examples.push(format!("{kind}: {}", describe()));
        }
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// How many of each kind.
    #[must_use]
    pub fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.counts
    }

    /// The first few in words.
    #[must_use]
    pub fn examples(&self) -> &[String] {
        &self.examples
    }
}

/// A message of which something is still outstanding, or the latest ones.
#[derive(Clone, Copy, Debug)]
struct SentMessage {
    /// Nanoseconds since the start of the run at which it was due.
    due: u64,
    acked: bool,
    refused: Option<ReasonCode>,
    /// Where the server put it, by the first SENDACK or RECV that said so.
    position: Option<LogPosition>,
    /// Receivers who do not have it yet.
    pending_receivers: u32,
}

/// Where the server put a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogPosition {
    id: i64,
    seq: u64,
}

/// What an ack was good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckOutcome {
    /// Accepted; the message had been due at this time.
    Accepted { due: u64 },
    /// Refused with this reason.
    Refused(ReasonCode),
    /// A flaw; it was counted.
    Violation,
}

/// What a delivery was good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The first time to this receiver; the message had been due at this time. `last`: now everybody has it.
    First { due: u64, is_last: bool },
    /// Again, marked as such.
    Retry,
    /// A flaw; it was counted.
    Violation,
}

/// Seqs that one receiver may be owed while later ones are there already: beyond it they count as a gap at once.
const MISSING_SEQS_MAX: u64 = 1_000;

/// What one receiver has.
#[derive(Clone, Debug, Default)]
struct ReceiverState {
    /// The highest seq; 0 before the first message.
    last_seq: u64,
    /// Lower ones that it does not have. Each comes late, or never.
    missing_seqs: BTreeSet<u64>,
    /// Reads no more: nothing is owed to it.
    stalled: bool,
}

/// The state of one channel: the messages of its senders, who write by turns, to its receivers, who never write.
#[derive(Clone, Debug, Default)]
pub struct ChannelCheck {
    name: Rc<str>,
    /// Number of the first message of `sent`.
    first_no: u64,
    sent: VecDeque<SentMessage>,
    receiver_states: Vec<ReceiverState>,
    /// How many of the seats are not gone.
    active_receivers: u32,
    unacked: u64,
    undelivered: u64,
    /// By sender: the latest of its messages whose seq is known, and that seq.
    last_by_sender: Vec<Option<(u64, u64)>>,
    accepted: u64,
    uncertain: u64,
}

impl ChannelCheck {
    /// A channel, called `name` in findings. Message n is of sender n modulo `senders`.
    #[must_use]
    pub fn new(name: String, senders: usize, receivers: usize) -> ChannelCheck {
        let (last_by_sender, receiver_states, active_receivers) =
            (vec![None; senders], vec![ReceiverState::default(); receivers], receivers as u32);
        ChannelCheck { name: name.into(), last_by_sender, receiver_states, active_receivers, ..ChannelCheck::default() }
    }

    /// A message was sent that was due at `due`; returns its number.
    pub fn on_send(&mut self, due: u64) -> u64 {
        let pending_receivers = self.receivers();
        self.sent.push_back(SentMessage { due, acked: false, refused: None, position: None, pending_receivers });
        self.unacked += 1;
        self.undelivered += u64::from(pending_receivers);
        self.sent_count() - 1
    }

    /// How many receivers are owed each message.
    #[must_use]
    pub fn receivers(&self) -> u32 {
        self.active_receivers
    }

    /// From now on this receiver is owed nothing. To be called while nothing is outstanding.
    pub fn mark_stalled(&mut self, receiver: usize) {
        self.active_receivers -= u32::from(!std::mem::replace(&mut self.receiver_states[receiver].stalled, true));
    }

    /// How many messages have no SENDACK.
    #[must_use]
    pub fn unacked(&self) -> u64 {
        self.unacked
    }

    /// How many deliveries of messages that were not refused are missing.
    #[must_use]
    pub fn undelivered(&self) -> u64 {
        self.undelivered
    }

    /// How many messages were accepted, and of how many refused ones the outcome is unknown.
    #[must_use]
    pub fn accepted(&self) -> (u64, u64) {
        (self.accepted, self.uncertain)
    }

    /// How many messages were sent.
    #[must_use]
    pub fn sent_count(&self) -> u64 {
        self.first_no + self.sent.len() as u64
    }

    /// How many write to it.
    #[must_use]
    pub fn senders(&self) -> usize {
        self.last_by_sender.len()
    }

    /// The name given in [`new`](ChannelCheck::new).
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    fn message_mut(&mut self, no: u64) -> Option<&mut SentMessage> {
        self.sent.get_mut(usize::try_from(no.checked_sub(self.first_no)?).ok()?)
    }

    /// A SENDACK for message `no`.
    pub fn on_ack(&mut self, no: u64, ack: &SendAck, violations: &mut Violations) -> AckOutcome {
        let name = self.name.clone();
        let was_sent = no < self.sent_count();
        let sent = match self.message_mut(no) {
            Some(sent) if !sent.acked && sent.refused.is_none() => sent,
            _ => {
                let kind = if was_sent { "second SENDACK" } else { "SENDACK for unknown message" };
                violations.add(kind, || format!("{name}, message {no}"));
                return AckOutcome::Violation;
            }
        };
        let due = sent.due;
        if ack.reason != ReasonCode::SUCCESS {
            sent.refused = Some(ack.reason);
            let (delivered, pending_receivers) = (sent.position.is_some(), std::mem::take(&mut sent.pending_receivers));
            self.uncertain += u64::from(is_outcome_unknown(ack.reason));
            self.unacked -= 1;
            self.undelivered -= u64::from(pending_receivers);
            if delivered && !is_outcome_unknown(ack.reason) {
                violations.add("refused but delivered", || format!("{name}, message {no}: {}", ack.reason));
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

    /// The server says that message `no` is there: as it said before, and in the order of its sender.
    fn check_position(&mut self, no: u64, position: LogPosition, violations: &mut Violations) -> bool {
        let name = self.name.clone();
        let sent = self.message_mut(no).expect("the caller has looked it up");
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

    /// A RECV of message `no` at one receiver; `intact` says whether its payload is what was sent.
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
        // Long settled: its place is forgotten.
        let known_position = self.message_mut(no).map_or(Some(position), |sent| sent.position);
        if last_seq >= position.seq && known_position == Some(position) {
            if recv.flags.with(Flags::DUP) == recv.flags {
                return DeliveryOutcome::Retry;
            }
            violations.add("delivered twice", || format!("{name}, receiver {receiver}, message {no}: {position:?}"));
            return DeliveryOutcome::Violation;
        }
        let complete = self.message_mut(no).is_none_or(|sent| sent.pending_receivers == 0 && sent.refused.is_none());
        if complete
            || known_position.is_some_and(|known_position| known_position.seq <= last_seq && known_position != position)
        {
            violations.add("stored twice", || format!("{name}, message {no}: {known_position:?}, {position:?}"));
            return DeliveryOutcome::Violation;
        }
        let mut valid = true;
        if last_seq != 0 && position.seq != last_seq + 1 {
            let (missing, missing_seqs) =
                (last_seq + 1..position.seq, &mut self.receiver_states[receiver].missing_seqs);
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
        let stalled = self.receiver_states[receiver].stalled;
        let sent = self.message_mut(no).expect("it is not settled");
        let was_pending = sent.refused.is_none() && !stalled;
        sent.pending_receivers -= u32::from(was_pending);
        let SentMessage { due, refused, pending_receivers, .. } = *sent;
        self.undelivered -= u64::from(was_pending);
        match refused {
            None => {}
            Some(reason) if is_outcome_unknown(reason) => {}
            Some(reason) => {
                violations.add("refused but delivered", || format!("{name}, message {no}: {reason}"));
                valid = false;
            }
        }
        let is_last = pending_receivers == 0 && refused.is_none();
        self.evict_completed();
        if valid { DeliveryOutcome::First { due, is_last } } else { DeliveryOutcome::Violation }
    }

    /// A message came that later ones had passed.
    fn on_late_recv(&mut self, receiver: usize, no: u64, position: LogPosition, violations: &mut Violations) {
        let (name, last_seq, stalled) =
            (self.name.clone(), self.receiver_states[receiver].last_seq, self.receiver_states[receiver].stalled);
        violations.add("delivered out of order", || {
            format!("{name}, receiver {receiver}: seq {} after {last_seq}", position.seq)
        });
        if self.message_mut(no).is_none() {
            return;
        }
        self.check_position(no, position, violations);
        if let Some(sent) =
            self.message_mut(no).filter(|sent| sent.refused.is_none() && sent.pending_receivers > 0 && !stalled)
        {
            sent.pending_receivers -= 1;
            self.undelivered -= 1;
        }
        self.evict_completed();
    }

    /// Keeps the last 64 settled messages, so that a second copy of one is told from a retry.
    fn evict_completed(&mut self) {
        while self.sent.len() > 64 && self.sent.front().is_some_and(SentMessage::is_complete) {
            self.sent.pop_front();
            self.first_no += 1;
        }
    }

    /// The run is over: whatever is missing now is lost.
    pub fn finish(&self, violations: &mut Violations) {
        for (receiver, state) in self.receiver_states.iter().enumerate() {
            for seq in &state.missing_seqs {
                violations.add("gap", || format!("{}, receiver {receiver}: seq {seq} never came", self.name));
            }
        }
        for (no, sent) in (self.first_no..).zip(&self.sent) {
            if !sent.acked && sent.refused.is_none() {
                violations.add("no SENDACK", || format!("{}, message {no}", self.name));
            } else if sent.pending_receivers > 0 {
                let total = self.receivers();
                violations.add("acked but not delivered", || {
                    format!(
                        "{}, message {no}, {:?}, to {} of {total}",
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

/// After these the message may have been stored all the same (semantics of an owed ack that timed out).
#[must_use]
pub fn is_outcome_unknown(reason: ReasonCode) -> bool {
    matches!(reason.0, 15 | 18)
}

#[cfg(test)]
mod tests;
