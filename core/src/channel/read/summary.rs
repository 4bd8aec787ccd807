//! Serves the reads of conversations from a *summary* of the channel, which its authority keeps in memory.
//!
//! A summary has all that an unread count needs, and outlasts the eviction of its channel. It is built from the rows
//! that reads have loaded, if the channel has not changed since such a read began (`change_filter.rs`). Any change of
//! the channel removes it, and it holds only in one epoch of the slot. A read from a summary therefore has the same
//! result as one from the store. It needs the same confirmation of the leadership.
//!
//! A channel whose messages may expire has no summary, because time changes its counts.

use super::uncounted::UncountedSeqs;
use super::{CORRUPT, ReadStage, barrier_query, refuse, respond};
use crate::channel::deleted_seqs::DeletedSeqs;
use crate::channel::{ChangeFilter, Channels, limits};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, ChannelNo, Epoch, channel, kind, slot_of};
use crate::router::Router;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::slot::Slots;
use crate::store::lists::ChannelRecord;
use crate::store::retention::{Deletions, SeqSet};
use crate::store::rows::{ChannelHead, Counter};
use crate::store::{Family, Query, QueryResult, Record, keys};
use crate::tables::messages::updates::records_prefix_senders;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// The data about one channel that reads have loaded since its last change.
#[derive(Clone, Debug)]
pub(in crate::channel) struct Summary {
    /// The epoch of the slot in which the data was loaded.
    epoch: Epoch,
    /// `None` if the record was not loaded, or does not exist.
    record: Option<Box<ChannelRecord>>,
    log: Option<LogSummary>,
}

#[derive(Clone, Debug)]
struct LogSummary {
    last_seq: u64,
    /// Above this seq, no message has an audience, and [`HiddenSeqs::uncounted`] lists every uncounted message.
    unlisted_to: u64,
    /// `None` if all messages count as unread.
    hidden: Option<Box<HiddenSeqs>>,
    /// The last own message of each user who has read this summary.
    senders: Vec<Sender>,
    /// The newest visible message of an active group, which each of its members needs for a notification.
    newest: Option<Box<Record>>,
}

#[derive(Clone, Debug, Default)]
struct HiddenSeqs {
    deleted: SeqSet,
    /// The deleted, silent and recalled seqs.
    uncounted: SeqSet,
}

/// The last message of one user.
#[derive(Clone, Copy, Debug)]
struct Sender {
    uid_hash: u64,
    /// The seq of the message. It may be too low if it is not above `known_above`.
    last_seq: u64,
    /// The read position above which the log was searched for the user's messages.
    known_above: u64,
}

/// The reason why a summary cannot serve a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Miss {
    /// Only the seq of the viewer's last message is unknown.
    Sender,
    /// The read needs the log.
    Log,
}

impl LogSummary {
    /// Returns `None` if the log has too many runs of deleted messages.
    fn new(head: &ChannelHead, last_seq: u64, deletions: Option<&Deletions>, seqs: &UncountedSeqs) -> Option<Self> {
        let deleted = deletions.map(|row| &row.seqs);
        if deleted.is_some_and(|deleted| deleted.runs().len() > limits::SUMMARY_DELETED_RUNS_MAX) {
            return None;
        }
        let deleted = deleted.cloned().unwrap_or_default();
        let uncounted = deleted.union(&seqs.listed);
        let hidden = (uncounted.last() > 0).then(|| Box::new(HiddenSeqs { deleted, uncounted }));
        let unlisted_to = head.audience_to.max(seqs.unlisted_to());
        Some(Self { last_seq, unlisted_to, hidden, senders: Vec::new(), newest: None })
    }

    /// Returns the response that `range.rs` would build for `job`, whose viewer has the hash `uid_hash`.
    fn read(&self, job: &ReadJob, uid_hash: u64) -> Result<ReadResponse, Miss> {
        let last = self.last_seq;
        let mut response = ReadResponse { last, ..ReadResponse::empty(Ok(())) };
        let (from, read_to, marked_seq) = match job.kind {
            ReadKind::Unread { count: 0 } => return Ok(response),
            ReadKind::Newest { from, .. } if from > last => return Ok(response),
            ReadKind::Newest { from, count: 1, read_to, marked_seq, .. } => (from, read_to, marked_seq),
            _ => return Err(Miss::Log),
        };
        if job.is_outsider() || job.viewer.is_backend() || read_to < self.unlisted_to {
            return Err(Miss::Log);
        }
        let nothing_hidden = HiddenSeqs::default();
        let HiddenSeqs { deleted, uncounted } = self.hidden.as_deref().unwrap_or(&nothing_hidden);
        response.deleted_to = deleted.first_outside(job.floor.min(last) + 1) - 1;
        let newest_seq = if let (true, run) = deleted.run_at(last) { run.start - 1 } else { last };
        let has_newest = newest_seq >= from && newest_seq > response.deleted_to;
        let newest = self.newest.as_deref().filter(|record| has_newest && record.seq == newest_seq);
        if (has_newest && newest_seq <= self.unlisted_to) || (newest.is_none() && !job.is_count) {
            return Err(Miss::Log);
        }
        if last > read_to {
            let is_known = |sender: &&Sender| sender.uid_hash == uid_hash && sender.known_above <= read_to;
            response.own_last = self.senders.iter().find(is_known).ok_or(Miss::Sender)?.last_seq;
        }
        let read_to = if response.own_last > marked_seq { read_to.max(response.own_last) } else { read_to }.min(last);
        let hidden_to = read_to.max(response.deleted_to.min(last));
        let runs = uncounted.runs().iter();
        let later = runs.map(|run| run.end.min(last + 1).saturating_sub(run.start.max(hidden_to + 1)));
        response.hidden = hidden_to - read_to + later.sum::<u64>();
        if has_newest {
            response.records = vec![newest.cloned().unwrap_or_else(|| Record::tombstone(newest_seq, Epoch(0)))];
            response.full = true;
            response.scanned = (newest_seq, newest_seq);
        }
        Ok(response)
    }

