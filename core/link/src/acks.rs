//! Acknowledges the records of blocks in *runs* of consecutive record numbers (cluster-and-raft 4.20, L1 to L4).
//!
//! Both ends of a link remember the unacknowledged records. The fetch that reports a record as durable is predictable,
//! so the follower sends only the record's number, and the leader rebuilds the fetch. A run also retires all earlier
//! records. Those are the *exceptions*: their fetches, if there are any, travel as items of their own.

use super::block::{BlockRecord, FrameSpace, HEADER_BYTES_MAX, put_varints, take_varints};
use super::from_wire::Endpoints;
use super::{FrameError, Group, Item, LinkCounters, limits};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::BytesMut;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, Epoch, Position};
use wukong_proto::{Text, peer as p};
use wukong_raft::message::{Fetch, Message};
use wukong_raft::steady::Ack;

/// The fields of a record that determine its acknowledgment, except for the channel id.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordSummary {
    /// The channel type.
    pub kind: u8,
    pub generation: u64,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The end of the follower's log after the record.
    pub end: Position,
    /// The follower's commit index after the record.
    pub hw: u64,
    /// The number of the last fetch that the leader had received.
    pub fetch_seq: u64,
}

impl RecordSummary {
    /// Returns the fetch that reports exactly this record as durable.
    fn fetch(&self, seq: u64, config_version: u64) -> Fetch {
        Fetch { seq, pos: self.end, durable: self.end, hw: self.hw, config_version, ..Fetch::default() }
    }
}

/// A channel's fetch with its addressing.
struct ChannelFetch<'a> {
    channel: &'a ChannelKey,
    generation: u64,
    epoch: Epoch,
    fetch: Fetch,
}

impl<'a> ChannelFetch<'a> {
    fn of(item: &'a Item) -> Option<Self> {
        if let Item::Ack { channel, generation, ack } = item {
            return Some(Self { channel, generation: *generation, epoch: ack.header.epoch, fetch: ack.fetch() });
        }
        let Item::Group { group: Group::Channel { channel, generation }, envelope } = item else { return None };
        let Message::Fetch(fetch) = &envelope.message else { return None };
        Some(Self { channel, generation: *generation, epoch: envelope.epoch, fetch: fetch.clone() })
    }

    /// Returns whether the leader can rebuild this fetch from `record` (L1).
    fn acknowledges(&self, record: &ReceivedRecord) -> bool {
        let summary = &record.summary;
        let is_same_log = (self.channel.kind, self.generation) == (summary.kind, summary.generation);
        let is_same_epoch = self.epoch == summary.epoch;
        let is_predicted = self.fetch == summary.fetch(self.fetch.seq, self.fetch.config_version);
        is_same_log && is_same_epoch && is_predicted && self.channel.id == record.id
    }

    /// Returns the checksum of a run that ends with this fetch. `checksum` covers the earlier fetches.
    fn extend_checksum(&self, checksum: u64) -> u64 {
        let Fetch { seq, pos, durable, hw, heartbeat_seq, respond_now, corrupt, config_version } = self.fetch;
        let flags = u64::from(self.channel.kind) << 2 | u64::from(respond_now) << 1 | u64::from(corrupt);
        let fields = [flags, self.generation, self.epoch.0, seq, hw, heartbeat_seq, config_version];
        let positions = [pos.epoch.0, pos.index, durable.epoch.0, durable.index];
        let to_word = |chunk: &[u8]| chunk.iter().fold(0_u64, |word, byte| word << 8 | u64::from(*byte));
        let id = self.channel.id.as_bytes().chunks(8).map(to_word);
        id.chain(fields).chain(positions).fold(checksum, super::pack::mix)
    }
}

/// The acknowledgment of consecutive records.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct AckRun {
    /// The number of the first record.
    pub first: u64,
    /// The number of records.
    pub count: u64,
    /// The wrapping difference between the number of each fetch and the `fetch_seq` of its record. Normally 1.
    seq_advance: u64,
    config_version: u64,
    /// A hash of the original fetches.
    checksum: u64,
}

/// Returns the runs in the body of an acknowledgment item. The caller must stop at the first error.
pub fn read_acks(mut body: &[u8]) -> impl Iterator<Item = Result<AckRun, FrameError>> {
    core::iter::from_fn(move || (!body.is_empty()).then(|| take_varints(&mut body)))
}

/// The leader's unacknowledged records of the current session.
#[derive(Clone, Debug, Default)]
pub(super) struct SentRecords {
    /// The number of the oldest record in `records`.
    first: u64,
    /// Consecutive records, each with its channel id.
    records: VecDeque<(Text, RecordSummary)>,
}

impl SentRecords {
    pub fn next_number(&self) -> u64 {
        self.first + self.records.len() as u64
    }

    pub fn push(&mut self, id: Text, summary: RecordSummary) {
        self.records.push_back((id, summary));
    }

    /// Forgets the records that are far older than the `window` records that the follower remembers.
    pub fn trim(&mut self, window: usize) {
        self.retire(self.records.len().saturating_sub(window * limits::LINK_SENT_RECORDS_FACTOR));
    }

