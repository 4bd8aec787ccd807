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
use crate::api::retention::{RetentionCandidates, ScanRetention, default_rule};
use crate::call::rows::{Page, Scan};
use crate::call::{CORRUPT, CallEnv, Execute, StepResult, respond};
use crate::clock::AgeClock;
use crate::ids::{ChannelKey, channel};
use crate::store::keys::{self, table};
use crate::store::retention::{Deletions, RetentionRule};
use crate::store::rows::{ChannelHead, CorruptRow, GenerationRow, RowFormat};
use crate::store::{Family, Query, QueryResult, Record};
use crate::time::Instant;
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

/// The state of a [`ScanRetention`] call.
#[derive(Clone, Debug)]
struct RetentionScanCall {
    request: ScanRetention,
    /// The channels whose deleted seqs are not loaded yet.
    undecided: VecDeque<LimitedChannel>,
    /// The time after which no further channels of `undecided` are checked.
    check_deadline: Instant,
    response: RetentionCandidates,
}

impl Execute for ScanRetention {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let after = self.after.as_ref().map(|key| keys::generation_row(slot, key));
        let mut scan = Scan::for_deletion(env, keys::table_range(slot, table::GENERATION)).after(after);
        scan.rows_max = scan.rows_max.min(limits::RETENTION_SCAN_CHANNELS_MAX);
        let undecided = VecDeque::new();
        let response = RetentionCandidates::default();
        let check_deadline = env.ctx.now.mono + limits::RETENTION_SCAN_TIME_MAX;
        let call = RetentionScanCall { request: self, undecided, check_deadline, response };
        env.load(scan).while_leading(slot).then(move |env, page| call.check_generations(env, &page))
    }
}

impl LimitedChannel {
    /// Returns whether a message may have expired, or may exceed the rule's count limit or byte limit.
    fn may_exceed_limits(&self, deletions: &Deletions) -> bool {
        let head = &self.head;
        let rule = self.rule;
        let deleted = &deletions.seqs;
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
    /// Finds the channels that need a sweep in a page of generation rows, and checks the head rows of the others.
    fn check_generations(mut self, env: &mut CallEnv<'_>, page: &Page) -> StepResult {
        let mut channels = Vec::with_capacity(page.rows.len());
        for (key, row) in &page.rows {
            let key = keys::parse_channel(key).ok_or(CORRUPT)?;
            self.response.scanned += 1;
            self.response.next = page.next.is_some().then(|| key.clone());
            match GenerationRow::decode(row) {
                Ok(row) if row.needs_sweep => self.response.channels.push(key),
                Ok(row) => channels.push((key, row.generation)),
                Err(CorruptRow) => self.response.channels.push(key),
            }
        }
        if channels.is_empty() { respond(self.response) } else { self.check_heads(env, channels) }
    }

    /// Finds the channels that have a rule or have had expiring messages. The number is a channel's generation.
    fn check_heads(mut self, env: &mut CallEnv<'_>, channels: Vec<(ChannelKey, u64)>) -> StepResult {
        let slot = self.request.slot;
        let queries = channels.iter().map(|(key, _)| {
            let rule = Query::Get { family: Family::Meta, key: keys::retention_rule(slot, &channel::base_key(key)) };
            (Query::Get { family: Family::Raft, key: keys::head(slot, key) }, rule)
        });
        env.load(Vec::from_iter(queries)).while_leading(slot).then(move |env, results| {
            for ((key, generation), (head, rule)) in channels.into_iter().zip(results) {
                let head = QueryResult::decode_row::<ChannelHead>(Some(head));
                let (Ok(head), Ok(own_rule)) = (head, QueryResult::decode_row::<RetentionRule>(Some(rule))) else {
                    self.response.channels.push(key);
                    continue;
                };
                let Some(head) = head.filter(|head| head.generation == generation) else { continue };
                let rule = own_rule.unwrap_or_else(|| default_rule(&self.request.defaults, key.kind));
                if rule != RetentionRule::default() || head.expiring_to > 0 {
                    self.undecided.push_back(LimitedChannel { key, head, rule });
                }
            }
            self.check_undecided(env)
        })
    }

    /// Checks the next undecided channels against their deleted seqs, or responds if none remains.
    fn check_undecided(mut self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = self.request.slot;
        let count = self.undecided.len().min(limits::LARGE_ROWS_PER_LOAD_MAX);
        if count == 0 {
            return respond(self.response);
        }
        let channels: Vec<_> = self.undecided.drain(..count).collect();
        let keys = channels.iter().map(|channel| keys::deletions(slot, channel.head.generation));
        let queries = Vec::from_iter(keys.map(|key| Query::Get { family: Family::Meta, key }));
        env.load(queries).while_leading(slot).then(move |env, results| {
            self.enforce_deadline(env);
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
            if with_age_limit.is_empty() { self.check_undecided(env) } else { self.check_ages(env, with_age_limit) }
        })
    }

    /// Checks the age of each channel's oldest remaining message. The number is the seq of that message.
    fn check_ages(mut self, env: &mut CallEnv<'_>, channels: Vec<(LimitedChannel, u64)>) -> StepResult {
        let slot = self.request.slot;
        let keys = channels.iter().map(|(channel, seq)| keys::log(slot, channel.head.channel_no, *seq));
        let queries = keys.map(|key| Query::Get { family: Family::Log, key: Bytes::copy_from_slice(&key) });
        env.load(Vec::from_iter(queries)).while_leading(slot).then(move |env, rows| {
            self.enforce_deadline(env);
            for ((channel, seq), result) in channels.into_iter().zip(rows) {
                let oldest = result.into_row().ok().flatten().and_then(|row| Record::decode(seq, &row).ok());
                if !oldest.is_some_and(|oldest| channel.keeps_by_age(env.ctx.age_clock(), &oldest)) {
                    self.response.channels.push(channel.key);
                }
            }
            self.check_undecided(env)
        })
    }

    fn enforce_deadline(&mut self, env: &CallEnv<'_>) {
        if env.ctx.now.mono >= self.check_deadline {
            self.response.channels.extend(self.undecided.drain(..).map(|channel| channel.key));
        }
    }
}
