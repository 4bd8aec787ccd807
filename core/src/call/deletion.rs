//! Executes one step of a message deletion on the leader of the channel's slot (semantics 6.9).
//!
//! A deletion selects messages by seq range, by an explicit list, by sender, or by a *retention rule*, which limits the
//! age, count and total size of a channel's messages. A deletion by rule also selects *expired* messages, whose own
//! lifetime (`expire`) has ended.
//!
//! A deletion goes through several stages ([`DeletionStage`]), and each stage takes one or more steps. Each step is a
//! separate API call: its response contains the progress, which the caller sends back to run the next step.
//!
//! A typical step loads the channel's metadata, reads one page of its log, and proposes the deletion of the selected
//! messages. Only the leader evaluates message ages, and only while it trusts its clock. The other replicas
//! receive explicit seqs.

use super::hook_rows::{self, HookRows};
use super::limits;
use super::updates::DeletionReport;
use super::{CORRUPT, CallEnv, CallState, Execute, NOT_A_MEMBER, StateBox, StepResult, check_outcome, respond};
use crate::api::retention::{Deletion, DeletionStage, HookRowPosition, Selection};
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::ids::{SlotId, access, channel};
use crate::shard_msg::{Invalidation, ReadKind, ReadResponse};
use crate::slot::SlotWaiter;
use crate::store::access::Action;
use crate::store::keys;
use crate::store::retention::{Deletions, RetentionRule, SeqSet};
use crate::store::rows::{ChannelHead, Counter, GenerationRow, RowFormat};
use crate::store::{Family, Page, Query, QueryResult, Record};
use crate::tables::retention::RetentionCommand;
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

const TOO_MANY_DELETED_RANGES: Refusal = Refusal::invalid(
    "this channel has reached the limit of 100,000 deleted ranges: delete its oldest messages as one range, then retry",
);

/// The state of one deletion step.
#[derive(Clone, Debug)]
struct DeleteMessagesCall {
    deletion: Deletion,
    slot: SlotId,
    /// The head row, which summarizes the channel's log on this replica, or `None` if it is not loaded yet. The row may
    /// be out of date, but its high watermark (`hw`) never includes uncommitted entries.
    head: Option<ChannelHead>,
    /// The deletions that were committed before this step.
    existing: Deletions,
    /// The ids of the selected messages that push queues or queues of RECV retries may still hold.
    queued_ids: Vec<i64>,
    /// The selected messages that devices learn of individually.
    report: DeletionReport,
    /// The stage that follows once this step's command is applied or its invalidation is acknowledged.
    next_stage: DeletionStage,
}

impl Execute for Deletion {
    /// Starts the step that `progress.stage` specifies.
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let slot = env.led_slot(env.slot_of(&self.channel.id))?;
        let (channel, stage) = (self.channel.clone(), self.progress.stage.clone());
        let state = Box::new(DeleteMessagesCall {
            deletion: self,
            slot,
            head: None,
            existing: Deletions::empty(&channel),
            queued_ids: Vec::new(),
            report: DeletionReport::default(),
            next_stage: if stage == DeletionStage::Fence { DeletionStage::Done } else { DeletionStage::Scan },
        });
        // This shard sent the ids when it applied the deletion, whichever call proposed it. Shard messages arrive in
        // order, so the acknowledgments of an empty list cover those ids.
        if stage == DeletionStage::Fence
            && env.grants.start_invalidation(env.ctx, env.slots, call, slot, &Invalidation::Messages(Vec::new()))
        {
            return state.wait();
        }
        if matches!(stage, DeletionStage::Fence | DeletionStage::Done) {
            return state.finish_step(DeletionStage::Done);
        }
        let base_channel = channel::base_key(&channel);
        let queries = [
            Query::Get { family: Family::Meta, key: keys::generation_row(slot, &channel) },
            Query::Get { family: Family::Raft, key: keys::head(slot, &channel) },
            Query::Get { family: Family::Meta, key: keys::retention_rule(slot, &base_channel) },
        ];
        env.load(call, queries);
        state.wait()
    }
}

fn decode_row<T: RowFormat>(result: Option<QueryResult>) -> Result<Option<T>, Refusal> {
    QueryResult::decode_row(result).map_err(|_| CORRUPT)
}

