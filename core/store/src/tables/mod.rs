//! The tables of a slot, and the commands that change them. A *slot* is a Raft group that stores one partition of the
//! metadata about users and channels.
//!
//! Each [`Command`] is a pure function from the rows that it reads to the rows that it writes, so all replicas of a
//! slot reach the same state.
//!
//! This file has the only lists of commands and tables.

pub mod channel;
pub mod command;
pub mod config_entry;
pub mod conversations;
pub mod events;
pub mod hooks;
pub mod levels;
pub mod lists;
pub mod logouts;
pub mod receipts;
mod registry;
pub mod retention;
pub mod revocations;
pub mod send_ban;
pub mod settings;
pub mod singletons;
mod target;
pub mod update_hooks;
pub mod updates;
pub mod user;

pub use command::{AppliedChange, Outcome};
pub use registry::Table;

use crate::Record;
use crate::cluster::ClusterState;
use crate::events::{MessageEvents, StreamSession};
use crate::hooks::{DeadLetter, HookCursor, HookTask, ReportedConns};
use crate::levels::NodeLevels;
use crate::lists::{ChannelRecord, CmdMsgCursor, ListEntryRow, ObsoleteList, OutboxEntry, UnackedCmdMsgs};
use crate::presence::PresenceWatermarks;
use crate::redaction::{RedactionCursor, Replacements};
use crate::replica::{ConfigRow, ReplicaRow};
use crate::retention::{Deletions, RetentionRule, SeqSet};
use crate::rows::{
    AppliedIndex, ChannelHead, ChannelMeta, ClockRow, CommitHint, CorruptRow, Counter, DedupRow, Device,
    EpochMarkerRow, GenerationRow, HardState, LogIdentity, Membership, MessageLocation, SnapshotRow,
};
use crate::topology::Topology;
use crate::updates::{UpdateFeed, UpdateRow};
use crate::versions::StoreVersions;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use command::{ApplyResult, ReadRows, SlotCommand, commands};
use receipts::{ReadCounts, ReceiptRow};
use registry::{Empty, SlotEntry, StagedRow, tables};
use wukong_base::ids::SlotId;

commands! {
    /// Changes a channel's generation row or its internal flags.
    Channel(channel::ChannelCommand),
    /// Changes the presence watermarks.
    Presence(singletons::UpdatePresenceWatermarks),
    /// Stores a [`ClusterState`] if [`ClusterState::apply_to`] accepts it (type 76, cluster-and-raft 4.22). The leader
    /// of the cluster slot proposes the state that its own node was started with.
    Cluster(Box<ClusterState>),
    /// Changes a [`ChannelRecord`], a channel's member, deny or allow list, or the list of system accounts.
    Lists(lists::ListCommand),
    /// Changes the devices, memberships or command cursors of users. A *command cursor* records how far a user has
    /// acknowledged the `sync_once` messages of a channel.
    User(user::UserCommand),
    /// Stores or removes message events, or registers the sender of a stream message.
    Events(events::EventCommand),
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
    /// Advances or deletes read receipts.
    Receipts(receipts::ReceiptCommand),
    /// Activates a conversation, or binds a command channel.
    Conversations(conversations::ConversationCommand),
    /// Revokes the JWTs that a user has received so far.
    Logout(logouts::RecordLogout),
    /// Edits or recalls a message.
    Update(Box<updates::UpdateCommand>),
    /// Deletes messages, and reports the deletion in the update feed.
    Delete(Box<updates::DeleteCommand>),
    /// Sets or lifts the send ban of a user or a channel.
    SendBan(send_ban::SendBanCommand),
    /// Changes a setting group.
    Settings(settings::ChangeSettings),
}

