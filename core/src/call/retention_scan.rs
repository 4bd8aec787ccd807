//! Finds the channels of a slot in which a retention pass may have messages to delete (semantics 6.9).
//!
//! The scan reads only local rows: the same rows from which a deletion by rule (`deletion.rs`) takes its range of seqs.
//! It omits a channel only if that deletion would find nothing now. It stores no result, so a message that the local
//! rows do not show yet is found by a later pass. That happens if the head row is behind its log, or if this replica
//! still has to copy the end of the log from another one.
//!
//! A channel with an unreadable row is reported as a candidate. Its deletion then fails, and names the channel.
//! If the disk is too slow to check a whole page in time, the unchecked channels are reported as candidates too.

use super::limits;
use super::{CORRUPT, CallEnv, CallState, Execute, StateBox, StepResult, respond, wait};
use crate::api::retention::{RetentionCandidates, ScanRetention, default_rule};
use crate::clock::AgeClock;
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel};
use crate::store::keys::{self, table};
use crate::store::retention::{Deletions, RetentionRule};
use crate::store::rows::{ChannelHead, CorruptRow, GenerationRow, RowFormat};
use crate::store::{Family, Query, QueryResult, Record};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// A channel that has a rule or has had expiring messages.
#[derive(Clone, Debug)]
struct LimitedChannel {
    key: ChannelKey,
    head: ChannelHead,
    rule: RetentionRule,
}

/// The load that a scan waits for.
#[derive(Clone, Debug)]
enum ScanStage {
    /// Loads a page of generation rows.
    Generations,
    /// Loads the head row and the rule of each of these channels. The number is the channel's generation.
    Heads(Vec<(ChannelKey, u64)>),
    /// Loads the deleted seqs of each of these channels.
    Deletions(Vec<LimitedChannel>),
    /// Loads the oldest remaining message of each of these channels. The number is the seq of that message.
    OldestMessages(Vec<(LimitedChannel, u64)>),
}

/// The state of a [`ScanRetention`] call.
#[derive(Clone, Debug)]
struct RetentionScanCall {
    request: ScanRetention,
    stage: ScanStage,
    /// The channels whose deleted seqs are not loaded yet.
    undecided: VecDeque<LimitedChannel>,
    /// The time after which no further channels of `undecided` are checked.
    check_deadline: Instant,
    response: RetentionCandidates,
}

impl Execute for ScanRetention {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let (slot, page_sizes) = (env.led_slot(self.slot)?, &env.ctx.config.page_sizes);
        let after = self.after.as_ref().map(|key| keys::after(&keys::generation_row(slot, key)));
        let query = Query::Range {
            family: Family::Meta,
            from: after.unwrap_or_else(|| keys::singleton(slot, table::GENERATION)),
            to: keys::table_end(slot, table::GENERATION),
            rows_max: page_sizes.delete.min(limits::RETENTION_SCAN_CHANNELS_MAX),
            bytes_max: page_sizes.scan_bytes,
            reverse: false,
        };
        env.load(call, [query]);
        let (stage, undecided, response) = (ScanStage::Generations, VecDeque::new(), RetentionCandidates::default());
        let check_deadline = env.ctx.now.mono + limits::RETENTION_SCAN_TIME_MAX;
        wait(RetentionScanCall { request: self, stage, undecided, check_deadline, response })
    }
}

impl LimitedChannel {
    /// Returns whether a message may have expired, or may exceed the rule's count limit or byte limit.
    fn may_exceed_limits(&self, deletions: &Deletions) -> bool {
        let (head, rule, deleted) = (&self.head, self.rule, &deletions.seqs);
        let has_expiring = deleted.first_outside(deletions.non_expiring_to.saturating_add(1)) <= head.expiring_to;
        let exceeds_count = rule.count > 0 && deleted.cutoff_keeping(rule.count, head.hw) > deleted.prefix_end();
        // Only a read of the log shows the size of the messages.
        has_expiring || exceeds_count || (rule.bytes > 0 && deleted.prefix_end() < head.hw)
    }

    /// Returns whether the rule's age limit keeps `oldest`, and with it all later messages.
    const fn keeps_by_age(&self, clock: AgeClock, oldest: &Record) -> bool {
        // The deletion reports a clock that is not trusted, and looks past a message that is dated in the future.
        clock.may_delete() && !clock.is_in_future(oldest) && !clock.is_older_than(oldest, self.rule.age_ms)
    }
}

impl RetentionScanCall {
    /// Handles the page of generation rows. Returns the next stage.
    fn on_generations(&mut self, results: Vec<QueryResult>) -> Result<ScanStage, Refusal> {
        let (rows, more) = QueryResult::page(Some(results)).map_err(Refusal::Store)?;
        let mut channels = Vec::with_capacity(rows.len());
        for (key, row) in &rows {
            let key = keys::parse_channel(key).ok_or(CORRUPT)?;
            self.response.scanned += 1;
            self.response.next = more.then(|| key.clone());
            match GenerationRow::decode(row) {
                Ok(row) if row.deleted => {}
                Ok(row) => channels.push((key, row.generation)),
                Err(CorruptRow) => self.response.channels.push(key),
            }
        }
        Ok(ScanStage::Heads(channels))
    }

