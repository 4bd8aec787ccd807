//! Slot commands that change a channel's record and lists (semantics 6.8, 8.4). This module also changes the *system
//! accounts*: the users who may send to every channel. They are stored in slot 0.
//!
//! A channel has three lists of users: the member list, the deny list and the allow list. The channel's
//! [`ChannelRecord`] holds the channel's flags and the current *generation* of each list. A generation is the log index
//! of the command that started the list. To replace a list, commands build a *staged* list under a new generation and
//! then make it current. The replaced list is then *obsolete*, and its entries are deleted in the background.
//!
//! The key of a list entry contains the generation. A command contains the generation that its proposer saw, so the
//! keys that the command reads can be computed from the command alone. If the generation has changed by the time the
//! command is applied, the outcome is [`Outcome::Stale`]. The proposer must then read the record again before it can
//! retry.
//!
//! A list change can also affect the users' *membership rows*. Such a row adds the channel to a user's conversations.
//! It is stored in the user's slot, which the command cannot write. The command therefore stores the pending updates in
//! an [`OutboxEntry`], and the slot leader sends them later.

pub mod admission;
pub mod group_users;
pub mod groups;
pub mod notices;
pub mod profiles;
mod restrictions;
pub mod send_ban;

use super::attributes::decode;
use super::command::{AppliedChange, ApplyResult, Outcome, ReadRows, SlotCommand};
use super::users::revocations;
use super::users::revocations::Revocation;
use crate::keys::{self, table};
use crate::levels::FIRST_LEVEL;
use crate::lists::{
    ChannelFlags, ChannelRecord, ListEntryRow, ListKind, MemberDelta, MembershipChange, ObsoleteList, OutboxEntry,
};
use crate::rows::codec::{command_type, message, oneof};
use crate::rows::{CorruptRow, RowFormat};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::error::ErrorCode;
use wukong_base::ids::{ChannelKey, SlotId, channel_type, kind};
use wukong_proto::Text;

/// A change of a channel's record, of one of its lists, or of the system accounts. "Type N" is the command's type
/// number on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListCommand {
    /// Sets the flags of a channel record, and creates the record if it does not exist (type 6).
    SetRecord {
        /// The channel whose record is written.
        channel: ChannelKey,
        /// The new flags. They replace all previous flags.
        flags: ChannelFlags,
        /// The seq up to which messages become hidden from all users if the command clears the `disband` flag.
        floor: u64,
        /// The time of the proposal in Unix milliseconds.
        now_ms: u64,
    },
    /// Sets the `disband` flag. Does nothing if the channel has no record (type 10).
    Disband {
        /// The channel to disband.
        channel: ChannelKey,
        /// The time of the proposal in Unix milliseconds.
        now_ms: u64,
    },
    /// Changes the entries of a list (type 7).
    Edit(ListEdit),
    /// Adds or removes system accounts (type 23).
    System {
        /// The affected users.
        uids: Vec<Text>,
        /// `true` to add the users, `false` to remove them.
        add: bool,
    },
    /// Deletes outbox entries whose membership updates are committed in the users' slots (type 64).
    CompleteOutbox {
        /// The log indexes of the commands that wrote the outbox entries.
        indexes: Vec<u64>,
    },
    /// Deletes a batch of entries of an obsolete list (type 66).
    PurgeObsolete {
        /// The generation of the obsolete list.
        generation: u64,
        /// The channel and the kind of the obsolete list.
        obsolete: ObsoleteList,
        /// The users whose entries are deleted.
        uids: Vec<Text>,
        /// Whether this is the last batch. If so, the [`ObsoleteList`] row is deleted too.
        last: bool,
    },
}

oneof!(ListCommand {
    6 SetRecord { 1 channel, 2 flags, 3 floor, 4 now_ms },
    7 Edit(1 edit),
    10 Disband { 1 channel, 2 now_ms },
    23 System { 1 uids, 2 add },
    64 CompleteOutbox { 1 indexes },
    66 PurgeObsolete { 1 generation, 2 obsolete, 3 uids, 4 last },
});

