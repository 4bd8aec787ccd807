//! Serves [`ReadKind::Message`](crate::shard_msg::ReadKind::Message): finds the one message that an event or an event
//! sync refers to (semantics 7.2.2).
//!
//! A `client_msg_no` is unique only per sender. The first load reads the dedup index, which lists all messages with
//! that `client_msg_no`, and selects one of them. The second load reads the selected message.

use super::Channels;
use super::read::{empty_response, respond};
use super::read_range::log_key;
use super::stream::StreamMessage;
use crate::ctx::Ctx;
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelNo, SlotId};
use crate::limits;
use crate::shard_msg::{MessageQuery, ReadJob, ReadResponse, Reader};
use crate::slot::Slots;
use crate::store::record::Extras;
use crate::store::retention::SeqSet;
use crate::store::rows::{ChannelHead, CorruptRow, DedupRow, MessageLocation, RowFormat};
use crate::store::{Family, Query, QueryResult, Record, keys};
use crate::tables::events::EventTarget;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

const AMBIGUOUS: Refusal =
    Refusal::invalid("several messages in this channel have this client_msg_no: specify from_uid or message_id");
const CORRUPT: Refusal = Refusal::Store(StoreFault::Corrupt);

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
    slot: SlotId,
    pub channel_no: ChannelNo,
    generation: u64,
    /// The last committed seq.
    last_seq: u64,
    deleted: SeqSet,
    /// The seq of the selected message, and the value for [`EventTarget::is_oldest`]. `None` during the first load.
    selected: Option<(u64, bool)>,
}

/// The result of one load of a [`FindMessage`] read.
enum Progress {
    /// The next load.
    Load(Query),
    /// The message, and the value for [`EventTarget::is_oldest`].
    Found(Box<Record>, bool),
    /// The log has no such message.
    Missing,
}

impl FindMessage {
    pub fn new(query: &MessageQuery, slot: SlotId, head: &ChannelHead, last_seq: u64, deleted: SeqSet) -> Self {
        let (query, channel_no, generation) = (query.clone(), head.channel_no, head.generation);
        Self { query, slot, channel_no, generation, last_seq, deleted, selected: None }
    }

    /// Returns the queries of the first load. The load includes a range query, so it sees all earlier writes.
    pub fn index_queries(&self) -> Vec<Query> {
        let (MessageQuery { client_msg_no, from_uid, message_id, .. }, family) = (&self.query, Family::Index);
        let (from, to) = keys::dedup_range(self.slot, self.channel_no, client_msg_no);
        let (rows_max, bytes_max) = (limits::DELETE_PAGE as u32, limits::SCAN_PAGE_BYTES);
        vec![
            Query::Get { family, key: Bytes::copy_from_slice(&keys::message_id(self.slot, *message_id)) },
            Query::Get { family, key: keys::dedup(self.slot, self.channel_no, from_uid, client_msg_no) },
            Query::Range { family, from, to, rows_max, bytes_max, reverse: false },
        ]
    }

    fn decode_candidates(&self, results: Vec<QueryResult>) -> Result<Candidates, CorruptRow> {
        let (mut results, is_committed) = (results.into_iter(), |seq: &u64| *seq <= self.last_seq);
        let location = QueryResult::decode_row::<MessageLocation>(results.next())?;
        let by_id = location.filter(|location| location.channel_no == self.channel_no).map(|location| location.seq);
        let by_sender = QueryResult::decode_row::<DedupRow>(results.next())?.map(|row| row.seq);
        let (rows, _) = results.next().and_then(|page| page.into_page().ok()).ok_or(CorruptRow)?;
        let all = rows.iter().map(|(_, row)| DedupRow::decode(row).map(|row| row.seq));
        let mut all = all.collect::<Result<Vec<u64>, CorruptRow>>()?;
        all.retain(is_committed);
        Ok(Candidates { by_id: by_id.filter(is_committed), by_sender: by_sender.filter(is_committed), all })
    }

    fn on_loaded(&mut self, ctx: &Ctx, results: Vec<QueryResult>) -> Result<Progress, Refusal> {
        let Some((seq, is_oldest)) = self.selected else {
            let candidates = self.decode_candidates(results).map_err(|_| CORRUPT)?;
            let Some(seq) = candidates.select(&self.query, &self.deleted)? else { return Ok(Progress::Missing) };
            if self.deleted.contains(seq) {
                return Err(Refusal::MessageGone);
            }
            let is_oldest = candidates.all.iter().all(|other| *other >= seq || self.deleted.contains(*other));
            self.selected = Some((seq, is_oldest));
            return Ok(Progress::Load(Query::Get {
                family: Family::Log,
                key: log_key(self.slot, self.channel_no, seq),
            }));
        };
        let row = QueryResult::rows(Some(results)).map_err(Refusal::Store)?.pop().flatten();
        let record = row.map(|row| Record::decode(seq, &row)).transpose().map_err(|_| CORRUPT)?;
        match record.filter(|record| record.client_msg_no == self.query.client_msg_no) {
            Some(record) if ctx.age_clock().has_expired(&record) => Err(Refusal::MessageGone),
            Some(record) => Ok(Progress::Found(Box::new(record), is_oldest)),
            None => Ok(Progress::Missing),
        }
    }

    /// Copies the fields that a stream needs, so that the stream does not keep the message's payload in memory.
    fn stream_message(&self, job: &ReadJob, record: &Record, is_oldest: bool) -> StreamMessage {
        let Record { seq, message_id, timestamp_ms, drift_ms, expire, .. } = *record;
        let (from_uid, client_msg_no) = (record.from_uid.detached(), record.client_msg_no.detached());
        let audience = record.audience().iter().map(Text::detached).collect();
        let extras = Extras { audience, ..Extras::default() }.into_non_empty();
        StreamMessage {
            channel: job.channel.clone(),
            target: EventTarget { generation: self.generation, seq, message_id, from_uid: from_uid.clone(), is_oldest },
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
    /// Advances a [`FindMessage`] read. Returns the job and its next query if the read needs another load.
    pub(super) fn on_find_message_loaded(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        job: Box<ReadJob>,
        find: &mut FindMessage,
        results: Vec<QueryResult>,
    ) -> Option<(Box<ReadJob>, Query)> {
        match (find.on_loaded(ctx, results), job.reply_to.id.clone()) {
            (Ok(Progress::Load(query)), _) => return Some((job, query)),
            (Ok(Progress::Found(record, is_oldest)), Reader::Event { lookup_id }) => {
                self.on_message_found(ctx, slots, lookup_id, find.stream_message(&job, &record, is_oldest));
            }
            (Ok(Progress::Found(record, _)), _) if job.is_visible(&record) => {
                let response = ReadResponse { last: find.last_seq, records: vec![*record], ..empty_response(Ok(())) };
                if job.events {
                    self.read_events(ctx, slots, job, response);
                } else {
                    respond(ctx, &job, response);
                }
            }
            (result, _) => respond(ctx, &job, empty_response(result.map(drop))),
        }
        None
    }
}
