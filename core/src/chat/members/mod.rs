//! API calls that change channel records, member lists, deny lists, allow lists and system accounts (http-api 6,
//! 8.4, semantics 6.8).
//!
//! A channel's *record* ([`ChannelRecord`]) holds its flags and the current *generation* (version) of each of its
//! lists. A call changes a list by proposing *commands*, which are entries in the slot's Raft log. To replace a list, a
//! call first stores the new entries under a new generation (the *staged* list). Its last command then switches the
//! record to that generation.
//!
//! A list change can also update the users' *membership rows*, which record the channels that each user belongs to.
//! These rows may be in other slots, so they are updated through the slot's *outbox*, a stored queue of updates for
//! other slots.

pub mod groups;
mod limits;
mod reads;
mod send_ban;

use super::messages::send;
use crate::api::{ChangeList, ChangeSystemUids, Disband, ListChange, SendRequest, SetChannel, SystemUids};
use crate::call::list_order::ListHold;
use crate::call::rows::Scan;
use crate::call::step::Pending;
use crate::call::{CallEnv, Execute, StepResult, check_outcome, respond, wait};
use crate::config::HistoryVisibility;
use crate::error::Refusal;
use crate::ids::{ChannelKey, SlotId, channel, channel_type, kind};
use crate::shard_msg::{Invalidation, ReadKind};
use crate::store::keys;
use crate::store::lists::{ChannelRecord, ListEntryRow, ListKind, MembershipChange};
use crate::tables::members::{ListCommand, ListEdit, ListOp};
use crate::tables::table;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use groups::{GroupAction, hint_group};
use wukong_proto::hints::Hint;
use wukong_proto::{Actor, ReasonCode, Text};

/// The maximum number of retries of one batch of a list change. Each retry appends an entry to the slot's log.
const STALE_RETRIES_MAX: u8 = 32;

impl Execute for SetChannel {
    /// With strict rules, clearing the `disband` flag starts a new group. That needs the last seq of the old one.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        if !env.ctx.config.access.strict || self.flags.disband || kind::is_two_party(self.channel.kind) {
            return set_record(env, self, 0);
        }
        let slot = env.led_slot_of(&self.channel.id)?;
        env.load(table::record::get(slot, &self.channel)).then(move |env, record| {
            if !record.is_some_and(|record| record.flags.disband) {
                return set_record(env, self, 0);
            }
            env.read_end(self.channel.clone()).then(move |env, read| set_record(env, self, read.last))
        })
    }
}

fn set_record(env: &mut CallEnv<'_>, SetChannel { channel, flags }: SetChannel, floor: u64) -> StepResult {
    let command = ListCommand::SetRecord { channel: channel.clone(), flags, floor, now_ms: env.ctx.now.wall.0 };
    let applied = env.propose(env.slot_of(&channel.id), Command::Lists(command))?;
    if flags.ban && channel.kind == channel_type::PERSON {
        return applied.then(move |env, _| invalidate_after(env.await_kicks(channel.id.clone()), channel));
    }
    invalidate_after(applied, channel)
}

impl Execute for Disband {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let command = ListCommand::Disband { channel: self.channel.clone(), now_ms: env.ctx.now.wall.0 };
        let slot = env.slot_of(&self.channel.id);
        env.propose(slot, Command::Lists(command))?.then(move |env, _| {
            // The change is committed, so a failed load only loses the hint.
            env.load(table::record::get(slot, &self.channel)).then_result(move |env, record| {
                let has_owner = record.ok().flatten().is_some_and(|record| record.roles.is_some());
                if has_owner {
                    hint_group(env, &self.channel, &[], &Hint::ChannelUpdated);
                }
                env.invalidate(slot, &record_invalidation(self.channel), ())
            })
        })
    }
}

/// Waits for a change of the channel's record, and ends the call once no shard uses the previous record.
fn invalidate_after(change: Pending<Outcome>, channel: ChannelKey) -> StepResult {
    change.then(move |env, _| env.invalidate(env.slot_of(&channel.id), &record_invalidation(channel), ()))
}

/// Returns the invalidation that must follow a change of the channel's record or lists.
pub(super) fn record_invalidation(channel: ChannelKey) -> Invalidation {
    if channel.kind == channel_type::PERSON { Invalidation::User(channel.id) } else { Invalidation::FormerLeader }
}