/// An edit of one list of a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListEdit {
    /// The channel that owns the list.
    pub channel: ChannelKey,
    /// The list to edit.
    pub list: ListKind,
    /// The operation to perform on `uids`.
    pub op: ListOp,
    /// The expected generation of the current list, or 0 if the list has never been started.
    ///
    /// For [`ListOp::Set`], this is the generation of the staged list instead. It is ignored in the edit that starts
    /// the staged list.
    pub generation: u64,
    /// The expected generation of the member list, or 0 if the channel has none. It is used only to look up which of
    /// `uids` are members. [`ListOp::Set`] on a member list with floors needs this, because the members who stay keep
    /// their floors.
    ///
    /// For [`ListOp::Replaced`] on the member list, this is the generation of the staged member list instead, or 0 if
    /// there is none. The users on a staged list already have their membership rows, and must not lose them.
    pub members_generation: u64,
    /// The update for the membership rows of the affected users, including the channel's last seq.
    pub membership_change: MembershipChange,
    /// The time of the proposal in Unix milliseconds.
    pub now_ms: u64,
    /// The affected users: at most `limits::COMMAND_UIDS_MAX`, without duplicates.
    pub uids: Vec<Text>,
    /// The [`ListEntryRow::floor`] of the users who become members.
    pub floor: u64,
    /// The length beyond which [`ListOp::Add`] must not extend the list, or 0 for no limit.
    pub count_max: u64,
    /// The member who becomes the owner if [`ListOp::Remove`] removes the owner and no admin takes over. If members
    /// remain and this user is not among them, the outcome is [`Outcome::Stale`].
    pub successor: Option<Text>,
    /// Whether the `successor` follows the owner even if admins remain.
    pub prefers_successor: bool,
    /// The version of the record at which the proposer found no members besides `uids`, or 0. At that version, the edit
    /// empties the list even if the count is too high because a salvage has lost entries.
    pub scanned_version: u64,
}

message!(ListEdit {
    1 channel, 2 list, 3 op, 4 generation, 5 members_generation, 6 membership_change, 7 now_ms, 8 uids, 9 floor,
    10 count_max, 11 successor, 12 scanned_version, 13 prefers_successor,
});

/// The operation of a [`ListEdit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListOp {
    /// Adds the users to the current list.
    Add,
    /// Removes the users from the current list.
    Remove,
    /// Adds the users to a staged list that will replace the current list. A large list is staged in several edits.
    Set {
        /// The id of the API call that builds the staged list. If another call has started a new staged list in the
        /// meantime, the outcome of this edit is [`Outcome::Stale`].
        staged_by: u64,
        /// Whether this edit starts the staged list. If so, the edit's log index becomes the generation of that list.
        first: bool,
        /// Whether this edit completes the staged list and makes it the current list.
        last: bool,
    },
    /// Ends the memberships of users who were on a replaced member list, and are not on the new one. No list changes.
    Replaced,
}

oneof!(ListOp { 1 Add, 2 Remove, 3 Set { 1 staged_by, 2 first, 3 last }, 4 Replaced });

impl SlotCommand for ListCommand {
    command_type!();