// Each entry has the table's description, its id, its name in reports, the layout of its key after the table id, and
// the type of its values. In a key layout, `text16` is a string that is preceded by its `u16` length, and `channel` is
// a `text16` id followed by a `u8` channel type. `channel_no` identifies a channel's log in the local store.
tables! {
    Meta in Slot {
        /// The index of the last entry that the slot's state machine applied.
        APPLIED = 0x01, "applied", "", AppliedIndex;
        /// The token and level of each device of a user.
        DEVICE = 0x10, "devices", "text16(uid) u8 flag", Device;
        /// The generation of each channel's log.
        GENERATION = 0x20, "generation rows", "channel", GenerationRow;
        /// The internal flags of each channel.
        CHANNEL_META = 0x21, "channel settings", "channel", ChannelMeta;
        /// The flags of each channel and the metadata of its lists. For channel type 1, the id is the uid that owns the
        /// record and its lists.
        RECORD = 0x22, "channel records", "channel", ChannelRecord;
        /// The entries of member lists.
        MEMBERS = 0x23, "members", "channel u64 generation uid", ListEntryRow;
        /// The entries of deny lists.
        DENIED = 0x24, "denied", "channel u64 generation uid", ListEntryRow;
        /// The entries of allow lists.
        ALLOWED = 0x25, "allowed", "channel u64 generation uid", ListEntryRow;
        /// Pending updates of membership rows in the users' slots, by the index of the command that caused them.
        OUTBOX = 0x26, "outbox entries", "u64 index", OutboxEntry;
        /// The system accounts, which are users who may send to every channel. Only slot 0 has this table.
        SYSTEM = 0x27, "system accounts", "uid", ListEntryRow;
        /// Replaced member, deny and allow lists whose entries are being deleted.
        OBSOLETE_LIST = 0x28, "obsolete lists", "u64 generation", ObsoleteList;
        /// The state of the lanes (streams of updates) of each message that has events.
        EVENTS = 0x29, "message events", "channel ff u64 seq", MessageEvents;
        /// The sender of each stream message in a person or agent channel. The row's slot is computed from the channel
        /// id as the sender wrote it, which can differ from the stored channel id.
        STREAM = 0x2a, "stream sessions", "channel client_msg_no", StreamSession;
        /// The deleted messages of each channel log.
        DELETIONS = 0x2b, "logs with deleted messages", "u64 generation", Deletions;
        /// The erased messages of each channel log, whose `client_msg_no` values may be used again.
        ERASED = 0x2f, "logs with erased messages", "u64 generation", SeqSet;
        /// The retention rules of channels and channel types, and the global rule. With an empty id, the row is the
        /// default of a channel type, or of all channels (type 0).
        RETENTION_RULE = 0x2c, "retention rules", "channel", RetentionRule;
        /// The membership and read position of each user in each channel.
        MEMBERSHIP = 0x30, "memberships", "text16(uid) channel", Membership;
        /// The seq up to which each user has acknowledged the command messages of each channel. `channel` is the base
        /// channel, not its command channel.
        COMMAND_CURSOR = 0x31, "command cursors", "text16(uid) channel", CmdMsgCursor;
        /// For each user, the command messages that the user's last sync request returned.
        UNACKED_COMMANDS = 0x32, "unacked commands", "uid", UnackedCmdMsgs;
        /// The presence watermarks of the slot.
        PRESENCE_WATERMARKS = 0x33, "presence watermarks", "", PresenceWatermarks;
        /// Pending hook deliveries. `feed` is `u16 receiver u8 kind`.
        HOOK_TASK = 0x40, "hook tasks",
            "feed, then 0 channel u64 generation, or 1 uid, or 2 u64 index u16 part", HookTask;
        /// The highest seq of each channel that was enqueued for each feed.
        FEED_CURSOR = 0x41, "feed cursors", "feed channel", HookCursor;
        /// Abandoned hook deliveries.
        DEAD_LETTER = 0x42, "dead letters", "u64 index u16 part", DeadLetter;
        /// The connections of each user that were reported as online to each feed.
        REPORTED_CONNS = 0x43, "users reported online", "feed uid", ReportedConns;
        /// The cluster state. Only the cluster slot has this table.
        CLUSTER = 0x50, "cluster state", "", ClusterState;
        /// The topology, unless it is still at version 0. Only the cluster slot has this table.
        TOPOLOGY = 0x51, "topology", "", Topology;
        /// The members to which the slot's leader moves the slot. A slot that has never moved has no such row.
        TARGET = 0x52, "slot targets", "", crate::topology::SlotTarget;
        /// The nodes that support a higher feature level than the active one. Only the cluster slot has this table.
        NODE_LEVELS = 0x53, "node levels", "", NodeLevels;
        /// The current content of each edited or recalled message.
        MESSAGE_UPDATE = 0x60, "edited or recalled messages", "u64 generation u64 seq", UpdateRow;
        /// The highest seq of each channel log that was edited or recalled.
        UPDATED_TO = 0x61, "logs with edited or recalled messages", "u64 generation", Counter;
        /// The recent edits, recalls and deletions of each channel log.
        UPDATE_FEED = 0x62, "update feeds", "u64 generation", UpdateFeed;
        /// The highest seq that each user has marked as read in each channel.
        RECEIPT = 0x68, "read receipts", "channel uid", ReceiptRow;
        /// The numbers of readers of each group's newest messages, which limit the notifications to their senders.
        READ_COUNTS = 0x69, "read counts", "channel", ReadCounts;
        /// A summary of the messages of each channel log whose original payload an edit or a recall has replaced.
        REPLACEMENTS = 0x6f, "logs with replaced payloads", "u64 generation", Replacements;
        /// The times of each user's forced logouts, which revoke earlier JWTs.
        LOGOUTS = 0x70, "forced logouts", "md5(uid)", logouts::Logouts;
        /// The log indexes of each user's latest ban, token changes and logouts.
        REVOCATIONS = 0x71, "revocations", "md5(uid)", revocations::Revocations;
        /// The version of each setting group.
        SETTING_VERSION = 0x78, "setting groups", "group", Counter;
        /// The values of the setting groups, which hold the plugin settings and the console sign-outs.
        SETTING = 0x79, "settings", "text16(group) key", settings::SettingRow;
    }
    Index in Slot {
        /// Maps a channel, a `client_msg_no` and a sender to a message.
        DEDUP = 0x01, "dedup rows", "u64 channel_no text16(client_msg_no) uid", DedupRow;
        /// Maps a message id to a channel number and a seq.
        MESSAGE_ID = 0x02, "message ids", "i64 message_id", MessageLocation;
        /// The seq of each sender's last message in each channel when the head row was written.
        SENDER = 0x03, "senders", "u64 channel_no uid", Counter;
        /// The viewers of each message that has an audience (a restricted set of viewers). A row without a uid marks
        /// the message as having an audience.
        AUDIENCE = 0x04, "audience rows", "u64 channel_no uid ff u64 seq", Empty;
        /// The channel and the generation of each log.
        LOG_IDENTITY = 0x05, "log identities", "u64 channel_no", LogIdentity;
    }
    Raft in Slot {
        /// The hard state of the slot's Raft group.
        HARD_STATE = 0x01, "hard states", "", HardState;
        /// The epoch markers of the slot log.
        EPOCH_MARKER = 0x02, "epoch markers", "u64 epoch", EpochMarkerRow;
        /// The entries of the slot log.
        ENTRY = 0x03, "slot entries", "u64 index", SlotEntry;
        /// The last known commit index and the start position of the slot log.
        COMMIT_HINT = 0x04, "commit hints", "", CommitHint;
        /// The counter from which this replica allocates channel numbers.
        NEXT_CHANNEL_NO = 0x05, "counters", "", Counter;
        /// A marker that is written when all rows of a received snapshot have been staged.
        SNAPSHOT = 0x06, "snapshots", "", SnapshotRow;
        /// The rows of a staged snapshot. Each key is a `meta` key with this byte inserted after the slot id.
        SNAPSHOT_ROW = 0x07, "snapshot rows", "then the rest of a meta key", StagedRow;
        /// Whether this store has a replica of the slot. Without the row, only the slot's initial members have one.
        REPLICA = 0x08, "replica states", "", ReplicaRow;
        /// The Raft configurations of the slot log, from that of its base onward.
        CONFIG = 0x09, "configurations", "u64 index", ConfigRow;
        /// The head row of each channel, which summarizes the channel's log on this replica.
        HEAD = 0x10, "channels", "channel", ChannelHead;
        /// Markers for channels whose head row may be behind their log.
        DIRTY = 0x11, "dirty channels", "channel", Empty;
        /// The channel numbers of obsolete channel logs, whose rows are being deleted.
        OBSOLETE_LOG = 0x12, "obsolete logs", "u64 channel_no", Empty;
        /// For each channel log, the deleted messages whose rows this replica has already removed.
        PRUNED = 0x13, "pruned logs", "u64 generation", SeqSet;
        /// For each channel log, how far this replica has removed the replaced payloads.
        REDACTION = 0x14, "redacted logs", "u64 generation", RedactionCursor;
    }
    Raft in Node {
        /// For each shard, the end of the block of message ids that it has reserved, in ms.
        ID_BLOCK = 0x20, "id blocks", "u8 shard", Counter;
        /// The node's last trusted time and its leases of message ids.
        CLOCK = 0x22, "clocks", "", ClockRow;
        /// The versions of this store and of the other nodes' stores, which reveal an older copy of a data directory.
        STORE_VERSIONS = 0x23, "store versions", "", StoreVersions;
        /// Markers for the feature levels that the data of this store may use.
        LEVEL_MARKER = 0x24, "level markers", "u16 level u8 shard", Empty;
    }
    [whole families] {
        /// The messages of the channel logs.
        Log, "messages", "u64 channel_no u64 seq", Record;
        /// The epoch markers of the channel logs.
        EpochMarkers, "epoch markers", "u64 channel_no u64 epoch", EpochMarkerRow;
    }
}
