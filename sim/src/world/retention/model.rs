//! INV-51, for one channel: nothing goes that no call and no rule names; what a call has deleted is never read again; and a reader gets
//! all the rest, in full pages.

use crate::sometimes::Coverage;
use std::collections::{BTreeMap, BTreeSet};
use wukong_check::clock::{MS, SEC};
use wukong_core::api::retention::Selection;
use wukong_core::api::{ApiRequest, MessagePage, SendResult};
use wukong_core::ids::ChannelKey;
use wukong_core::store::retention::{RetentionRule, SeqSet};
use wukong_proto::Text;

/// Clocks that nobody sets differ by less.
const CLOCK_SKEW_MAX: u64 = SEC;

/// Its client_msg_no is its place in [`ChannelModel::sent`].
#[derive(Clone, Debug)]
pub struct SentMessage {
    pub from: Text,
    pub audience: Vec<Text>,
    pub bytes: u64,
    pub expire: u32,
    pub first_sent_at: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Ack {
    pub index: usize,
    pub id: i64,
    at: u64,
}

/// What is known of one channel. Times are true nanoseconds.
#[derive(Debug)]
pub struct ChannelModel {
    pub key: ChannelKey,
    rule: RetentionRule,
    /// The server has it.
    pub has_rule: bool,
    pub sent: Vec<SentMessage>,
    /// By seq.
    pub acks: BTreeMap<u64, Ack>,
    /// The longest payload that any disk had at each seq.
    pub written_sizes: BTreeMap<u64, u64>,
    /// What any node has applied as deleted.
    pub deleted: SeqSet,
    /// The same when no deletion was under way for the last time.
    deleted_when_idle: SeqSet,
    /// Deletions that were asked for, and when those that are done were.
    delete_requests: Vec<(Selection, Option<u64>)>,
    /// By seq: since when its caller knows that it is deleted.
    confirmed_deleted_at: BTreeMap<u64, u64>,
    /// Seqs that had events before anybody could have chosen them.
    pub with_events: BTreeSet<u64>,
}

fn is_selected(selection: &Selection, seq: u64, message: &SentMessage) -> bool {
    match selection {
        Selection::Range { from, to } => (*from..=*to).contains(&seq),
        Selection::Explicit { seqs, .. } => seqs.contains(&seq),
        Selection::Sender(uid) => message.from == *uid,
        Selection::Rule(_) => false,
    }
}

impl ChannelModel {
    pub fn new(key: ChannelKey, rule: RetentionRule) -> Self {
        let (sent, acks, written_sizes, deleted, deleted_when_idle, delete_requests, confirmed_deleted_at, with_events) =
            Default::default();
        Self {
            key,
            rule,
            has_rule: false,
            sent,
            acks,
            written_sizes,
            deleted,
            deleted_when_idle,
            delete_requests,
            confirmed_deleted_at,
            with_events,
        }
    }

    pub fn last_acked(&self) -> u64 {
        self.acks.last_key_value().map_or(0, |(seq, _)| *seq)
    }

    fn messages(&self) -> impl DoubleEndedIterator<Item = (u64, &Ack, &SentMessage)> {
        self.acks.iter().map(|(seq, ack)| (*seq, ack, &self.sent[ack.index]))
    }

    /// The seqs under which a message was acknowledged.
    fn seqs_of(&self, msg_no: &Text) -> Vec<u64> {
        self.messages().filter(|(_, ack, _)| msg_no.parse() == Ok(ack.index)).map(|(seq, ..)| seq).collect()
    }

    pub fn on_delete_requested(&mut self, selection: &Selection) {
        if self.has_no_delete_in_flight() {
            self.deleted_when_idle = self.deleted.clone();
        }
        self.delete_requests.push((selection.clone(), None));
    }

    fn has_no_delete_in_flight(&self) -> bool {
        self.delete_requests.iter().all(|(_, done_at)| done_at.is_some())
    }

