//! Serves [`ReadKind::Message`](crate::shard_msg::ReadKind::Message): finds the one message that an event or an event
//! sync refers to (semantics 7.2.2).
//!
//! A `client_msg_no` is unique only per sender. The first load reads the dedup index, which lists all messages with
//! that `client_msg_no`, and selects one of them. The second load reads the selected message.

use super::{CORRUPT, respond};
use crate::channel::Channels;
use crate::channel::limits;
use crate::channel::log::{LogId, LogReader, Visibility, decode_point};
use crate::channel::stream::StreamMessage;
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::router::Router;
use crate::shard_msg::{MessageQuery, ReadJob, ReadResponse, Reader};
use crate::slot::Slots;
use crate::store::record::Extras;
use crate::store::retention::SeqSet;
use crate::store::rows::{CorruptRow, DedupRow, MessageLocation, RowFormat};
use crate::store::{Family, Query, QueryResult, Record, keys};
use crate::tables::events::EventTarget;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

const AMBIGUOUS: Refusal =
    Refusal::invalid("several messages in this channel have this client_msg_no: specify from_uid or message_id");

/// The seqs that the indexes hold for a query, including those of deleted messages.
#[derive(Clone, Debug, Default)]
struct Candidates {
    /// The message that has the query's `message_id`.
    by_id: Option<u64>,
    /// The message that has the query's `from_uid` and `client_msg_no`.
    by_sender: Option<u64>,
    /// The messages that have the query's `client_msg_no`.
    all: Vec<u64>,
}

impl Candidates {
    /// Decodes the results of [`FindMessage::index_queries`]. Omits the seqs that are not committed.
    fn decode(log: &LogReader, results: Vec<QueryResult>) -> Result<Self, CorruptRow> {
        let (mut results, is_committed) = (results.into_iter(), |seq: &u64| *seq <= log.last_seq);
        let location = QueryResult::decode_row::<MessageLocation>(results.next())?;
        let by_id = location.filter(|location| location.channel_no == log.id.channel_no).map(|location| location.seq);
        let by_sender = QueryResult::decode_row::<DedupRow>(results.next())?.map(|row| row.seq);
        let (rows, _) = results.next().and_then(|page| page.into_page().ok()).ok_or(CorruptRow)?;
        let all = rows.iter().map(|(_, row)| DedupRow::decode(row).map(|row| row.seq));
        let mut all = all.collect::<Result<Vec<u64>, CorruptRow>>()?;
        all.retain(is_committed);
        Ok(Self { by_id: by_id.filter(is_committed), by_sender: by_sender.filter(is_committed), all })
    }

    /// Returns the seq of the message that `query` identifies, or `None` if there is no such message.
    fn select(&self, query: &MessageQuery, deleted: &SeqSet) -> Result<Option<u64>, Refusal> {
        if query.is_exact && !query.from_uid.is_empty() {
            return Ok(self.by_sender);
        }
        if query.message_id != 0 {
            return Ok(self.by_id);
        }
        // An event may be meant for a message that was just deleted, and must not go to another message instead.
        let counts = |seq: &u64| query.is_exact || !deleted.contains(*seq);
        let mut remaining = self.all.iter().copied().filter(counts);
        match (remaining.next(), remaining.next()) {
            (only, None) => Ok(only),
            _ => self.by_sender.map(Some).ok_or(AMBIGUOUS),
        }
    }
}

/// The state of a read that finds one message.
#[derive(Clone, Debug)]
pub(super) struct FindMessage {
    query: MessageQuery,
    generation: u64,
    step: FindStep,
}

/// The next load of a [`FindMessage`] read.
#[derive(Clone, Copy, Debug)]
enum FindStep {
    Index,
    /// The log row of the selected seq.
    Row(u64),
    Done,
}

impl FindMessage {
    pub fn new(query: &MessageQuery, generation: u64) -> Self {
        Self { query: query.clone(), generation, step: FindStep::Index }
    }

