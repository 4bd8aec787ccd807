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

use super::cleanup;
use super::hook_rows;
use super::limits;
use super::notices;
use crate::api::retention::{Deletion, DeletionStage, HookRowPosition, Selection};
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, NOT_A_MEMBER, StepResult, check_outcome, live_generation, respond};
use crate::chat::messages::updates::DeletionReport;
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::ids::{SlotId, access, channel};
use crate::shard_msg::{Invalidation, ReadKind, ReadResponse};
use crate::slot::SlotWaiter;
use crate::store::access::Action;
use crate::store::retention::{Deletions, RetentionRule, SeqSet};
use crate::store::rows::ChannelHead;
use crate::store::{Family, Query, Record, keys};
use crate::tables::members::notices::Notice;
use crate::tables::messages::updates::{DeleteCommand, records_prefix_senders};
use crate::tables::retention::RetentionCommand;
use crate::tables::table;
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::{Actor, Text};

const TOO_MANY_DELETED_RANGES: Refusal = Refusal::invalid(
    "this channel has reached the limit of 100,000 deleted ranges: delete its oldest messages as one range, then retry",
);

/// The state of one deletion step.
#[derive(Clone, Debug)]
struct DeleteMessagesCall {
    deletion: Deletion,
    slot: SlotId,
    /// The head row, which summarizes the channel's log on this replica. The row may be out of date, but its high
    /// watermark (`hw`) never includes uncommitted entries.
    head: ChannelHead,
    /// The deletions that were committed before this step.
    existing: Deletions,
}

impl Execute for Deletion {
    /// Starts the step that `progress.stage` specifies.
    fn start(mut self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.channel.id)?;
        match self.progress.stage {
            // This shard sent the ids when it applied the deletion, whichever call proposed it. Shard messages arrive
            // in order, so the acknowledgments of an empty list cover those ids.
            DeletionStage::Fence => return env.invalidate(slot, &Invalidation::Messages(Vec::new()), finished(self)),
            DeletionStage::Done => return respond(self),
            _ => {}
        }
        let generation = table::generation_row::get(slot, &self.channel);
        let head = table::head::get(slot, &self.channel);
        let rule = table::retention_rule::get(slot, &channel::base_key(&self.channel));
        env.load(((generation, head), rule)).while_leading(slot).then(move |env, ((generation, head), channel_rule)| {
            let needs_sweep = generation.as_ref().is_some_and(|row| row.needs_sweep);
            let generation = live_generation(generation);
            let head = head.filter(|head| head.generation == generation).unwrap_or_default();
            let rule = if let Selection::Rule(default_rule) = self.selection {
                channel_rule.unwrap_or(default_rule)
            } else {
                RetentionRule::default()
            };
            let keeps_all = matches!(self.selection, Selection::Rule(_))
                && !needs_sweep
                && rule == RetentionRule::default()
                && head.expiring_to == 0;
            let progress = &mut self.progress;
            if progress.stage == DeletionStage::Start {
                progress.generation = generation;
                progress.rule = rule;
            }
            // Stop if the channel does not exist (generation 0), or if there is nothing to delete. Also stop if the
            // progress belongs to another log, or if the rule has changed since the first step.
            if generation == 0 || keeps_all || (progress.generation, progress.rule) != (generation, rule) {
                return respond(finished(self));
            }
            let existing = Deletions::empty(&self.channel);
            Box::new(DeleteMessagesCall { deletion: self, slot, head, existing }).load_stage(env)
        })
    }
}

/// Marks `deletion` as done.
fn finished(mut deletion: Deletion) -> Deletion {
    deletion.progress.stage = DeletionStage::Done;
    deletion
}

/// Returns `true` if the message may be deleted for being older than `age_ms`. Returns `false` if `age_ms` is 0, which
/// means no age limit.
fn is_older_than(ctx: &Ctx, record: &Record, age_ms: u64) -> bool {
    age_ms > 0 && ctx.age_clock().is_older_than(record, age_ms)
}