    /// The only event of a message is stored.
    pub fn on_event_stored(&mut self, msg_no: &Text) {
        if self.has_no_delete_in_flight() {
            self.with_events.extend(self.seqs_of(msg_no).into_iter().filter(|seq| !self.deleted.contains(*seq)));
        }
    }

    /// A resend is a new message only when the first one is deleted, and older than the delay.
    pub fn on_acked(
        &mut self,
        coverage: &mut Coverage,
        msg_no: &Text,
        result: &SendResult,
        now: u64,
        delay: u64,
    ) -> Result<(), String> {
        let index: usize = msg_no.parse().map_err(|_| "a number that is none")?;
        for seq in self.seqs_of(msg_no) {
            let is_deleted = self.deleted.contains(seq.min(result.seq));
            if seq != result.seq && !(is_deleted && now > self.sent[index].first_sent_at + delay * 9 / 10) {
                return Err(format!("message {msg_no} is stored twice, as {seq} and {}", result.seq));
            } else if seq != result.seq {
                coverage.hit("resend of pruned message stored again");
            } else if is_deleted {
                coverage.hit("resend of deleted message deduplicated");
            }
        }
        let ack = self.acks.entry(result.seq).or_insert(Ack { index, id: result.message_id, at: now });
        if ack.id == result.message_id { Ok(()) } else { Err(format!("seq {} is given twice", result.seq)) }
    }

    pub fn on_delete_done(&mut self, selection: &Selection, started_at: u64, now: u64) -> Result<(), String> {
        if let Some((_, done_at)) =
            self.delete_requests.iter_mut().find(|(requested, done_at)| requested == selection && done_at.is_none())
        {
            *done_at = Some(now);
        }
        // One that has expired is not found by its name.
        let must_be_deleted = self
            .messages()
            .filter(|(seq, ack, m)| ack.at < started_at && m.expire == 0 && is_selected(selection, *seq, m));
        for seq in must_be_deleted.map(|(seq, ..)| seq).collect::<Vec<_>>() {
            if !self.deleted.contains(seq) {
                return Err(format!("{selection:?} is done, and has left {seq}"));
            }
            self.confirmed_deleted_at.entry(seq).or_insert(now);
        }
        Ok(())
    }

    /// A node has applied that these are deleted. `timed`: ages can be judged.
    pub fn on_deletions_applied(
        &mut self,
        coverage: &mut Coverage,
        deleted: &SeqSet,
        now: u64,
        check_ages: bool,
    ) -> Result<(), String> {
        let newly_deleted = deleted.difference(&self.deleted, u64::MAX);
        self.deleted = self.deleted.union(deleted);
        for (seq, _, message) in self.messages().filter(|(seq, ..)| newly_deleted.contains(*seq)) {
            let is_older_than =
                |age: u64| age > 0 && (!check_ages || now + CLOCK_SKEW_MAX > message.first_sent_at + age);
            let is_requested = |(selection, done_at): &(Selection, Option<u64>)| {
                is_selected(selection, seq, message) && done_at.is_none_or(|done_at| message.first_sent_at < done_at)
            };
            let (count, bytes) = self.max_usage_from(seq);
            let reasons = [
                (self.delete_requests.iter().any(is_requested), "deleted by API call"),
                (self.rule.count > 0 && count > self.rule.count, "deleted by count"),
                (self.rule.bytes > 0 && bytes > self.rule.bytes, "deleted by bytes"),
                (is_older_than(self.rule.age_ms * MS), "deleted by age"),
                (is_older_than(u64::from(message.expire) * SEC), "deleted by expiry"),
            ];
            let reason = reasons.into_iter().find(|(applies, _)| *applies);
            coverage.hit(
                reason.ok_or_else(|| format!("{seq} is deleted, which no call names and {:?} keeps", self.rule))?.1,
            );
        }
        Ok(())
    }