    /// Returns the queries for the next load, or an empty list if the response is complete.
    pub fn next_queries(&self, log: &LogReader) -> Vec<Query> {
        match self.step {
            FindStep::Index => self.index_queries(log.id),
            FindStep::Row(seq) => vec![log.id.get(seq)],
            FindStep::Done => Vec::new(),
        }
    }

    /// Returns the queries of the first load. The load includes a range query, so it sees all earlier writes.
    fn index_queries(&self, LogId { slot, channel_no }: LogId) -> Vec<Query> {
        let (MessageQuery { client_msg_no, from_uid, message_id, .. }, family) = (&self.query, Family::Index);
        let (from, to) = keys::dedup_range(slot, channel_no, client_msg_no);
        let (rows_max, bytes_max) = (limits::DELETE_PAGE as u32, limits::SCAN_PAGE_BYTES);
        vec![
            Query::Get { family, key: Bytes::copy_from_slice(&keys::message_id(slot, *message_id)) },
            Query::Get { family, key: keys::dedup(slot, channel_no, from_uid, client_msg_no) },
            Query::Range { family, from, to, rows_max, bytes_max, reverse: false },
        ]
    }

    /// Handles the results of the queries from [`Self::next_queries`].
    pub fn on_loaded(
        &mut self,
        ctx: &Ctx,
        job: &ReadJob,
        log: &LogReader,
        response: &mut ReadResponse,
        mut results: Vec<QueryResult>,
    ) -> Result<(), Refusal> {
        let FindStep::Row(seq) = core::mem::replace(&mut self.step, FindStep::Done) else {
            let candidates = Candidates::decode(log, results).map_err(|_| CORRUPT)?;
            let Some(seq) = candidates.select(&self.query, &log.deleted)? else { return Ok(()) };
            self.step = FindStep::Row(seq);
            return if log.deleted.contains(seq) { Err(Refusal::MessageGone) } else { Ok(()) };
        };
        let record = decode_point(seq, results.pop()).map_err(|_| CORRUPT)?;
        let Some(record) = record.filter(|record| record.client_msg_no == self.query.client_msg_no) else {
            return Ok(());
        };
        // Like a deleted message, an expired one is reported as gone to every viewer.
        if ctx.age_clock().has_expired(&record) {
            return Err(Refusal::MessageGone);
        }
        if log.visibility(ctx, job, &record) == Visibility::Visible {
            response.records.push(record);
        }
        Ok(())
    }

    /// Copies the fields that a stream needs, so that the stream does not keep the message's payload in memory.
    fn stream_message(&self, job: &ReadJob, record: &Record) -> StreamMessage {
        let Record { seq, message_id, timestamp_ms, drift_ms, expire, .. } = *record;
        let (from_uid, client_msg_no) = (record.from_uid.detached(), record.client_msg_no.detached());
        let audience = record.audience().iter().map(Text::detached).collect();
        let extras = Extras { audience, ..Extras::default() }.into_non_empty();
        StreamMessage {
            channel: job.channel.clone(),
            target: EventTarget { generation: self.generation, seq, message_id, from_uid: from_uid.clone() },
            record: Record {
                seq,
                message_id,
                timestamp_ms,
                drift_ms,
                expire,
                from_uid,
                client_msg_no,
                extras,
                ..Record::default()
            },
        }
    }
}

impl Channels {
    /// Passes the message that was found to the stream events that wait for it, or else responds to `job`.
    pub(super) fn finish_message_read(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        job: Box<ReadJob>,
        find: &FindMessage,
        response: ReadResponse,
    ) {
        match (response.records.first(), &job.reply_to.id) {
            (None, _) => respond(ctx, &job, ReadResponse::empty(Ok(()))),
            (Some(record), Reader::Event { lookup_id }) => {
                self.on_message_found(ctx, slots, *lookup_id, find.stream_message(&job, record));
            }
            (Some(_), _) => self.respond_with_events(ctx, slots, job, response),
        }
    }
}