/// The state of a list change.
///
/// If needed, the call first reads the last seq of the channel and of its *command channel*, the separate log of its
/// `sync_once` messages. It then loads the channel record and proposes one command per batch of uids.
#[derive(Clone, Debug)]
pub(super) struct ChangeListCall {
    channel: ChannelKey,
    list: ListKind,
    change: ListChange,
    /// The number of uids covered by the commands proposed so far.
    uid_offset: usize,
    /// The change to apply to the membership rows of the affected users.
    membership_change: MembershipChange,
    /// The list generation that the next command edits. If the call replaces the list, this is the generation of the
    /// staged list. That generation is assigned when the first command is applied.
    generation: u64,
    /// The value for [`ListEdit::members_generation`].
    members_generation: u64,
    /// The floor of new members.
    floor: u64,
    /// Whether the last command has been proposed.
    is_last_command: bool,
    /// How often the current batch has been retried.
    stale_retries: u8,
    /// The slot log indexes of the applied commands. The call waits until the outbox entries of these commands are
    /// completed.
    outbox_indexes: Vec<u64>,
    /// The message to send to the members of a temporary channel once its member list is stored. A temporary channel is
    /// created for a message that is addressed to a list of uids.
    then_send: Option<Box<SendRequest>>,
    /// When the call gives up on `then_send` if membership rows are still missing. `None` until that wait starts.
    rows_deadline: Option<Instant>,
    /// The operation on a group that includes this change, if any.
    group: Option<Box<GroupAction>>,
    /// The value for [`ListEdit::count_max`].
    count_max: u64,
    /// Whether the call removes members from a group with an owner, and may have to retry with a successor.
    may_remove_owner: bool,
    /// The value for [`ListEdit::scanned_version`] in the next command.
    scanned_version: u64,
    /// Whether the call changes the members of a group that had an owner. Backends announce the changes of other
    /// channels themselves.
    sends_hints: bool,
    /// The members of such a group whom the new member list omits.
    omitted: Vec<Text>,
}

impl Execute for ChangeList {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        ChangeListCall::new(self.channel, self.list, normalize_change(self.change)?).start(env)
    }
}

/// Sorts and deduplicates the uids, removes blank ones, and checks the limits.
fn normalize_change(mut change: ListChange) -> Result<ListChange, Refusal> {
    let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &mut change;
    uids.retain(|u| !u.trim().is_empty());
    uids.sort_unstable();
    uids.dedup();
    if uids.len() > limits::LIST_CHANGE_MAX {
        return Err(Refusal::invalid("too many uids: send at most 100000 per call"));
    }
    if uids.iter().any(|u| u.len() > limits::UID_MAX) {
        return Err(Refusal::invalid("a uid must be 1 to 120 bytes"));
    }
    if uids.is_empty() && !matches!(change, ListChange::Set(_)) {
        return Err(Refusal::invalid("at least one non-empty uid is required"));
    }
    Ok(change)
}

impl ChangeListCall {
    fn new(channel: ChannelKey, list: ListKind, change: ListChange) -> Self {
        let live = !matches!(change, ListChange::Remove(_));
        let membership_change =
            MembershipChange { live, unread: list != ListKind::Members, ..MembershipChange::default() };
        Self {
            channel,
            list,
            change,
            uid_offset: 0,
            membership_change,
            generation: 0,
            members_generation: 0,
            floor: 0,
            is_last_command: false,
            stale_retries: 0,
            outbox_indexes: Vec::new(),
            then_send: None,
            rows_deadline: None,
            group: None,
            count_max: 0,
            may_remove_owner: false,
            scanned_version: 0,
            sends_hints: false,
            omitted: Vec::new(),
        }
    }

    /// Creates a call that sets the members of a temporary channel and then sends a message to them.
    pub fn with_send(channel: ChannelKey, uids: Vec<Text>, send: SendRequest) -> Result<Self, Refusal> {
        let then_send = Some(Box::new(send));
        Ok(Self { then_send, ..Self::new(channel, ListKind::Members, normalize_change(ListChange::Set(uids))?) })
    }

    /// Creates a call that makes a small, validated change with one command.
    fn atomic(mut request: ChangeList, count_max: u64, group: Option<Box<GroupAction>>) -> Self {
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &mut request.change;
        uids.sort_unstable();
        uids.dedup();
        Self { group, count_max, ..Self::new(request.channel, request.list, request.change) }
    }

    fn batch_size(&self, env: &CallEnv<'_>) -> usize {
        let is_atomic = self.group.is_some() || self.count_max > 0;
        if is_atomic { limits::COMMAND_UIDS_MAX } else { env.ctx.config.page_sizes.command_uids as usize }
    }

    fn next_batch(&self, env: &CallEnv<'_>) -> &[Text] {
        self.uids()[self.uid_offset..].chunks(self.batch_size(env)).next().unwrap_or_default()
    }

    fn uids(&self) -> &[Text] {
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &self.change;
        uids
    }

