//! Gives the messages of a read their current content, which an edit or a recall may have changed (semantics 6.10).
//!
//! This step follows the selection of the messages. An edit can enlarge a message, so the step also enforces the size
//! limit of the read again.

use crate::channel::log::{SeqRange, decode_update, update_scan};
use crate::channel::{Channels, limits};
use crate::ctx::Ctx;
use crate::ids::{SlotId, slot_of};
use crate::router::Router;
use crate::shard_msg::{ReadKind, ReadResponse};
use crate::store::keys;
use crate::store::retention::SeqSet;
use crate::store::rows::CorruptRow;
use crate::store::updates::UpdateRow;
use crate::store::{Family, Query, QueryResult};
use crate::tables::messages::updates::AppliedUpdate;
use alloc::vec;
use alloc::vec::Vec;

/// The progress of one read. The messages are processed in *read order*, in which the size limit drops the last ones.
#[derive(Clone, Debug)]
pub(super) struct UpdateRead {
    generation: u64,
    /// No message above this seq was edited or recalled.
    updated_to: u64,
    /// Whether the read order is the reverse of the order in the response.
    reverse: bool,
    /// The remaining size budget of the response.
    bytes_left: usize,
    /// The number of messages that have their current content.
    done: usize,
    /// Whether the loads of the read now belong to this step.
    pub has_started: bool,
}

impl UpdateRead {
    pub fn new(ctx: &Ctx, kind: &ReadKind, generation: u64, updated_to: u64) -> Self {
        let (reverse, bytes) = match *kind {
            ReadKind::Window { start, end, pull_up, bytes, .. } => (!pull_up || (start, end) == (0, 0), bytes),
            ReadKind::Newest { bytes, .. } => (true, bytes),
            ReadKind::Log { .. } => (false, ctx.config.page_sizes.hook_read_bytes),
            _ => (false, limits::SYNC_BYTES_MAX),
        };
        Self { generation, updated_to, reverse, bytes_left: bytes as usize, done: 0, has_started: false }
    }

    /// Returns the index in the response of the next message, or `None` if all messages are done.
    fn next_index(&self, response: &ReadResponse) -> Option<usize> {
        let from_end = response.records.len().checked_sub(self.done + 1)?;
        Some(if self.reverse { from_end } else { self.done })
    }

    fn next_seq(&self, response: &ReadResponse) -> Option<u64> {
        self.next_index(response).map(|index| response.records[index].seq)
    }

    /// Applies `row` to the next message. If the message then does not fit, drops it and all that follow it.
    fn advance(&mut self, response: &mut ReadResponse, row: Option<UpdateRow>) {
        let Some(index) = self.next_index(response) else { return };
        let records = &mut response.records;
        // A recall is final, and may be newer than `row`.
        if let Some(row) = row.filter(|_| !records[index].is_recalled()) {
            row.apply_to(&mut records[index]);
        }
        let size = records[index].size();
        if size <= self.bytes_left || self.done == 0 {
            self.done += 1;
            self.bytes_left = self.bytes_left.saturating_sub(size);
        } else if self.reverse {
            records.drain(..=index);
            response.full = true;
            response.scanned.0 = records[0].seq;
        } else {
            records.truncate(index);
            response.full = true;
            response.scanned.1 = records[index - 1].seq;
        }
    }

    /// Returns the queries for the next load, or an empty list if the response is complete.
    pub fn next_queries(
        &mut self,
        ctx: &Ctx,
        slot: SlotId,
        kind: &ReadKind,
        response: &mut ReadResponse,
    ) -> Vec<Query> {
        if self.updated_to == 0 {
            return Vec::new();
        }
        self.has_started = true;
        while self.next_seq(response).is_some_and(|seq| seq > self.updated_to) {
            self.advance(response, None);
        }
        let Some(index) = self.next_index(response) else { return Vec::new() };
        let remaining = if self.reverse { &response.records[..=index] } else { &response.records[index..] };
        // The messages of a `Find` read are in any order.
        if matches!(kind, ReadKind::Find { .. }) || remaining.len() == 1 {
            let keys = remaining.iter().map(|record| keys::message_update(slot, self.generation, record.seq));
            let page = keys.take(ctx.config.page_sizes.find as usize);
            return page.map(|key| Query::Get { family: Family::Meta, key }).collect();
        }
        let seqs = SeqRange { lo: remaining[0].seq, hi: remaining[remaining.len() - 1].seq, reverse: self.reverse };
        vec![update_scan((slot, self.generation), seqs, ctx.config.page_sizes.log, self.bytes_left)]
    }

    /// Handles the results of the queries from [`Self::next_queries`].
    pub fn on_loaded(&mut self, response: &mut ReadResponse, results: Vec<QueryResult>) -> Result<(), CorruptRow> {
        for result in results {
            match result {
                QueryResult::Page { rows, more } => {
                    for row in &rows {
                        self.on_scanned_row(response, decode_update(row)?);
                    }
                    while !more && self.done < response.records.len() {
                        self.advance(response, None);
                    }
                }
                point => self.advance(response, QueryResult::decode_row(Some(point))?),
            }
        }
        Ok(())
    }

    /// Completes the messages up to `seq`. The response may lack that message, because it is hidden from the viewer.
    fn on_scanned_row(&mut self, response: &mut ReadResponse, (seq, row): (u64, UpdateRow)) {
        while self.next_seq(response).is_some_and(|next| if self.reverse { next > seq } else { next < seq }) {
            self.advance(response, None);
        }
        if self.next_seq(response) == Some(seq) {
            self.advance(response, Some(row));
        }
    }
}

impl Channels {
    /// Handles an edit or a recall after the slot has applied it.
    pub fn on_message_updated(&mut self, ctx: &mut Router, update: &AppliedUpdate) {
        self.changes.record(&update.channel);
        if let Some(index) = self.by_key.get(&update.channel) {
            self.slab[*index as usize].on_deletion_or_edit(ctx, *index);
        }
        let slot = slot_of(&update.channel.id, ctx.config.slots);
        self.gc.schedule_pruning(ctx, (slot, update.generation));
        self.filters.add_deletions(slot, update.generation);
        // A read that overlaps an edit may return either version. If it restarted, frequent edits could starve it.
        if update.revision.is_recalled {
            let recall = UpdateRow { message_id: update.message_id, revision: update.revision, ..UpdateRow::default() };
            self.reads.on_recalled(&update.channel, &recall);
            let seqs = SeqSet::from_iter([update.seq]);
            self.remove_deleted_streams(ctx, &update.channel, &seqs);
        }
    }
}
