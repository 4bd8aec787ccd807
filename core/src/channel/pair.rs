//! Questions of person channels about the lists of who is written to, answered where that person's slot is (semantics 4.6.4).

use crate::ctx::{Ctx, LoadWaiter};
use crate::ids::channel::person;
use crate::ids::slot_of;
use crate::mail::{Answer, AskPair, PairFacts};
use crate::map::BTreeMap;
use crate::slot::Slots;
use crate::store::lists::{ChannelRecord, List};
use crate::store::rows::Format;
use crate::store::{Family, Found, Query, keys};
use alloc::boxed::Box;
use alloc::vec::Vec;

#[derive(Clone, Debug)]
struct Question {
    ask: Box<AskPair>,
    /// The record, once it was read.
    record: Option<ChannelRecord>,
}

/// Questions whose rows are being read.
#[derive(Clone, Debug, Default)]
pub struct Pairs {
    open: BTreeMap<u64, Question>,
    next: u64,
}

fn tell(ctx: &mut Ctx, ask: &AskPair, facts: PairFacts) {
    let pair = PairFacts { stamp: ask.stamp, ..facts };
    ctx.answer(ask.back.shard, Answer::Pair { channel: ask.back.who, sender: ask.sender.clone(), pair });
}

impl Pairs {
    /// Questions that are not answered.
    #[must_use]
    pub fn len(&self) -> usize {
        self.open.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub fn ask(&mut self, ctx: &mut Ctx, slots: &Slots, ask: Box<AskPair>) {
        let slot = slot_of(&ask.person, ctx.config.slots);
        // Before it serves, changes that were committed may not be applied.
        if !slots.leads(slot) {
            return tell(ctx, &ask, PairFacts { later: true, ..PairFacts::default() });
        }
        let key = keys::record(slot, &person(&ask.person));
        self.load(ctx, Question { ask, record: None }, alloc::vec![Query::Get { family: Family::Meta, key }]);
    }

    fn load(&mut self, ctx: &mut Ctx, question: Question, rows: Vec<Query>) {
        let ticket = self.next;
        self.next += 1;
        self.open.insert(ticket, question);
        ctx.load(LoadWaiter::Pair(ticket), rows);
    }

    /// Rows were read; `None` = the store could not.
    pub fn on_rows(&mut self, ctx: &mut Ctx, ticket: u64, found: Option<Vec<Found>>) {
        let Some(Question { ask, record }) = self.open.remove(&ticket) else { return };
        let unreadable = PairFacts { unreadable: true, ..PairFacts::default() };
        let Ok(rows) = Found::rows(found) else { return tell(ctx, &ask, unreadable) };
        if let Some(record) = record {
            let facts = PairFacts {
                denied: rows[0].is_some(),
                allowed: rows[1].is_some(),
                allow_stranger: record.flags.allow_stranger,
                whitelist_only: record.flags.whitelist_only,
                ..PairFacts::default()
            };
            return tell(ctx, &ask, facts);
        }
        match rows[0].as_ref().map(ChannelRecord::decode) {
            // Most people have no lists.
            None => tell(ctx, &ask, PairFacts::default()),
            Some(Err(_)) => tell(ctx, &ask, unreadable),
            Some(Ok(record)) => {
                let (slot, key) = (slot_of(&ask.person, ctx.config.slots), person(&ask.person));
                let row = |list| {
                    let key = keys::listed(slot, &key, list, record.list(list).generation, &ask.sender);
                    Query::Get { family: Family::Meta, key }
                };
                let rows = alloc::vec![row(List::Denied), row(List::Allowed)];
                self.load(ctx, Question { ask, record: Some(record) }, rows);
            }
        }
    }
}
