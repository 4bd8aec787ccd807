//! The tables of a slot, and the commands that change them. A *slot* is a Raft group that stores one partition of the
//! metadata about users and channels.
//!
//! Each [`Command`] is a pure function from the rows that it reads to the rows that it writes, so all replicas of a
//! slot reach the same state.
//!
//! This file has the only lists of commands and tables.

pub mod attributes;
pub mod changes;
pub mod channel;
pub mod cleanup;
pub mod command;
pub mod command_list;
pub mod config_entry;
pub mod conversations;
pub mod files;
pub mod hook_batches;
pub mod hooks;
pub mod key_part;
pub mod levels;
pub mod members;
pub mod messages;
pub mod notifications;
pub mod owners;
pub mod pins;
pub mod reactions;
pub mod receipts;
mod registry;
pub mod reports;
pub mod retention;
pub mod settings;
pub mod singletons;
mod target;
pub mod users;

pub use command::{AppliedChange, Outcome};
pub use registry::{Get, Table};

use crate::Record;
use crate::cluster::ClusterState;
use crate::events::{MessageEvents, StreamSession};
use crate::hooks::{DeadLetter, HookCursor, HookTask, ReportedConns, TaskSubject};
use crate::levels::NodeLevels;
use crate::lists::{ChannelRecord, CmdMsgCursor, ListEntryRow, ObsoleteList, OutboxEntry, UnackedCmdMsgs};
use crate::presence::PresenceWatermarks;
use crate::redaction::{RedactionCursor, Replacements};
use crate::replica::{ConfigRow, ReplicaRow};
use crate::reports::{Report, ReportQuota};
use crate::retention::{Deletions, RetentionRule, SeqSet};
use crate::rows::{
    AppliedIndex, ChannelHead, ChannelMeta, ClockRow, CommitHint, CorruptRow, Counter, DedupRow, Device,
    EpochMarkerRow, GenerationRow, HardState, LogIdentity, Membership, MessageLocation, SnapshotRow,
};
use crate::tables::changes::{FeedEntry, FeedHead};
use crate::topology::Topology;
use crate::updates::{RecentDeletions, UpdateRow};
use crate::versions::StoreVersions;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use command::{ApplyResult, ReadRows, SlotCommand, commands};
use conversations::settings::ConversationSettingsRow;
use hook_batches::HookBatch;
use owners::{SeqClamp, Tally};
use receipts::{ReadCounts, ReceiptRow};
use registry::{Empty, SlotEntry, StagedRow, tables};
use wukong_base::ids::{ChannelKey, SlotId, kind};
use wukong_proto::Text;

