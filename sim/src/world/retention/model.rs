//! The model that checks the retention invariant (INV-51) for one channel.
//!
//! A message may be deleted only by an API call, by a retention rule or because it expired. A message whose deletion
//! has completed must never be read again. Readers must get all other messages that are visible to them and have not
//! expired. Deleted messages must not count toward the page size of a read.
//!
//! A deleted message stays on disk until the replica *prunes* it (removes its row).

use super::content::ContentModel;
use crate::sometimes::Coverage;
use std::collections::BTreeMap;
use wukong_check::clock::{MS, SEC};
use wukong_core::api::retention::{Deletion, Selection};
use wukong_core::api::{ApiRequest, FindMessages, MessagePage, SendResult};
use wukong_core::ids::ChannelKey;
use wukong_core::store::retention::{RetentionRule, SeqSet};
use wukong_proto::Text;

/// Upper bound for the skew between node clocks, in nanoseconds. It holds only in runs without clock jumps.
const CLOCK_SKEW_MAX: u64 = SEC;

/// A message that the workload has sent. Its `client_msg_no` is its index in `ChannelModel::sent`.
#[derive(Clone, Debug)]
pub struct SentMessage {
    pub from: Text,
    /// The users who may see the message besides its sender. Empty if it is visible to all users.
    pub audience: Vec<Text>,
    /// Payload size in bytes.
    pub bytes: u64,
    /// Lifetime in seconds. 0 means that the message never expires.
    pub expire: u32,
    pub first_sent_at: u64,
}

/// The first acknowledgement of a stored message.
#[derive(Clone, Copy, Debug)]
pub struct Ack {
    /// Index of the message in `ChannelModel::sent`.
    pub index: usize,
    /// The message ID that the server assigned.
    pub id: i64,
    /// Time at which the acknowledgement arrived.
    at: u64,
}

/// The expected state of one channel. Times are nanoseconds of simulated time, not of a node's clock.
#[derive(Debug, Default)]
pub struct ChannelModel {
    pub key: ChannelKey,
    rule: RetentionRule,
    /// The number of calls that set the rule and the members, and that the server has not confirmed yet.
    pub pending_setup_calls: u8,
    pub sent: Vec<SentMessage>,
    /// Acknowledged messages, by seq.
    pub acks: BTreeMap<u64, Ack>,
    /// The largest payload size that any disk has held at each seq, in bytes.
    pub written_sizes: BTreeMap<u64, u64>,
    /// The seqs whose deletion at least one node has applied.
    pub deleted: SeqSet,
    /// A copy of `deleted`, taken whenever a delete request starts while no other one is in flight. Every request in
    /// flight therefore sees at least these seqs as deleted.
    deleted_when_idle: SeqSet,
    /// All delete requests, each with its completion time, or `None` while it is in flight.
    delete_requests: Vec<(Selection, Option<u64>)>,
    /// For each seq, the time at which a delete response confirmed its deletion.
    pub confirmed_deleted_at: BTreeMap<u64, u64>,
    /// `true` once an erasure of the channel has been requested.
    pub has_erasure: bool,
    /// For each seq, the time at which the response to an erasure confirmed its deletion.
    confirmed_erased_at: BTreeMap<u64, u64>,
    /// The deleted seqs for which a row repair has written a tombstone on any node.
    pub repair_tombstones: Vec<u64>,
    pub content: ContentModel,
    /// The seqs that the restore has skipped. Empty except in the restored channel.
    pub skipped: std::ops::Range<u64>,
}

fn is_selected(selection: &Selection, seq: u64, message: &SentMessage) -> bool {
    match selection {
        Selection::Range { from, to } => (*from..=*to).contains(&seq),
        Selection::Explicit { seqs, .. } => seqs.contains(&seq),
        Selection::Sender(uid) => message.from == *uid,
        Selection::User(uid) => message.from == *uid || message.audience == std::slice::from_ref(uid),
        Selection::Rule(_) => false,
    }
}

impl ChannelModel {
    pub fn new(key: ChannelKey, rule: RetentionRule) -> Self {
        Self { key, rule, pending_setup_calls: 2, ..Self::default() }
    }

    pub fn last_acked(&self) -> u64 {
        self.acks.last_key_value().map_or(0, |(seq, _)| *seq)
    }

    fn messages(&self) -> impl DoubleEndedIterator<Item = (u64, &Ack, &SentMessage)> {
        self.acks.iter().map(|(seq, ack)| (*seq, ack, &self.sent[ack.index]))
    }

    /// Returns the seqs under which the message with this `client_msg_no` was acknowledged.
    fn seqs_of(&self, msg_no: &Text) -> Vec<u64> {
        self.messages().filter(|(_, ack, _)| msg_no.parse() == Ok(ack.index)).map(|(seq, ..)| seq).collect()
    }

    pub fn on_delete_requested(&mut self, selection: &Selection) {
        if self.has_no_delete_in_flight() {
            self.deleted_when_idle = self.deleted.clone();
        }
        self.delete_requests.push((selection.clone(), None));
    }

