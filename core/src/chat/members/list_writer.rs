//! Turns a change of one list into slot commands, and proposes them one after the other.
//!
//! To replace a list, the commands first store the new entries under a new generation (the *staged* list). The last
//! command then switches the channel's record to that generation.
//!
//! A list change can also update the users' *membership rows*, which record the channels that each user belongs to.
//! These rows may be in other slots, so they are updated through the slot's *outbox*, a stored queue of updates for
//! other slots.

use super::limits;
use super::ownership::find_owner;
use crate::api::{ChangeList, ListChange};
use crate::call::list_order::ListHold;
use crate::call::rows::Scan;
use crate::call::step::Step;
use crate::call::{CallEnv, StepResult, check_outcome, wait};
use crate::config::HistoryVisibility;
use crate::error::Refusal;
use crate::ids::{ChannelKey, SlotId, channel, channel_type};
use crate::shard_msg::ReadKind;
use crate::store::keys;
use crate::store::lists::{ChannelRecord, ListEntryRow, ListKind, MembershipChange};
use crate::tables::members::{ListCommand, ListEdit, ListOp};
use crate::tables::{Command, Outcome, table};
use alloc::vec::Vec;
use wukong_proto::{Actor, ReasonCode, Text};

/// The maximum number of retries of one batch of a list change. Each retry appends an entry to the slot's log.
const STALE_RETRIES_MAX: u8 = 32;

