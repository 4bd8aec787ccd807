//! What must be true of every run, channel by channel: one ack per SEND, each acked message delivered once to each
//! receiver, in order, no gap.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use wukong_proto::{Flags, ReasonCode, Recv, SendAck};

/// The violations found so far: how many of each kind, and the first few in words.
#[derive(Clone, Debug, Default)]
pub struct Flaws {
    counts: BTreeMap<&'static str, u64>,
    examples: Vec<String>,
}

impl Flaws {
    /// Adds one.
    pub fn add(&mut self, kind: &'static str, words: impl FnOnce() -> String) {
        *self.counts.entry(kind).or_default() += 1;
        if self.examples.len() < 12 {
            self.examples.push(format!("{kind}: {}", words()));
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
struct Sent {
    /// Nanoseconds since the start of the run at which it was due.
    due: u64,
    acked: bool,
    refused: Option<ReasonCode>,
    /// Where the server put it, by the first SENDACK or RECV that said so.
    place: Option<Place>,
    /// Receivers who do not have it yet.
    owed: u32,
}

/// Where the server put a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Place {
    id: i64,
    seq: u64,
}

/// What an ack was good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acked {
    /// Accepted; the message had been due at this time.
    Accepted { due: u64 },
    /// Refused with this reason.
    Refused(ReasonCode),
    /// A flaw; it was counted.
    Flawed,
}

/// What a delivery was good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivered {
    /// The first time to this receiver; the message had been due at this time. `last`: now everybody has it.
    First { due: u64, last: bool },
    /// Again, marked as such.
    Retry,
    /// A flaw; it was counted.
    Flawed,
}

/// Seqs that one receiver may be owed while later ones are there already: beyond it they count as a gap at once.
const LATE_MAX: u64 = 1_000;

/// What one receiver has.
#[derive(Clone, Debug, Default)]
struct Seat {
    /// The highest seq; 0 before the first message.
    last: u64,
    /// Lower ones that it does not have. Each comes late, or never.
    late: BTreeSet<u64>,
    /// Reads no more: nothing is owed to it.
    gone: bool,
}

/// The state of one channel: the messages of its senders, who write by turns, to its receivers, who never write.
#[derive(Clone, Debug, Default)]
pub struct ChannelCheck {
    name: Rc<str>,
    /// Number of the first message of `sent`.
    first: u64,
    sent: VecDeque<Sent>,
    seats: Vec<Seat>,
    /// How many of the seats are not gone.
    present: u32,
    unacked: u64,
    undelivered: u64,
    /// By sender: the latest of its messages whose seq is known, and that seq.
    placed: Vec<Option<(u64, u64)>>,
    accepted: u64,
    uncertain: u64,
}

impl ChannelCheck {
    /// A channel, called `name` in findings. Message n is of sender n modulo `senders`.
    #[must_use]
    pub fn new(name: String, senders: usize, receivers: usize) -> ChannelCheck {
        let (placed, seats, present) = (vec![None; senders], vec![Seat::default(); receivers], receivers as u32);
        ChannelCheck { name: name.into(), placed, seats, present, ..ChannelCheck::default() }
    }

    /// A message was sent that was due at `due`; returns its number.
    pub fn sent(&mut self, due: u64) -> u64 {
        let owed = self.receivers();
        self.sent.push_back(Sent { due, acked: false, refused: None, place: None, owed });
        self.unacked += 1;
        self.undelivered += u64::from(owed);
        self.count() - 1
    }

    /// How many receivers are owed each message.
    #[must_use]
    pub fn receivers(&self) -> u32 {
        self.present
    }

