//! Samples of the keys and rows of all tables. A line has the column family, the key and the value.

use crate::sampler::{Sampler, build, variants};
use crate::suite::{Suite, hex};
use bytes::Bytes;
use wukong_api::ids::{
    ChannelKey, ChannelNo, ConnRef, Epoch, Feed, FeedKind, NodeId, Receiver, ShardAddr, ShardId, SlotId, StoreId,
};
use wukong_api::store::cluster::ClusterState;
use wukong_api::store::events::{MessageEvents, StreamSession};
use wukong_api::store::hooks::{DeadLetter, HookCursor, HookTask, ReportedConns, TaskSubject};
use wukong_api::store::keys::{self, NODE_SLOT, table};
use wukong_api::store::levels::{NodeLevels, marker_key};
use wukong_api::store::lists::*;
use wukong_api::store::presence::PresenceWatermarks;
use wukong_api::store::redaction::{RedactionCursor, Replacements};
use wukong_api::store::replica::{ConfigRow, ReplicaRow, ReplicaState};
use wukong_api::store::reports::{Report, ReportQuota};
use wukong_api::store::retention::{Deletions, RetentionRule, SeqSet};
use wukong_api::store::roles::{GroupRoles, RoleGrant};
use wukong_api::store::rows::*;
use wukong_api::store::tables::changes::{FeedEntry, FeedHead};
use wukong_api::store::topology::{SlotTarget, Topology};
use wukong_api::store::updates::{RecentDeletions, UpdateRow};
use wukong_api::store::versions::StoreVersions;
use wukong_api::store::{Family, Record};
use wukong_api::tables::config_entry::ConfigEntry;
use wukong_api::tables::conversations::settings::ConversationSettingsRow;
use wukong_api::tables::conversations::versions::UserStamps;
use wukong_api::tables::files::{FileRow, UploadQuota};
use wukong_api::tables::hook_batches::{HookBatch, MessageRange};
use wukong_api::tables::members::admission::{GroupAdmission, GroupUser, Invitation};
use wukong_api::tables::members::groups::GroupQuota;
use wukong_api::tables::members::notices::Notice;
use wukong_api::tables::members::profiles::Profile;
use wukong_api::tables::notifications::{
    DueNotification, GroupMentions, NotificationBatch, NotificationState, TargetClaim, UserTargets,
};
use wukong_api::tables::pins::{MessagePin, PinList};
use wukong_api::tables::reactions::{Reaction, ReactionCounts};
use wukong_api::tables::receipts::{CountRange, ReadCounts, ReceiptRow};
use wukong_api::tables::settings::SettingRow;
use wukong_api::tables::users::account::PendingDeletion;
use wukong_api::tables::users::contacts::{ContactRow, GroupReservation, InvitationList, ListedInvitation};
use wukong_api::tables::users::directory::{DirectoryEntry, IndexProgress, TermRow};
use wukong_api::tables::users::logouts::{Logout, Logouts, hash};
use wukong_api::tables::users::privacy::Privacy;
use wukong_api::tables::users::revocations;
use wukong_api::tables::users::revocations::{Revocation, Revocations};
use wukong_api::tables::{Command, TABLES, Table};

const SLOT: SlotId = SlotId(3);
const LOG: ChannelNo = ChannelNo(4);
const FEED: Feed = Feed { to: Receiver(5), kind: FeedKind::Offline };
const EDIT_FEED: Feed = Feed { kind: FeedKind::Updated, ..FEED };

/// Adds one format per entry `"name": key => value;`. The value is a `RowFormat` or a [`Raw`].
macro_rules! rows {
    ($suite:ident, $s:ident, $family:ident; $($name:literal: $key:expr => $row:expr;)*) => {$(
        $suite.add($name, |$s| {
            let _ = $s;
            format_row($name, Family::$family, &$key, &$row.to_bytes())
        });
    )*};
}

/// An encoded value whose type does not implement `RowFormat`.
#[derive(Default)]
struct Raw(Vec<u8>);

impl Raw {
    fn new(encode: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut raw = Self::default();
        encode(&mut raw.0);
        raw
    }