/// Builds the slot command that carries one edit of a list.
pub(super) trait CommandBuilder: Fn(&CallEnv<'_>, ListEdit) -> Command + Clone + Send + 'static {}

impl<F: Fn(&CallEnv<'_>, ListEdit) -> Command + Clone + Send + 'static> CommandBuilder for F {}

/// The [`CommandBuilder`] for an edit that needs nothing else.
pub(super) fn edit_command(_: &CallEnv<'_>, edit: ListEdit) -> Command {
    Command::Lists(ListCommand::Edit(edit))
}

/// The progress of one list change.
///
/// [`Self::run`] is [`Self::load`], [`Self::prepare`] and [`Self::write`]. A caller that has its own step between two
/// of these calls them separately.
#[derive(Clone, Debug)]
pub(super) struct ListWriter {
    /// The change, with sorted and distinct uids.
    pub request: ChangeList,
    /// The maximum number of uids in one command.
    batch_size: usize,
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
    /// Whether the list is the member list of a group that had an owner when a record was loaded.
    has_roles: bool,
    /// Whether the change removes members from a group with an owner, and may have to retry with a successor.
    may_remove_owner: bool,
    /// How often the current batch has been retried.
    stale_retries: u8,
    /// The slot log indexes of the applied edits whose outbox entries may be pending.
    outbox_indexes: Vec<u64>,
}

/// The fields of a [`ListEdit`] that concern the removal of an owner.
#[derive(Default)]
struct Succession {
    successor: Option<Text>,
    prefers_successor: bool,
    scanned_version: u64,
}

impl ListWriter {
    /// Creates a writer that uses as many commands as the change needs. Removes blank uids, and checks the limits.
    pub fn batched(env: &CallEnv<'_>, mut request: ChangeList) -> Result<Self, Refusal> {
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &mut request.change;
        uids.retain(|uid| !uid.trim().is_empty());
        let writer = Self::new(request, env.ctx.config.page_sizes.command_uids as usize);
        if writer.uids().len() > limits::LIST_CHANGE_MAX {
            return Err(Refusal::invalid("too many uids: send at most 100000 per call"));
        }
        if writer.uids().iter().any(|uid| uid.len() > limits::UID_MAX) {
            return Err(Refusal::invalid("a uid must be 1 to 120 bytes"));
        }
        if writer.uids().is_empty() && !writer.is_replacement() {
            return Err(Refusal::invalid("at least one non-empty uid is required"));
        }
        Ok(writer)
    }

    /// Creates a writer that makes a small, validated change with one command.
    pub fn atomic(request: ChangeList) -> Self {
        Self::new(request, limits::COMMAND_UIDS_MAX)
    }

    fn new(mut request: ChangeList, batch_size: usize) -> Self {
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &mut request.change;
        uids.sort_unstable();
        uids.dedup();
        let membership_change = MembershipChange {
            live: !matches!(request.change, ListChange::Remove(_)),
            unread: request.list != ListKind::Members,
            ..MembershipChange::default()
        };
        Self {
            request,
            batch_size,
            uid_offset: 0,
            membership_change,
            generation: 0,
            members_generation: 0,
            floor: 0,
            has_roles: false,
            may_remove_owner: false,
            stale_retries: 0,
            outbox_indexes: Vec::new(),
        }
    }

    pub fn uids(&self) -> &[Text] {
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &self.request.change;
        uids
    }

    pub fn slot(&self, env: &CallEnv<'_>) -> SlotId {
        env.slot_of(&self.request.channel.id)
    }

    pub const fn is_replacement(&self) -> bool {
        matches!(self.request.change, ListChange::Set(_))
    }

    /// Returns whether the list is the member list of a group that had an owner. Valid after [`Self::prepare`].
    pub const fn has_roles(&self) -> bool {
        self.has_roles
    }

    /// Returns the log index of the last command that has edited the list. Valid until [`Self::await_outbox`].
    pub fn last_index(&self) -> Option<u64> {
        self.outbox_indexes.last().copied()
    }

    /// Returns whether a command has edited the list. Valid until [`Self::await_outbox`].
    const fn has_applied_edits(&self) -> bool {
        !self.outbox_indexes.is_empty()
    }

    fn next_batch(&self) -> &[Text] {
        self.uids()[self.uid_offset..].chunks(self.batch_size).next().unwrap_or_default()
    }

    /// Makes the whole change. `next` runs once the last command is applied.
    pub fn run(self, env: &mut CallEnv<'_>, build: impl CommandBuilder, next: impl Step<Self>) -> StepResult {
        self.load(env, move |env, (writer, record)| writer.prepare(env, &record)?.write(env, &record, build, next))
    }

    /// Passes the channel's record to `next`.
    ///
    /// For a new member, all existing messages count as read (semantics 6.2.2). If the change can start memberships,
    /// this first reads the last seqs of the channel and of its *command channel*, the log of its `sync_once` messages.
    pub fn load(self, env: &mut CallEnv<'_>, next: impl Step<(Self, ChannelRecord)>) -> StepResult {
        env.led_slot(self.slot(env))?;
        let ChangeList { channel, list, .. } = &self.request;
        let needs_last_seqs =
            *list == ListKind::Members && channel.kind != channel_type::PERSON && self.membership_change.live;
        if !needs_last_seqs {
            return self.load_record(env, next);
        }
        let command_channel = ChannelKey { id: channel::command_id(&channel.id), kind: channel.kind };
        for (part, channel) in [channel.clone(), command_channel].into_iter().enumerate() {
            env.send_read(env.read_job(part as u32, channel, &Actor::Backend, ReadKind::END));
        }
        self.await_last_seqs(2, next)
    }

    /// Stores the last seqs of the channel (part 0) and of its command channel (part 1).
    fn await_last_seqs(mut self, pending_reads: u8, next: impl Step<(Self, ChannelRecord)>) -> StepResult {
        wait::ANY_READ.holding_list(ListHold::UntilDeadline).then(move |env, (part, read)| {
            read.result.clone()?;
            match part {
                0 => self.membership_change.last_seq = read.last,
                _ => self.membership_change.last_command_seq = read.last,
            }
            if pending_reads > 1 { self.await_last_seqs(pending_reads - 1, next) } else { self.load_record(env, next) }
        })
    }

    fn load_record(self, env: &mut CallEnv<'_>, next: impl Step<(Self, ChannelRecord)>) -> StepResult {
        env.load(table::record::get(self.slot(env), &self.request.channel))
            .holding_list(ListHold::UntilDeadline)
            .then(move |env, record| next(env, (self, record.unwrap_or_default())))
    }

    /// Takes the generations and the floor from `record`. Fails if the outbox is too far behind for a new change.
    pub fn prepare(mut self, env: &mut CallEnv<'_>, record: &ChannelRecord) -> Result<Self, Refusal> {
        if !self.has_applied_edits() && env.outbox.is_overloaded(env.ctx, self.uids()) {
            return Err(refuse_for_outbox(env));
        }
        let is_member_list = self.request.list == ListKind::Members;
        self.floor = self.floor_of_new_members(env, record);
        let has_roles = is_member_list && record.roles.is_some();
        self.has_roles |= has_roles;
        self.may_remove_owner = has_roles && matches!(self.request.change, ListChange::Remove(_));
        let generation = record.list(self.request.list).generation;
        if !self.is_replacement() {
            self.generation = generation;
        } else if is_member_list && (self.floor > 0 || record.floors.has_member_floors) {
            self.members_generation = generation;
        }
        Ok(self)
    }

    /// Returns the seq up to which messages are hidden from the users whom this change makes members (semantics 6.2.9).
    fn floor_of_new_members(&self, env: &CallEnv<'_>, record: &ChannelRecord) -> u64 {
        // A user who joins a disbanded group belongs to its successor. Only an import adds the first members that late.
        let has_ended =
            env.ctx.config.access.strict && record.flags.disband && record.list(ListKind::Members).generation > 0;
        match record.flags.history.unwrap_or(env.ctx.config.access.history) {
            _ if self.request.list != ListKind::Members || !self.membership_change.live => 0,
            HistoryVisibility::Joined => self.membership_change.last_seq,
            HistoryVisibility::All if has_ended => self.membership_change.last_seq,
            // With a floor, a user who rejoins also skips the old group's commands.
            HistoryVisibility::All => record.floors.all_users.max(record.floors.later_members),
        }
    }

    /// Proposes the remaining batches. `next` runs once the last command is applied.
    pub fn write(
        self,
        env: &mut CallEnv<'_>,
        record: &ChannelRecord,
        build: impl CommandBuilder,
        next: impl Step<Self>,
    ) -> StepResult {
        let holders = record.roles.as_ref().filter(|_| self.may_remove_owner).map_or(&[][..], |roles| &roles.holders);
        if holders.first().is_some_and(|owner| self.next_batch().contains(owner)) {
            let admins = holders.iter().filter(|uid| !self.next_batch().contains(uid)).cloned().collect();
            return self.propose_with_successor(env, (record.version, admins), build, next);
        }
        self.propose(env, Succession::default(), build, next)
    }

    /// Proposes the next batch, which removes the owner. The successor is the oldest of the remaining `admins`, or else
    /// of one page of members, who is neither banned nor muted. If there is none, these restrictions are ignored.
    fn propose_with_successor(
        self,
        env: &mut CallEnv<'_>,
        (version, admins): (u64, Vec<Text>),
        build: impl CommandBuilder,
        next: impl Step<Self>,
    ) -> StepResult {
        let range = keys::list_range(self.slot(env), &self.request.channel, self.request.list, self.generation, "");
        let scan = env.load(Scan::new(range, limits::LIST_PAGE_MAX)).holding_list(ListHold::UntilDeadline);
        scan.then_result(move |env, page| {
            let page = page.map_err(|refusal| self.after_batches(refusal))?;
            let mut members =
                page.decode::<_, ListEntryRow>(|key| keys::parse_list_entry(key, &self.request.channel))?;
            members.retain(|(uid, _)| self.next_batch().binary_search(uid).is_err() && !admins.contains(uid));
            let is_removed_later = |uid: &Text| self.uids().binary_search(uid).is_ok();
            members.sort_by_key(|(uid, row)| (is_removed_later(uid), row.since_ms));
            let all = Vec::from_iter(admins.iter().chain(members.iter().map(|(uid, _)| uid)));
            let oldest = all.first().map(|uid| uid.detached());
            let scanned_version = if all.is_empty() && page.next.is_none() { version } else { 0 };
            let staying = all.into_iter().filter(|uid| !is_removed_later(uid)).take(limits::OWNER_CANDIDATES_MAX);
            let candidates = staying.map(Text::detached).collect();
            find_owner(env, self.request.channel.clone(), candidates, move |env, found: Result<Option<Text>, _>| {
                let found = found.map_err(|refusal| self.after_batches(refusal))?;
                let passes_admin = found.is_some() && !admins.is_empty() && found != oldest;
                let prefers_successor = passes_admin && env.ctx.feature_level() >= 2;
                let succession = Succession { successor: found.or(oldest), prefers_successor, scanned_version };
                self.propose(env, succession, build, next)
            })
        })
    }

    /// Returns `refusal` before the first batch. After that, only `Timeout` does not claim that nothing has changed.
    fn after_batches(&self, refusal: Refusal) -> Refusal {
        if self.uid_offset == 0 { refusal } else { Refusal::Timeout }
    }

    /// Returns the edit for the next batch of uids, and advances past that batch.
    fn take_edit(&mut self, env: &CallEnv<'_>, succession: Succession) -> ListEdit {
        let Succession { successor, prefers_successor, scanned_version } = succession;
        let uids: Vec<Text> = self.next_batch().iter().map(Text::detached).collect();
        let first = self.uid_offset == 0;
        let last = self.uid_offset + uids.len() == self.uids().len();
        self.uid_offset += uids.len();
        let op = match self.request.change {
            ListChange::Add(_) => ListOp::Add,
            ListChange::Remove(_) => ListOp::Remove,
            ListChange::Set(_) => ListOp::Set { staged_by: env.call, first, last },
        };
        ListEdit {
            channel: self.request.channel.clone(),
            list: self.request.list,
            op,
            generation: self.generation,
            members_generation: self.members_generation,
            floor: self.floor,
            count_max: 0,
            successor,
            prefers_successor,
            scanned_version,
            membership_change: self.membership_change,
            now_ms: env.ctx.now.wall.0,
            uids,
        }
    }

    /// Proposes the command for the next batch of uids.
    fn propose(
        mut self,
        env: &mut CallEnv<'_>,
        succession: Succession,
        build: impl CommandBuilder,
        next: impl Step<Self>,
    ) -> StepResult {
        let is_first = self.uid_offset == 0;
        let command = build(env, self.take_edit(env, succession));
        let result = env.propose(self.slot(env), command);
        // If earlier batches are already applied, return `Timeout`, which means that the outcome is unknown. Any other
        // refusal would imply that nothing changed.
        let mut outcome = result.map_err(|refusal| if is_first { refusal } else { Refusal::Timeout })?.unchecked();
        // Later changes need not wait for a last command that needs no retry, because the slot's log keeps it ahead of
        // them. They do wait for a command that starts a generation, because they must load that generation.
        if self.uid_offset < self.uids().len() {
            outcome = outcome.holding_list(ListHold::UntilDeadline);
        } else if self.is_replacement() || self.generation == 0 || self.may_remove_owner {
            outcome = outcome.holding_list(ListHold::UntilOutcome);
        }
        outcome.then(move |env, outcome| self.on_applied(env, &outcome, build, next))
    }

    fn on_applied(
        mut self,
        env: &mut CallEnv<'_>,
        outcome: &Outcome,
        build: impl CommandBuilder,
        next: impl Step<Self>,
    ) -> StepResult {
        match outcome {
            Outcome::Stale if self.is_replacement() => {
                return Err(Refusal::invalid("another call replaced the list concurrently"));
            }
            Outcome::Stale => return self.retry_batch(env, build, next),
            Outcome::ListEdited { generation, index } => {
                self.generation = *generation;
                self.stale_retries = 0;
                self.outbox_indexes.push(*index);
            }
            other => check_outcome(other)?,
        }
        if self.uid_offset == self.uids().len() {
            return next(env, self);
        }
        if !self.may_remove_owner {
            return self.propose(env, Succession::default(), build, next);
        }
        // The next batch may have the owner.
        let record = env.load(table::record::get(self.slot(env), &self.request.channel));
        record.holding_list(ListHold::UntilDeadline).then_result(move |env, record| {
            self.write(env, &record.map_err(|_| Refusal::Timeout)?.unwrap_or_default(), build, next)
        })
    }

    /// Reloads the record and repeats the previous batch, because the list was replaced or the owner needs a successor.
    fn retry_batch(mut self, env: &mut CallEnv<'_>, build: impl CommandBuilder, next: impl Step<Self>) -> StepResult {
        self.uid_offset = self.uid_offset.saturating_sub(1) / self.batch_size * self.batch_size;
        if self.stale_retries == STALE_RETRIES_MAX {
            return Err(self.after_batches(Refusal::Busy));
        }
        self.stale_retries += 1;
        self.load_record(env, move |env, (writer, record)| {
            writer.prepare(env, &record)?.write(env, &record, build, next)
        })
    }

    /// Waits until the outbox has updated the membership rows in other slots, or until that wait times out.
    pub fn await_outbox(mut self, env: &mut CallEnv<'_>, next: impl Step<Self>) -> StepResult {
        let slot = self.slot(env);
        while let Some(index) = self.outbox_indexes.pop() {
            if env.outbox.add_waiting_call(slot, index, env.call) {
                return wait::OUTBOX.then(move |env, ()| self.await_outbox(env, next));
            }
        }
        next(env, self)
    }
}

/// Counts and returns the refusal of a call for which the outbox is too far behind.
pub(super) fn refuse_for_outbox(env: &mut CallEnv<'_>) -> Refusal {
    env.ctx.counters.overload.queue_refusals += 1;
    Refusal::Reason(ReasonCode::RATE_LIMIT)
}