    fn min_level(&self) -> u16 {
        if let Self::Edit(edit) = self { edit.min_level() } else { FIRST_LEVEL }
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::SetRecord { channel, flags, .. } if bans_user(channel, *flags) => {
                vec![keys::record(slot, channel), revocations::key(slot, &channel.id)]
            }
            Self::SetRecord { channel, .. } | Self::Disband { channel, .. } => vec![keys::record(slot, channel)],
            Self::Edit(e) => restrictions::read_keys(slot, e),
            Self::System { uids, .. } => uids.iter().map(|u| keys::system(slot, u)).collect(),
            Self::CompleteOutbox { indexes } => indexes.iter().map(|i| keys::outbox_entry(slot, *i)).collect(),
            Self::PurgeObsolete { generation, obsolete, uids, .. } => {
                let row = |u| keys::list_entry(slot, &obsolete.channel, obsolete.list, *generation, u);
                core::iter::once(keys::obsolete_list(slot, *generation)).chain(uids.iter().map(|u| row(u))).collect()
            }
        }
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let record = || decode::<ChannelRecord>(&rows[0]);
        Ok(match self {
            Self::SetRecord { channel, flags, floor, now_ms } => {
                let mut record = record()?.unwrap_or_default();
                if record.flags.disband && !flags.disband {
                    record.floors.all_users = record.floors.all_users.max(*floor);
                }
                let flags = ChannelFlags { history: flags.history.or(record.flags.history), ..*flags };
                send_ban::replace_flags(&mut record, flags);
                let mut written = Vec::new();
                if bans_user(channel, flags) {
                    let old = rows.get(1).and_then(Option::as_ref);
                    written.push(revocations::record((slot, &channel.id), old, index, [Revocation::Ban])?);
                }
                write_record(slot, channel, record, index, *now_ms, written)
            }
            Self::Disband { channel, now_ms } => match record()? {
                None => ApplyResult::done(Vec::new()),
                Some(mut record) => {
                    record.flags.disband = true;
                    write_record(slot, channel, record, index, *now_ms, Vec::new())
                }
            },
            Self::Edit(e) => restrictions::apply((slot, index), e, record()?.unwrap_or_default(), rows)?,
            Self::System { uids, add } => {
                let row = add.then(|| ListEntryRow::default().to_bytes());
                let written = uids.iter().map(|u| (keys::system(slot, u), row.clone())).collect();
                ApplyResult { applied_change: Some(AppliedChange::System), ..ApplyResult::done(written) }
            }
            Self::CompleteOutbox { indexes } => {
                ApplyResult::done(indexes.iter().map(|i| (keys::outbox_entry(slot, *i), None)).collect())
            }
            Self::PurgeObsolete { last, .. } => {
                // The first key is that of the `ObsoleteList` row, which is kept until the last batch.
                let keep = usize::from(!*last);
                ApplyResult::done(self.read_keys(slot).into_iter().skip(keep).map(|key| (key, None)).collect())
            }
        })
    }
}

const fn bans_user(channel: &ChannelKey, flags: ChannelFlags) -> bool {
    flags.ban && channel.kind == channel_type::PERSON
}

/// Updates the version and the timestamps of `record`, and returns a result that writes it together with `rows`.
pub(super) fn write_record(
    slot: SlotId,
    channel: &ChannelKey,
    mut record: ChannelRecord,
    index: u64,
    now_ms: u64,
    mut rows: Vec<(Bytes, Option<Bytes>)>,
) -> ApplyResult {
    if record.version == 0 {
        record.created_ms = now_ms;
    }
    let delta = MemberDelta { previous_version: record.version, ..MemberDelta::default() };
    if let Some(roles) = &mut record.roles {
        roles.end_lost_grants();
    }
    record.version = index;
    record.updated_ms = now_ms;
    rows.push(table::record::put(slot, channel, &record));
    let applied_change = Some(AppliedChange::Channel {
        channel: channel.clone(),
        record: record.into(),
        delta: delta.into(),
        outbox_entry: None,
        obsolete_lists: Vec::new(),
        hook_tasks: Vec::new(),
        has_notice: false,
    });
    ApplyResult { applied_change, ..ApplyResult::done(rows) }
}

/// The stored entries of one user of a [`ListEdit`].
struct UserEntries<'a> {
    uid: &'a Text,
    /// Whether the user is on the edited list.
    is_listed: bool,
    /// The user's entry in the list of [`ListEdit::members_generation`], if the edit needs that list.
    member: Option<&'a Bytes>,
}

impl ListEdit {
    pub(super) const fn min_level(&self) -> u16 {
        if self.prefers_successor { 2 } else { FIRST_LEVEL }
    }

    /// Returns `true` if the edit must look up which of its uids are members.
    fn needs_member_rows(&self) -> bool {
        self.list == ListKind::Members
            && matches!(self.op, ListOp::Replaced | ListOp::Set { .. })
            && self.members_generation != 0
    }

    /// Returns `true` if the edit starts a new list, whose generation is the edit's own log index.
    fn starts_generation(&self) -> bool {
        self.generation == 0 || matches!(self.op, ListOp::Set { first: true, .. })
    }

    /// Returns the generation of the list that the edit at the log `index` changes.
    fn edited_generation(&self, index: u64) -> u64 {
        if self.starts_generation() { index } else { self.generation }
    }