    fn to_bytes(&self) -> Bytes {
        self.0.clone().into()
    }
}

fn format_row(name: &str, family: Family, key: &[u8], row: &Bytes) -> String {
    let table = Table::for_key(family, key).unwrap_or_else(|| panic!("the key of {name} belongs to no table"));
    assert_eq!((table.reencode)(key, row).as_ref(), Some(row), "the sample {name} must be a valid row");
    format!("{} {}={}", family.name(), hex(key), hex(row))
}

fn channel() -> ChannelKey {
    ChannelKey { id: "g".into(), kind: 2 }
}

pub fn seqs() -> SeqSet {
    [2..5_u64, 300..307].into_iter().collect()
}

pub fn deletions(s: &Sampler<'_>) -> Deletions {
    build!(
        s,
        Deletions {
            channel,
            seqs: seqs(),
            non_expiring_to,
            has_reactions,
            unswept: seqs(),
            recalled: seqs(),
            unlisted_recalls_to
        }
    )
}

/// Returns a valid topology. The samples of the shard messages cover all of its fields and variants.
pub fn topology() -> Topology {
    Topology::bootstrap(&[(Replica { node: NodeId(1), store: StoreId(9) }, "a:1".into())], 1, 3)
}

/// Builds a task with one item, for the first kind of feed that accepts its subject.
pub fn hook_task(s: &Sampler<'_>) -> HookTask {
    let mut task = build!(s, HookTask { feed: FEED, delivered_to: 6, pending_to: 7, since_ms, subject });
    if let TaskSubject::Stream(stream) = &mut task.subject {
        stream.snapshot.clear();
    }
    let tasks = FeedKind::ALL.map(|kind| HookTask { feed: Feed { kind, ..FEED }, ..task.clone() });
    let valid = tasks.into_iter().find(|task| HookTask::decode(&task.to_bytes()).as_ref() == Ok(task));
    valid.unwrap_or_else(|| panic!("the sample must be valid: {task:?}"))
}

/// Builds a range with one message, for the webhook.
pub fn message_range(s: &Sampler<'_>) -> MessageRange {
    let cursors = vec![(Feed { to: Receiver::WEBHOOK, kind: FeedKind::Offline }, 6)];
    build!(s, MessageRange { channel, generation, pending_to: 7, offline, cursors: cursors })
}

fn message_events(s: &Sampler<'_>) -> MessageEvents {
    let mut events: MessageEvents = s.value();
    events.applied[0].lane = 0;
    events
}

fn head(s: &Sampler<'_>) -> ChannelHead {
    build!(
        s,
        ChannelHead { channel_no, generation, epoch, end, hw, distributed, audience_to, expiring_to, silent: seqs() }
    )
}

fn store_versions(s: &Sampler<'_>) -> StoreVersions {
    let mut versions = StoreVersions::default();
    versions.record(s.get("versions"));
    versions.accept_rollback(s.get("own_min"));
    versions.is_rolled_back = s.get("is_rolled_back");
    versions
}

fn record_with_grant() -> ChannelRecord {
    let grants = vec![RoleGrant { id: 9, holder: "u".into(), needs_ownership: true }];
    let roles = GroupRoles { holders: vec!["u".into()], staged: Vec::new(), grants };
    ChannelRecord { roles: Some(Box::new(roles)), ..<_>::default() }
}