    pub fn has_no_delete_in_flight(&self) -> bool {
        self.delete_requests.iter().all(|(_, done_at)| done_at.is_some())
    }

    /// Returns `true` if a response confirmed the deletion of `seq` before the time `at`.
    pub fn was_deleted_before(&self, seq: u64, at: u64) -> bool {
        self.confirmed_deleted_at.get(&seq).is_some_and(|since| *since < at)
    }

    /// Returns `true` if the acknowledged message `seq` is deleted, and an explicit request may have deleted it.
    pub fn is_deleted_on_request(&self, seq: u64) -> bool {
        let message = &self.sent[self.acks[&seq].index];
        self.deleted.contains(seq)
            && self.delete_requests.iter().any(|(selection, done_at)| {
                is_selected(selection, seq, message) && done_at.is_none_or(|done_at| message.first_sent_at < done_at)
            })
    }

    /// Checks that a SEND that started at `started_at` was not acknowledged with the seq of an erased message.
    pub(crate) fn check_not_erased(&self, seq: u64, started_at: u64) -> Result<(), String> {
        match self.confirmed_erased_at.get(&seq) {
            Some(since) if *since < started_at => Err(format!("a SEND was acknowledged with the erased seq {seq}")),
            _ => Ok(()),
        }
    }

    /// Records and checks an acknowledgement. A resend may be stored as a new message only if the original is deleted,
    /// and is erased or may already be pruned. The original may be pruned once it is older than `prune_delay`
    /// nanoseconds, less a tolerance of 10%.
    pub(crate) fn on_acked(
        &mut self,
        coverage: &mut Coverage,
        msg_no: &Text,
        result: &SendResult,
        now: u64,
        prune_delay: u64,
    ) -> Result<(), String> {
        let index: usize = msg_no.parse().map_err(|_| "client_msg_no is not a number")?;
        for seq in self.seqs_of(msg_no) {
            let is_deleted = self.deleted.contains(seq.min(result.seq));
            if seq != result.seq && is_deleted && self.has_erasure {
                coverage.hit("resend of erased message stored again");
            } else if seq != result.seq && !(is_deleted && now > self.sent[index].first_sent_at + prune_delay * 9 / 10)
            {
                return Err(format!("message {msg_no} is stored twice, as {seq} and {}", result.seq));
            } else if seq != result.seq {
                coverage.hit("resend of pruned message stored again");
            } else if is_deleted {
                coverage.hit("resend of deleted message deduplicated");
            }
        }
        let ack = self.acks.entry(result.seq).or_insert(Ack { index, id: result.message_id, at: now });
        if ack.id == result.message_id {
            Ok(())
        } else {
            Err(format!("seq {} was assigned to two messages", result.seq))
        }
    }

    /// Records that a delete request has completed, and checks that it deleted every selected message that was
    /// acknowledged before `started_at`.
    pub(crate) fn on_delete_done(&mut self, deletion: &Deletion, started_at: u64, now: u64) -> Result<(), String> {
        let selection = &deletion.selection;
        if let Some((_, done_at)) =
            self.delete_requests.iter_mut().find(|(requested, done_at)| requested == selection && done_at.is_none())
        {
            *done_at = Some(now);
        }
        // Skip messages that have an `expire` time, because a delete request does not find a message that has expired.
        let must_be_deleted = self
            .messages()
            .filter(|(seq, ack, m)| ack.at < started_at && m.expire == 0 && is_selected(selection, *seq, m));
        for seq in must_be_deleted.map(|(seq, ..)| seq).collect::<Vec<_>>() {
            if !self.deleted.contains(seq) {
                return Err(format!("deletion of {selection:?} completed, but seq {seq} is not deleted"));
            }
            self.confirmed_deleted_at.entry(seq).or_insert(now);
            if deletion.erase {
                self.confirmed_erased_at.entry(seq).or_insert(now);
            }
        }
        Ok(())
    }