    fn retire(&mut self, count: usize) {
        self.records.drain(..count);
        self.first += count as u64;
    }

    /// Appends the fetches that `run` stands for to `items`. Fails if they are not the follower's fetches.
    pub fn on_run(
        &mut self,
        run: AckRun,
        endpoints: &Endpoints,
        counters: &mut LinkCounters,
        items: &mut Vec<Item>,
    ) -> Result<(), FrameError> {
        if run.first.checked_add(run.count).is_none_or(|end| end > self.next_number()) {
            return Err(FrameError::Malformed);
        }
        let Some(exceptions) = run.first.checked_sub(self.first) else {
            counters.ack_runs_late += 1;
            return Ok(());
        };
        self.retire(exceptions as usize);
        self.first += run.count;
        let mut checksum = 0;
        for (id, summary) in self.records.drain(..run.count as usize) {
            let RecordSummary { kind, generation, epoch, end, hw, fetch_seq } = summary;
            let channel = ChannelKey { id, kind };
            let seq = fetch_seq.wrapping_add(run.seq_advance);
            let config_version = run.config_version;
            let fetch = summary.fetch(seq, config_version);
            checksum = ChannelFetch { channel: &channel, generation, epoch, fetch }.extend_checksum(checksum);
            items.push(if end.epoch == epoch {
                let ack = Ack { header: endpoints.header(epoch), index: end.index, hw, seq, config_version };
                Item::Ack { channel, generation, ack }
            } else {
                let envelope = endpoints.envelope(epoch, Message::Fetch(summary.fetch(seq, config_version)));
                Item::Group { group: Group::Channel { channel, generation }, envelope }
            });
        }
        if checksum == run.checksum { Ok(()) } else { Err(FrameError::Malformed) }
    }
}

#[derive(Clone, Debug)]
struct ReceivedRecord {
    number: u64,
    /// A copy of the channel id. A slice would keep the whole frame allocated.
    id: Text,
    summary: RecordSummary,
}

/// The follower's unacknowledged records of the peer's current session.
#[derive(Clone, Debug, Default)]
pub(super) struct ReceivedRecords {
    /// The records in ascending order. A lost frame leaves a gap in their numbers.
    records: VecDeque<ReceivedRecord>,
    /// The number of comparisons that searches may still make.
    search_budget: usize,
}

impl ReceivedRecords {
    /// Remembers `record` as one of the newest `window` records.
    pub fn push(&mut self, record: &BlockRecord, window: usize) {
        if self.records.len() >= window {
            self.records.pop_front();
        }
        let id = record.channel.id.detached();
        self.records.push_back(ReceivedRecord { number: record.number, id, summary: record.summary });
        self.search_budget = (self.search_budget + limits::LINK_ACK_SEARCH).min(window * limits::LINK_ACK_SEARCH);
    }

    /// Retires the record that `fetch` acknowledges and all earlier ones. Returns an empty run that starts at this
    /// record. Writes complete in order, so it is normally the oldest one.
    fn take(&mut self, fetch: &ChannelFetch<'_>) -> Option<AckRun> {
        let candidates = if self.search_budget >= self.records.len() { self.records.len() } else { 1 };
        let found = self.records.iter().take(candidates).position(|record| fetch.acknowledges(record));
        self.search_budget = self.search_budget.saturating_sub(found.unwrap_or(candidates));
        let record = self.records.drain(..=found?).next_back()?;
        let Fetch { seq, config_version, .. } = fetch.fetch;
        let seq_advance = seq.wrapping_sub(record.summary.fetch_seq);
        Some(AckRun { first: record.number, count: 0, seq_advance, config_version, checksum: 0 })
    }

    /// Appends an acknowledgment for the longest possible prefix of `queue`. Returns the length of that prefix, which
    /// may be 0.
    pub fn put_acks(&mut self, queue: &VecDeque<Item>, space: &mut FrameSpace, buf: &mut BytesMut) -> usize {
        let start = buf.len();
        let mut count = 0;
        let mut open_run: Option<AckRun> = None;
        for fetch in queue.iter().take(space.weight).map_while(ChannelFetch::of) {
            if buf.len() + HEADER_BYTES_MAX > space.len_max {
                break;
            }
            let Some(next) = self.take(&fetch) else { break };
            let run = open_run.get_or_insert_with(|| {
                p::start_raw_item(buf);
                next
            });
            let is_adjacent = next.first == run.first + run.count;
            let is_alike = (next.seq_advance, next.config_version) == (run.seq_advance, run.config_version);
            if !(is_adjacent && is_alike) {
                put_varints(buf, &core::mem::replace(run, next));
            }
            run.count += 1;
            run.checksum = fetch.extend_checksum(run.checksum);
            count += 1;
        }
        if let Some(run) = open_run {
            put_varints(buf, &run);
            p::finish_raw_item(buf, start, p::RawItem::Acks);
        }
        space.weight -= count;
        count
    }
}