/// Returns the highest seq of each sender of `records`, without the seqs up to `seq`.
fn last_seqs_above(seq: u64, records: &[&Record]) -> Vec<(Text, u64)> {
    let needed = records.iter().filter(|record| record.seq > seq && !record.is_tombstone());
    let mut senders = Vec::from_iter(needed.map(|record| (record.from_uid.detached(), record.seq)));
    senders.sort_unstable_by(|a, b| b.cmp(a));
    senders.dedup_by(|a, b| a.0 == b.0);
    senders
}

fn check_deleted(outcome: &Outcome) -> Result<(), Refusal> {
    if matches!(outcome, Outcome::Refused(_)) { Err(TOO_MANY_DELETED_RANGES) } else { check_outcome(outcome) }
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
    fn final_stage(&self) -> DeletionStage {
        if self.needs_sweep() { DeletionStage::Sweep } else { self.last_stage() }
    }

    fn needs_sweep(&self) -> bool {
        !self.deletion.dry_run && self.existing.unswept.last() > 0
    }

    /// Returns the stage that follows the `Sweep` stage.
    ///
    /// The `Fence` stage waits until no shard can still serve or push the deleted messages. Deletions by rule and dry
    /// runs skip this stage, because they do not promise that the messages are unreadable when the deletion ends.
    const fn last_stage(&self) -> DeletionStage {
        if self.is_by_rule() || self.deletion.dry_run { DeletionStage::Done } else { DeletionStage::Fence }
    }

    fn read(
        self: Box<Self>,
        env: &mut CallEnv<'_>,
        kind: ReadKind,
        next: impl Step<(Box<Self>, Box<ReadResponse>)>,
    ) -> StepResult {
        // A scan must see all messages in order to advance. `should_delete` skips those that are hidden from the user.
        let viewer = if matches!(kind, ReadKind::Log { .. }) { Actor::Backend } else { self.deletion.actor.clone() };
        env.read(env.job_for(Action::Moderate, 0, self.deletion.channel.clone(), &viewer, kind))
            .then(move |env, read| if read.is_outsider() { Err(NOT_A_MEMBER) } else { next(env, (self, read)) })
    }

    /// Loads the existing deletions, with the other rows that the current stage needs. Then runs the stage.
    fn load_stage(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        let slot = self.slot;
        let progress = &self.deletion.progress;
        let existing = table::deletions::get(slot, progress.generation);
        match (progress.stage.clone(), &self.deletion.selection) {
            (DeletionStage::Start, Selection::Sender(uid) | Selection::User(uid)) => {
                let sender = table::sender::get(slot, self.head.channel_no, uid);
                let [from, to] = [0, u64::MAX].map(|seq| keys::audience(slot, self.head.channel_no, uid, seq));
                let addressed = Query::page(Family::Index, (from, to), 1, 1);
                let erased = uid.clone();
                let rows = env.load(((sender, addressed), table::group_user::get(slot, &self.deletion.channel, uid)));
                rows.while_leading(slot).then(move |env, ((sender, addressed), state)| {
                    if state.is_some_and(|state| state.is_in_notices) {
                        let channel = self.deletion.channel.clone();
                        let names_user = move |_, notice: &Notice| notice.users().any(|named| *named == erased);
                        let scan_all = |env: &mut CallEnv<'_>, ()| self.fix_range(env, 1, u64::MAX);
                        return notices::require_appended(env, &channel, names_user, scan_all);
                    }
                    let is_in_no_audience = addressed.into_page().is_ok_and(|(rows, _)| rows.is_empty());
                    // A user without a row in the sender index has sent nothing up to `head.hw`.
                    let from = if sender.is_none() && is_in_no_audience { self.head.hw + 1 } else { 1 };
                    self.fix_range(env, from, u64::MAX)
                })
            }
            (DeletionStage::HookTasks(position), _) => {
                let scan = hook_rows::scan(env, slot, &position);
                env.load(scan).while_leading(slot).then(move |env, page| {
                    self.deletion.record_hook_rows(&hook_rows::decode(env.ctx, &position, &page)?);
                    respond(self.deletion)
                })
            }
            (stage, _) => env.load(existing).while_leading(slot).then(move |env, existing| {
                self.existing = existing.unwrap_or(self.existing);
                match (stage, self.deletion.selection.clone()) {
                    (DeletionStage::Start, Selection::Rule(_)) => self.start_rule(),
                    (DeletionStage::Start, Selection::Range { from, to }) => self.fix_range(env, from, to),
                    (DeletionStage::Start, _) => self.fix_range(env, 1, u64::MAX),
                    (DeletionStage::Measure { seq, count, bytes }, _) => self.measure(env, seq, count, bytes),
                    (DeletionStage::Sweep, _) => match self.final_stage() {
                        DeletionStage::Sweep => cleanup::sweep(env, self.deletion, &self.existing.unswept),
                        stage => self.finish_step(stage),
                    },
                    (_, Selection::Explicit { seqs, ids, client_msg_nos, from_uid }) => {
                        self.delete(env, ReadKind::Find { seqs, ids, client_msg_nos, from_uid })
                    }
                    _ => self.scan_log(env),
                }
            }),
        }
    }

    /// Runs the first step of a deletion by rule.
    fn start_rule(mut self) -> StepResult {
        let head = &self.head;
        let progress = &mut self.deletion.progress;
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
        progress.retained =
            progress.rule.age_ms == 0 && !needs_measure && progress.cutoff_seq <= self.existing.seqs.prefix_end();
        let measure = DeletionStage::Measure { seq: head.hw, count: 0, bytes: 0 };
        self.finish_step(if needs_measure { measure } else { DeletionStage::Scan })
    }

    /// Runs the first step of any other deletion, which only determines the range of seqs. Later steps stay within that
    /// range, so a retried or delayed step cannot delete newer messages.
    fn fix_range(self: Box<Self>, env: &mut CallEnv<'_>, from: u64, to: u64) -> StepResult {
        self.read(env, ReadKind::END, move |_, (mut call, read)| {
            let from = from.max(read.floor.saturating_add(1));
            let to = to.min(read.last);
            call.deletion.progress.from = from;
            call.deletion.progress.to = to;
            call.finish_step(if from > to { DeletionStage::Done } else { DeletionStage::Scan })
        })
    }

    /// Reads one page backward from `seq`, to find where the rule's limits are reached. `count` and `bytes` are the
    /// totals of the newer messages.
    fn measure(self: Box<Self>, env: &mut CallEnv<'_>, seq: u64, mut count: u64, mut bytes: u64) -> StepResult {
        let sizes = &env.ctx.config.page_sizes;
        let end = self.deletion.progress.cutoff_seq;
        let limit = u64::from(sizes.delete);
        let kind = ReadKind::Window { start: seq, end, limit, pull_up: false, bytes: sizes.scan_bytes };
        self.read(env, kind, move |_, (mut call, response)| {
            let progress = &mut call.deletion.progress;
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
            call.finish_step(stage)
        })
    }

    /// Examines the next page of the log.
    fn scan_log(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        let head = &self.head;
        let progress = &mut self.deletion.progress;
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
            return self.finish_scan(env);
        }
        let to = progress.to.min(progress.from.saturating_add(u64::from(env.ctx.config.page_sizes.delete) - 1));
        let kind = ReadKind::Log { generation: progress.generation, from: progress.from, to };
        self.delete(env, kind)
    }

    /// Deletes the selected messages among those that a read returns.
    fn delete(self: Box<Self>, env: &mut CallEnv<'_>, kind: ReadKind) -> StepResult {
        self.read(env, kind, |env, (call, read): (Box<Self>, Box<ReadResponse>)| {
            let Some(newest) = read.records.iter().filter_map(Record::notice_index).max() else {
                return call.on_messages(env, &read);
            };
            if let Selection::User(uid) = call.deletion.selection.clone() {
                return call.erase_user(env, &uid, read);
            }
            // A notice that is deleted while it is still pending could be appended again.
            let channel = call.deletion.channel.clone();
            let is_in_page = move |index, _: &Notice| index <= newest;
            notices::require_appended(env, &channel, is_in_page, move |env, ()| call.on_messages(env, &read))
        })
    }

    /// Either edits the notices that name `uid` or deletes that user's messages, whichever come first in the page.
    fn erase_user(mut self: Box<Self>, env: &mut CallEnv<'_>, uid: &Text, mut read: Box<ReadResponse>) -> StepResult {
        let names_user = |record: &&Record| notices::names(record, uid);
        if self.deletion.dry_run {
            self.deletion.count += read.records.iter().filter(names_user).count() as u64;
            return self.on_messages(env, &read);
        }
        let kept = read.records.iter().take_while(|record| record.from_uid != *uid && !record.is_only_for(uid));
        let named = Vec::from_iter(kept.filter(names_user).take(notices::EDITS_MAX));
        if let Some(last) = named.last() {
            self.deletion.count += named.len() as u64;
            self.deletion.progress.from = last.seq.saturating_add(1);
            let log = (self.deletion.channel.clone(), self.deletion.progress.generation);
            return notices::edit(env, log, uid, &named, move |_, ()| self.finish_step(DeletionStage::Scan));
        }
        let end = read.records.iter().position(|record| notices::names(record, uid));
        read.records.truncate(end.unwrap_or(usize::MAX));
        self.on_messages(env, &read)
    }

    /// Ends the `Scan` stage. An erasure of a seq range first marks the whole range as erased, including the messages
    /// that were deleted earlier.
    fn finish_scan(self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        let final_stage = self.final_stage();
        let Deletion { erase, dry_run, selection, progress, .. } = &self.deletion;
        let (Selection::Range { from, .. }, true) = (selection, *erase && !*dry_run) else {
            // The erasure of a user scans many logs in which nothing was ever deleted.
            let stage = if self.existing.seqs.runs().is_empty() { DeletionStage::Done } else { final_stage };
            return self.finish_step(stage);
        };
        let seqs = core::iter::once(*from..progress.to.saturating_add(1)).collect();
        env.propose(self.slot, self.mark_erased(seqs))?
            .unchecked()
            .then(move |_, outcome| check_deleted(&outcome).and_then(|()| self.finish_step(final_stage)))
    }

    /// Returns the command that marks `seqs` as erased.
    fn mark_erased(&self, seqs: SeqSet) -> Command {
        let channel = self.deletion.channel.clone();
        let generation = self.deletion.progress.generation;
        Command::Retention(RetentionCommand::MarkErased { channel, generation, seqs })
    }

    /// Selects the messages to delete from one page of the log.
    fn on_messages(mut self: Box<Self>, env: &mut CallEnv<'_>, response: &ReadResponse) -> StepResult {
        let progress_before = self.deletion.progress.clone();
        let mut deletions = Deletions::empty(&self.deletion.channel);
        let should_delete = |record: &&Record| {
            record.seq <= progress_before.to && self.should_delete(env.ctx, record, &mut deletions.non_expiring_to)
        };
        let selected: Vec<&Record> = response.records.iter().filter(should_delete).take(limits::DELETE_PAGE).collect();
        if self.is_by_rule() && !selected.is_empty() && !progress_before.hook_tasks_checked {
            self.deletion.progress = progress_before;
            return self.finish_step(DeletionStage::HookTasks(HookRowPosition::default()));
        }
        deletions.seqs = selected.iter().map(|record| record.seq).collect();
        let undelivered = selected.iter().filter(|record| progress_before.dead_lettered.contains(record.seq)).count();
        self.deletion.undelivered = self.deletion.undelivered.saturating_add(undelivered as u64);
        let final_stage = self.final_stage();
        let deletion = &mut self.deletion;
        deletion.count =
            deletion.count.saturating_add(deletions.seqs.runs().iter().map(|range| range.end - range.start).sum());
        deletion.progress.from =
            response.records.last().map_or(progress_before.from, |record| record.seq).saturating_add(1);
        // One read may not return all explicitly listed messages, so the search repeats until it finds none. A dry run
        // searches only once: it deletes nothing, so it would find the same messages again.
        if matches!(deletion.selection, Selection::Explicit { .. }) && (selected.is_empty() || deletion.dry_run) {
            return self.finish_step(final_stage);
        }
        let expiring_to = self.head.expiring_to;
        if deletion.dry_run
            || (selected.is_empty() && deletions.non_expiring_to.min(expiring_to) <= self.existing.non_expiring_to)
        {
            return self.finish_step(DeletionStage::Scan);
        }
        self.propose(env, deletions, &selected)
    }

    fn propose(self: Box<Self>, env: &mut CallEnv<'_>, deletions: Deletions, selected: &[&Record]) -> StepResult {
        // Mark the messages as erased first. If only the deletion were committed, a retry could not find them to mark
        // them.
        if self.deletion.erase
            && !env.slots.propose(env.ctx, self.slot, self.mark_erased(deletions.seqs.clone()), SlotWaiter::NoWaiter)
        {
            return Err(Refusal::Busy);
        }
        // Push queues and queues of RECV retries may still hold the recent messages.
        let pushed_since_ms = env.ctx.steady_ms().saturating_sub(limits::PUSH_AGE_MAX.as_millis() as u64);
        // An old stream message can still have queued events.
        let may_be_queued = |record: &&&Record| {
            record.seq > self.head.distributed || record.steady_ms() > pushed_since_ms || record.setting.stream()
        };
        let queued_ids = selected.iter().filter(may_be_queued).map(|record| record.message_id).collect();
        let report = if self.is_by_rule() { DeletionReport::default() } else { DeletionReport::new(selected) };
        let generation = self.deletion.progress.generation;
        let prefix_end = self.existing.seqs.union(&deletions.seqs).prefix_end();
        let unrecorded_to = if records_prefix_senders(&self.deletion.channel) { 0 } else { prefix_end };
        let senders = last_seqs_above(unrecorded_to, selected);
        let command = DeleteCommand { generation, deletions, reported_ids: report.ids.clone(), queued_ids, senders };
        env.propose(self.slot, Command::Delete(Box::new(command)))?.unchecked().then(move |env, outcome| {
            check_deleted(&outcome)?;
            report.send_hints(env, &self.deletion.channel);
            self.finish_step(DeletionStage::Scan)
        })
    }

    /// Returns `true` if the selection includes `record`. Must be called in ascending seq order.
    ///
    /// In a deletion by rule, also advances `non_expiring_to`, the seq up to which later scans need not look for
    /// expired messages. `non_expiring_to` stops before the first message that is kept and has an expiry time.
    fn should_delete(&mut self, ctx: &Ctx, record: &Record, non_expiring_to: &mut u64) -> bool {
        let actor = &self.deletion.actor;
        if !access::has_backend_rights(actor) && !record.is_visible_to(actor.login_uid()) {
            return false;
        }
        let progress = &mut self.deletion.progress;
        match &self.deletion.selection {
            Selection::Range { .. } | Selection::Explicit { .. } => true,
            Selection::Sender(uid) => record.from_uid == *uid,
            Selection::User(uid) => record.from_uid == *uid || record.is_only_for(uid),
            Selection::Rule(_) => {
                let exceeds_rule = !progress.retained
                    && (record.seq <= progress.cutoff_seq || is_older_than(ctx, record, progress.rule.age_ms));
                let is_pending = progress.pending.contains(record.seq);
                // Hook receivers do not get expired messages, so a hook task does not keep such a message.
                let is_expired = is_older_than(ctx, record, u64::from(record.expire) * 1000);
                let is_selected = is_expired || (exceeds_rule && !is_pending);
                self.deletion.blocked_by_hooks |= exceeds_rule && !is_selected;
                let will_expire = !is_selected && record.expire > 0;
                // A message that a wrong clock has dated in the future must not keep the messages after it.
                let clock = ctx.age_clock();
                let has_age_limit = progress.rule.age_ms > 0;
                let keeps_later = !(is_selected || (has_age_limit && clock.is_in_future(record)));
                self.deletion.blocked_by_clock |= !clock.may_delete() && (will_expire || has_age_limit);
                progress.retained |= keeps_later;
                progress.retained_expiring |= will_expire;
                if !progress.retained_expiring {
                    *non_expiring_to = record.seq;
                }
                is_selected
            }
        }
    }
}
