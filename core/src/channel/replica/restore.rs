//! Restores a replica's Raft group from the store (cluster-and-raft 4.19).
//!
//! Besides the *head row* (a stored summary of the log), a replica reads the *epoch markers* (the log index at which
//! each epoch began). If the channel is *dirty*, its log may have entries that the head row does not reflect yet, so
//! the replica also reads the tail of the log. The head row of a quiesced channel normally has a *checkpoint* with the
//! epoch markers, and the replica then reads nothing else.

use crate::channel::limits;
use crate::channel::log::{SeqRange, decode_point, decode_row};
use crate::channel::{Channel, ChannelLoad, Channels};
use crate::ctx::Ctx;
use crate::ids::{Epoch, Position};
use crate::raft::Log;
use crate::raft::config::Config;
use crate::raft::group::{GroupConfig, RaftGroup, StoredState};
use crate::raft::message::{Body, Entry};
use crate::store::rows::{CorruptRow, EpochMarkerRow, LogCheckpoint, RowFormat};
use crate::store::{Family, Query, QueryResult, keys};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// The part of a log that is read to restore the Raft group.
#[derive(Clone, Debug, Default)]
pub(super) struct LogTail {
    /// `true` once the epoch markers have been read. They are the first result of the first load.
    markers_read: bool,
    /// Each epoch with the log index of its marker.
    markers: Vec<(Epoch, u64)>,
    /// The entries above the high watermark that is stored in the head row.
    entries: Vec<Entry>,
}

impl Channels {
    /// Restores the Raft group after the last page of the log was loaded. Fails if the stored rows are inconsistent.
    pub(in crate::channel) fn restore_group(&mut self, ctx: &Ctx, index: u32) -> Result<(), CorruptRow> {
        self.slab[index as usize].restore_group(ctx, self.replicas.group_config(ctx))
    }
}

impl Channel {
    /// Uses the checkpoint in the head row in place of [`Self::load_log`].
    pub(in crate::channel) fn apply_checkpoint(&mut self, checkpoint: LogCheckpoint) {
        self.replica.tail.markers = checkpoint.markers;
        self.write.set_last_timestamp(checkpoint.last_timestamp_ms);
    }

    /// Starts reading the next page of the log tail. The first load also reads the epoch markers and the last
    /// committed message.
    ///
    /// Only a dirty channel has a tail to read. For any other channel, the head row already has the exact end of the
    /// log.
    pub(in crate::channel) fn load_log(&self, ctx: &mut Ctx, index: u32, is_first_page: bool) {
        let log = self.log_id();
        let mut queries = Vec::with_capacity(3);
        if is_first_page {
            let key = |epoch| Bytes::copy_from_slice(&keys::epoch_marker(log.slot, log.channel_no, Epoch(epoch)));
            let from = key(0);
            let to = key(u64::MAX);
            let family = Family::EpochMarkers;
            queries.push(Query::page(family, (from, to), limits::EPOCH_MARKERS_MAX, limits::EPOCH_MARKERS_BYTES_MAX));
            // The timestamp of this message is needed for `AppendState::next_timestamp`.
            queries.push(log.get(self.replica.head.stored_hw()));
        }
        if self.replica.head.is_dirty() {
            let next = self.replica.tail.entries.last().map_or(self.replica.head.stored_hw(), |e| e.index) + 1;
            queries.push(log.scan(
                SeqRange::ascending(next, u64::MAX),
                ctx.config.page_sizes.log,
                limits::APPEND_BYTES_MAX,
            ));
        }
        ctx.load(ChannelLoad::Log { index, activation: self.activation }, queries);
    }

    /// Adds the results of `load_log` to the log tail. Returns `true` if there is another page.
    pub(in crate::channel) fn apply_log_pages(&mut self, results: Vec<QueryResult>) -> Result<bool, CorruptRow> {
        let mut results = results.into_iter();
        let hw = self.replica.head.stored_hw();
        if !core::mem::replace(&mut self.replica.tail.markers_read, true) {
            // All epoch markers must fit in one page.
            let Some(Ok((rows, false))) = results.next().map(QueryResult::into_page) else { return Err(CorruptRow) };
            for (key, row) in rows {
                // The key of an epoch marker ends with its epoch, in the place where a log row's key has the seq.
                let epoch = Epoch(keys::parse_log_seq(&key).ok_or(CorruptRow)?);
                self.replica.tail.markers.push((epoch, EpochMarkerRow::decode(&row)?.at));
            }
            // An unreadable message is ignored: reads of that message will fail, but the channel can still accept
            // SENDs.
            if let Ok(Some(record)) = decode_point(hw, results.next()) {
                self.write.set_last_timestamp(record.timestamp_ms);
            }
        }
        let Some(page) = results.next() else { return Ok(false) };
        let (rows, more) = page.into_page().map_err(|_| CorruptRow)?;
        for row in rows {
            let record = decode_row(&row)?;
            if !record.is_tombstone() {
                self.write.set_last_timestamp(record.timestamp_ms);
                // The rows that hold each sender's last seq are written only together with the head row. They may
                // therefore not reflect this entry yet.
                self.replica.head.record_message(record.seq, &record, hw);
            }
            self.replica.tail.entries.push(Entry { index: record.seq, epoch: record.epoch, body: Body::Data(row.1) });
        }
        Ok(more)
    }

    /// Restores the Raft group from the head row and the log tail. Fails if the two are inconsistent.
    fn restore_group(&mut self, ctx: &Ctx, group_config: Arc<GroupConfig>) -> Result<(), CorruptRow> {
        let hw = self.replica.head.stored_hw();
        let last_seq = self.replica.tail.entries.last().map_or(hw, |e| e.index);
        let log = Log::recover(Position::default(), core::mem::take(&mut self.replica.tail.markers), last_seq);
        let contiguous =
            (hw + 1..).zip(&self.replica.tail.entries).all(|(i, e)| e.index == i && e.epoch == log.epoch_of(i));
        if !contiguous
            || last_seq < self.replica.head.row().end.index
            || log.markers().last().is_some_and(|(_, at)| *at > last_seq)
        {
            return Err(CorruptRow);
        }
        self.create_group(ctx, group_config, log, hw);
        Ok(())
    }

    /// Creates the Raft group for `log`, which is committed up to `hw`.
    pub(super) fn create_group(&mut self, ctx: &Ctx, group_config: Arc<GroupConfig>, log: Log, hw: u64) {
        let stored = StoredState {
            epoch: log.end().epoch,
            voted_for: None,
            hw,
            distributed: self.replica.head.row().distributed.min(hw),
            tail: core::mem::take(&mut self.replica.tail.entries),
            log,
            configs: alloc::vec![(0, Arc::new(Config::default()))],
            snapshot: None,
            corrupt: false,
        };
        let mut group = RaftGroup::new(group_config, stored, ctx.now.mono);
        // A follower numbers its fetch requests, and the leader ignores a fetch whose number does not increase. The
        // numbers must therefore continue above those of any earlier activation in this process. The monotonic clock in
        // microseconds is always above them, because a replica sends less than one fetch per microsecond.
        let fetch_seq = ctx.now.mono.0 / 1_000;
        group.set_fetch_seq(fetch_seq);
        self.replica.group = Some(Box::new(group));
    }
}