    /// Returns whether the last command is proposed and needs no retry. The slot's log then keeps it ahead of later
    /// changes, so these need not wait for its commit.
    ///
    /// This excludes a command that starts a generation, because later changes must load that generation.
    fn has_proposed_final_edit(&self) -> bool {
        !matches!(self.change, ListChange::Set(_))
            && self.is_last_command
            && self.generation != 0
            && !self.may_remove_owner
    }

    fn slot(&self, env: &CallEnv<'_>) -> SlotId {
        env.slot_of(&self.channel.id)
    }

    /// Starts the list change.
    ///
    /// For a new member, all existing messages count as read (semantics 6.2.2). If the change can start memberships,
    /// the call therefore first reads the last seqs of the channel and of its command channel.
    pub fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        env.led_slot(self.slot(env))?;
        let needs_last_seqs =
            self.list == ListKind::Members && self.channel.kind != channel_type::PERSON && self.membership_change.live;
        if !needs_last_seqs {
            return self.load_record(env);
        }
        let command_channel = ChannelKey { id: channel::command_id(&self.channel.id), kind: self.channel.kind };
        for (part, channel) in [self.channel.clone(), command_channel].into_iter().enumerate() {
            env.send_read(env.read_job(part as u32, channel, &Actor::Backend, ReadKind::END));
        }
        self.await_last_seqs(2)
    }

    /// Stores the last seqs of the channel (part 0) and of its command channel (part 1).
    fn await_last_seqs(mut self, pending_reads: u8) -> StepResult {
        wait::ANY_READ.holding_list(ListHold::UntilDeadline).then(move |env, (part, read)| {
            read.result.clone()?;
            match part {
                0 => self.membership_change.last_seq = read.last,
                _ => self.membership_change.last_command_seq = read.last,
            }
            if pending_reads > 1 { self.await_last_seqs(pending_reads - 1) } else { self.load_record(env) }
        })
    }

    /// Loads the channel record, which holds the current generation of each list.
    fn load_record(self, env: &mut CallEnv<'_>) -> StepResult {
        env.load(table::record::get(self.slot(env), &self.channel))
            .holding_list(ListHold::UntilDeadline)
            .then(move |env, record| self.on_record(env, &record.unwrap_or_default()))
    }

    fn on_record(mut self, env: &mut CallEnv<'_>, record: &ChannelRecord) -> StepResult {
        let has_same_members =
            self.then_send.is_some() && record.list(ListKind::Members).count == self.uids().len() as u64;
        if has_same_members {
            // The id of a temporary channel is the hash of its members, so every call for this channel stores the same
            // list. If the stored list has the expected size, an earlier call has already stored it.
            return self.finish_after_outbox(env);
        }
        let has_applied_edits = !self.outbox_indexes.is_empty();
        if !has_applied_edits && env.outbox.is_overloaded(env.ctx, self.uids()) {
            return Err(refuse_for_outbox(env));
        }
        self.floor = self.floor_of_new_members(env, record);
        let needs_members = match (self.list, &self.change) {
            (ListKind::Members, ListChange::Set(_)) => self.floor > 0 || record.floors.has_member_floors,
            _ => false,
        };
        self.members_generation = if needs_members { record.list(ListKind::Members).generation } else { 0 };
        self.sends_hints |= self.list == ListKind::Members && record.roles.is_some();
        if !matches!(self.change, ListChange::Set(_)) {
            self.generation = record.list(self.list).generation;
        } else if self.sends_hints {
            let generation = record.list(self.list).generation;
            return self.find_omitted(env, generation);
        }
        let removes_members = self.list == ListKind::Members && matches!(self.change, ListChange::Remove(_));
        let roles = record.roles.as_ref().filter(|_| removes_members);
        self.may_remove_owner = roles.is_some();
        if roles.is_some_and(|roles| roles.holders.iter().all(|uid| self.next_batch(env).contains(uid))) {
            return self.propose_with_successor(env, record.version);
        }
        self.propose_next_edit(env, None)
    }

    /// Finds the omitted users in one page of the current members, and then starts the replacement.
    fn find_omitted(mut self, env: &mut CallEnv<'_>, generation: u64) -> StepResult {
        let range = keys::list_range(self.slot(env), &self.channel, self.list, generation, "");
        let scan = env.load(Scan::new(range, limits::LIST_PAGE_MAX)).holding_list(ListHold::UntilDeadline);
        scan.then_result(move |env, page| {
            // A replacement must also repair an unreadable list.
            let members = page.and_then(|page| page.keys(|key| keys::parse_list_entry(key, &self.channel)));
            let mut omitted = members.unwrap_or_default();
            omitted.retain(|uid| self.uids().binary_search(uid).is_err());
            self.omitted = omitted;
            self.propose_next_edit(env, None)
        })
    }

    /// Proposes the next batch with the oldest remaining member as the new owner. Considers one page of members.
    fn propose_with_successor(mut self, env: &mut CallEnv<'_>, version: u64) -> StepResult {
        let range = keys::list_range(self.slot(env), &self.channel, self.list, self.generation, "");
        env.load(Scan::new(range, limits::LIST_PAGE_MAX)).holding_list(ListHold::UntilDeadline).then(
            move |env, page| {
                let mut members = page.decode::<_, ListEntryRow>(|key| keys::parse_list_entry(key, &self.channel))?;
                members.retain(|(uid, _)| self.next_batch(env).binary_search(uid).is_err());
                if members.is_empty() && page.next.is_none() {
                    self.scanned_version = version;
                }
                let oldest =
                    members.iter().min_by_key(|(uid, row)| (self.uids().binary_search(uid).is_ok(), row.since_ms));
                self.propose_next_edit(env, oldest.map(|(uid, _)| uid.detached()))
            },
        )
    }

    /// Returns the seq up to which messages are hidden from the users whom this change makes members (semantics 6.2.9).
    fn floor_of_new_members(&self, env: &CallEnv<'_>, record: &ChannelRecord) -> u64 {
        // A user who joins a disbanded group belongs to its successor. Only an import adds the first members that late.
        let has_ended =
            env.ctx.config.access.strict && record.flags.disband && record.list(ListKind::Members).generation > 0;
        match record.flags.history.unwrap_or(env.ctx.config.access.history) {
            _ if self.list != ListKind::Members || !self.membership_change.live => 0,
            HistoryVisibility::Joined => self.membership_change.last_seq,
            HistoryVisibility::All if has_ended => self.membership_change.last_seq,
            // With a floor, a user who rejoins also skips the old group's commands.
            HistoryVisibility::All => record.floors.all_users,
        }
    }

    /// Proposes the command for the next batch of uids.
    fn propose_next_edit(mut self, env: &mut CallEnv<'_>, successor: Option<Text>) -> StepResult {
        let from = self.uid_offset;
        let to = from + self.next_batch(env).len();
        let last = to == self.uids().len();
        let op = match &self.change {
            ListChange::Add(_) => ListOp::Add,
            ListChange::Remove(_) => ListOp::Remove,
            ListChange::Set(_) => {
                let first = from == 0;
                ListOp::Set { staged_by: env.call, first, last }
            }
        };
        let uids = self.uids()[from..to].iter().map(Text::detached).collect();
        let edit = ListEdit {
            channel: self.channel.clone(),
            list: self.list,
            op,
            generation: self.generation,
            members_generation: self.members_generation,
            floor: self.floor,
            count_max: self.count_max,
            successor,
            scanned_version: core::mem::take(&mut self.scanned_version),
            membership_change: self.membership_change,
            now_ms: env.ctx.now.wall.0,
            uids,
        };
        (self.uid_offset, self.is_last_command) = (to, last);
        let command = match &self.group {
            Some(group) => group.command(env, edit),
            None => Command::Lists(ListCommand::Edit(edit)),
        };
        let result = env.propose(self.slot(env), command);
        // If earlier batches are already applied, return `Timeout`, which means that the outcome is unknown. Any other
        // refusal would imply that nothing changed.
        let mut outcome = result.map_err(|refusal| if from > 0 { Refusal::Timeout } else { refusal })?.unchecked();
        if !self.has_proposed_final_edit() {
            outcome = outcome.holding_list(if last { ListHold::UntilOutcome } else { ListHold::UntilDeadline });
        }
        outcome.then(move |env, outcome| self.on_applied(env, &outcome))
    }

    fn on_applied(mut self, env: &mut CallEnv<'_>, outcome: &Outcome) -> StepResult {
        match outcome {
            Outcome::Stale if !matches!(self.change, ListChange::Set(_)) => {
                // The list was replaced, or the owner needs a successor. Reload the record and retry the last batch.
                let page_size = self.batch_size(env);
                self.uid_offset = self.uid_offset.saturating_sub(1) / page_size * page_size;
                if self.stale_retries == STALE_RETRIES_MAX {
                    // `Busy` means that nothing changed, which is true only for the first batch.
                    return Err(if self.uid_offset > 0 { Refusal::Timeout } else { Refusal::Busy });
                }
                self.stale_retries += 1;
                self.is_last_command = false;
                return self.load_record(env);
            }
            Outcome::Stale => return Err(Refusal::invalid("another call replaced the list concurrently")),
            Outcome::ListEdited { generation, index } => {
                self.generation = *generation;
                self.stale_retries = 0;
                self.outbox_indexes.push(*index);
            }
            // A repeated creation sends no hint, because its user may no longer be a member.
            Outcome::Done if self.group.is_some() => return respond(self.channel),
            other => check_outcome(other)?,
        }
        if !self.is_last_command {
            return self.propose_next_edit(env, None);
        }
        self.finish_after_outbox(env)
    }

    /// Finishes the call after all commands are committed.
    ///
    /// Sends `then_send` if it is set. Otherwise waits until the outbox has updated the membership rows in other slots,
    /// or until that wait times out, and then invalidates the caches of other shards.
    fn finish_after_outbox(mut self, env: &mut CallEnv<'_>) -> StepResult {
        if let Some(send) = self.then_send.take() {
            return self.send_after_outbox(env, send);
        }
        let slot = self.slot(env);
        while let Some(index) = self.outbox_indexes.pop() {
            if env.outbox.add_waiting_call(slot, index, env.call) {
                return wait::OUTBOX.then(move |env, ()| self.finish_after_outbox(env));
            }
        }
        if let Some(group) = &self.group {
            return group.finish(env, &self.channel, self.uids());
        }
        if self.sends_hints {
            let removed = if let ListChange::Remove(uids) = &self.change { uids } else { &self.omitted };
            hint_group(env, &self.channel, removed, &Hint::MembersChanged);
        }
        env.invalidate(slot, &record_invalidation(self.channel), ())
    }

    /// Sends the message once the recipients have their membership rows, because a command sync finds the message only
    /// through these rows. The rows may stem from an earlier call for the same recipients.
    ///
    /// Does not wait for a slot without a leader. The users of that slot cannot sync until it has a leader again, and
    /// the outbox then writes their rows.
    fn send_after_outbox(mut self, env: &mut CallEnv<'_>, send: Box<SendRequest>) -> StepResult {
        // Only the slot's leader knows the pending entries.
        env.led_slot(self.slot(env))?;
        if !env.outbox.wait_for_rows(env.ctx, &self.channel, self.uids(), env.call) {
            return send::send_to_temp_channel(env, self.channel, *send);
        }
        let now = env.ctx.now.mono;
        if now >= *self.rows_deadline.get_or_insert(now + limits::COMMAND_ROWS_TIMEOUT) {
            return Err(refuse_for_outbox(env));
        }
        self.then_send = Some(send);
        wait::OUTBOX.then(move |env, ()| self.finish_after_outbox(env))
    }
}

