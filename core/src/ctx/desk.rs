//! Questions that this shard has taken as the leader of their slots. Machines see a question with [`ShardAddr::of_question`] as the address
//! to answer, and know nothing of tickets: their answer finds its asker here.

use super::Ctx;
use crate::api::Repeat;
use crate::ids::{ShardAddr, SlotId};
use crate::limits;
use crate::mail::{Answer, Ask, Declined, Mail, Ticket, Told};
use crate::map::{BTreeMap, BTreeSet};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;

#[derive(Clone, Debug)]
struct Taken {
    from: ShardAddr,
    ticket: Ticket,
    /// Its asker has given up by then.
    until: Instant,
    /// Until it is begun.
    ask: Option<Box<Ask>>,
    unconfirmed: bool,
    /// Once it is begun: its slot, and whether it is a call.
    serving: Option<(SlotId, bool)>,
    repeat: Repeat,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Desk {
    taken: BTreeMap<u64, Taken>,
    /// Calls that are not begun: those of a slot begin in the order in which they came.
    calls: BTreeSet<(SlotId, u64)>,
    /// Questions that are looked at again at the end of the turn.
    pub again: BTreeSet<u64>,
    next: u64,
}

impl Desk {
    pub fn under_way(&self) -> [(&'static str, usize); 2] {
        [
            ("questions that were taken", self.taken.len()),
            ("questions that wait to begin", self.calls.len() + self.again.len()),
        ]
    }

    pub fn confirmed(&mut self, number: u64) {
        if let Some(taken) = self.taken.get_mut(&number) {
            taken.unconfirmed = false;
        }
    }

    /// The question, unless it is begun.
    pub fn get(&self, number: u64) -> Option<&Ask> {
        self.taken.get(&number)?.ask.as_deref()
    }

    /// The same, if it waits neither for a confirmation nor for a call before it.
    pub fn due(&self, number: u64) -> Option<&Ask> {
        let ask = self.taken.get(&number).filter(|taken| !taken.unconfirmed)?.ask.as_deref()?;
        (!ask.question.is_call() || self.first_call(ask.slot) == Some(number)).then_some(ask)
    }

    /// Whether a call of the slot, or else another question, is begun and not answered.
    pub fn is_serving(&self, slot: SlotId, call: bool) -> bool {
        self.taken.values().any(|taken| taken.serving == Some((slot, call)))
    }

    /// It does not count as such.
    pub fn set_aside(&mut self, number: u64) {
        if let Some(taken) = self.taken.get_mut(&number) {
            taken.serving = None;
        }
    }

    fn first_call(&self, slot: SlotId) -> Option<u64> {
        self.calls.range((slot, 0)..=(slot, u64::MAX)).next().map(|(_, number)| *number)
    }

    /// It waits no longer, and makes way for the call behind it.
    pub fn release(&mut self, number: u64) -> Option<Box<Ask>> {
        let taken = self.taken.get_mut(&number)?;
        let ask = taken.ask.take()?;
        taken.serving = Some((ask.slot, ask.question.is_call()));
        if self.calls.remove(&(ask.slot, number)) {
            self.again.extend(self.first_call(ask.slot));
        }
        Some(ask)
    }

    fn remove(&mut self, number: u64) -> Option<Taken> {
        self.release(number);
        self.taken.remove(&number)
    }

    pub(super) fn unlink(&mut self, process: ShardAddr) {
        let lost = self.taken.iter().filter(|(_, taken)| taken.from.is_beside(process));
        for number in lost.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.remove(number);
        }
    }
}

impl Ctx {
    /// Takes a question and returns its number, or declines it.
    pub fn take_question(&mut self, from: ShardAddr, mut ask: Box<Ask>, unconfirmed: bool) -> Option<u64> {
        let (desk, ticket, until) = (&mut self.desk, ask.ticket, self.now.mono + limits::ASK);
        let Some(back) = ask.question.back_mut().filter(|_| desk.taken.len() < limits::ASKS_MAX) else {
            self.mail(from, Mail::Told(Box::new(Told { ticket, result: Err(Declined::Busy) })));
            return None;
        };
        desk.next += 1;
        let number = desk.next;
        *back = ShardAddr::of_question(number);
        if ask.question.is_call() {
            desk.calls.insert((ask.slot, number));
        }
        let repeat = ask.question.repeat();
        desk.taken.insert(number, Taken { from, ticket, until, repeat, ask: Some(ask), unconfirmed, serving: None });
        self.wake_asks(until);
        Some(number)
    }

    /// Tells the asker, unless it was told before or cannot be.
    pub fn end_question(&mut self, number: u64, mut result: Result<Answer, Declined>) {
        if let Some(Taken { from, ticket, repeat, .. }) = self.desk.remove(number) {
            if !self.mail_links.has_room(from, &result) {
                result = Err(if repeat == Repeat::Freely { Declined::Busy } else { Declined::Unknown });
            }
            self.mail(from, Mail::Told(Box::new(Told { ticket, result })));
        }
    }

    pub(super) fn expire_desk(&mut self) {
        while let Some((number, taken)) = self.desk.taken.first_key_value() {
            if taken.until > self.now.mono {
                return self.wake_asks(taken.until);
            }
            let why = if taken.ask.is_some() { Declined::Busy } else { Declined::Unknown };
            self.end_question(*number, Err(why));
        }
    }
}
