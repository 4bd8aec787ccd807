//! Makes the search index follow deletions.
//!
//! The index never decides by itself that a message is gone. It asks the leader of the channel's slot for the
//! [`LogState`]: the current generation of the channel, and its deleted seqs. [`LogStates`] applies that response to
//! the index's entries, both for queries and for removal. This covers every cause: a deletion request, a retention
//! rule, expiry and an erasure.

use crate::entry::{Entry, name_hash};
use crate::logs::{self, Log};
use crate::{Error, Search, SearchRpc, blocks, limits};
use rusqlite::Connection;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use wukong_api::api::retention::{LogState, ReadLogStates};
use wukong_api::ids::{ChannelKey, SlotId, kind, slot_of};
use wukong_api::limits::LOG_STATES_MAX;
use wukong_api::store::retention::SeqSet;
use wukong_maintenance::retention::{Residue, Subject};
use wukong_net::concurrent;
use wukong_util::sync::lock;

/// The states of some channels' logs. A channel that is not listed counts as having no deleted messages.
#[derive(Default)]
pub(super) struct LogStates(pub BTreeMap<ChannelKey, LogState>);

impl LogStates {
    /// Returns `true` if the message `seq` of a log is deleted.
    pub fn is_deleted(&self, channel: &ChannelKey, generation: u64, seq: u64) -> bool {
        self.0.get(channel).is_some_and(|state| state.generation != generation || state.deleted.contains(seq))
    }

    /// Returns the seq up to which all messages of a log are deleted.
    pub fn deleted_to(&self, channel: &ChannelKey, generation: u64) -> u64 {
        let deleted_to = |s: &LogState| if s.generation == generation { s.deleted.prefix_end() } else { u64::MAX };
        self.0.get(channel).map_or(0, deleted_to)
    }

    /// Returns all deleted seqs of a log.
    fn deleted(&self, log: &Log) -> SeqSet {
        match self.0.get(&log.channel) {
            Some(state) if state.generation == log.generation => state.deleted.clone(),
            Some(_) => std::iter::once(1..u64::MAX).collect(),
            None => SeqSet::default(),
        }
    }
}

/// The result of [`Search::purge_step`].
#[derive(Serialize, Deserialize)]
pub struct PurgeProgress {
    /// The number of the subject's entries that this step found and kept, because their messages are not deleted.
    kept: u64,
    /// The rowid at which the next step starts, or `None` after the last step.
    next: Option<i64>,
}

/// One page of the entries of a [`Subject`].
#[derive(Default)]
pub(super) struct SubjectEntries {
    /// The logs that have such entries, each with their seqs.
    pub seqs: Vec<(Log, Vec<u64>)>,
    /// The rowid at which the next page starts, or `None` on the last page.
    pub next: Option<i64>,
}

/// Returns the page of the entries of `subject` that starts at the rowid `from`.
pub(super) fn read_entries(subject: &Subject, db: &Connection, from: i64) -> rusqlite::Result<SubjectEntries> {
    let db = db.unchecked_transaction()?;
    let mut page = SubjectEntries::default();
    let (mut candidates, uid) = match subject {
        Subject::Channel(channel) => (Log::of_channel(&db, channel)?, None),
        Subject::User(uid) => (Log::page(&db, logs::log_of(from), limits::PURGE_LOGS)?, Some(uid.as_str())),
    };
    candidates.sort_by_key(|log| log.id);
    let has_more_logs = uid.is_some() && candidates.len() == limits::PURGE_LOGS;
    page.next = candidates.last().filter(|_| has_more_logs).map(|last| last.rowids().end() + 1);
    let mut select = db.prepare_cached("SELECT entries FROM blocks WHERE id BETWEEN ? AND ? ORDER BY id")?;
    let mut scanned = 0;
    let mut found = 0;
    let mut stopped_at = None;
    for log in candidates {
        let is_named = |uid: &str| kind::names(&log.channel, uid);
        let only_user = uid.filter(|uid| !is_named(uid)).map(name_hash);
        let mut seqs = Vec::new();
        let (first, last) = log.rowids().into_inner();
        let start = if from > first { blocks::start_of(&db, first, from)? } else { first };
        'blocks: for entries in select.query_map([start, last], blocks::entries_of)? {
            for Entry { id, sender, audience, .. } in entries?.into_iter().filter(|entry| entry.id >= from) {
                if scanned == limits::PURGE_SCAN_ROWS || found + seqs.len() == limits::DELETE_BATCH_ROWS {
                    stopped_at = Some(id);
                    break 'blocks;
                }
                scanned += 1;
                let recipients = audience.iter().flat_map(|all| all.chunks(8)).filter(|v| *v != sender.to_be_bytes());
                let is_selected = only_user.is_none_or(|user| user == sender || recipients.eq([user.to_be_bytes()]));
                seqs.extend(is_selected.then(|| logs::seq_of(id)));
            }
        }
        found += seqs.len();
        page.seqs.extend((!seqs.is_empty()).then_some((log, seqs)));
        if stopped_at.is_some() {
            return Ok(SubjectEntries { next: stopped_at, ..page });
        }
    }
    Ok(page)
}

impl Search {
    /// Reads the states of `channels` from their slot leaders. The result includes every deletion that had completed
    /// when this call started.
    pub(super) async fn log_states(&self, channels: BTreeSet<ChannelKey>) -> Result<LogStates, Error> {
        let mut by_slot: BTreeMap<SlotId, Vec<ChannelKey>> = BTreeMap::new();
        for channel in channels {
            by_slot.entry(slot_of(&channel.id, self.core.slots)).or_default().push(channel);
        }
        let mut states = LogStates::default();
        while !by_slot.is_empty() {
            let mut requests = Vec::new();
            for (slot, channels) in &by_slot {
                let channels = channels[..channels.len().min(LOG_STATES_MAX)].to_vec();
                requests.push(ReadLogStates { slot: *slot, channels });
            }
            let responses = self.call_core_batch(requests).await?;
            for (channels, page) in by_slot.values_mut().zip(responses) {
                if !(1..=channels.len()).contains(&page.len()) {
                    return Err(Error::UnexpectedResponse);
                }
                states.0.extend(channels.drain(..page.len()).zip(page));
            }
            by_slot.retain(|_, channels| !channels.is_empty());
        }
        Ok(states)
    }

