//! Serves [`ReadKind::Find`]: reads individual messages by seq, message id or `client_msg_no`.
//!
//! The first load reads the index rows that locate the messages. Each further load reads a batch of messages. Batches
//! are small because the sizes of the messages are not known in advance.

use crate::channel::limits;
use crate::channel::log::{LogId, LogReader, Visibility, decode_point};
use crate::ctx::Ctx;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::store::rows::{CorruptRow, DedupRow, MessageLocation, RowFormat};
use crate::store::{Family, Query, QueryResult, keys};
use alloc::vec::Vec;
use bytes::Bytes;

/// The state of a `Find` read.
#[derive(Clone, Debug, Default)]
pub(super) struct FindRead {
    /// The seqs that remain to be loaded, in request order. `None` until the index rows are loaded.
    seqs: Option<Vec<u64>>,
    /// The total size of the visible messages loaded so far.
    bytes: usize,
}

impl FindRead {
    /// Returns the queries for the next load, or an empty list if the response is complete.
    pub fn next_queries(&self, ctx: &Ctx, job: &ReadJob, log: &LogReader) -> Vec<Query> {
        let Some(seqs) = &self.seqs else { return index_queries(job, log) };
        seqs.iter().take(ctx.config.page_sizes.find as usize).map(|seq| log.id.get(*seq)).collect()
    }

    /// Handles the results of the queries from [`Self::next_queries`].
    pub fn on_loaded(
        &mut self,
        ctx: &Ctx,
        job: &ReadJob,
        log: &LogReader,
        response: &mut ReadResponse,
        results: Vec<QueryResult>,
    ) -> Result<(), CorruptRow> {
        let Some(seqs) = &mut self.seqs else {
            self.seqs = Some(decode_seqs(job, log, results)?);
            return Ok(());
        };
        let rest = seqs.split_off(results.len().min(seqs.len()));
        for (seq, result) in core::mem::take(seqs).into_iter().zip(results) {
            let Some(record) = decode_point(seq, Some(result))? else { continue };
            if log.visibility(ctx, job, &record) != Visibility::Visible || !job.kind.selects_sender(&record.from_uid) {
                continue;
            }
            self.bytes += record.size();
            if self.bytes > limits::SYNC_BYTES_MAX as usize && !response.records.is_empty() {
                response.full = true;
                return Ok(());
            }
            response.records.push(record);
        }
        *seqs = rest;
        Ok(())
    }
}

/// Returns one index lookup per message id, one per `client_msg_no`, and a final [barrier](super::barrier_query).
fn index_queries(job: &ReadJob, log: &LogReader) -> Vec<Query> {
    let ReadKind::Find { ids, client_msg_nos, from_uid, .. } = &job.kind else { return Vec::new() };
    let LogId { slot, channel_no } = log.id;
    let family = Family::Index;
    // If the channel has deleted messages, load more index rows per `client_msg_no`. Otherwise the rows of deleted
    // messages could use up the limit.
    let rows_max = if log.deleted.last() > 0 { limits::DELETE_PAGE as u32 } else { limits::SAME_CLIENT_MSG_NO_MAX };
    let by_id = ids.iter().map(|id| Query::Get { family, key: Bytes::copy_from_slice(&keys::message_id(slot, *id)) });
    let by_client_msg_no = client_msg_nos.iter().map(|client_msg_no| {
        let (from, to) = if from_uid.is_empty() {
            keys::dedup_range(slot, channel_no, client_msg_no)
        } else {
            let key = keys::dedup(slot, channel_no, from_uid, client_msg_no);
            (key.clone(), keys::after(&key))
        };
        Query::page(family, (from, to), rows_max, limits::SYNC_BYTES_MAX)
    });
    by_id.chain(by_client_msg_no).chain([super::barrier_query(slot, job)]).collect()
}

/// Returns the seqs to read: those that the request names, then those that the results of [`index_queries`] point to.
fn decode_seqs(job: &ReadJob, log: &LogReader, results: Vec<QueryResult>) -> Result<Vec<u64>, CorruptRow> {
    let ReadKind::Find { seqs, ids, client_msg_nos, .. } = &job.kind else { return Ok(Vec::new()) };
    let mut seqs = seqs.clone();
    let mut results = results.into_iter();
    for _ in ids {
        // Message ids are global, so the message may belong to another channel.
        let location = QueryResult::decode_row::<MessageLocation>(results.next())?;
        seqs.extend(location.filter(|at| at.channel_no == log.id.channel_no).map(|at| at.seq));
    }
    for result in results.take(client_msg_nos.len()) {
        let len_max = seqs.len() + limits::SAME_CLIENT_MSG_NO_MAX as usize;
        for (_, row) in result.into_page().map_err(|_| CorruptRow)?.0 {
            seqs.extend(Some(DedupRow::decode(&row)?.seq).filter(|seq| !log.deleted.contains(*seq)));
        }
        seqs.truncate(len_max);
    }
    seqs.retain(|seq| log.contains(*seq));
    Ok(seqs)
}
