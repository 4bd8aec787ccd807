//! Serves the requests of a slot's leader, which may be this shard. A *job* is one request in progress.
//!
//! A job works only while this replica is in the leader's epoch. Every job ends with a response.

use super::heads::{HeadPage, channel_queries, page_queries};
use super::safety::JobMonitor;
use super::validate::SlotScope;
use super::verify_page::PageVerifier;
use super::{BulkSyncLoad, BulkSyncPersist, SyncEnv, limits};
use crate::channel::{ChunkReader, ChunkWriter, RowAction, RowJob};
use crate::ids::{ChannelKey, Epoch, NodeId, SlotId};
use crate::instrument::{SimOnly, Site};
use crate::link::bulk_sync::{HeadStatus, RowResult, SyncRequest, SyncResponse};
use crate::map::BTreeMap;
use crate::output::PersistClass;
use crate::store::{Family, Query, QueryResult, keys};
use alloc::vec::Vec;
use core::ops::ControlFlow;

/// Identifies a request and the leader that waits for its response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requester {
    /// The node of the slot's leader.
    pub node: NodeId,
    /// The slot that the request is about.
    pub slot: SlotId,
    /// The epoch in which `node` leads the slot.
    pub epoch: Epoch,
    /// The ID that the response must repeat.
    pub request_id: u64,
}

/// The storage operation that a job waits for.
#[derive(Clone, Debug)]
enum JobStage {
    /// The load of head rows up to this channel, or to the end of the slot if `None`.
    Heads(Option<ChannelKey>),
    /// The load of the head rows of these channels.
    ChannelHeads(Vec<ChannelKey>),
    /// The load of the generation rows for the channels of the page.
    GenerationRows(HeadPage),
    /// The sync that makes the listed rows durable.
    HeadsSync(HeadPage),
    /// The first load of a chunk.
    SourceHeads(ChunkReader),
    /// A load of some logs of a chunk.
    SourceLogs(ChunkReader),
    /// The load of the logs that a chunk continues.
    TargetHeads(ChunkWriter),
    /// The write of a chunk.
    TargetSync(ChunkWriter),
    /// A load of a verification.
    Verify(PageVerifier),
    /// A load of a row repair.
    RowLoad(RowJob),
    /// The write of a row repair.
    RowSync(RowJob),
}

/// The next action of a job.
enum JobAction {
    Load(JobStage, Vec<Query>),
    /// Sync the current write batch, which is not empty.
    Sync(JobStage),
    Respond(SyncResponse),
}

/// A response and its destination, or `None` if the job has not ended.
pub(super) type JobResult = Option<(Requester, SyncResponse)>;

/// The jobs of one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Jobs {
    active: BTreeMap<u64, (Requester, JobStage)>,
    last_id: u64,
    monitor: SimOnly<JobMonitor>,
}

impl Jobs {
    /// Returns the number of jobs in progress.
    pub fn len(&self) -> usize {
        self.active.len()
    }

    /// Starts serving `request`. Returns the response if the job has already ended.
    pub fn start(&mut self, env: &mut SyncEnv, from: Requester, request: SyncRequest) -> JobResult {
        let slot = from.slot;
        let is_local = from.node == env.ctx.config.node;
        let scope = SlotScope { slot, slot_count: env.ctx.config.slots, epoch: from.epoch };
        if self.active.len() >= limits::SYNC_JOBS_MAX || !is_current(env, from) || !scope.is_valid_request(&request) {
            return Some((from, SyncResponse::Unavailable));
        }
        let action = match request {
            SyncRequest::Row(channel, op) => {
                let (job, queries) = env.channels.start_row_job(slot, channel, op);
                if is_local && !job.is_read() {
                    env.channels.filters.on_repair(slot, from.epoch);
                }
                JobAction::Load(JobStage::RowLoad(job), queries)
            }
            SyncRequest::ListHeads { applied_min, .. } | SyncRequest::GetHeads { applied_min, .. }
                if !is_local && (lacks_space_to_compare(env, slot) || env.slots.applied_index(slot) < applied_min) =>
            {
                JobAction::Respond(SyncResponse::Unavailable)
            }
            SyncRequest::ListHeads { after, upto, .. } => {
                let queries = page_queries(env.ctx, slot, after.as_ref(), upto.as_ref());
                JobAction::Load(JobStage::Heads(upto), queries)
            }
            SyncRequest::GetHeads { channels, .. } => {
                let queries = channel_queries(slot, &channels);
                JobAction::Load(JobStage::ChannelHeads(channels), queries)
            }
            SyncRequest::Verify { applied_min, .. } if env.slots.applied_index(slot) < applied_min => {
                JobAction::Respond(SyncResponse::Unavailable)
            }
            SyncRequest::Verify { cursor, .. } => {
                let (reader, queries) = PageVerifier::start(env.ctx, slot, cursor);
                JobAction::Load(JobStage::Verify(reader), queries)
            }
            SyncRequest::Read(cursors) => {
                let (reader, queries) = ChunkReader::start(slot, cursors);
                JobAction::Load(JobStage::SourceHeads(reader), queries)
            }
            SyncRequest::Write(parts) => {
                let (writer, queries) = env.channels.start_copy(env.ctx, env.slots, slot, parts);
                JobAction::Load(JobStage::TargetHeads(writer), queries)
            }
        };
        self.perform(env, from, action)
    }