commands! {
    /// Changes a channel's generation row or its internal flags.
    Channel(channel::ChannelCommand),
    /// Changes the presence watermarks.
    Presence(singletons::UpdatePresenceWatermarks),
    /// Stores a [`ClusterState`] if [`ClusterState::apply_to`] accepts it (type 76, cluster-and-raft 4.22). The leader
    /// of the cluster slot proposes the state that its own node was started with.
    Cluster(Box<ClusterState>),
    /// Changes a [`ChannelRecord`], a channel's member, deny or allow list, or the list of system accounts.
    Lists(members::ListCommand),
    /// Changes the devices, memberships or command cursors of users. A *command cursor* records how far a user has
    /// acknowledged the `sync_once` messages of a channel.
    User(users::UserCommand),
    /// Stores or removes message events, or registers the sender of a stream message.
    Events(messages::events::EventCommand),
    /// Changes hook tasks and dead letters.
    Hooks(hooks::HookCommand),
    /// Sets a retention rule, or erases messages or a user.
    Retention(retention::RetentionCommand),
    /// Marks a change of the slot's Raft configuration. It cannot be proposed as a command.
    Config(config_entry::ConfigEntry),
    /// Stores the members that the slot should have, unless it has a target of the same or a higher version (type 85).
    SetTarget(Box<crate::topology::SlotTarget>),
    /// Stores the topology if its version follows the stored one (type 84). A missing row counts as version 0.
    SetTopology(Box<Topology>),
    /// Records the feature levels that the nodes support, or raises the active level.
    Levels(levels::LevelCommand),
    /// Applies several commands.
    CommandList(command_list::CommandList),
    /// Advances a read receipt.
    Receipts(receipts::AdvanceReceipt),
    /// Reads, deletes or activates a conversation.
    Conversation(conversations::ChangeConversation),
    /// Revokes the JWTs that a user has received so far.
    Logout(users::logouts::RecordLogout),
    /// Edits or recalls a message.
    Update(Box<messages::updates::UpdateCommand>),
    /// Deletes messages, and reports the deletion in the update feed.
    Delete(Box<messages::updates::DeleteCommand>),
    /// Sets or lifts the send ban of a user or a channel.
    SendBan(members::send_ban::SendBanCommand),
    /// Changes a setting group.
    Settings(settings::ChangeSettings),
    /// Changes a user's settings of a conversation.
    ConversationSettings(conversations::settings::PatchSettings),
    /// Sets or clears a reaction.
    React(Box<reactions::SetReaction>),
    /// Creates, links or revokes an attachment, or counts its upload.
    Files(files::FileCommand),
    /// Removes rows of deleted messages.
    Sweep(Box<retention::SweepRows>),
    /// Stores the versions of a user's conversations.
    Stamps(conversations::versions::StoreStamps),
    /// Changes a user's profile.
    Profile(Box<members::profiles::SetUserProfile>),
    /// Creates or changes a group on behalf of a user.
    Group(Box<members::groups::GroupCommand>),
    /// Registers or removes the target of a device's push notifications.
    Targets(notifications::TargetCommand),
    /// Queues or finishes push notifications.
    Notifications(notifications::QueueCommand),
    /// Pins or unpins a message.
    Pin(Box<pins::SetPin>),
    /// Queues or finishes the push notifications of many conversations.
    NotificationBatch(notifications::BatchCommand),
    /// Enqueues the hook tasks of many channels.
    HookBatches(hook_batches::AddHookBatches),
    /// Stores the versions of a user's conversations in one row.
    UserStamps(conversations::versions::StoreUserStamps),
    /// Stores a report about a message or a user.
    AddReport(Box<reports::AddReport>),
    /// Removes a resolved report.
    RemoveReport(reports::RemoveReport),
    /// Changes a user's profile or privacy settings together with the directory.
    Directory(users::directory::DirectoryCommand),
    /// Removes notices that are in their group's log.
    Notices(members::notices::CompleteNotices),
    /// Records a user's contact, or a group to which the user is added or invited.
    Consent(users::contacts::ConsentCommand),
    /// Revokes the tokens of one device of a user.
    RevokeLogins(Box<users::account::RevokeLogins>),
    /// Starts or finishes the deletion of an account.
    AccountDeletion(users::account::DeletionCommand),
    /// Records mentions of all members of a group.
    GroupMentions(notifications::AddGroupMentions),
}

const CREATED_ONCE: &str = "a fixed participant gets the row only with the channel's first message";

fn is_participant((uid, channel): &(Text, ChannelKey)) -> bool {
    kind::participants(channel).any(|participant| participant == &**uid)
}

/// Reduces `task` to the messages that exist.
fn clamp_task<'a, 'b>(task: &mut HookTask, clamp: &'a mut SeqClamp<'b>) -> &'a mut SeqClamp<'b> {
    let mut pending_to = task.pending_to;
    let clamp = match &task.subject {
        TaskSubject::Log { channel, .. } => clamp.of(channel).seq(&mut pending_to),
        TaskSubject::Stream(stream) => clamp.of(&stream.channel).require(stream.seq),
        TaskSubject::Status { .. } | TaskSubject::Members(_) | TaskSubject::Report(_) => clamp,
    };
    match task.clone().slice(0, pending_to) {
        Some(rest) => *task = rest,
        None => clamp.is_lost = true,
    }
    clamp
}

fn clamp_batch<'a, 'b>(batch: &mut HookBatch, clamp: &'a mut SeqClamp<'b>) -> &'a mut SeqClamp<'b> {
    for (_, range) in &mut batch.ranges {
        clamp.of(&range.channel).seq(&mut range.pending_to);
    }
    batch.retain(|pending_to, (_, delivered_to)| delivered_to < pending_to);
    clamp.is_lost = batch.ranges.is_empty();
    clamp
}