fn add_meta_rows(suite: &mut Suite) {
    rows! { suite, s, Meta;
        "applied": keys::singleton(SLOT, table::APPLIED) => build!(s, AppliedIndex { index });
        "device": keys::device(SLOT, "u", 1) => build!(s, Device { token, level });
        "generation": keys::generation_row(SLOT, &channel()) => s.value::<GenerationRow>();
        "channel-meta": keys::channel_meta(SLOT, &channel()) => build!(s, ChannelMeta { directory_ready });
        "record": keys::record(SLOT, &channel()) => s.value::<ChannelRecord>();
        "record-with-floor-of-later-members": keys::record(SLOT, &channel())
            => ChannelRecord { floors: ChannelFloors { later_members: 9, ..<_>::default() }, ..<_>::default() };
        "record-of-managed-group": keys::record(SLOT, &channel())
            => ChannelRecord { is_managed: true, ..<_>::default() };
        "record-with-grant": keys::record(SLOT, &channel()) => record_with_grant();
        "list-entry": keys::list_entry(SLOT, &channel(), s.value(), 6, "u")
            => build!(s, ListEntryRow { since_ms, floor: 0, muted_until_ms: 0 });
        "member-with-floor": keys::list_entry(SLOT, &channel(), s.value(), 6, "u")
            => build!(s, ListEntryRow { since_ms, floor, muted_until_ms: 0 });
        "muted-member": keys::list_entry(SLOT, &channel(), s.value(), 6, "u")
            => ListEntryRow { since_ms: 1, floor: 2, muted_until_ms: 3 };
        "outbox": keys::outbox_entry(SLOT, 6) => build!(s, OutboxEntry { channel, membership_change, uids });
        "system": keys::system(SLOT, "u") => build!(s, ListEntryRow { since_ms, floor: 0, muted_until_ms: 0 });
        "obsolete-list": keys::obsolete_list(SLOT, 6) => build!(s, ObsoleteList { channel, list });
        "events": keys::events(SLOT, &channel(), 6) => message_events(s);
        "stream": keys::stream(SLOT, &channel(), "m") => s.value::<StreamSession>();
        "deletions": keys::deletions(SLOT, 6)
            => Deletions { unswept: <_>::default(), recalled: <_>::default(), unlisted_recalls_to: 0, ..deletions(s) };
        "unswept-deletions": keys::deletions(SLOT, 6) => deletions(s);
        "replacements": keys::replacements(SLOT, 6) => build!(s, Replacements { count, blocks: vec![seqs()] });
        "erased": keys::erased(SLOT, 6) => seqs();
        "retention-rule": keys::retention_rule(SLOT, &channel()) => s.value::<RetentionRule>();
        "membership": keys::membership(SLOT, "u", &channel()) => build!(s, Membership {
            live, position: 0, read_seq, deleted_to, version, activated_ms: 0, marked_seq: 0,
            settings_index: 0, stamp: Default::default(),
        });
        "membership-activated": keys::membership(SLOT, "u", &channel()) => build!(s, Membership {
            live, position: 0, read_seq, deleted_to, version, activated_ms, marked_seq: 0,
            settings_index: 0, stamp: Default::default(),
        });
        "membership-listed": keys::membership(SLOT, "u", &channel()) => build!(s, Membership {
            live, position, read_seq, deleted_to, version, activated_ms, marked_seq, settings_index, stamp,
        });
        "sync-stamps": keys::sync_stamps(SLOT, "u") => build!(s, UserStamps { stamps });
        "sync-version": keys::sync_version(SLOT, "u") => build!(s, Counter { value });
        "command-cursor": keys::command_cursor(SLOT, "u", &channel())
            => build!(s, CmdMsgCursor { acked_seq, is_bound: None, behind: Vec::new() });
        "command-cursor-bound": keys::command_cursor(SLOT, "u", &channel())
            => build!(s, CmdMsgCursor { acked_seq, is_bound, behind: Vec::new() });
        "command-cursor-devices": keys::command_cursor(SLOT, "u", &channel())
            => build!(s, CmdMsgCursor { acked_seq, is_bound: None, behind });
        "conversation-settings": keys::conversation_settings(SLOT, "u", &channel())
            => s.value::<ConversationSettingsRow>();
        "user-profile": keys::user_profile(SLOT, "u") => s.value::<Profile>();
        "privacy": keys::privacy(SLOT, "u") => s.value::<Privacy>();
        "directory-entry": keys::directory_entry(SLOT, "u") => build!(s, DirectoryEntry { terms });
        "directory-term": keys::directory_term(SLOT, b"ann\0u") => TermRow;
        "index-progress": keys::index_progress(SLOT) => build!(s, IndexProgress { after, is_complete });
        "group-profile": keys::group_profile(SLOT, &channel()) => s.value::<Profile>();
        "group-quota": keys::group_quota(SLOT, "u") => build!(s, GroupQuota { day, count });
        "contact": keys::contact(SLOT, "u", [7; 16])
            => build!(s, ContactRow {
                has_accepted, group: Some(build!(s, GroupReservation { channel, version, at_ms })),
            });
        "group-user": keys::group_user(SLOT, &channel(), "u") => s.value::<GroupUser>();
        "invitation": keys::invitation(SLOT, &channel(), "u") => s.value::<Invitation>();
        "invitation-list": keys::invitation_list(SLOT, "u")
            => build!(s, InvitationList {
                entries: vec![build!(s, ListedInvitation { channel, inviter, at_ms })], checked_ms,
            });
        "group-admission": keys::group_admission(SLOT, &channel()) => build!(s, GroupAdmission { links, bans });
        "pending-notice": keys::pending_notice(SLOT, &channel(), 6) => s.value::<Notice>();
        "receipt": keys::receipt(SLOT, &channel(), "u") => build!(s, ReceiptRow { read_seq, read_at_ms });
        "reaction": keys::reaction(SLOT, 6, 7, "u") => s.value::<Reaction>();
        "reaction-counts": keys::reaction_counts(SLOT, 6, 7) => s.value::<ReactionCounts>();
        "pins": keys::pins(SLOT, &channel())
            => PinList { pins: vec![build!(s, MessagePin { message_id, pinned_at_ms })] };
        "report": keys::report(SLOT, 6, 7) => s.value::<Report>();
        "report-quota": keys::report_quota(SLOT, "u") => build!(s, ReportQuota { reports });
        "group-mentions": keys::group_mentions(SLOT, &channel()) => GroupMentions { seqs: vec![6, 7] };
        "file": keys::file(SLOT, "f") => s.value::<FileRow>();
        "file-scan": keys::file_scan(SLOT, 6) => seqs();
        "upload-quota": keys::upload_quota(SLOT, "u") => s.value::<UploadQuota>();
        "read-counts": keys::read_counts(SLOT, &channel())
            => ReadCounts { floor: 6, ranges: vec![build!(s, CountRange { to: 7, readers, final_notifications })] };
        "unacked-commands": keys::unacked_commands(SLOT, "u")
            => build!(s, UnackedCmdMsgs { up_to, devices: Vec::new() });
        "unacked-by-devices": keys::unacked_commands(SLOT, "u") => build!(s, UnackedCmdMsgs { up_to, devices });
        "presence": keys::singleton(SLOT, table::PRESENCE_WATERMARKS) => s.value::<PresenceWatermarks>();
        "hook-task-log": keys::hook::log_task(SLOT, FEED, &channel(), 6) => hook_task(s);
        "hook-task-user": keys::hook::user_task(SLOT, FEED, "u") => hook_task(s);
        "hook-task-numbered": keys::hook::numbered_task(SLOT, FEED, 6, 7) => hook_task(s);
        "hook-task-update": keys::hook::numbered_task(SLOT, EDIT_FEED, 6, 7) => build!(s, HookTask {
            feed: EDIT_FEED, delivered_to: 6, pending_to: 7, since_ms,
            subject: TaskSubject::Log { channel: channel(), generation: 5, offline: vec![] }
        });
        "feed-cursor": keys::feed_cursor(SLOT, s.get("feed"), &channel()) => build!(s, HookCursor { generation, seq });
        "dead-letter": keys::hook::dead_letter(s.get("id"))
            => build!(s, DeadLetter { task: hook_task(s), cause, at_ms, error });
        "reported-conns": keys::reported_conns(SLOT, FEED, "u") => build!(s, ReportedConns {
            epoch, conns: vec![s.value(), (build!(s, ConnRef { shard: ShardAddr(1), id }), 2)],
        });
        "cluster": keys::singleton(SLOT, table::CLUSTER) => s.value::<ClusterState>();
        "topology": keys::singleton(SLOT, table::TOPOLOGY) => topology();
        "target": keys::singleton(SLOT, table::TARGET) => s.value::<SlotTarget>();
        "node-levels": keys::singleton(SLOT, table::NODE_LEVELS) => NodeLevels(s.value());
        "logouts": keys::logouts(SLOT, [6; 16])
            => Logouts { latest: vec![build!(s, Logout { device_flag, at_ms })], jwts: Vec::new() };
        "revoked-jwts": keys::logouts(SLOT, [7; 16]) => build!(s, Logouts { latest: Vec::new(), jwts });
        "replaced-token": revocations::key(SLOT, "v") => Revocations(vec![(Revocation::ReplacedToken(1), 2)]);
        "pending-deletion": keys::pending_deletion(SLOT, "u") => s.value::<PendingDeletion>();
        "revocations": revocations::key(SLOT, "u") => Revocations(vec![
            (Revocation::Ban, 1),
            (Revocation::VisitorToken, 2),
            (Revocation::MasterToken(1), 3),
            (Revocation::Logout(2), 4),
        ]);
        "setting-version": keys::setting_version(SLOT, "group") => build!(s, Counter { value });
        "setting": keys::setting(SLOT, "group", b"key") => SettingRow(s.value());
        "message-update": keys::message_update(SLOT, 6, 7) => s.value::<UpdateRow>();
        "user-targets": keys::user_targets(SLOT, hash("u"))
            => build!(s, UserTargets { uid: "u".into(), registrations, reserved, tokens: Vec::new() });
        "user-target-tokens": keys::user_targets(SLOT, hash("u"))
            => build!(s, UserTargets { uid: "u".into(), registrations: Vec::new(), reserved: Vec::new(), tokens });
        "target-claim": keys::target_claim(SLOT, [6; 16]) => s.value::<TargetClaim>();
        "notification-state": keys::notification_state(SLOT, "u", &channel()) => s.value::<NotificationState>();
        "notification-queue": s.value::<DueNotification>().key(SLOT) => s.value::<DueNotification>();
        "notification-batch": keys::notification_batch(SLOT, 6) => build!(s, NotificationBatch { conversations });
        "hook-batch": keys::hook_batch(SLOT, 6, 7)
            => build!(s, HookBatch { since_ms, ranges: vec![(7, message_range(s))] });
        "batch-cursor": keys::batch_cursor(SLOT, &channel()) => build!(s, HookCursor { generation, seq });
        "deleted-sender": keys::deleted_sender(SLOT, 6, "u") => build!(s, Counter { value });
        "updated-to": keys::updated_to(SLOT, 6) => build!(s, Counter { value });
        "recent-deletions": keys::recent_deletions(SLOT, 6) => s.value::<RecentDeletions>();
        "log-feed": keys::log_feed(SLOT, 6, 7) => s.value::<FeedHead>();
        "log-change": keys::log_change(SLOT, 6, 7, 8) => s.value::<FeedEntry>();
        "user-feed": keys::user_feed(SLOT, "u", 7) => s.value::<FeedHead>();
        "user-change": keys::user_change(SLOT, "u", 7, 8) => s.value::<FeedEntry>();
    }
}