    /// Removes the entries with the given seqs, in batches. New messages are indexed between the batches.
    async fn remove_entries(&self, mut removals: Vec<(Log, SeqSet)>) -> Result<(), Error> {
        removals.retain(|(_, seqs)| !seqs.runs().is_empty());
        let mut has_more = !removals.is_empty();
        let removals = Arc::new(removals);
        while has_more {
            let removals = removals.clone();
            has_more = self.run_on(&self.writer, move |index| index.remove(&removals)).await?;
        }
        Ok(())
    }

    /// Removes the entries of all deleted messages of `logs`.
    async fn remove_deleted_of(&self, logs: Vec<Log>) -> Result<(), Error> {
        // The states are read after the logs. A log of another generation is therefore older than the current one.
        let channels = logs.iter().map(|log| log.channel.clone()).collect();
        let states = self.log_states(channels).await?;
        let removals = logs.iter().map(|log| (log.clone(), states.deleted(log))).collect();
        self.remove_entries(removals).await
    }

    /// Removes the entries of all deleted messages from the local index. Their text can remain in the index files until
    /// [`Self::compact`] runs.
    ///
    /// # Errors
    /// Returns an error if the index cannot be used, or if the state of a channel cannot be read.
    pub async fn remove_deleted(&self) -> Result<(), Error> {
        let mut from = 0;
        loop {
            let logs = self.read_index(move |db| Log::page(db, from, LOG_STATES_MAX)).await?;
            let Some(last) = logs.last() else { return Ok(()) };
            from = last.id + 1;
            self.remove_deleted_of(logs).await?;
        }
    }

    /// Asks the maintenance task to remove the deleted messages of `channels`, so that later queries need not skip
    /// them.
    pub(super) fn schedule_removal(&self, channels: BTreeSet<ChannelKey>) {
        let mut scheduled = lock(&self.scheduled_removals);
        let capacity = LOG_STATES_MAX.saturating_sub(scheduled.len());
        scheduled.extend(channels.into_iter().take(capacity));
        self.maintenance_wakeup.notify_one();
    }

    /// Performs the removals that [`Self::schedule_removal`] has requested.
    pub(super) async fn run_scheduled_removals(&self) -> Result<(), Error> {
        let channels = std::mem::take(&mut *lock(&self.scheduled_removals));
        if channels.is_empty() {
            return Ok(());
        }
        let logs: Vec<Vec<Log>> =
            self.read_index(move |db| channels.iter().map(|channel| Log::of_channel(db, channel)).collect()).await?;
        self.remove_deleted_of(logs.concat()).await
    }

    /// Removes the deleted messages of `subject` from the indexes of all nodes, and counts its entries that remain.
    ///
    /// # Errors
    /// Returns an error if the local index cannot be checked. Failures of other nodes are reported in the result.
    pub async fn purge(&self, subject: Subject) -> Result<Residue, Error> {
        let entries = run_steps(|from| self.purge_step(subject.clone(), from)).await?;
        let mut residue = Residue { entries, unchecked_nodes: Vec::new() };
        let Some(indexes) = &self.cluster_indexes else { return Ok(residue) };
        let subject = &subject;
        let purges = concurrent::map(indexes.other_nodes(), concurrent::ALL, |node| async move {
            (node, run_steps(|from| indexes.call(node, SearchRpc::IndexPurge(subject.clone(), from))).await)
        });
        for (node, result) in purges.await {
            match result {
                Ok(entries) => residue.entries += entries,
                Err(error) => {
                    tracing::warn!(node = node.0, %error, "failed to check a node's search index for erased messages");
                    residue.unchecked_nodes.push(node.0);
                }
            }
        }
        Ok(residue)
    }

    /// Runs one step of [`Self::purge`] on the local index, starting at the rowid `from`. The cost of a step is
    /// bounded, so that it fits into a node RPC.
    ///
    /// # Errors
    /// Returns an error if the index cannot be used, or if the state of a channel cannot be read.
    pub async fn purge_step(&self, subject: Subject, from: i64) -> Result<PurgeProgress, Error> {
        let SubjectEntries { seqs, next } = self.read_index(move |db| read_entries(&subject, db, from)).await?;
        let channels = seqs.iter().map(|(log, _)| log.channel.clone()).collect();
        let states = self.log_states(channels).await?;
        let mut kept = 0;
        let mut removals = Vec::new();
        for (log, mut seqs) in seqs {
            let found = seqs.len();
            seqs.retain(|seq| states.is_deleted(&log.channel, log.generation, *seq));
            kept += (found - seqs.len()) as u64;
            removals.push((log, seqs.into_iter().collect()));
        }
        self.remove_entries(removals).await.map(|()| PurgeProgress { kept, next })
    }
}

/// Runs all steps of a purge of one index, and returns the number of entries that were kept.
async fn run_steps<F: Future<Output = Result<PurgeProgress, Error>>>(step: impl Fn(i64) -> F) -> Result<u64, Error> {
    let mut kept = 0;
    let mut next = Some(0);
    while let Some(from) = next {
        let progress = step(from).await?;
        kept += progress.kept;
        next = progress.next;
    }
    Ok(kept)
}
