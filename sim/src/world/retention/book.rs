//! INV-51, for one channel: nothing goes that no call and no rule names; what a call has deleted is never read again; and a reader gets
//! all the rest, in full pages.

use crate::sometimes::Seen;
use std::collections::{BTreeMap, BTreeSet};
use wukong_check::clock::{MS, SEC};
use wukong_core::api::retention::Selection;
use wukong_core::api::{ApiRequest, MessagePage, Sent};
use wukong_core::ids::ChannelKey;
use wukong_core::store::retention::{Rule, SeqSet};
use wukong_proto::Text;

/// Clocks that nobody sets differ by less.
const SKEW: u64 = SEC;

/// Its client_msg_no is its place in [`Book::sent`].
#[derive(Clone, Debug)]
pub struct Message {
    pub from: Text,
    pub audience: Vec<Text>,
    pub bytes: u64,
    pub expire: u32,
    pub first_sent: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Ack {
    pub number: usize,
    pub id: i64,
    at: u64,
}

/// What is known of one channel. Times are true nanoseconds.
#[derive(Debug)]
pub struct Book {
    pub key: ChannelKey,
    rule: Rule,
    /// The server has it.
    pub has_rule: bool,
    pub sent: Vec<Message>,
    /// By seq.
    pub acks: BTreeMap<u64, Ack>,
    /// The longest payload that any disk had at each seq.
    pub written: BTreeMap<u64, u64>,
    /// What any node has applied as deleted.
    pub deleted: SeqSet,
    /// The same when no deletion was under way for the last time.
    settled: SeqSet,
    /// Deletions that were asked for, and when those that are done were.
    asked: Vec<(Selection, Option<u64>)>,
    /// By seq: since when its caller knows that it is deleted.
    promised: BTreeMap<u64, u64>,
    /// Seqs that had events before anybody could have chosen them.
    pub with_events: BTreeSet<u64>,
}

fn names(selection: &Selection, seq: u64, message: &Message) -> bool {
    match selection {
        Selection::Range { from, to } => (*from..=*to).contains(&seq),
        Selection::Named { seqs, .. } => seqs.contains(&seq),
        Selection::Sender(uid) => message.from == *uid,
        Selection::Rule(_) => false,
    }
}

impl Book {
    pub fn new(key: ChannelKey, rule: Rule) -> Self {
        let (sent, acks, written, deleted, settled, asked, promised, with_events) = Default::default();
        Self { key, rule, has_rule: false, sent, acks, written, deleted, settled, asked, promised, with_events }
    }

    pub fn last_acked(&self) -> u64 {
        self.acks.last_key_value().map_or(0, |(seq, _)| *seq)
    }

    fn messages(&self) -> impl DoubleEndedIterator<Item = (u64, &Ack, &Message)> {
        self.acks.iter().map(|(seq, ack)| (*seq, ack, &self.sent[ack.number]))
    }

    /// The seqs under which a message was acknowledged.
    fn seqs_of(&self, number: &Text) -> Vec<u64> {
        self.messages().filter(|(_, ack, _)| number.parse() == Ok(ack.number)).map(|(seq, ..)| seq).collect()
    }

    pub fn asks(&mut self, selection: &Selection) {
        if self.is_calm() {
            self.settled = self.deleted.clone();
        }
        self.asked.push((selection.clone(), None));
    }

    fn is_calm(&self) -> bool {
        self.asked.iter().all(|(_, done)| done.is_some())
    }

    /// The only event of a message is stored.
    pub fn has_event(&mut self, number: &Text) {
        if self.is_calm() {
            self.with_events.extend(self.seqs_of(number).into_iter().filter(|seq| !self.deleted.contains(*seq)));
        }
    }

    /// A resend is a new message only when the first one is deleted, and older than the delay.
    pub fn acked(&mut self, seen: &mut Seen, no: &Text, sent: &Sent, now: u64, delay: u64) -> Result<(), String> {
        let number: usize = no.parse().map_err(|_| "a number that is none")?;
        for seq in self.seqs_of(no) {
            let is_gone = self.deleted.contains(seq.min(sent.seq));
            if seq != sent.seq && !(is_gone && now > self.sent[number].first_sent + delay * 9 / 10) {
                return Err(format!("message {no} is stored twice, as {seq} and {}", sent.seq));
            } else if seq != sent.seq {
                seen.hit("resend of a pruned message was new");
            } else if is_gone {
                seen.hit("resend of a deleted message found it");
            }
        }
        let known = self.acks.entry(sent.seq).or_insert(Ack { number, id: sent.message_id, at: now });
        if known.id == sent.message_id { Ok(()) } else { Err(format!("seq {} is given twice", sent.seq)) }
    }

    pub fn done(&mut self, selection: &Selection, began: u64, now: u64) -> Result<(), String> {
        if let Some((_, done)) = self.asked.iter_mut().find(|(asked, done)| asked == selection && done.is_none()) {
            *done = Some(now);
        }
        // One that has expired is not found by its name.
        let due = self.messages().filter(|(seq, ack, m)| ack.at < began && m.expire == 0 && names(selection, *seq, m));
        for seq in due.map(|(seq, ..)| seq).collect::<Vec<_>>() {
            if !self.deleted.contains(seq) {
                return Err(format!("{selection:?} is done, and has left {seq}"));
            }
            self.promised.entry(seq).or_insert(now);
        }
        Ok(())
    }