// Each entry has the table's description, its id, its name in reports, its key function with the key's parts
// (`key_part.rs`), the type of its values, its `Owner`, and any methods of `Rules` (`owners.rs`).
tables! {
    Meta in Slot {
        /// The index of the last entry that the slot's state machine applied.
        APPLIED = 0x01, "applied", applied() -> AppliedIndex, owner: System;
        /// The token and level of each device of a user.
        DEVICE = 0x10, "devices", device(uid: Uid, flag: U8) -> Device, owner: User
            .counted(|_, _| &[Tally::Devices])
            .loss("Users may have lost their tokens. Set the tokens again");
        /// The generation of each channel's log.
        GENERATION = 0x20, "generation rows", generation_row(channel: Channel) -> GenerationRow, owner: Channel
            .kept("the log continues, so that no seq is used twice")
            .loss("Whole channels may be lost. Their names are unknown, so they are not listed");
        /// The internal flags of each channel.
        CHANNEL_META = 0x21, "channel settings", channel_meta(channel: Channel) -> ChannelMeta, owner: Channel
            .kept("it describes membership rows that remain");
        /// The flags of each channel and the metadata of its lists. For channel type 1, the id is the uid that owns the
        /// record and its lists.
        RECORD = 0x22, "channel records", record(channel: Channel) -> ChannelRecord, owner: Channel
            .kept("an erasure must not lift a ban")
            .seqs(|row, clamp| clamp.seq(&mut row.floors.all_users).seq(&mut row.floors.later_members))
            .loss("Channels may have lost their lists, and bans may have been lifted. Create and ban them again");
        /// The entries of member lists.
        MEMBERS = 0x23, "members",
            members(channel: Channel, generation: U64, uid: UidTail) -> ListEntryRow, owner: Member
            .removed_by("list edits, which also update the count and the memberships")
            .seqs(|row, clamp| clamp.seq(&mut row.floor))
            .loss("Channels may have lost members. Set their subscribers again");
        /// The entries of deny lists.
        DENIED = 0x24, "denied", denied(channel: Channel, generation: U64, uid: UidTail) -> ListEntryRow, owner: Member
            .removed_by("list edits, which also update the count")
            .loss("Blocked users may be able to send again. Set the deny lists again");
        /// The entries of allow lists.
        ALLOWED = 0x25, "allowed",
            allowed(channel: Channel, generation: U64, uid: UidTail) -> ListEntryRow, owner: Member
            .removed_by("list edits, which also update the count and the memberships")
            .loss("Allowed users may be rejected. Set the allow lists again");
        /// Pending updates of membership rows in the users' slots, by the index of the command that caused them.
        OUTBOX = 0x26, "outbox entries", outbox_entry(index: U64) -> OutboxEntry, owner: System
            .seqs(|OutboxEntry { channel, membership_change: change, .. }, clamp| {
                clamp.of(channel).seq(&mut change.last_seq).commands().seq(&mut change.last_command_seq)
            });
        /// The system accounts, which are users who may send to every channel. Only slot 0 has this table.
        SYSTEM = 0x27, "system accounts", system(uid: UidTail) -> ListEntryRow, owner: User
            .kept("the list is part of the operator's configuration")
            .loss("System accounts may be lost. Add them again");
        /// Replaced member, deny and allow lists whose entries are being deleted.
        OBSOLETE_LIST = 0x28, "obsolete lists", obsolete_list(generation: U64) -> ObsoleteList, owner: System;
        /// The state of the lanes (streams of updates) of each message that has events.
        EVENTS = 0x29, "message events", events(channel: Channel, seq: MarkedSeq) -> MessageEvents, owner: Message
            .names(|row, names| names.user = Some(row.from_uid))
            .counted(|_, _| &[Tally::Streams]);
        /// The sender of each stream message in a person or agent channel. The row's slot is computed from the channel
        /// id as the sender wrote it, which can differ from the stored channel id.
        STREAM = 0x2a, "stream sessions",
            stream(channel: Channel, client_msg_no: TextTail) -> StreamSession, owner: Member
            .names(|row, names| {
                names.user = Some(row.from_uid);
                names.peer = names.channel.clone().filter(|key| kind::is_two_party(key.kind)).map(|key| key.id);
            })
            .counted(|_, _| &[Tally::Streams]);
        /// The deleted messages of each channel log.
        DELETIONS = 0x2b, "logs with deleted messages", deletions(generation: Generation) -> Deletions, owner: Channel
            .kept("it hides the erased messages")
            .seqs(|row, clamp| {
                let clamp = clamp.of(&row.channel).set(&mut row.seqs).set(&mut row.unswept);
                clamp.set(&mut row.recalled).seq(&mut row.unlisted_recalls_to).seq(&mut row.non_expiring_to)
            });
        /// The erased messages of each channel log, whose `client_msg_no` values may be used again.
        ERASED = 0x2f, "logs with erased messages", erased(generation: Generation) -> SeqSet, owner: Channel
            .kept("it records the erasure")
            .seqs(|row, clamp| clamp.set(row));
        /// The retention rules of channels and channel types, and the global rule. With an empty id, the row is the
        /// default of a channel type, or of all channels (type 0).
        RETENTION_RULE = 0x2c, "retention rules", retention_rule(scope: Channel) -> RetentionRule, owner: Channel
            .removed_by("`SetRule`, because the erasure of a participant must not remove the rule")
            .loss("Messages may be kept longer than a lost rule allowed. Set the retention rules again");
        /// The seq up to which each user has acknowledged the command messages of each channel. `channel` is the base
        /// channel, not its command channel.
        COMMAND_CURSOR = 0x31, "command cursors",
            command_cursor(uid: Uid, channel: Channel) -> CmdMsgCursor, owner: User
            .reduced(CREATED_ONCE, |key, row| {
                is_participant(key).then_some(CmdMsgCursor { is_bound: None, behind: Vec::new(), ..row })
            })
            .counted(|_, row| if row.is_bound.is_some() { &[Tally::ReadState] } else { &[] })
            .seqs(|row, clamp| {
                row.behind.iter_mut().fold(clamp.commands().seq(&mut row.acked_seq), |clamp, (_, seq)| clamp.seq(seq))
            });
        /// For each user, the command messages that the user's last sync request returned.
        UNACKED_COMMANDS = 0x32, "unacked commands", unacked_commands(uid: UidTail) -> UnackedCmdMsgs, owner: User
            .seqs(|row, clamp| {
                let positions = row.devices.iter_mut().flat_map(|sync| &mut sync.up_to).chain(&mut row.up_to);
                positions.fold(clamp, |clamp, (key, seq)| clamp.of(key).commands().seq(seq))
            });
        /// The presence watermarks of the slot.
        PRESENCE_WATERMARKS = 0x33, "presence watermarks", presence_watermarks() -> PresenceWatermarks, owner: System;
        /// Pending hook deliveries. `name` is a `HookFeed`, and then `0 Channel Generation`,
        /// `1 UidTail` or `2 U64 U16`.
        HOOK_TASK = 0x40, "hook tasks", hook_task(name: Tail) -> HookTask, owner: System
            .seqs(clamp_task)
            .loss("Pending webhook events may never be delivered");
        /// The highest seq of each channel that was enqueued for each feed.
        FEED_CURSOR = 0x41, "feed cursors", feed_cursor(feed: HookFeed, channel: Channel) -> HookCursor, owner: Channel
            .kept("without it, events would be enqueued again")
            .seqs(|row, clamp| clamp.seq(&mut row.seq));
        /// Abandoned hook deliveries.
        DEAD_LETTER = 0x42, "dead letters", dead_letter(index: U64, part: U16) -> DeadLetter, owner: System
            .seqs(|row, clamp| clamp_task(&mut row.task, clamp));
        /// The connections of each user that were reported as online to each feed.
        REPORTED_CONNS = 0x43, "users reported online",
            reported_conns(feed: HookFeed, uid: UidTail) -> ReportedConns, owner: User
            .removed_by("the hook command that reports the user as offline");
        /// The cluster state. Only the cluster slot has this table.
        CLUSTER = 0x50, "cluster state", cluster() -> ClusterState, owner: System;
        /// The topology, unless it is still at version 0. Only the cluster slot has this table.
        TOPOLOGY = 0x51, "topology", topology() -> Topology, owner: System;
        /// The members to which the slot's leader moves the slot. A slot that has never moved has no such row.
        TARGET = 0x52, "slot targets", target() -> crate::topology::SlotTarget, owner: System;
        /// The nodes that support a higher feature level than the active one. Only the cluster slot has this table.
        NODE_LEVELS = 0x53, "node levels", node_levels() -> NodeLevels, owner: System;
        /// The current content of each edited or recalled message.
        MESSAGE_UPDATE = 0x60, "edited or recalled messages",
            message_update(generation: Generation, seq: Seq) -> UpdateRow, owner: Message
            .feed(|row| &mut row.position)
            .loss("Edits and recalls may be lost. Repeat these changes before clients connect");
        /// The highest seq of each channel log that was edited or recalled.
        UPDATED_TO = 0x61, "logs with edited or recalled messages",
            updated_to(generation: Generation) -> Counter, owner: Channel
            .kept("it holds only a seq of the log, which continues");
        /// The recent deletions of each channel log, with their positions in the feed of its edits and recalls.
        RECENT_DELETIONS = 0x62, "recent deletions",
            recent_deletions(generation: Generation) -> RecentDeletions, owner: Channel
            .kept("it reports the erasure to devices");
        /// The head of each change feed of a channel log. `kind` is the id of a table of attributes.
        LOG_FEED = 0x63, "change feeds of logs", log_feed(generation: Generation, kind: U8) -> FeedHead, owner: Channel
            .kept("it holds only counters, and the cursors of devices stay valid");
        /// The entries of the change feeds of channel logs.
        LOG_CHANGE = 0x64, "changes in logs",
            log_change(generation: Generation, kind: U8, position: U64) -> FeedEntry, owner: Channel
            .removed_by("the removal of its attribute")
            .names(|FeedEntry { key }, names| {
                names.seq = Table::for_key(crate::Family::Meta, &key).and_then(|t| t.names(&key, &Bytes::new()).seq);
            });
        /// The head of each change feed of a user. Declare the user's attributes below, so that they are erased later.
        USER_FEED = 0x65, "change feeds of users", user_feed(uid: Uid, kind: U8) -> FeedHead, owner: User;
        /// The entries of the change feeds of users.
        USER_CHANGE = 0x66, "changes of users",
            user_change(uid: Uid, kind: U8, position: U64) -> FeedEntry, owner: User;
        /// The membership and read position of each user in each channel.
        MEMBERSHIP = 0x30, "memberships", membership(uid: Uid, channel: Channel) -> Membership, owner: User
            .feed(|row| &mut row.position)
            .reduced(CREATED_ONCE, |key, row| {
                let stamp = crate::rows::SyncStamp::default();
                let rest = Membership { activated_ms: 0, position: 0, settings_index: 0, stamp, ..row };
                is_participant(key).then_some(rest)
            })
            .counted(|key, row| match (is_participant(key), row.activated_ms) {
                (true, 0) => &[],
                (true, _) => &[Tally::ReadState],
                (false, 0) => &[Tally::Conversations],
                (false, _) => &[Tally::Conversations, Tally::ReadState],
            })
            .seqs(|row, clamp| clamp.seq(&mut row.read_seq).seq(&mut row.deleted_to).seq(&mut row.marked_seq))
            .loss("Conversations and read positions may be lost, and history that users had cleared may reappear");
        /// The conversation versions that each user's syncs have stored together.
        SYNC_STAMPS = 0x88, "lists of conversation versions",
            sync_stamps(uid: UidTail) -> conversations::versions::UserStamps, owner: User;
        /// The highest version of each user's conversations, in Unix microseconds.
        SYNC_VERSION = 0x39, "conversation versions", sync_version(uid: UidTail) -> Counter, owner: User;
        /// The notification level, the mute and the pin that each user has set for each conversation.
        CONVERSATION_SETTINGS = 0x38, "conversation settings",
            conversation_settings(uid: Uid, channel: Channel) -> ConversationSettingsRow, owner: User
            .feed(|row| &mut row.position)
            .counted(|_, _| &[Tally::ReadState])
            .loss("Conversations may no longer be muted or pinned");
        /// The name and the avatar of each user.
        USER_PROFILE = 0x3a, "user profiles", user_profile(uid: UidTail) -> members::profiles::Profile, owner: User
            .loss("Users may have lost their names and avatars");
        /// The name and the avatar of each group.
        GROUP_PROFILE = 0x3b, "group profiles",
            group_profile(channel: Channel) -> members::profiles::Profile, owner: Channel
            .loss("Groups may have lost their names and avatars");
        /// The number of groups that each user has created on the day of the latest one.
        GROUP_QUOTA = 0x3c, "group quotas", group_quota(uid: UidTail) -> members::groups::GroupQuota, owner: User;
        /// The highest deleted seq of each sender, which still counts as read. Only direct chats list a deleted prefix.
        DELETED_SENDER = 0x67, "senders of deleted messages",
            deleted_sender(generation: Generation, uid: UidTail) -> Counter, owner: Member
            .seqs(|row, clamp| clamp.seq(&mut row.value));
        /// The highest seq that each user has marked as read in each channel.
        RECEIPT = 0x68, "read receipts", receipt(channel: Channel, uid: UidTail) -> ReceiptRow, owner: Member
            .counted(|_, _| &[Tally::ReadState])
            .seqs(|row, clamp| clamp.seq(&mut row.read_seq));
        /// The numbers of readers of each group's newest messages, which limit the notifications to their senders.
        READ_COUNTS = 0x69, "read counts", read_counts(channel: Channel) -> ReadCounts, owner: Channel
            .seqs(|row, clamp| clamp.require(row.ranges.last().map_or(row.floor, |range| range.to)));
        /// The reaction of each user to each message.
        REACTION = 0x6c, "reactions",
            reaction(generation: Generation, seq: Seq, uid: UidTail) -> reactions::Reaction, owner: Message
            .feed(|row| &mut row.position)
            .counted(|_, _| &[Tally::ReadState])
            .loss("Reactions may be lost");
        /// The totals of the reactions to each message.
        REACTION_COUNTS = 0x6d, "messages with reactions",
            reaction_counts(generation: Generation, seq: Seq) -> reactions::ReactionCounts, owner: Message;
        /// A summary of the messages of each channel log whose original payload an edit or a recall has replaced.
        REPLACEMENTS = 0x6f, "logs with replaced payloads",
            replacements(generation: Generation) -> Replacements, owner: Channel
            .kept("the cursors of the replicas refer to its count");
        /// The times of each user's forced logouts, which revoke earlier JWTs, and single revoked JWTs.
        LOGOUTS = 0x70, "forced logouts", logouts(user: UidHash) -> users::logouts::Logouts, owner: User
            .kept("revoked JWTs must stay invalid")
            .loss("Revoked JWTs may be accepted again until they expire. Replace the signing key");
        /// The log indexes of each user's latest ban, token changes and logouts.
        REVOCATIONS = 0x71, "revocations", revocations(user: UidHash) -> users::revocations::Revocations, owner: User
            .kept("sessions from before the erasure must stay revoked");
        /// The attachments, each in the slot of its channel or of the user whose avatar it is.
        FILE = 0x7c, "files", file(id: TextTail) -> files::FileRow, owner: File
            .names(files::add_names)
            .reduced("the object must still be deleted", |_, row| Some(files::FileRow { info: None, ..row }))
            .seqs(files::clamp_file)
            .loss("Links to attachments may no longer work, and their objects stay in the bucket");
        /// The newest messages of each channel log that have been searched for attachments.
        FILE_SCAN = 0x7d, "logs with files", file_scan(generation: Generation) -> SeqSet, owner: Channel
            .seqs(|row, clamp| clamp.set(row));
        /// The recent uploads of each user.
        UPLOAD_QUOTA = 0x7e, "upload quotas", upload_quota(uid: UidTail) -> files::UploadQuota, owner: User;
        /// The version of each setting group.
        SETTING_VERSION = 0x78, "setting groups", setting_version(group: TextTail) -> Counter, owner: System;
        /// The values of the setting groups, which hold the plugin settings, console sign-outs and the Web Push key.
        SETTING = 0x79, "settings", setting(group: Text16, name: Tail) -> settings::SettingRow, owner: System
            .loss("Plugin configurations and bots may be lost. Check them, and set the missing ones again");
        /// The devices of each user that get push notifications.
        USER_TARGETS = 0x80, "users with notification targets",
            user_targets(user: UidHash) -> notifications::UserTargets, owner: User
            .names(|row, names| names.user = Some(row.uid))
            .loss("Devices may get no push notifications until they register again");
        /// The last user of each notification target, in the slot of its address.
        TARGET_CLAIM = 0x81, "notification targets",
            target_claim(address: Md5) -> notifications::TargetClaim, owner: System;
        /// The last mention and the pending push notification of each user in each channel.
        NOTIFICATION_STATE = 0x82, "notification states",
            notification_state(uid: Uid, channel: Channel) -> notifications::NotificationState, owner: User
            .seqs(|row, clamp| {
                let clamp = clamp.require(row.mentioned_seq).seq(&mut row.done_seq).seq(&mut row.first_seq);
                row.ahead.iter_mut().fold(clamp.seq(&mut row.last_seq), |clamp, (_, seq)| clamp.seq(seq))
            });
        /// The pending push notifications that date from feature level 1, or did not fit in their batch.
        NOTIFICATION_QUEUE = 0x83, "pending notifications",
            notification_queue(due_ms: U64, conversation: Md5) -> notifications::DueNotification, owner: System;
        /// The pinned messages of each channel.
        PINS = 0x84, "channels with pinned messages", pins(channel: Channel) -> pins::PinList, owner: Channel
            .loss("Messages may no longer be pinned");
        /// The pending push notifications that share the time of their next attempt.
        NOTIFICATION_BATCH = 0x85, "batches of pending notifications",
            notification_batch(due_ms: U64) -> notifications::NotificationBatch, owner: System;
        /// The new hook deliveries of many channels and feeds.
        HOOK_BATCH = 0x86, "hook batches", hook_batch(index: U64, first_range: U16) -> HookBatch, owner: System
            .seqs(clamp_batch)
            .loss("Pending webhook events may never be delivered");
        /// The highest seq of each channel that was enqueued in a hook batch for the feeds of stored messages.
        BATCH_CURSOR = 0x87, "cursors of hook batches", batch_cursor(channel: Channel) -> HookCursor, owner: Channel
            .kept("without it, events would be enqueued again")
            .seqs(|row, clamp| clamp.seq(&mut row.seq));
        /// The privacy settings of each user.
        PRIVACY = 0x89, "privacy settings", privacy(uid: UidTail) -> users::privacy::Privacy, owner: User
            .loss("Users may be visible again in the directory, and with their online status and receipts");
        /// The consent that each user has given to other users. `other` is the hash of a uid.
        CONTACT = 0x8a, "contacts", contact(uid: Uid, other: Md5) -> users::contacts::ContactRow, owner: User;
        /// The users who have logged in or have a name, each with the terms of that name.
        DIRECTORY_ENTRY = 0x90, "directory entries",
            directory_entry(uid: UidTail) -> users::directory::DirectoryEntry, owner: User
            .loss("Users may be unknown until they log in again");
        /// The index of the directory. `name` is a term, a zero byte and a uid.
        DIRECTORY_TERM = 0x91, "directory terms", directory_term(name: Tail) -> users::directory::TermRow, owner: User
            .removed_by("every command that changes or erases the user's directory entry")
            .loss("The directory may omit users until they set their names again");
        /// The progress of the pass that adds older profiles to the directory.
        INDEX_PROGRESS = 0x92, "directory passes", index_progress() -> users::directory::IndexProgress, owner: System;
        /// The open reports, each in the slot of its reporter. `index` is that of the command that has stored it.
        REPORT = 0x9c, "reports", report(created_ms: U64, index: U64) -> Report, owner: Report
            .names(reports::add_names)
            .counted(|_, _| &[Tally::ReadState])
            .loss("Open reports may be lost");
        /// The reports that count toward the quota of each user.
        REPORT_QUOTA = 0x9d, "report quotas", report_quota(uid: UidTail) -> ReportQuota, owner: User;
        /// The users who have left each group, are banned or muted in it, or are named in its notices.
        GROUP_USER = 0x8b, "group users",
            group_user(channel: Channel, uid: UidTail) -> members::admission::GroupUser, owner: Member
            .reduced("an erasure must not lift a ban", |_, row| {
                row.is_banned.then(|| members::admission::GroupUser { is_banned: true, ..Default::default() })
            })
            .loss("Banned users may be able to join groups again, and erasures may miss notices");
        /// The invitations to each group.
        INVITATION = 0x8c, "invitations",
            invitation(channel: Channel, uid: UidTail) -> members::admission::Invitation, owner: Member
            .names(|row, names| names.peer = Some(row.inviter));
        /// The groups that may have an invitation for each user.
        INVITATION_LIST = 0x8d, "lists of invitations",
            invitation_list(uid: UidTail) -> users::contacts::InvitationList, owner: User;
        /// The invitation links and the number of bans of each group.
        GROUP_ADMISSION = 0x8e, "groups with links or bans",
            group_admission(channel: Channel) -> members::admission::GroupAdmission, owner: Channel;
        /// The notices that are yet to be appended, by the index of the command that caused them.
        PENDING_NOTICE = 0x8f, "pending notices",
            pending_notice(channel: Channel, index: U64) -> members::notices::Notice, owner: Channel
            .removed_by("the command that follows their append, which an erasure waits for");
        /// The deleted accounts whose erasure has not finished.
        PENDING_DELETION = 0xa0, "pending account deletions",
            pending_deletion(uid: UidTail) -> users::account::PendingDeletion, owner: User
            .removed_by("the last step of the deletion, because an interrupted erasure must be repeated")
            .loss("Deleted accounts may keep their data. Erase them with /user/erase");
        /// The newest messages of each group that mention all members.
        GROUP_MENTIONS = 0x98, "groups with mentions of all",
            group_mentions(channel: Channel) -> notifications::GroupMentions, owner: Channel
            .seqs(|row, clamp| clamp.require(row.seqs.last().copied().unwrap_or(0)));
    }
    Index in Slot {
        /// Maps a channel, a `client_msg_no` and a sender to a message.
        DEDUP = 0x01, "dedup rows",
            dedup_row(log: LogNo, client_msg_no: Text16, uid: UidTail) -> DedupRow, owner: Replica;
        /// Maps a message id to a channel number and a seq.
        MESSAGE_ID = 0x02, "message ids", message_id_row(id: U64) -> MessageLocation, owner: Replica;
        /// The seq of each sender's last message in each channel when the head row was written.
        SENDER = 0x03, "senders", sender(log: LogNo, uid: UidTail) -> Counter, owner: Replica;
        /// The viewers of each message that has an audience (a restricted set of viewers). A row without a uid marks
        /// the message as having an audience.
        AUDIENCE = 0x04, "audience rows", audience(log: LogNo, uid: Viewer, seq: MarkedSeq) -> Empty, owner: Replica;
        /// The channel and the generation of each log.
        LOG_IDENTITY = 0x05, "log identities", log_identity_row(log: LogNo) -> LogIdentity, owner: Replica;
    }
    Raft in Slot {
        /// The hard state of the slot's Raft group.
        HARD_STATE = 0x01, "hard states", hard_state() -> HardState, owner: System;
        /// The epoch markers of the slot log.
        EPOCH_MARKER = 0x02, "epoch markers", slot_epoch_marker(epoch: Epoch) -> EpochMarkerRow, owner: System;
        /// The entries of the slot log.
        ENTRY = 0x03, "slot entries", slot_entry(index: U64) -> SlotEntry, owner: System;
        /// The last known commit index and the start position of the slot log.
        COMMIT_HINT = 0x04, "commit hints", commit_hint() -> CommitHint, owner: System;
        /// The counter from which this replica allocates channel numbers.
        NEXT_CHANNEL_NO = 0x05, "counters", next_channel_no() -> Counter, owner: System;
        /// A marker that is written when all rows of a received snapshot have been staged.
        SNAPSHOT = 0x06, "snapshots", snapshot() -> SnapshotRow, owner: System;
        /// The rows of a staged snapshot. Each key is a `meta` key with this byte inserted after the slot id.
        SNAPSHOT_ROW = 0x07, "snapshot rows", snapshot_row(meta_key: Tail) -> StagedRow, owner: System;
        /// Whether this store has a replica of the slot. Without the row, only the slot's initial members have one.
        REPLICA = 0x08, "replica states", replica() -> ReplicaRow, owner: System;
        /// The Raft configurations of the slot log, from that of its base onward.
        CONFIG = 0x09, "configurations", slot_config(index: U64) -> ConfigRow, owner: System;
        /// The head row of each channel, which summarizes the channel's log on this replica.
        HEAD = 0x10, "channels", head(channel: Channel) -> ChannelHead, owner: Replica;
        /// Markers for channels whose head row may be behind their log.
        DIRTY = 0x11, "dirty channels", dirty(channel: Channel) -> Empty, owner: Replica;
        /// Reserved. This table has no rows.
        OBSOLETE_LOG = 0x12, "obsolete logs", obsolete_log(log: LogNo) -> Empty, owner: Replica;
        /// For each channel log, the deleted messages whose rows this replica has already removed.
        PRUNED = 0x13, "pruned logs", pruned(generation: Generation) -> SeqSet, owner: Replica;
        /// For each channel log, how far this replica has removed the replaced payloads.
        REDACTION = 0x14, "redacted logs", redaction(generation: Generation) -> RedactionCursor, owner: Replica;
    }
    Raft in Node {
        /// For each shard, the end of the block of message ids that it has reserved, in ms.
        ID_BLOCK = 0x20, "id blocks", id_block_row(shard: Shard) -> Counter, owner: System;
        /// The node's last trusted time and its leases of message ids.
        CLOCK = 0x22, "clocks", clock() -> ClockRow, owner: System;
        /// The versions of this store and of the other nodes' stores, which reveal an older copy of a data directory.
        STORE_VERSIONS = 0x23, "store versions", store_versions() -> StoreVersions, owner: System;
        /// Markers for the feature levels that the data of this store may use.
        LEVEL_MARKER = 0x24, "level markers", level_marker(level: U16, shard: Shard) -> Empty, owner: System;
    }
    [whole families] {
        /// The messages of the channel logs.
        Log, "messages", "log:LogNo seq:Seq", Record;
        /// The epoch markers of the channel logs.
        EpochMarkers, "epoch markers", "log:LogNo epoch:Epoch", EpochMarkerRow;
    }
}