    fn add_sender(&mut self, sender: Sender) {
        let count = self.senders.len();
        match self.senders.iter_mut().find(|known| known.uid_hash == sender.uid_hash) {
            Some(known) if known.known_above <= sender.known_above => {}
            Some(known) => *known = sender,
            None if count >= limits::SUMMARY_SENDERS_MAX => {
                self.senders.rotate_left(1);
                self.senders[count - 1] = sender;
            }
            None => {
                // Most channels have two users.
                self.senders.reserve_exact(usize::from(count < 2));
                self.senders.push(sender);
            }
        }
    }

    fn heap_bytes(&self) -> usize {
        let runs = self.hidden.as_ref().map_or(0, |seqs| 3 + seqs.deleted.runs().len() + seqs.uncounted.runs().len());
        runs * size_of::<[u64; 2]>()
            + self.senders.capacity() * size_of::<Sender>()
            + self.newest.as_ref().map_or(0, |record| size_of::<Record>() + record.size())
    }
}

/// Copies a record without extras, so that it does not keep a larger buffer in memory.
fn detached(record: &Record) -> Record {
    Record {
        from_uid: record.from_uid.detached(),
        client_msg_no: record.client_msg_no.detached(),
        topic: record.topic.detached(),
        stream_no: record.stream_no.detached(),
        payload: Bytes::copy_from_slice(&record.payload),
        ..record.clone()
    }
}

impl Summary {
    fn heap_bytes(&self) -> usize {
        let roles = self.record.as_ref().is_some_and(|record| record.roles.is_some());
        usize::from(self.record.is_some()) * size_of::<ChannelRecord>()
            + usize::from(roles) * limits::SUMMARY_ROLES_BYTES
            + self.log.as_ref().map_or(0, LogSummary::heap_bytes)
    }
}

impl Channels {
    fn summary(&mut self, ctx: &Ctx, slots: &Slots, key: &ChannelKey) -> Option<&Summary> {
        let summary = self.changes.summaries.get(key)?;
        (slots.leader_epoch(slot_of(&key.id, ctx.config.slots)) == Some(summary.epoch)).then_some(summary)
    }

    /// Adds data that `job` has loaded to the summary of its channel, unless the data may be outdated.
    fn update_summary(&mut self, ctx: &Ctx, slots: &Slots, job: &ReadJob, update: impl FnOnce(&mut Summary)) {
        let channel = &job.channel;
        let (Some(mark), Some(epoch)) = (job.mark, slots.leader_epoch(slot_of(&channel.id, ctx.config.slots))) else {
            return;
        };
        // The record of a command channel is that of its base channel, so its changes are recorded under that key.
        if channel.id.ends_with(channel::CMD_SUFFIX)
            || !self.changes.is_unchanged(epoch, ChangeFilter::bucket_of(channel), mark)
        {
            return;
        }
        let cached = self.changes.summaries.remove(channel).filter(|(_, summary)| summary.epoch == epoch);
        let (key, mut summary) = cached.unwrap_or_else(|| {
            (ChannelKey { id: channel.id.detached(), kind: channel.kind }, Summary { epoch, record: None, log: None })
        });
        update(&mut summary);
        let heap_bytes = key.id.len() + summary.heap_bytes();
        self.changes.summaries.insert(key, summary, heap_bytes, ctx.config.channel_bytes_max / limits::SUMMARY_DIVISOR);
    }

    /// Returns the channel's record if its summary has it.
    pub(super) fn summarized_record(&mut self, ctx: &Ctx, slots: &Slots, key: &ChannelKey) -> Option<ChannelRecord> {
        self.summary(ctx, slots, key)?.record.as_deref().cloned()
    }

    pub(super) fn summarize_record(&mut self, ctx: &Ctx, slots: &Slots, job: &ReadJob, record: &ChannelRecord) {
        self.update_summary(ctx, slots, job, |summary| {
            summary.record.get_or_insert_with(|| Box::new(record.clone()));
        });
    }