    /// From now on this receiver is owed nothing. To be called while nothing is outstanding.
    pub fn leave(&mut self, receiver: usize) {
        self.present -= u32::from(!std::mem::replace(&mut self.seats[receiver].gone, true));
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
    pub fn count(&self) -> u64 {
        self.first + self.sent.len() as u64
    }

    /// How many write to it.
    #[must_use]
    pub fn senders(&self) -> usize {
        self.placed.len()
    }

    /// The name given in [`new`](ChannelCheck::new).
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    fn slot(&mut self, no: u64) -> Option<&mut Sent> {
        self.sent.get_mut(usize::try_from(no.checked_sub(self.first)?).ok()?)
    }

    /// A SENDACK for message `no`.
    pub fn on_ack(&mut self, no: u64, ack: &SendAck, flaws: &mut Flaws) -> Acked {
        let name = self.name.clone();
        let known = no < self.count();
        let sent = match self.slot(no) {
            Some(sent) if !sent.acked && sent.refused.is_none() => sent,
            _ => {
                let kind = if known { "second SENDACK" } else { "SENDACK of nothing" };
                flaws.add(kind, || format!("{name}, message {no}"));
                return Acked::Flawed;
            }
        };
        let due = sent.due;
        if ack.reason != ReasonCode::SUCCESS {
            sent.refused = Some(ack.reason);
            let (delivered, owed) = (sent.place.is_some(), std::mem::take(&mut sent.owed));
            self.uncertain += u64::from(outcome_unknown(ack.reason));
            self.unacked -= 1;
            self.undelivered -= u64::from(owed);
            if delivered && !outcome_unknown(ack.reason) {
                flaws.add("refused but delivered", || format!("{name}, message {no}: {}", ack.reason));
            }
            self.forget();
            return Acked::Refused(ack.reason);
        }
        sent.acked = true;
        self.accepted += 1;
        self.unacked -= 1;
        let place = Place { id: ack.message_id, seq: ack.message_seq };
        let mut fine = self.place(no, place, flaws);
        if place.seq == 0 {
            flaws.add("no seq", || format!("{name}, message {no} was accepted with seq 0"));
            fine = false;
        }
        self.forget();
        if fine { Acked::Accepted { due } } else { Acked::Flawed }
    }

    /// The server says that message `no` is there: as it said before, and in the order of its sender.
    fn place(&mut self, no: u64, place: Place, flaws: &mut Flaws) -> bool {
        let name = self.name.clone();
        let sent = self.slot(no).expect("the caller has looked it up");
        if let Some(before) = sent.place {
            if before != place {
                flaws.add("SENDACK and RECV differ", || format!("{name}, message {no}: {before:?}, {place:?}"));
            }
            return before == place;
        }
        sent.place = Some(place);
        let sender = (no % self.placed.len() as u64) as usize;
        let mut fine = true;
        if let Some((last_no, last_seq)) = self.placed[sender]
            && (no > last_no) != (place.seq > last_seq)
        {
            flaws.add("order", || format!("{name}: messages {last_no}, {no} got seq {last_seq}, {}", place.seq));
            fine = false;
        }
        if self.placed[sender].is_none_or(|(last, _)| no > last) {
            self.placed[sender] = Some((no, place.seq));
        }
        fine
    }

    /// A RECV of message `no` at one receiver; `intact` says whether its payload is what was sent.
    pub fn on_recv(&mut self, receiver: usize, no: u64, recv: &Recv, intact: bool, flaws: &mut Flaws) -> Delivered {
        let name = self.name.clone();
        let place = Place { id: recv.message_id, seq: recv.message_seq };
        if !intact {
            flaws.add("payload changed", || format!("{name}, message {no}, {place:?}"));
            return Delivered::Flawed;
        }
        if no >= self.count() {
            flaws.add("RECV of nothing", || format!("{name}, message {no}"));
            return Delivered::Flawed;
        }
        if self.seats[receiver].late.remove(&place.seq) {
            self.overtaken(receiver, no, place, flaws);
            return Delivered::Flawed;
        }
        let last = self.seats[receiver].last;
        // Long settled: its place is forgotten.
        let known = self.slot(no).map_or(Some(place), |sent| sent.place);
        if last >= place.seq && known == Some(place) {
            if recv.flags.with(Flags::DUP) == recv.flags {
                return Delivered::Retry;
            }
            flaws.add("delivered twice", || format!("{name}, receiver {receiver}, message {no}: {place:?}"));
            return Delivered::Flawed;
        }
        let settled = self.slot(no).is_none_or(|sent| sent.owed == 0 && sent.refused.is_none());
        if settled || known.is_some_and(|known| known.seq <= last && known != place) {
            flaws.add("stored twice", || format!("{name}, message {no}: {known:?}, {place:?}"));
            return Delivered::Flawed;
        }
        let mut fine = true;
        if last != 0 && place.seq != last + 1 {
            let (missing, late) = (last + 1..place.seq, &mut self.seats[receiver].late);
            if place.seq < last || missing.end - missing.start + late.len() as u64 > LATE_MAX {
                let kind = if place.seq > last { "gap" } else { "order" };
                flaws.add(kind, || format!("{name}, receiver {receiver}: seq {} after {last}", place.seq));
                fine = false;
            } else {
                late.extend(missing);
            }
        }
        self.seats[receiver].last = place.seq;
        fine &= self.place(no, place, flaws);
        let gone = self.seats[receiver].gone;
        let sent = self.slot(no).expect("it is not settled");
        let counts = sent.refused.is_none() && !gone;
        sent.owed -= u32::from(counts);
        let Sent { due, refused, owed, .. } = *sent;
        self.undelivered -= u64::from(counts);
        match refused {
            None => {}
            Some(reason) if outcome_unknown(reason) => {}
            Some(reason) => {
                flaws.add("refused but delivered", || format!("{name}, message {no}: {reason}"));
                fine = false;
            }
        }
        let last = owed == 0 && refused.is_none();
        self.forget();
        if fine { Delivered::First { due, last } } else { Delivered::Flawed }
    }

    /// A message came that later ones had passed.
    fn overtaken(&mut self, receiver: usize, no: u64, place: Place, flaws: &mut Flaws) {
        let (name, last, gone) = (self.name.clone(), self.seats[receiver].last, self.seats[receiver].gone);
        flaws.add("overtaken", || format!("{name}, receiver {receiver}: seq {} after {last}", place.seq));
        if self.slot(no).is_none() {
            return;
        }
        self.place(no, place, flaws);
        if let Some(sent) = self.slot(no).filter(|sent| sent.refused.is_none() && sent.owed > 0 && !gone) {
            sent.owed -= 1;
            self.undelivered -= 1;
        }
        self.forget();
    }

    /// Keeps the last 64 settled messages, so that a second copy of one is told from a retry.
    fn forget(&mut self) {
        while self.sent.len() > 64 && self.sent.front().is_some_and(Sent::settled) {
            self.sent.pop_front();
            self.first += 1;
        }
    }

    /// The run is over: whatever is missing now is lost.
    pub fn finish(&self, flaws: &mut Flaws) {
        for (receiver, seat) in self.seats.iter().enumerate() {
            for seq in &seat.late {
                flaws.add("gap", || format!("{}, receiver {receiver}: seq {seq} never came", self.name));
            }
        }
        for (no, sent) in (self.first..).zip(&self.sent) {
            if !sent.acked && sent.refused.is_none() {
                flaws.add("no SENDACK", || format!("{}, message {no}", self.name));
            } else if sent.owed > 0 {
                let of = self.receivers();
                flaws.add("acked but not delivered", || {
                    format!("{}, message {no}, {:?}, to {} of {of}", self.name, sent.place, sent.owed)
                });
            }
        }
    }
}

impl Sent {
    fn settled(&self) -> bool {
        self.refused.is_some() || (self.acked && self.owed == 0)
    }
}

/// After these the message may have been stored all the same (semantics of an owed ack that timed out).
#[must_use]
pub fn outcome_unknown(reason: ReasonCode) -> bool {
    matches!(reason.0, 15 | 18)
}

#[cfg(test)]
mod tests;