fn into_page(result: Option<QueryResult>) -> Result<Page, Refusal> {
    result.ok_or(CORRUPT)?.into_page().map_err(Refusal::Store)
}

/// Returns `true` if the message may be deleted for being older than `age_ms`. Returns `false` if `age_ms` is 0, which
/// means no age limit.
fn is_older_than(ctx: &Ctx, record: &Record, age_ms: u64) -> bool {
    age_ms > 0 && ctx.age_clock().is_older_than(record, age_ms)
}

impl DeleteMessagesCall {
    /// Ends this step and responds with the updated [`Deletion`]. The next step will run `stage`.
    fn finish_step(mut self, stage: DeletionStage) -> StepResult {
        self.deletion.progress.stage = stage;
        respond(self.deletion)
    }

    const fn is_by_rule(&self) -> bool {
        matches!(self.deletion.selection, Selection::Rule(_))
    }

    /// Returns the stage that follows the `Scan` stage.
    ///
    /// The `Fence` stage waits until no shard can still serve or push the deleted messages. Deletions by rule and dry
    /// runs skip this stage, because they do not promise that the messages are unreadable when the deletion ends.
    const fn final_stage(&self) -> DeletionStage {
        if self.is_by_rule() || self.deletion.dry_run { DeletionStage::Done } else { DeletionStage::Fence }
    }

    fn read(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, kind: ReadKind) -> StepResult {
        // A scan must see all messages in order to advance. `should_delete` skips those that are hidden from the user.
        let viewer = if matches!(kind, ReadKind::Log { .. }) { Text::EMPTY } else { self.deletion.login_uid.clone() };
        env.send_read(env.job_for(Action::Moderate, (call, 0), self.deletion.channel.clone(), &viewer, kind));
        self.wait()
    }

    /// Returns the query that the current stage needs in addition to the existing deletions, if any.
    fn stage_query(&self, env: &CallEnv<'_>, head: &ChannelHead) -> Option<Query> {
        match (&self.deletion.progress.stage, &self.deletion.selection) {
            (DeletionStage::Start, Selection::Sender(uid)) => {
                Some(Query::Get { family: Family::Index, key: keys::sender(self.slot, head.channel_no, uid) })
            }
            (DeletionStage::HookTasks(position), _) => Some(hook_rows::query(env, self.slot, position)),
            _ => None,
        }
    }