    fn on_heads(&mut self, channels: Vec<(ChannelKey, u64)>, mut results: impl Iterator<Item = QueryResult>) {
        for (key, generation) in channels {
            let head = QueryResult::decode_row::<ChannelHead>(results.next());
            let (Ok(head), Ok(own_rule)) = (head, QueryResult::decode_row::<RetentionRule>(results.next())) else {
                self.response.channels.push(key);
                continue;
            };
            let Some(head) = head.filter(|head| head.generation == generation) else { continue };
            let rule = own_rule.unwrap_or_else(|| default_rule(&self.request.defaults, key.kind));
            if rule != RetentionRule::default() || head.expiring_to > 0 {
                self.undecided.push_back(LimitedChannel { key, head, rule });
            }
        }
    }

    /// Handles the deleted seqs of `channels`. Returns the next stage.
    fn on_deletions(&mut self, channels: Vec<LimitedChannel>, results: Vec<QueryResult>) -> ScanStage {
        let mut with_age_limit = Vec::new();
        for (channel, result) in channels.into_iter().zip(results) {
            let row = QueryResult::decode_row::<Deletions>(Some(result));
            match row.map(|row| row.unwrap_or_else(|| Deletions::empty(&channel.key))) {
                Ok(deletions) if !channel.may_exceed_limits(&deletions) => {
                    let oldest_seq = deletions.seqs.first_outside(1);
                    if channel.rule.age_ms > 0 && oldest_seq <= channel.head.hw {
                        with_age_limit.push((channel, oldest_seq));
                    }
                }
                _ => self.response.channels.push(channel.key),
            }
        }
        ScanStage::OldestMessages(with_age_limit)
    }

    fn on_oldest_messages(&mut self, clock: AgeClock, channels: Vec<(LimitedChannel, u64)>, rows: Vec<QueryResult>) {
        for ((channel, seq), result) in channels.into_iter().zip(rows) {
            let oldest = result.into_row().ok().flatten().and_then(|row| Record::decode(seq, &row).ok());
            if !oldest.is_some_and(|oldest| channel.keeps_by_age(clock, &oldest)) {
                self.response.channels.push(channel.key);
            }
        }
    }

    /// Returns the stage that checks the next undecided channels.
    fn next_undecided(&mut self) -> ScanStage {
        let count = self.undecided.len().min(limits::LARGE_ROWS_PER_LOAD_MAX);
        ScanStage::Deletions(self.undecided.drain(..count).collect())
    }

    /// Returns the queries of the current stage, which are empty if the stage has no channels.
    fn queries(&self) -> Vec<Query> {
        let (slot, get) = (self.request.slot, |family, key| Query::Get { family, key });
        match &self.stage {
            ScanStage::Generations => Vec::new(),
            ScanStage::Heads(channels) => Vec::from_iter(channels.iter().flat_map(|(key, _)| {
                let rule_key = keys::retention_rule(slot, &channel::base_key(key));
                [get(Family::Raft, keys::head(slot, key)), get(Family::Meta, rule_key)]
            })),
            ScanStage::Deletions(channels) => {
                channels.iter().map(|c| get(Family::Meta, keys::deletions(slot, c.head.generation))).collect()
            }
            ScanStage::OldestMessages(channels) => Vec::from_iter(channels.iter().map(|(channel, seq)| {
                get(Family::Log, Bytes::copy_from_slice(&keys::log(slot, channel.head.channel_no, *seq)))
            })),
        }
    }
}

impl CallState for RetentionScanCall {
    fn on_rows(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let results = results.ok_or(Refusal::Store(QueryResult::fault(None)))?;
        env.led_slot(self.request.slot)?;
        if env.ctx.now.mono >= self.check_deadline {
            self.response.channels.extend(self.undecided.drain(..).map(|channel| channel.key));
        }
        self.stage = match core::mem::replace(&mut self.stage, ScanStage::Generations) {
            ScanStage::Generations => self.on_generations(results)?,
            ScanStage::Heads(channels) => {
                self.on_heads(channels, results.into_iter());
                self.next_undecided()
            }
            ScanStage::Deletions(channels) => self.on_deletions(channels, results),
            ScanStage::OldestMessages(channels) => {
                self.on_oldest_messages(env.ctx.age_clock(), channels, results);
                self.next_undecided()
            }
        };
        let mut queries = self.queries();
        if queries.is_empty() {
            self.stage = self.next_undecided();
            queries = self.queries();
        }
        if queries.is_empty() {
            return respond(self.response);
        }
        env.load(call, queries);
        self.wait()
    }
}