    /// Summarizes a log that is committed up to `last_seq`.
    pub(super) fn summarize_log(
        &mut self,
        (ctx, slots): (&Ctx, &Slots),
        job: &ReadJob,
        (head, last_seq): (&ChannelHead, u64),
        deletions: Option<&Deletions>,
        uncounted: &UncountedSeqs,
    ) {
        self.update_summary(ctx, slots, job, |summary| {
            if summary.log.as_ref().is_none_or(|log| log.last_seq != last_seq) {
                summary.log = LogSummary::new(head, last_seq, deletions, uncounted).filter(|_| last_seq > 0);
            }
        });
    }

    /// Adds the viewer's last message and the newest message in the `response` of a read from the log.
    pub(super) fn summarize_response(&mut self, ctx: &Ctx, slots: &Slots, job: &ReadJob, response: &ReadResponse) {
        let (ReadKind::Newest { read_to, .. }, Some(newest)) = (&job.kind, response.records.last()) else { return };
        if job.is_outsider() || job.viewer.is_backend() {
            return;
        }
        let uid_hash = self.changes.summaries.hash_of(job.viewer.login_uid());
        let is_shared = !kind::is_two_party(job.channel.kind)
            && newest.size() <= limits::SUMMARY_MESSAGE_BYTES_MAX
            && newest.extras.is_none()
            && !newest.setting.stream()
            && self.by_key.contains_key(&job.channel);
        self.update_summary(ctx, slots, job, |summary| {
            let Some(log) = summary.log.as_mut().filter(|log| log.last_seq == response.last) else { return };
            log.add_sender(Sender { uid_hash, last_seq: response.own_last, known_above: *read_to });
            if is_shared && log.newest.is_none() {
                log.newest = Some(Box::new(detached(newest)));
            }
        });
    }

    /// Responds to an authorized read if the summary is sufficient. The leadership must be confirmed.
    pub(super) fn respond_from_summary(&mut self, ctx: &mut Router, slots: &Slots, job: &ReadJob) -> Result<(), Miss> {
        // Only the reads of conversations have a mark.
        if job.mark.is_none() {
            return Err(Miss::Log);
        }
        let uid_hash = self.changes.summaries.hash_of(job.viewer.login_uid());
        let log = self.summary(ctx, slots, &job.channel).and_then(|summary| summary.log.as_ref());
        let response = log.ok_or(Miss::Log)?.read(job, uid_hash)?;
        ctx.counters.channel.reads_from_summaries += 1;
        respond(ctx, job, response);
        Ok(())
    }

    /// Loads the seq of the viewer's last message for the summary.
    pub(super) fn load_sender(&mut self, ctx: &mut Ctx, job: Box<ReadJob>, head: &ChannelHead, deleted: &DeletedSeqs) {
        let in_memory = self.unstored_own_seq(&job);
        let slot = slot_of(&job.channel.id, ctx.config.slots);
        let uid = job.viewer.login_uid();
        // The sender row lacks the messages that were pruned before this replica got them.
        let has_deleted_row = deleted.has_sender_rows(records_prefix_senders(&job.channel));
        let second = if has_deleted_row {
            Query::Get { family: Family::Meta, key: keys::deleted_sender(slot, head.generation, uid) }
        } else {
            barrier_query(slot, &job)
        };
        let queries = vec![Query::Get { family: Family::Index, key: keys::sender(slot, head.channel_no, uid) }, second];
        let stage = ReadStage::Sender(SenderLoad { channel_no: head.channel_no, in_memory, has_deleted_row });
        self.reads.load(ctx, job, stage, queries);
    }

    /// Responds from the summary, or starts the read again if the channel has changed during the load.
    pub(super) fn on_sender_loaded(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        mut job: Box<ReadJob>,
        load: SenderLoad,
        results: Vec<QueryResult>,
    ) {
        let mut last_seq = load.in_memory;
        for result in results.into_iter().take(1 + usize::from(load.has_deleted_row)) {
            let Ok(row) = QueryResult::decode_row::<Counter>(Some(result)) else { return refuse(ctx, &job, CORRUPT) };
            last_seq = last_seq.max(row.unwrap_or_default().value);
        }
        let uid_hash = self.changes.summaries.hash_of(job.viewer.login_uid());
        if !self.is_log_replaced(&job.channel, load.channel_no) {
            self.update_summary(ctx, slots, &job, |summary| {
                // The viewer's newest message may be uncommitted.
                let log = summary.log.as_mut().filter(|log| last_seq <= log.last_seq);
                log.into_iter().for_each(|log| log.add_sender(Sender { uid_hash, last_seq, known_above: 0 }));
            });
        }
        if self.respond_from_summary(ctx, slots, &job).is_err() {
            // Without a mark the read uses the log, so that frequent changes cannot starve it.
            job.mark = None;
            self.read_confirmed(ctx, slots, job);
        }
    }
}

/// The load of [`Channels::load_sender`].
#[derive(Clone, Copy, Debug)]
pub(super) struct SenderLoad {
    channel_no: ChannelNo,
    /// The seq that the sender row may lack.
    in_memory: u64,
    /// Whether the second row is the viewer's highest deleted seq. Otherwise it is a barrier.
    has_deleted_row: bool,
}