    /// Runs the current stage once its rows are loaded. `stage_result` is the result of [`Self::stage_query`].
    fn run_stage(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        head: &ChannelHead,
        stage_result: Option<QueryResult>,
    ) -> StepResult {
        let (limit, progress) = (u64::from(env.ctx.config.page_sizes.delete), &mut self.deletion.progress);
        let kind = match (progress.stage.clone(), self.deletion.selection.clone()) {
            (DeletionStage::Start, Selection::Rule(_)) => {
                // Keep the messages above `distributed`, which may not have been pushed to their recipients yet.
                progress.to = head.distributed;
                // Expired messages do not count toward the rule's count limit. If the log may contain expired messages,
                // the `Measure` stage must read the log to count the unexpired ones.
                let needs_count = progress.rule.count > 0 && head.expiring_to > self.existing.non_expiring_to;
                progress.cutoff_seq = if progress.rule.count > 0 && !needs_count {
                    self.existing.seqs.cutoff_keeping(progress.rule.count, head.hw)
                } else {
                    0
                };
                let needs_measure = (needs_count || progress.rule.bytes > 0) && head.hw > 0;
                progress.retained = progress.rule.age_ms == 0
                    && !needs_measure
                    && progress.cutoff_seq <= self.existing.seqs.prefix_end();
                return self.finish_step(if needs_measure {
                    DeletionStage::Measure { seq: head.hw, count: 0, bytes: 0 }
                } else {
                    DeletionStage::Scan
                });
            }
            // The first step only determines the range of seqs and proposes nothing. Later steps stay within that
            // range, so a retried or delayed step cannot delete newer messages.
            (DeletionStage::Start, selection) => {
                (progress.from, progress.to) = match selection {
                    Selection::Range { from, to } => (from, to),
                    // The user has no row in the sender index, so they sent nothing up to `head.hw`.
                    Selection::Sender(_) if decode_row::<Counter>(stage_result)?.is_none() => (head.hw + 1, u64::MAX),
                    _ => (1, u64::MAX),
                };
                ReadKind::END
            }
            (DeletionStage::Measure { seq, .. }, _) => ReadKind::Window {
                start: seq,
                end: progress.cutoff_seq,
                limit,
                pull_up: false,
                bytes: env.ctx.config.page_sizes.scan_bytes,
            },
            (DeletionStage::HookTasks(position), _) => {
                let rows = HookRows::decode(&position, &into_page(stage_result)?)?;
                rows.record_in(env.ctx, &self.deletion.channel, &self.existing.seqs, progress);
                progress.hook_tasks_checked = rows.next.is_none();
                return self.finish_step(rows.next.map_or(DeletionStage::Scan, DeletionStage::HookTasks));
            }
            (_, Selection::Explicit { seqs, ids, client_msg_nos, from_uid }) => {
                ReadKind::Find { seqs, ids, client_msg_nos, from_uid }
            }
            _ => {
                if progress.retained {
                    // The rule keeps all remaining messages, except expired ones. Deleting expired messages is
                    // optional, because reads hide them anyway. Skip it if the channel already has half of the maximum
                    // number of deleted ranges. The other half is reserved for explicit deletions.
                    let has_capacity = self.existing.seqs.runs().len() < limits::DELETED_RANGES_MAX / 2;
                    progress.from = progress.from.max(self.existing.non_expiring_to + 1);
                    progress.to = progress.to.min(if has_capacity { head.expiring_to } else { 0 });
                }
                progress.from = self.existing.seqs.first_outside(progress.from.max(1));
                if progress.from > progress.to {
                    return self.finish_scan(env, call);
                }
                ReadKind::Log {
                    generation: progress.generation,
                    from: progress.from,
                    to: progress.to.min(progress.from.saturating_add(limit - 1)),
                }
            }
        };
        self.read(env, call, kind)
    }

    /// Ends the `Scan` stage. An erasure of a seq range first marks the whole range as erased, including the messages
    /// that were deleted earlier.
    fn finish_scan(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let (final_stage, Deletion { erase, dry_run, selection, progress, .. }) = (self.final_stage(), &self.deletion);
        let (Selection::Range { from, .. }, true) = (selection, *erase && !*dry_run) else {
            // The erasure of a user scans many logs in which nothing was ever deleted.
            let stage = if self.existing.seqs.runs().is_empty() { DeletionStage::Done } else { final_stage };
            return self.finish_step(stage);
        };
        let seqs = core::iter::once(*from..progress.to.saturating_add(1)).collect();
        env.propose(call, self.slot, self.mark_erased(seqs))?;
        self.next_stage = final_stage;
        self.wait()
    }

    /// Returns the command that marks `seqs` as erased.
    fn mark_erased(&self, seqs: SeqSet) -> Command {
        let (channel, generation) = (self.deletion.channel.clone(), self.deletion.progress.generation);
        Command::Retention(RetentionCommand::MarkErased { channel, generation, seqs })
    }