    /// Messages and bytes from this seq on, at most, as a rule that is being enforced may have found them.
    fn max_usage_from(&self, seq: u64) -> (u64, u64) {
        let candidates = self.written_sizes.range(seq..).filter(|(seq, _)| !self.deleted_when_idle.contains(**seq));
        candidates.fold((0, 0), |(count, sum), (_, bytes)| (count + 1, sum + bytes))
    }

    /// An acknowledged message that the rule does not keep, or that will expire, and that is not deleted.
    pub fn first_overdue(&self, check_ages: bool) -> Option<u64> {
        let (mut count, mut bytes) = (0, 0);
        self.messages().rev().filter(|(seq, ..)| !self.deleted.contains(*seq)).find_map(|(seq, _, m)| {
            (count, bytes) = (count + u64::from(m.expire == 0), bytes + if m.expire == 0 { m.bytes } else { 0 });
            let exceeds = |limit: u64, value: u64| limit > 0 && value > limit;
            let will_expire = check_ages && (m.expire > 0 || self.rule.age_ms > 0);
            (will_expire || exceeds(self.rule.count, count) || exceeds(self.rule.bytes, bytes)).then_some(seq)
        })
    }

    pub fn check_read(
        &self,
        coverage: &mut Coverage,
        request: &ApiRequest,
        page: &MessagePage,
        started_at: u64,
    ) -> Result<(), String> {
        let returned: Vec<u64> = page.messages.iter().map(|record| record.seq).collect();
        let is_confirmed_deleted =
            |seq: &u64| self.confirmed_deleted_at.get(seq).is_some_and(|since| *since < started_at);
        for record in &page.messages {
            let is_other_message = self.acks.get(&record.seq).is_some_and(|ack| ack.id != record.message_id);
            if is_confirmed_deleted(&record.seq)
                || record.is_tombstone()
                || is_other_message
                || record.seq <= page.deleted_to
            {
                return Err(format!("{} is read, although it is deleted or another message", record.seq));
            }
        }
        if page.deleted_to > self.deleted.floor() {
            return Err(format!("all up to {} are said to be deleted", page.deleted_to));
        }
        let (reader, requested_seqs, limit): (_, Vec<u64>, _) = match request {
            ApiRequest::FindMessages { locator, seqs, .. } => (&locator.login_uid, seqs.clone(), usize::MAX),
            ApiRequest::MessageSync(q) => {
                let last = self.written_sizes.last_key_value().map_or(0, |(seq, _)| *seq);
                let ascending = q.pull_up && q.start > 0;
                let seqs = if ascending {
                    (q.start..=last).collect()
                } else {
                    (1..=if q.start == 0 { last } else { q.start }).rev().collect()
                };
                if ascending && (1..=q.start).all(|seq| is_confirmed_deleted(&seq)) {
                    coverage.hit("read from deleted prefix");
                    if page.deleted_to < q.start && !returned.is_empty() {
                        return Err(format!("who reads from {} on is not told that this is deleted", q.start));
                    }
                }
                (&q.login_uid, seqs, q.limit as usize)
            }
            _ => return Ok(()),
        };
        if returned.windows(2).any(|pair| (pair[0]..pair[1]).any(|seq| is_confirmed_deleted(&seq))) {
            coverage.hit("read across deleted range");
        }
        // Whatever may have been there takes a place of the page.
        for seq in requested_seqs.into_iter().filter(|seq| !is_confirmed_deleted(seq)).take(limit) {
            let Some(m) = self.acks.get(&seq).filter(|ack| ack.at < started_at).map(|ack| &self.sent[ack.index]) else {
                continue;
            };
            let is_visible = m.audience.is_empty() || m.from == *reader || m.audience.contains(reader);
            if is_visible && m.expire == 0 && !self.deleted.contains(seq) && !returned.contains(&seq) {
                return Err(format!("{request:?} gives {returned:?}, without {seq}"));
            }
        }
        Ok(())
    }
}