    pub(super) fn entry_key(&self, slot: SlotId, uid: &str) -> Bytes {
        keys::list_entry(slot, &self.channel, self.list, self.generation, uid)
    }

    pub(super) fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let edited = (!self.starts_generation()).then_some((self.list, self.generation));
        let members = self.needs_member_rows().then_some((ListKind::Members, self.members_generation));
        let mut keys = vec![keys::record(slot, &self.channel)];
        keys.extend(self.successor.iter().map(|uid| self.entry_key(slot, uid)));
        for (list, generation) in edited.into_iter().chain(members) {
            keys.extend(self.uids.iter().map(|uid| keys::list_entry(slot, &self.channel, list, generation, uid)));
        }
        keys
    }

    /// Groups the rows of [`Self::read_keys`] by user.
    fn users<'a>(&'a self, rows: &'a ReadRows) -> impl Iterator<Item = UserEntries<'a>> {
        let entries = &rows[1 + usize::from(self.successor.is_some())..];
        let (edited, members) = entries.split_at(if self.starts_generation() { 0 } else { self.uids.len() });
        self.uids.iter().enumerate().map(move |(i, uid)| UserEntries {
            uid,
            is_listed: edited.get(i).is_some_and(Option::is_some),
            member: members.get(i).and_then(Option::as_ref),
        })
    }

    /// Returns whether all users of the edit are on the list.
    pub(super) fn are_all_listed(&self, rows: &ReadRows) -> bool {
        self.users(rows).all(|user| user.is_listed)
    }

    /// Returns the edit with only the users for whom `keeps` holds, and its rows.
    fn filter_users(&self, rows: &ReadRows, keeps: impl Fn(&UserEntries<'_>) -> bool) -> (Self, Vec<Option<Bytes>>) {
        let (head, entries) = rows.split_at(1 + usize::from(self.successor.is_some()));
        let is_kept = Vec::from_iter(self.users(rows).map(|user| keeps(&user)));
        let uids = self.uids.iter().zip(&is_kept).filter(|(_, is_kept)| **is_kept).map(|(uid, _)| uid.clone());
        // `entries` has one row per user for each list that the edit reads.
        let entries = entries.iter().zip(is_kept.iter().cycle()).filter(|(_, is_kept)| **is_kept).map(|(row, _)| row);
        (Self { uids: uids.collect(), ..self.clone() }, head.iter().chain(entries).cloned().collect())
    }

    /// Takes the roles from the users who have left the member list of `record`. Returns `false` if the group needs
    /// another [`Self::successor`].
    fn update_roles(&self, record: &mut ChannelRecord, rows: &ReadRows) -> bool {
        let Some(mut roles) = record.roles.take_if(|_| self.list == ListKind::Members) else { return true };
        let removes_owner =
            self.op == ListOp::Remove && roles.holders.first().is_some_and(|uid| self.uids.contains(uid));
        match self.op {
            ListOp::Add | ListOp::Replaced => {}
            ListOp::Set { first, last, .. } => roles.stage(&self.uids, first, last),
            ListOp::Remove => roles.holders.retain(|holder| !self.uids.contains(holder)),
        }
        if removes_owner
            && (roles.holders.is_empty() || self.prefers_successor)
            && record.list(ListKind::Members).count > 0
        {
            let successor = self.successor.clone().filter(|uid| rows[1].is_some() && !self.uids.contains(uid));
            let Some(successor) = successor else { return false };
            roles.holders.retain(|holder| *holder != successor);
            roles.holders.insert(0, successor);
        }
        record.roles = (!roles.holders.is_empty()).then_some(roles);
        true
    }

    /// Applies the edit to `record`, which stands for the first of `rows`.
    pub(super) fn apply(&self, slot: SlotId, index: u64, mut record: ChannelRecord, rows: &ReadRows) -> ApplyResult {
        let members = record.list(ListKind::Members);
        let uses_staged = self.list == ListKind::Members && self.op == ListOp::Replaced;
        let members_generation = if uses_staged { members.staged } else { members.generation };
        record.floors.has_member_floors |= self.floor > 0;
        let removes_all = self.scanned_version != 0 && self.scanned_version == record.version;
        let head = record.list_mut(self.list);
        let precondition_holds = match self.op {
            ListOp::Set { staged_by, first, .. } => {
                first || (head.staged == self.generation && head.staged_by == staged_by)
            }
            _ => head.generation == self.generation,
        };
        let depends_on_members = self.needs_member_rows() || uses_staged;
        if !precondition_holds || (depends_on_members && members_generation != self.members_generation) {
            return ApplyResult::new(Outcome::Stale, Vec::new());
        }
        let generation = self.edited_generation(index);
        let add = self.op != ListOp::Remove;
        let mut changed = Vec::new();
        let mut obsolete_generations = Vec::new();
        let new_row =
            add.then(|| ListEntryRow { since_ms: self.now_ms, floor: self.floor, muted_until_ms: 0 }.to_bytes());
        // Write only the entries that change: missing entries when adding, and existing entries when removing.
        for user in self.users(rows).filter(|user| self.op != ListOp::Replaced && user.is_listed != add) {
            // A member who stays on a replaced list keeps the entry.
            let row = user.member.filter(|_| self.list == ListKind::Members).or(new_row.as_ref());
            changed.push((keys::list_entry(slot, &self.channel, self.list, generation, user.uid), row.cloned()));
        }
        let n = changed.len() as u64;
        match self.op {
            ListOp::Add if n > 0 && self.count_max > 0 && head.count.saturating_add(n) > self.count_max => {
                let code =
                    if self.list == ListKind::Members { ErrorCode::GroupFull } else { ErrorCode::TooManyBlocked };
                return ApplyResult::new(Outcome::Rejected(code), Vec::new());
            }
            ListOp::Add => {
                head.generation = generation;
                head.count = head.count.saturating_add(n);
            }
            ListOp::Remove if removes_all => head.count = 0,
            ListOp::Remove => head.count = head.count.saturating_sub(n),
            // `Replaced` changes no list. It only writes the outbox entry below.
            ListOp::Replaced => {}
            ListOp::Set { staged_by, first, last } => {
                let count = if first { n } else { head.staged_count.saturating_add(n) };
                // Starting a staged list abandons the previous staged list. Completing it replaces the current list.
                obsolete_generations.extend((first && head.staged != 0).then_some(head.staged));
                obsolete_generations.extend((last && head.generation != 0).then_some(head.generation));
                head.staged = generation;
                head.staged_by = staged_by;
                head.staged_count = count;
                if last {
                    head.generation = generation;
                    head.count = count;
                    head.staged = 0;
                    head.staged_by = 0;
                    head.staged_count = 0;
                }
            }
        }
        if !self.update_roles(&mut record, rows) {
            return ApplyResult::new(Outcome::Stale, Vec::new());
        }
        let membership_change = MembershipChange {
            newly_added: self.list == ListKind::Members && self.op == ListOp::Add,
            has_floor: self.floor > 0,
            ..self.membership_change
        };
        let affected = self.users(rows).filter(|user| self.changes_membership(user));
        let uids = Vec::from_iter(affected.map(|user| user.uid.clone()));
        let outbox_entry =
            (!uids.is_empty()).then(|| OutboxEntry { channel: self.channel.clone(), membership_change, uids });
        if let Some(outbox_entry) = &outbox_entry {
            changed.push(table::outbox_entry::put(slot, index, outbox_entry));
        }
        let obsolete = ObsoleteList { channel: self.channel.clone(), list: self.list };
        changed.extend(obsolete_generations.iter().map(|g| table::obsolete_list::put(slot, *g, &obsolete)));
        let mut applied = write_record(slot, &self.channel, record, index, self.now_ms, changed);
        if let Some(AppliedChange::Channel {
            delta, outbox_entry: entry_field, obsolete_lists: obsolete_field, ..
        }) = &mut applied.applied_change
        {
            if self.list == ListKind::Members && matches!(self.op, ListOp::Add | ListOp::Remove) {
                let edited = self.users(rows).filter(|user| user.is_listed != add);
                delta.uids = edited.map(|user| user.uid.clone()).collect();
                delta.floor = add.then_some(self.floor);
            }
            *entry_field = outbox_entry.map(Into::into);
            *obsolete_field =
                obsolete_generations.into_iter().map(|generation| (generation, obsolete.clone())).collect();
        }
        applied.outcome = Outcome::ListEdited { generation, index };
        applied
    }

    /// Returns whether this edit must update the user's membership row (semantics 6.2.4, 6.2.5, 6.2.8).
    fn changes_membership(&self, user: &UserEntries<'_>) -> bool {
        match (self.list, self.op) {
            edit if self.channel.kind == channel_type::PERSON => edit == (ListKind::Allowed, ListOp::Add),
            // A mute takes away only the right to send.
            (ListKind::Allowed | ListKind::Denied, _) => false,
            (ListKind::Members, ListOp::Add) => !user.is_listed,
            (ListKind::Members, ListOp::Set { .. }) => true,
            // A user whom the channel id names still receives its messages.
            (ListKind::Members, _) if kind::names(&self.channel, user.uid) => false,
            (ListKind::Members, ListOp::Remove) => true,
            // The user is on neither the current nor the staged list.
            (ListKind::Members, ListOp::Replaced) => !user.is_listed && user.member.is_none(),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::tables::members::*;

    const SLOT: SlotId = SlotId(3);

    fn group() -> ChannelKey {
        ChannelKey { id: "g".into(), kind: 2 }
    }

    fn edit(op: ListOp, generation: u64, uids: &[&str]) -> ListEdit {
        let uids = uids.iter().map(|u| Text::from(*u)).collect();
        let membership_change =
            MembershipChange { live: op != ListOp::Remove, last_seq: 4, ..MembershipChange::default() };
        ListEdit {
            channel: group(),
            list: ListKind::Members,
            op,
            generation,
            members_generation: 0,
            membership_change,
            now_ms: 9,
            floor: 0,
            uids,
            count_max: 0,
            successor: None,
            prefers_successor: false,
            scanned_version: 0,
        }
    }

    /// An in-memory replacement for the `meta` rows of a slot.
    #[derive(Default)]
    struct Rows(alloc::collections::BTreeMap<Bytes, Bytes>);

    impl Rows {
        fn apply(&mut self, index: u64, command: &ListCommand) -> Outcome {
            let rows: Vec<_> = command.read_keys(SLOT).iter().map(|k| self.0.get(k).cloned()).collect();
            let applied = command.apply(SLOT, index, &rows).expect("the rows should be valid");
            for (key, row) in applied.written {
                match row {
                    Some(row) => self.0.insert(key, row),
                    None => self.0.remove(&key),
                };
            }
            applied.outcome
        }

        fn edit(&mut self, index: u64, e: ListEdit) -> Outcome {
            self.apply(index, &ListCommand::Edit(e))
        }

        fn record(&self) -> ChannelRecord {
            ChannelRecord::decode(&self.0[&keys::record(SLOT, &group())]).expect("the record should decode")
        }

        fn members(&self) -> Vec<Text> {
            let (from, to) = keys::list_range(SLOT, &group(), ListKind::Members, self.record().lists[0].generation, "");
            self.0
                .range(from..to)
                .map(|(k, _)| keys::parse_list_entry(k, &group()).expect("the key should contain a uid"))
                .collect()
        }
    }

    #[test]
    fn list_count_tracks_adds_and_removes() {
        let mut rows = Rows::default();
        assert_eq!(rows.edit(5, edit(ListOp::Add, 0, &["a", "b"])), Outcome::ListEdited { generation: 5, index: 5 });
        assert_eq!(rows.edit(6, edit(ListOp::Add, 5, &["b", "c"])), Outcome::ListEdited { generation: 5, index: 6 });
        assert_eq!((rows.members(), rows.record().lists[0].count), (vec!["a".into(), "b".into(), "c".into()], 3));
        rows.edit(7, edit(ListOp::Remove, 5, &["a", "x"]));
        assert_eq!((rows.members(), rows.record().lists[0].count), (vec!["b".into(), "c".into()], 2));
        // The proposer expects generation 0, which is no longer current.
        assert_eq!(rows.edit(8, edit(ListOp::Add, 0, &["z"])), Outcome::Stale);
        assert_eq!(rows.record().version, 7);
    }

    #[test]
    fn staged_list_replaces_current_list_atomically() {
        let mut rows = Rows::default();
        rows.edit(5, edit(ListOp::Add, 0, &["a", "b"]));
        let part = |first, last| ListOp::Set { staged_by: 77, first, last };
        assert_eq!(rows.edit(6, edit(part(true, false), 0, &["c"])), Outcome::ListEdited { generation: 6, index: 6 });
        assert_eq!(rows.members(), vec![Text::from("a"), "b".into()]);
        let other = ListOp::Set { staged_by: 78, first: false, last: true };
        assert_eq!(rows.edit(7, edit(other, 6, &["x"])), Outcome::Stale);
        rows.edit(8, edit(part(false, true), 6, &["d"]));
        assert_eq!((rows.members(), rows.record().lists[0].count), (vec!["c".into(), "d".into()], 2));
        rows.edit(9, edit(part(true, true), 0, &[]));
        assert_eq!((rows.members(), rows.record().lists[0].count), (vec![], 0));
        // Purging the replaced lists removes all of their rows.
        for generation in [5, 6] {
            let obsolete = ObsoleteList::decode(&rows.0[&keys::obsolete_list(SLOT, generation)])
                .expect("the replaced list should be marked obsolete");
            let uids = ["a", "b", "c", "d"].map(Text::from).to_vec();
            rows.apply(10, &ListCommand::PurgeObsolete { generation, obsolete, uids, last: true });
        }
        assert_eq!(
            rows.0.keys().filter(|k| k[2] == keys::table::MEMBERS || k[2] == keys::table::OBSOLETE_LIST).count(),
            0
        );
    }

    #[test]
    fn member_changes_stay_in_outbox_until_completed() {
        let mut rows = Rows::default();
        rows.edit(5, edit(ListOp::Add, 0, &["a"]));
        let outbox_entry =
            OutboxEntry::decode(&rows.0[&keys::outbox_entry(SLOT, 5)]).expect("the outbox entry should decode");
        assert_eq!(
            (outbox_entry.uids, outbox_entry.membership_change.live, outbox_entry.membership_change.last_seq),
            (vec!["a".into()], true, 4)
        );
        rows.apply(6, &ListCommand::CompleteOutbox { indexes: vec![5] });
        assert!(!rows.0.contains_key(&keys::outbox_entry(SLOT, 5)));
        rows.edit(7, ListEdit { list: ListKind::Denied, ..edit(ListOp::Add, 0, &["a"]) });
        assert!(!rows.0.contains_key(&keys::outbox_entry(SLOT, 7)));
        let before = rows.record().lists;
        rows.edit(8, edit(ListOp::Replaced, 5, &["a", "s"]));
        assert_eq!(OutboxEntry::decode(&rows.0[&keys::outbox_entry(SLOT, 8)]).unwrap().uids, [Text::from("s")]);
        assert_eq!(rows.record().lists, before, "ListOp::Replaced must not change the lists");
    }

    #[test]
    fn set_record_replaces_flags_and_keeps_lists() {
        let mut rows = Rows::default();
        let flags = ChannelFlags { ban: true, ..ChannelFlags::default() };
        let disband = ListCommand::Disband { channel: group(), now_ms: 1 };
        rows.apply(1, &disband);
        assert!(rows.0.is_empty(), "Disband must not create a record");
        rows.edit(5, edit(ListOp::Add, 0, &["a"]));
        rows.apply(6, &ListCommand::SetRecord { channel: group(), flags, floor: 0, now_ms: 3 });
        rows.apply(7, &disband);
        let record = rows.record();
        assert!(record.flags.ban && record.flags.disband && record.lists[0].count == 1);
        assert_eq!((record.created_ms, record.updated_ms), (9, 1));
        rows.apply(
            8,
            &ListCommand::SetRecord { channel: group(), flags: ChannelFlags::default(), floor: 0, now_ms: 3 },
        );
        assert_eq!(rows.record().flags, ChannelFlags::default());
    }
}