    /// A node has applied that these are deleted. `timed`: ages can be judged.
    pub fn applied(&mut self, seen: &mut Seen, all: &SeqSet, now: u64, timed: bool) -> Result<(), String> {
        let new = all.without(&self.deleted, u64::MAX);
        self.deleted = self.deleted.union(all);
        for (seq, _, message) in self.messages().filter(|(seq, ..)| new.contains(*seq)) {
            let older = |age: u64| age > 0 && (!timed || now + SKEW > message.first_sent + age);
            let called = |(selection, done): &(Selection, Option<u64>)| {
                names(selection, seq, message) && done.is_none_or(|done| message.first_sent < done)
            };
            let (count, bytes) = self.most_from(seq);
            let reasons = [
                (self.asked.iter().any(called), "deleted by a call"),
                (self.rule.count > 0 && count > self.rule.count, "deleted by count"),
                (self.rule.bytes > 0 && bytes > self.rule.bytes, "deleted by bytes"),
                (older(self.rule.age_ms * MS), "deleted by age"),
                (older(u64::from(message.expire) * SEC), "deleted when expired"),
            ];
            let reason = reasons.into_iter().find(|(holds, _)| *holds);
            seen.hit(
                reason.ok_or_else(|| format!("{seq} is deleted, which no call names and {:?} keeps", self.rule))?.1,
            );
        }
        Ok(())
    }

    /// Messages and bytes from this seq on, at most, as a rule that is being enforced may have found them.
    fn most_from(&self, seq: u64) -> (u64, u64) {
        let there = self.written.range(seq..).filter(|(seq, _)| !self.settled.contains(**seq));
        there.fold((0, 0), |(count, sum), (_, bytes)| (count + 1, sum + bytes))
    }

    /// An acknowledged message that the rule does not keep, or that will expire, and that is not deleted.
    pub fn overdue(&self, timed: bool) -> Option<u64> {
        let (mut count, mut bytes) = (0, 0);
        self.messages().rev().filter(|(seq, ..)| !self.deleted.contains(*seq)).find_map(|(seq, _, m)| {
            (count, bytes) = (count + u64::from(m.expire == 0), bytes + if m.expire == 0 { m.bytes } else { 0 });
            let beyond = |limit: u64, is: u64| limit > 0 && is > limit;
            let ages = timed && (m.expire > 0 || self.rule.age_ms > 0);
            (ages || beyond(self.rule.count, count) || beyond(self.rule.bytes, bytes)).then_some(seq)
        })
    }

    pub fn read(&self, seen: &mut Seen, request: &ApiRequest, page: &MessagePage, began: u64) -> Result<(), String> {
        let got: Vec<u64> = page.messages.iter().map(|record| record.seq).collect();
        let is_promised = |seq: &u64| self.promised.get(seq).is_some_and(|since| *since < began);
        for record in &page.messages {
            let is_other = self.acks.get(&record.seq).is_some_and(|ack| ack.id != record.message_id);
            if is_promised(&record.seq) || record.is_tombstone() || is_other || record.seq <= page.deleted_to {
                return Err(format!("{} is read, although it is deleted or another message", record.seq));
            }
        }
        if page.deleted_to > self.deleted.floor() {
            return Err(format!("all up to {} are said to be deleted", page.deleted_to));
        }
        let (reader, wanted, limit): (_, Vec<u64>, _) = match request {
            ApiRequest::FindMessages { at, seqs, .. } => (&at.login_uid, seqs.clone(), usize::MAX),
            ApiRequest::MessageSync(q) => {
                let last = self.written.last_key_value().map_or(0, |(seq, _)| *seq);
                let up = q.up && q.start > 0;
                let seqs = if up {
                    (q.start..=last).collect()
                } else {
                    (1..=if q.start == 0 { last } else { q.start }).rev().collect()
                };
                if up && (1..=q.start).all(|seq| is_promised(&seq)) {
                    seen.hit("read below the floor");
                    if page.deleted_to < q.start && !got.is_empty() {
                        return Err(format!("who reads from {} on is not told that this is deleted", q.start));
                    }
                }
                (&q.login_uid, seqs, q.limit as usize)
            }
            _ => return Ok(()),
        };
        if got.windows(2).any(|two| (two[0]..two[1]).any(|seq| is_promised(&seq))) {
            seen.hit("read over a hole");
        }
        // Whatever may have been there takes a place of the page.
        for seq in wanted.into_iter().filter(|seq| !is_promised(seq)).take(limit) {
            let Some(m) = self.acks.get(&seq).filter(|ack| ack.at < began).map(|ack| &self.sent[ack.number]) else {
                continue;
            };
            let shown = m.audience.is_empty() || m.from == *reader || m.audience.contains(reader);
            if shown && m.expire == 0 && !self.deleted.contains(seq) && !got.contains(&seq) {
                return Err(format!("{request:?} gives {got:?}, without {seq}"));
            }
        }
        Ok(())
    }
}