    /// Records that a node has applied the deletion of the seqs in `deleted`. Checks that a delete request, the
    /// retention rule or an expiry justifies each new deletion. If `check_ages` is `false`, the clocks are unreliable,
    /// and every age limit counts as exceeded.
    pub(crate) fn on_deletions_applied(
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
            let (count, bytes) = self.max_usage_from(seq);
            let reasons = [
                (self.is_deleted_on_request(seq), "deleted by API call"),
                (self.rule.count > 0 && count > self.rule.count, "deleted by count"),
                (self.rule.bytes > 0 && bytes > self.rule.bytes, "deleted by bytes"),
                (is_older_than(self.rule.age_ms * MS), "deleted by age"),
                (is_older_than(u64::from(message.expire) * SEC), "deleted by expiry"),
            ];
            let reason = reasons.into_iter().find(|(applies, _)| *applies);
            coverage.hit(
                reason
                    .ok_or_else(|| {
                        format!("seq {seq} was deleted, but no call selected it and {:?} retains it", self.rule)
                    })?
                    .1,
            );
        }
        Ok(())
    }

    /// Returns upper bounds for the number of messages and bytes from `seq` onward. The bounds include recently deleted
    /// messages, because a request that is enforcing the retention rule may still have counted them.
    fn max_usage_from(&self, seq: u64) -> (u64, u64) {
        let candidates = self.written_sizes.range(seq..).filter(|(seq, _)| !self.deleted_when_idle.contains(**seq));
        candidates.fold((0, 0), |(count, sum), (_, bytes)| (count + 1, sum + bytes))
    }

    /// Returns the seq of an acknowledged message that must eventually be deleted and is not deleted yet, if any. Such
    /// a message exceeds the rule's count or byte limit. If `check_ages` is set, a message also qualifies if it has an
    /// expiry or if the rule has an age limit, however young the message is.
    pub fn first_overdue(&self, check_ages: bool) -> Option<u64> {
        let mut count = 0;
        let mut bytes = 0;
        self.messages().rev().filter(|(seq, ..)| !self.deleted.contains(*seq)).find_map(|(seq, _, m)| {
            count += u64::from(m.expire == 0);
            bytes += if m.expire == 0 { m.bytes } else { 0 };
            let exceeds = |limit: u64, value: u64| limit > 0 && value > limit;
            let will_expire = check_ages && (m.expire > 0 || self.rule.age_ms > 0);
            (will_expire || exceeds(self.rule.count, count) || exceeds(self.rule.bytes, bytes)).then_some(seq)
        })
    }

    /// Checks the response to a read that started at `started_at`. The response must not contain a message whose
    /// deletion completed before that time. It also must not omit a requested message that was acknowledged before that
    /// time and is visible to the reader, unless the message is deleted or may have expired at `ended_at`. If
    /// `ended_at` is `None`, the clocks are unreliable, and every message with an expiry may have expired.
    pub(crate) fn check_read(
        &self,
        coverage: &mut Coverage,
        request: &ApiRequest,
        page: &MessagePage,
        started_at: u64,
        ended_at: Option<u64>,
    ) -> Result<(), String> {
        let returned: Vec<u64> = page.messages.iter().map(|record| record.seq).collect();
        let is_confirmed_deleted = |seq: &u64| self.was_deleted_before(*seq, started_at);
        for record in &page.messages {
            let is_other_message = self.acks.get(&record.seq).is_some_and(|ack| ack.id != record.message_id);
            if is_confirmed_deleted(&record.seq)
                || record.is_tombstone()
                || is_other_message
                || record.seq <= page.deleted_to
            {
                return Err(format!("read returned seq {}, which is deleted or holds the wrong message", record.seq));
            }
        }
        if page.deleted_to > self.deleted.prefix_end() {
            return Err(format!("read reports all seqs up to {} as deleted, but some are not", page.deleted_to));
        }
        let (reader, requested_seqs, limit): (_, Vec<u64>, _) = match request {
            ApiRequest::FindMessages(FindMessages { locator, seqs, .. }) => {
                (locator.actor.login_uid(), seqs.clone(), usize::MAX)
            }
            ApiRequest::MessageSync(q) => {
                let last = self.written_sizes.last_key_value().map_or(0, |(seq, _)| *seq);
                let last = if q.pull_up && q.end > 0 { last.min(q.end - 1) } else { last };
                let ascending = q.pull_up && (q.start > 0 || q.end > 0);
                let seqs = if ascending {
                    (q.start.max(1)..=last).collect()
                } else {
                    (q.end + 1..=if q.start == 0 { last } else { q.start }).rev().collect()
                };
                if ascending && q.start > 0 && (1..=q.start).all(|seq| is_confirmed_deleted(&seq)) {
                    coverage.hit("read from deleted prefix");
                    if page.deleted_to < q.start && !returned.is_empty() {
                        return Err(format!("read from seq {} does not report that this seq is deleted", q.start));
                    }
                }
                (q.actor.login_uid(), seqs, q.limit as usize)
            }
            _ => return Ok(()),
        };
        if returned.windows(2).any(|pair| (pair[0]..pair[1]).any(|seq| is_confirmed_deleted(&seq))) {
            coverage.hit("read across deleted range");
        }
        // A message whose deletion was not confirmed before the read may have used a place in the page, so count it
        // toward the limit.
        for seq in requested_seqs.into_iter().filter(|seq| !is_confirmed_deleted(seq)).take(limit) {
            let Some(m) = self.acks.get(&seq).filter(|ack| ack.at < started_at).map(|ack| &self.sent[ack.index]) else {
                continue;
            };
            let is_visible = m.audience.is_empty() || m.from == *reader || m.audience.contains(reader);
            let expires_at = m.first_sent_at + u64::from(m.expire) * SEC;
            let is_alive = m.expire == 0 || ended_at.is_some_and(|at| at + CLOCK_SKEW_MAX < expires_at);
            if is_visible && is_alive && !self.deleted.contains(seq) && !returned.contains(&seq) {
                return Err(format!("{request:?} returned {returned:?}, which is missing seq {seq}"));
            }
        }
        Ok(())
    }
}