/// Counts and returns the refusal of a call for which the outbox is too far behind.
fn refuse_for_outbox(env: &mut CallEnv<'_>) -> Refusal {
    env.ctx.counters.overload.queue_refusals += 1;
    Refusal::Reason(ReasonCode::RATE_LIMIT)
}

impl Execute for ChangeSystemUids {
    /// Adds `uids` to the system accounts if `add` is `true`, and removes them otherwise. Slot 0 stores the accounts.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { mut uids, add } = self;
        uids.retain(|u| !u.trim().is_empty());
        uids.sort_unstable();
        uids.dedup();
        let existing_count = env.ctx.system_uids().map_or(0, |list| list.len());
        if uids.len() > limits::COMMAND_UIDS_MAX || (add && existing_count + uids.len() > limits::SYSTEM_UIDS_MAX) {
            return Err(Refusal::invalid(
                "too many uids: the limits are 1000 per call and 10000 system accounts in total",
            ));
        }
        if uids.iter().any(|u| u.len() > limits::UID_MAX) {
            return Err(Refusal::invalid("a uid must be 1 to 120 bytes"));
        }
        if uids.is_empty() {
            return respond(());
        }
        env.propose(SlotId(0), Command::Lists(ListCommand::System { uids, add }))?.then(|env, _| {
            env.system_accounts.read_for_call(env.ctx, env.call)?;
            wait::SYSTEM_UIDS.then(|env, list| env.invalidate(SlotId(0), &list, ()))
        })
    }
}

impl Execute for SystemUids {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        if !env.ctx.has_current_system_uids() {
            env.system_accounts.read_for_call(env.ctx, env.call)?;
            return wait::SYSTEM_UIDS.then(|env, list| match list {
                Invalidation::SystemUids(_, uids) => respond(uids.to_vec()),
                _ => Err(env.unexpected_result()),
            });
        }
        let uids = env.ctx.system_uids().map_or_else(Vec::new, |list| list.to_vec());
        respond(uids)
    }
}
