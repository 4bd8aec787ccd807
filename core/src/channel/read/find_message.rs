//! Serves [`ReadKind::Message`](crate::shard_msg::ReadKind::Message): finds the one message that an event or an event
//! sync refers to (semantics 7.2.2).
//!
//! A `client_msg_no` is unique only per sender. The first load reads the dedup index, which lists all messages with
//! that `client_msg_no`, and selects among them. Further loads read the selected messages.

use super::{CORRUPT, respond};
use crate::channel::Channels;
use crate::channel::deleted_seqs::DeletedSeqs;
use crate::channel::limits;
use crate::channel::log::{LogId, LogReader, Visibility, decode_point};
use crate::channel::stream::StreamMessage;
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::router::Router;
use crate::shard_msg::{MessageQuery, ReadJob, ReadResponse, Reader};
use crate::slot::Slots;
use crate::store::record::Extras;
use crate::store::rows::{CorruptRow, DedupRow, MessageLocation, RowFormat};
use crate::store::{Family, Query, QueryResult, Record, keys};
use crate::tables::messages::events::EventTarget;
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
        let mut results = results.into_iter();
        let is_committed = |seq: &u64| *seq <= log.last_seq;
        let location = QueryResult::decode_row::<MessageLocation>(results.next())?;
        let by_id = location.filter(|location| location.channel_no == log.id.channel_no).map(|location| location.seq);
        let by_sender = QueryResult::decode_row::<DedupRow>(results.next())?.map(|row| row.seq);
        let (rows, _) = results.next().and_then(|page| page.into_page().ok()).ok_or(CorruptRow)?;
        let all = rows.iter().map(|(_, row)| DedupRow::decode(row).map(|row| row.seq));
        let mut all = all.collect::<Result<Vec<u64>, CorruptRow>>()?;
        all.retain(is_committed);
        Ok(Self { by_id: by_id.filter(is_committed), by_sender: by_sender.filter(is_committed), all })
    }

    /// Returns the seqs of the messages that `query` may identify. There are several if only expiry can decide.
    fn select(mut self, query: &MessageQuery, deleted: &DeletedSeqs) -> Result<Vec<u64>, Refusal> {
        if query.is_exact && !query.from_uid.is_empty() {
            return Ok(Vec::from_iter(self.by_sender));
        }
        if query.message_id != 0 {
            return Ok(Vec::from_iter(self.by_id));
        }
        // An event may be meant for a message that was just deleted or has expired, and must not go to another one.
        self.all.retain(|seq| query.is_exact || !deleted.contains(*seq));
        match self.by_sender {
            Some(seq) if self.all.len() > 1 => Ok(vec![seq]),
            None if self.all.len() > 1 && query.is_exact => Err(AMBIGUOUS),
            _ => Ok(self.all),
        }
    }
}

/// The state of a read that finds one message.
#[derive(Clone, Debug)]
pub(super) struct FindMessage {
    query: MessageQuery,
    generation: u64,
    /// The selected seqs whose log rows are not loaded yet. `None` until the indexes are loaded.
    unread: Option<Vec<u64>>,
    /// Whether a loaded message has not expired.
    has_unexpired: bool,
    /// Whether a loaded message has expired.
    has_expired: bool,
}

impl FindMessage {
    pub fn new(query: &MessageQuery, generation: u64) -> Self {
        Self { query: query.clone(), generation, unread: None, has_unexpired: false, has_expired: false }
    }

    /// Returns the queries for the next load, or an empty list if the response is complete.
    pub fn next_queries(&self, log: &LogReader) -> Vec<Query> {
        let Some(unread) = &self.unread else { return self.index_queries(log.id) };
        unread.iter().rev().take(limits::FIND_CANDIDATES_PAGE).map(|seq| log.id.get(*seq)).collect()
    }

    /// Returns the queries of the first load. The load includes a range query, so it sees all earlier writes.
    fn index_queries(&self, LogId { slot, channel_no }: LogId) -> Vec<Query> {
        let MessageQuery { client_msg_no, from_uid, message_id, .. } = &self.query;
        let family = Family::Index;
        let (from, to) = keys::dedup_range(slot, channel_no, client_msg_no);
        let rows_max = limits::DELETE_PAGE as u32;
        let bytes_max = limits::SCAN_PAGE_BYTES;
        vec![
            Query::Get { family, key: Bytes::copy_from_slice(&keys::message_id(slot, *message_id)) },
            Query::Get { family, key: keys::dedup(slot, channel_no, from_uid, client_msg_no) },
            Query::page(family, (from, to), rows_max, bytes_max),
        ]
    }

    /// Handles the results of the queries from [`Self::next_queries`].
    pub fn on_loaded(
        &mut self,
        ctx: &Ctx,
        job: &ReadJob,
        log: &LogReader,
        response: &mut ReadResponse,
        results: Vec<QueryResult>,
    ) -> Result<(), Refusal> {
        let Some(unread) = &mut self.unread else {
            let seqs = Candidates::decode(log, results).map_err(|_| CORRUPT)?.select(&self.query, &log.deleted)?;
            let is_deleted = self.unread.insert(seqs).iter().any(|seq| log.deleted.contains(*seq));
            return if is_deleted { Err(Refusal::MessageGone) } else { Ok(()) };
        };
        for result in results {
            let record = decode_point(unread.pop().ok_or(CORRUPT)?, Some(result)).map_err(|_| CORRUPT)?;
            let Some(record) = record.filter(|record| record.client_msg_no == self.query.client_msg_no) else {
                continue;
            };
            if ctx.age_clock().has_expired(&record) {
                self.has_expired = true;
            } else if core::mem::replace(&mut self.has_unexpired, true) {
                // None of the messages is from `from_uid`, whose message may have been pruned.
                return Err(if self.query.from_uid.is_empty() { AMBIGUOUS } else { Refusal::MessageGone });
            } else if log.visibility(ctx, job, &record) == Visibility::Visible {
                response.records.push(record);
            }
        }
        // Like a deleted message, an expired one is reported as gone to every viewer.
        if unread.is_empty() && self.has_expired && !self.has_unexpired { Err(Refusal::MessageGone) } else { Ok(()) }
    }

    /// Copies the fields that a stream needs, so that the stream does not keep the message's payload in memory.
    fn stream_message(&self, job: &ReadJob, record: &Record) -> StreamMessage {
        let Record { seq, message_id, timestamp_ms, drift_ms, expire, .. } = *record;
        let from_uid = record.from_uid.detached();
        let client_msg_no = record.client_msg_no.detached();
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