    /// Continues job `id` after its storage operation. `results` is empty after a write, and `None` if a load failed.
    pub fn resume(&mut self, env: &mut SyncEnv, id: u64, results: Option<Vec<QueryResult>>) -> JobResult {
        let (from, stage) = self.active.remove(&id)?;
        let results = results.filter(|_| is_current(env, from));
        let results = results.filter(|_| !env.ctx.instruments.inject(Site::SyncJobAbandoned, from.slot));
        let action = advance(env, from.slot, stage, results);
        self.perform(env, from, action)
    }

    fn perform(&mut self, env: &mut SyncEnv, from: Requester, action: JobAction) -> JobResult {
        match (self.monitor.get_or_create(&env.ctx.instruments), &action) {
            (Some(monitor), JobAction::Respond(response)) => monitor.on_response(env, from, response),
            (Some(monitor), _) => monitor.on_step(env.ctx, from),
            (None, _) => {}
        }
        self.last_id += 1;
        let id = self.last_id;
        let stage = match action {
            JobAction::Respond(response) => return Some((from, response)),
            JobAction::Load(stage, queries) if queries.is_empty() => {
                let action = advance(env, from.slot, stage, Some(Vec::new()));
                return self.perform(env, from, action);
            }
            JobAction::Load(stage, queries) => {
                env.ctx.load(BulkSyncLoad(id), queries);
                stage
            }
            JobAction::Sync(stage) => {
                env.ctx.persist(BulkSyncPersist(id), PersistClass::Sync);
                stage
            }
        };
        self.active.insert(id, (from, stage));
        None
    }
}

/// Returns whether this follower refuses a comparison because it could not store a chunk, which would then be sent in
/// vain. A move needs the comparison nevertheless, and may be the operator's remedy for the lack of space.
fn lacks_space_to_compare(env: &SyncEnv, slot: SlotId) -> bool {
    let placement = env.ctx.config.topology.as_ref().and_then(|topology| topology.placement(slot));
    env.ctx.disk.space_low && !placement.is_some_and(|placement| placement.is_moving())
}

/// Returns whether this replica may store a chunk. The barrier of a move needs complete old voters, so these
/// store a limited amount even while disk space is low.
fn has_space_for_copy(env: &SyncEnv, slot: SlotId) -> bool {
    let placement = env.ctx.config.topology.as_ref().and_then(|topology| topology.placement(slot));
    let is_old_voter = placement.is_some_and(|placement| placement.moving_from.contains(&env.ctx.replica()));
    let may_collect = env.slots.leads(slot) && env.ctx.disk.has_space_to_collect(slot);
    !env.ctx.disk.space_low || (is_old_voter && (env.ctx.disk.has_space_for_entries() || may_collect))
}

/// Returns whether this replica of the slot is running and in the requester's epoch.
fn is_current(env: &SyncEnv, from: Requester) -> bool {
    env.slots.running_epoch(from.slot) == Some(from.epoch) && env.slots.channel_epoch(from.slot).is_some()
}