fn add_channel_log_rows(suite: &mut Suite) {
    rows! { suite, s, Log;
        "message": keys::log(SLOT, LOG, 6) => Raw::new(|out| s.value::<Record>().encode(out));
        "tombstone": keys::log(SLOT, LOG, 6) => Raw::new(|out| Record::tombstone(6, Epoch(7)).encode(out));
    }
    rows! { suite, s, EpochMarkers;
        "epoch-marker": keys::epoch_marker(SLOT, LOG, Epoch(6)) => build!(s, EpochMarkerRow { at });
    }
    rows! { suite, s, Index;
        "dedup": keys::dedup(SLOT, LOG, &"u".into(), &"m".into())
            => build!(s, DedupRow { seq, message_id, payload_hash: wukong_api::store::record::payload_hash(b"text") });
        "message-id": keys::message_id(SLOT, 6) => build!(s, MessageLocation { channel_no, seq });
        "sender": keys::sender(SLOT, LOG, "u") => build!(s, Counter { value });
        "log-identity": keys::log_identity(SLOT, LOG) => LogIdentity { channel: channel(), generation: 6 };
        "audience": keys::audience(SLOT, LOG, "u", 6) => Raw::default();
    }
}

fn add_raft_rows(suite: &mut Suite) {
    rows! { suite, s, Raft;
        "hard-state": keys::singleton(SLOT, table::HARD_STATE) => build!(s, HardState { epoch, voted_for });
        "slot-epoch-marker": keys::slot_epoch_marker(SLOT, Epoch(6)) => build!(s, EpochMarkerRow { at });
        "slot-entry": keys::slot_entry(SLOT, 6) => Raw(Command::Config(ConfigEntry).to_entry(Epoch(7)).into());
        "commit-hint": keys::singleton(SLOT, table::COMMIT_HINT) => build!(s, CommitHint { hw, base });
        "next-channel-no": keys::singleton(SLOT, table::NEXT_CHANNEL_NO) => build!(s, Counter { value });
        "snapshot": keys::singleton(SLOT, table::SNAPSHOT) => build!(s, SnapshotRow { base });
        "snapshot-row": keys::snapshot_row(SLOT, &keys::erased(SLOT, 6)[2..]) => seqs();
        "replica": keys::singleton(SLOT, table::REPLICA) => build!(s, ReplicaRow {
            state: variants!(s, ReplicaState { Absent {}, New {}, Active {} }), topology_version, last_epoch,
        });
        "config": keys::slot_config(SLOT, 6) => build!(s, ConfigRow { version, voters, voters_out, learners });
        "head": keys::head(SLOT, &channel()) => head(s);
        "head-short": keys::head(SLOT, &channel()) => ChannelHead::default();
        "dirty": keys::dirty(SLOT, &channel()) => Raw::default();
        "obsolete-log": keys::obsolete_log(SLOT, LOG) => Raw::default();
        "redaction": keys::redaction(SLOT, 6) => s.value::<RedactionCursor>();
        "pruned": keys::pruned(SLOT, 6) => seqs();
        "id-block": keys::id_block(ShardId(1)) => build!(s, Counter { value });
        "clock": keys::singleton(NODE_SLOT, table::CLOCK) => build!(s, ClockRow {
            steady_ms, jump_ms, lease_ends_ms: std::array::from_fn(|at| at as u64), downtime: Downtime::NONE,
        });
        "clock-downtime": keys::singleton(NODE_SLOT, table::CLOCK)
            => ClockRow { downtime: Downtime { total_ms: 3, end_ms: 4 }, ..ClockRow::new(5, 6) };
        "store-versions": keys::singleton(NODE_SLOT, table::STORE_VERSIONS) => store_versions(s);
        "level-marker": marker_key(6, ShardId(1)) => Raw::default();
    }
    // `Table::reencode` drops the checkpoint, so `rows!` would reject this row.
    suite.add("head-checkpoint", |s| {
        let head = head(s);
        let row = Raw::new(|out| head.encode_with_checkpoint(&[(head.end.epoch, 6)], 7, out)).to_bytes();
        let checkpoint = LogCheckpoint { markers: vec![(head.end.epoch, 6)], last_timestamp_ms: 7 };
        assert_eq!(ChannelHead::decode_with_checkpoint(&row), Ok((head, Some(checkpoint))));
        hex(row)
    });
}

#[test]
fn rows_match_golden_files() {
    let mut suite = Suite::default();
    add_meta_rows(&mut suite);
    add_channel_log_rows(&mut suite);
    add_raft_rows(&mut suite);
    suite.add("slot-of-key", |_| wukong_api::ids::slot_of("bob@alice", wukong_util::limits::SLOTS).0.to_string());
    let lines = suite.check("rows");
    for table in TABLES {
        // The table id follows the four digits of the slot.
        let (family, id) = (format!("{} ", table.family.name()), hex(table.table_id.as_slice()));
        let mut keys = lines.iter().filter_map(|line| line.text.strip_prefix(&family));
        let has_sample = keys.any(|key| key[4..].starts_with(&id));
        assert!(has_sample, "the table \"{}\" has no sample; add one to a `rows!` list in {}", table.name, file!());
    }
}