    /// Selects the messages to delete from one page of the log.
    fn on_messages(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, response: &ReadResponse) -> StepResult {
        let (progress_before, mut deletions) =
            (self.deletion.progress.clone(), Deletions::empty(&self.deletion.channel));
        let should_delete = |record: &&Record| {
            record.seq <= progress_before.to && self.should_delete(env.ctx, record, &mut deletions.non_expiring_to)
        };
        let selected: Vec<&Record> = response.records.iter().filter(should_delete).take(limits::DELETE_PAGE).collect();
        if self.is_by_rule() && !selected.is_empty() && !progress_before.hook_tasks_checked {
            self.deletion.progress = progress_before;
            return self.finish_step(DeletionStage::HookTasks(HookRowPosition::default()));
        }
        let distributed = self.head.as_ref().map_or(0, |head| head.distributed);
        let pushed_since_ms = env.ctx.steady_ms().saturating_sub(limits::PUSH_AGE_MAX.as_millis() as u64);
        // An old stream message can still have queued events.
        let may_be_queued = |record: &&&Record| {
            record.seq > distributed || record.steady_ms() > pushed_since_ms || record.setting.stream()
        };
        self.queued_ids = selected.iter().filter(may_be_queued).map(|record| record.message_id).collect();
        if !self.is_by_rule() {
            self.report = DeletionReport::new(&selected);
        }
        let undelivered = selected.iter().filter(|record| progress_before.dead_lettered.contains(record.seq)).count();
        self.deletion.undelivered = self.deletion.undelivered.saturating_add(undelivered as u64);
        let (final_stage, deletion) = (self.final_stage(), &mut self.deletion);
        deletions.seqs = selected.iter().map(|record| record.seq).collect();
        deletion.count =
            deletion.count.saturating_add(deletions.seqs.runs().iter().map(|range| range.end - range.start).sum());
        deletion.progress.from =
            response.records.last().map_or(progress_before.from, |record| record.seq).saturating_add(1);
        // One read may not return all explicitly listed messages, so the search repeats until it finds none. A dry run
        // searches only once: it deletes nothing, so it would find the same messages again.
        if matches!(deletion.selection, Selection::Explicit { .. }) && (selected.is_empty() || deletion.dry_run) {
            return self.finish_step(final_stage);
        }
        let expiring_to = self.head.as_ref().map_or(0, |head| head.expiring_to);
        if deletion.dry_run
            || (selected.is_empty() && deletions.non_expiring_to.min(expiring_to) <= self.existing.non_expiring_to)
        {
            return self.finish_step(DeletionStage::Scan);
        }
        self.propose(env, call, deletions)
    }

    fn propose(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, deletions: Deletions) -> StepResult {
        // Mark the messages as erased first. If only the deletion were committed, a retry could not find them to mark
        // them.
        if self.deletion.erase
            && !env.slots.propose(env.ctx, self.slot, self.mark_erased(deletions.seqs.clone()), SlotWaiter::NoWaiter)
        {
            return Err(Refusal::Busy);
        }
        let generation = self.deletion.progress.generation;
        let command = self.report.command(generation, deletions, self.queued_ids.clone());
        env.propose(call, self.slot, command)?;
        self.wait()
    }

    /// Returns `true` if the selection includes `record`. Must be called in ascending seq order.
    ///
    /// In a deletion by rule, also advances `non_expiring_to`, the seq up to which later scans need not look for
    /// expired messages. `non_expiring_to` stops before the first message that is kept and has an expiry time.
    fn should_delete(&mut self, ctx: &Ctx, record: &Record, non_expiring_to: &mut u64) -> bool {
        if !access::is_backend(&self.deletion.login_uid) && !record.is_visible_to(&self.deletion.login_uid) {
            return false;
        }
        let progress = &mut self.deletion.progress;
        match &self.deletion.selection {
            Selection::Range { .. } | Selection::Explicit { .. } => true,
            Selection::Sender(uid) => record.from_uid == *uid,
            Selection::Rule(_) => {
                let exceeds_rule = !progress.retained
                    && (record.seq <= progress.cutoff_seq || is_older_than(ctx, record, progress.rule.age_ms));
                let is_pending = progress.pending_seq.is_some_and(|seq| record.seq >= seq);
                // Hook receivers do not get expired messages, so a hook task does not keep such a message.
                let is_expired = is_older_than(ctx, record, u64::from(record.expire) * 1000);
                let is_selected = is_expired || (exceeds_rule && !is_pending);
                self.deletion.blocked_by_hooks |= exceeds_rule && !is_selected;
                let will_expire = !is_selected && record.expire > 0;
                // A message that a wrong clock has dated in the future must not keep the messages after it.
                let (clock, has_age_limit) = (ctx.age_clock(), progress.rule.age_ms > 0);
                let keeps_later = !(is_selected || (has_age_limit && clock.is_in_future(record)));
                self.deletion.blocked_by_clock |= !clock.may_delete() && (will_expire || has_age_limit);
                (progress.retained, progress.retained_expiring) =
                    (progress.retained || keeps_later, progress.retained_expiring || will_expire);
                if !progress.retained_expiring {
                    *non_expiring_to = record.seq;
                }
                is_selected
            }
        }
    }
}