/// Returns the action that follows `stage`. `results` is `None` if the job must be abandoned.
fn advance(env: &mut SyncEnv, slot: SlotId, stage: JobStage, results: Option<Vec<QueryResult>>) -> JobAction {
    let respond_with_heads = |HeadPage { rows, upto }| JobAction::Respond(SyncResponse::Heads { rows, upto });
    let load_generation_rows = |page: HeadPage| {
        let queries = page.generation_row_queries(slot);
        JobAction::Load(JobStage::GenerationRows(page), queries)
    };
    match (stage, results) {
        (JobStage::TargetHeads(mut writer), Some(results))
            if has_space_for_copy(env, slot)
                && !env.ctx.is_write_queue_full()
                && !env.ctx.instruments.inject(Site::ChunkRejected, slot) =>
        {
            let bytes_before = env.ctx.batch().bytes();
            let is_written = env.channels.write_copy(env.ctx, env.slots, &mut writer, results);
            let bytes = env.ctx.batch().bytes() - bytes_before;
            env.ctx.disk.count_entry_bytes(bytes);
            if is_written {
                return JobAction::Sync(JobStage::TargetSync(writer));
            }
            JobAction::Respond(SyncResponse::Written(env.channels.finish_copy(env.ctx, env.slots, writer)))
        }
        (JobStage::TargetSync(writer), _) => {
            JobAction::Respond(SyncResponse::Written(env.channels.finish_copy(env.ctx, env.slots, writer)))
        }
        (JobStage::TargetHeads(writer), _) => {
            env.channels.finish_copy(env.ctx, env.slots, writer);
            JobAction::Respond(SyncResponse::Unavailable)
        }
        (JobStage::RowLoad(job), results) => advance_row_job(env, job, results),
        (JobStage::RowSync(job), _) => finish_row_job(env, &job, RowResult::Done),
        (_, None) => JobAction::Respond(SyncResponse::Unavailable),
        (JobStage::Heads(upto), Some(results)) => match HeadPage::decode(results, upto) {
            Some(page) => load_generation_rows(page),
            None => JobAction::Respond(SyncResponse::Unavailable),
        },
        (JobStage::ChannelHeads(channels), Some(results)) => {
            load_generation_rows(HeadPage::decode_channels(channels, results))
        }
        (JobStage::GenerationRows(mut page), Some(results)) => {
            page.check_generation_rows(results);
            // No pass can complete with a corrupt row, so another replica must lead, and this one needs a repair.
            if page.rows.iter().any(|row| row.status == HeadStatus::Unreadable) {
                env.ctx.report_undecodable_row();
            }
            if page.upto.is_some() || env.ctx.io.is_idle() {
                return respond_with_heads(page);
            }
            // A load also sees writes that are not durable yet. The store syncs only a batch that is not empty, so
            // delete a key that no row has.
            env.ctx.batch().delete(Family::Raft, &keys::singleton(slot, keys::table::HEAD));
            JobAction::Sync(JobStage::HeadsSync(page))
        }
        (JobStage::HeadsSync(page), Some(_)) => respond_with_heads(page),
        (JobStage::Verify(mut reader), Some(results)) => match reader.on_loaded(env.ctx, results) {
            ControlFlow::Continue(queries) => JobAction::Load(JobStage::Verify(reader), queries),
            ControlFlow::Break(response) => JobAction::Respond(response),
        },
        (JobStage::SourceHeads(mut reader), Some(results)) => {
            let queries = reader.on_heads_loaded(env.ctx, results);
            JobAction::Load(JobStage::SourceLogs(reader), queries)
        }
        (JobStage::SourceLogs(mut reader), Some(results)) => match reader.on_logs_loaded(env.ctx, results) {
            Some(queries) => JobAction::Load(JobStage::SourceLogs(reader), queries),
            None => JobAction::Respond(SyncResponse::Parts(reader.into_parts())),
        },
    }
}

fn advance_row_job(env: &mut SyncEnv, mut job: RowJob, results: Option<Vec<QueryResult>>) -> JobAction {
    let results = results.filter(|_| !env.ctx.is_write_queue_full() && (job.is_read() || !env.ctx.disk.space_low));
    match job.on_loaded(env.ctx, env.slots, env.channels, results.unwrap_or_default()) {
        Some(RowAction::Load(queries)) => JobAction::Load(JobStage::RowLoad(job), queries),
        Some(RowAction::Sync) => JobAction::Sync(JobStage::RowSync(job)),
        Some(RowAction::Respond(result)) => finish_row_job(env, &job, result),
        None => finish_row_job(env, &job, RowResult::Rejected),
    }
}

fn finish_row_job(env: &mut SyncEnv, job: &RowJob, result: RowResult) -> JobAction {
    env.channels.finish_row_job(env.ctx, env.slots, job);
    JobAction::Respond(SyncResponse::Row(result))
}