impl CallState for DeleteMessagesCall {
    /// Handles the results of a load. A step performs up to two loads, in this order:
    ///
    /// 1. The channel's metadata.
    /// 2. The existing deletions, and the query from [`Self::stage_query`].
    fn on_rows(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let fault = Refusal::Store(QueryResult::fault(results.as_deref()));
        let mut results =
            results.filter(|results| results.iter().all(QueryResult::is_readable)).ok_or(fault)?.into_iter();
        env.led_slot(self.slot)?;
        if let Some(head) = self.head.clone() {
            self.existing = decode_row(results.next())?.unwrap_or(self.existing);
            return self.run_stage(env, call, &head, results.next());
        }
        let generation = decode_row::<GenerationRow>(results.next())?
            .filter(|generation_row| !generation_row.deleted)
            .map_or(0, |generation_row| generation_row.generation);
        let head =
            decode_row::<ChannelHead>(results.next())?.filter(|h| h.generation == generation).unwrap_or_default();
        let channel_rule = decode_row::<RetentionRule>(results.next())?;
        let rule = if let Selection::Rule(default_rule) = self.deletion.selection {
            channel_rule.unwrap_or(default_rule)
        } else {
            RetentionRule::default()
        };
        let keeps_all = self.is_by_rule() && rule == RetentionRule::default() && head.expiring_to == 0;
        let progress = &mut self.deletion.progress;
        if progress.stage == DeletionStage::Start {
            (progress.generation, progress.rule) = (generation, rule);
        }
        // Stop if the channel does not exist or is deleted (generation 0), or if there is nothing to delete. Also stop
        // if the channel was recreated or its rule has changed since the first step.
        if generation == 0 || keeps_all || (progress.generation, progress.rule) != (generation, rule) {
            return self.finish_step(DeletionStage::Done);
        }
        let deletions_query = Query::Get { family: Family::Meta, key: keys::deletions(self.slot, generation) };
        let stage_query = self.stage_query(env, &head);
        env.load(call, [deletions_query].into_iter().chain(stage_query));
        self.head = Some(head);
        self.wait()
    }

    /// Handles the result of the current stage's channel read.
    fn on_read(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        _: u32,
        response: Box<ReadResponse>,
    ) -> StepResult {
        response.result.clone()?;
        if response.is_outsider() {
            return Err(NOT_A_MEMBER);
        }
        let progress = &mut self.deletion.progress;
        match progress.stage {
            DeletionStage::Start => {
                (progress.from, progress.to) =
                    (progress.from.max(response.floor.saturating_add(1)), progress.to.min(response.last));
                let stage = if progress.from > progress.to { DeletionStage::Done } else { DeletionStage::Scan };
                self.finish_step(stage)
            }
            DeletionStage::Measure { mut count, mut bytes, .. } => {
                let first_over_limit = response.records.iter().rfind(|record| {
                    bytes = bytes.saturating_add(record.payload.len() as u64);
                    count = count.saturating_add(1);
                    // `true` if a limit is set (not 0) and the running total exceeds it.
                    (1..count).contains(&progress.rule.count) || (1..bytes).contains(&progress.rule.bytes)
                });
                progress.cutoff_seq = progress.cutoff_seq.max(first_over_limit.map_or(0, |record| record.seq));
                let seq = response.scanned.0.saturating_sub(1);
                let stage = if seq > progress.cutoff_seq {
                    DeletionStage::Measure { seq, count, bytes }
                } else {
                    DeletionStage::Scan
                };
                self.finish_step(stage)
            }
            _ => self.on_messages(env, call, &response),
        }
    }

    /// Handles the outcome of this step's command.
    fn on_applied(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, outcome: &Outcome) -> StepResult {
        if matches!(outcome, Outcome::Refused(_)) {
            return Err(TOO_MANY_DELETED_RANGES);
        }
        check_outcome(outcome)?;
        self.report.send_hints(env, &self.deletion.channel);
        self.on_invalidated(env, call)
    }

    /// Ends this step after all shards have acknowledged its invalidation, if it sent one.
    fn on_invalidated(self: Box<Self>, _: &mut CallEnv<'_>, _: u64) -> StepResult {
        let stage = self.next_stage.clone();
        self.finish_step(stage)
    }
}
