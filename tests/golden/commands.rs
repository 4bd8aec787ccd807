//! Samples of the slot commands.

use crate::rows::{deletions, hook_task, message_range, seqs, topology};
use crate::sampler::{Sampler, build, variants};
use crate::suite::{Suite, check_levels, hex};
use wukong_api::ids::{Epoch, SlotId};
use wukong_api::store::events::LaneStatus;
use wukong_api::store::keys;
use wukong_api::store::levels::NodeLevels;
use wukong_api::store::lists::ObsoleteList;
use wukong_api::store::rows::Device;
use wukong_api::tables::Command;
use wukong_api::tables::channel::ChannelCommand;
use wukong_api::tables::command_list::{CommandList, ListedCommand};
use wukong_api::tables::config_entry::ConfigEntry;
use wukong_api::tables::conversations::settings::PatchSettings;
use wukong_api::tables::conversations::versions::{StoreStamps, StoreUserStamps};
use wukong_api::tables::conversations::{ChangeConversation, ConversationOp};
use wukong_api::tables::hook_batches::{AddHookBatches, BatchId, BatchedTaskId, NewRange};
use wukong_api::tables::hooks::{HookChange, HookCommand, StreamHookParams};
use wukong_api::tables::levels::LevelCommand;
use wukong_api::tables::members::group_users::AdmissionParams;
use wukong_api::tables::members::groups::GroupCommand;
use wukong_api::tables::members::notices::CompleteNotices;
use wukong_api::tables::members::send_ban::SendBanCommand;
use wukong_api::tables::members::{ListCommand, ListEdit, ListOp};
use wukong_api::tables::messages::events::{AppendEvent, EventCommand, EventTarget, LaneChange, LaneContent};
use wukong_api::tables::messages::update_hooks::UpdateHookParams;
use wukong_api::tables::messages::updates::{DeleteCommand, UpdateCommand};
use wukong_api::tables::notifications::{AddGroupMentions, BatchCommand, QueueCommand, TargetCommand};
use wukong_api::tables::pins::{MessagePin, SetPin};
use wukong_api::tables::reactions::SetReaction;
use wukong_api::tables::receipts::{AdvanceReceipt, ReceiptRow};
use wukong_api::tables::reports::{AddReport, RemoveReport};
use wukong_api::tables::retention::{RetentionCommand, SweepRows};
use wukong_api::tables::singletons::UpdatePresenceWatermarks;
use wukong_api::tables::users::UserCommand;
use wukong_api::tables::users::account::{DeletionCommand, RevokeLogins};
use wukong_api::tables::users::contacts::{ConsentCommand, GroupReservation, ListedInvitation};
use wukong_api::tables::users::directory::{DirectoryCommand, IndexProgress, NameTerms};
use wukong_api::tables::users::logouts::{Logout, RecordLogout};

/// The offset of the type number in a slot log entry.
const TYPE_AT: usize = 11;
/// The type number and the sample of a command that no release has stored or sent, and that no version may decode.
const RESERVED: (u16, &str) = (78, "Command:Channel.0:Delete");

fn command(s: &Sampler<'_>) -> Command {
    variants! { s, Command {
        Config { 0: ConfigEntry },
        Channel { 0: channel_command(s) },
        Presence { 0: build!(s, UpdatePresenceWatermarks { owners, next }) },
        Cluster { 0 },
        Lists { 0: list_command(s) },
        User { 0: user_command(s) },
        Events { 0: event_command(s) },
        Hooks { 0: build!(s, HookCommand { now_ms, changes: vec![hook_change(s)] }) },
        Retention { 0: retention_command(s) },
        SetTarget { 0 },
        SetTopology { 0: Box::new(topology()) },
        Levels { 0: variants!(s, LevelCommand { Record { 0: NodeLevels(s.value()) }, Raise { 0 } }) },
        Update { 0: Box::new(build!(s, UpdateCommand {
            channel, generation, seq, message_id, now_ms, edit,
            by_backend, hooks: build!(s, UpdateHookParams { receivers, now_ms }),
        })) },
        Delete { 0: Box::new(build!(s, DeleteCommand {
            generation, deletions: deletions(s), reported_ids, queued_ids, senders,
        })) },
        React { 0: Box::new(build!(s, SetReaction { channel, generation, seq, uid, emoji, now_ms })) },
        Files { 0 },
        Sweep { 0: Box::new(build!(s, SweepRows {
            channel, generation, keys: vec![keys::reaction(SlotId(0), 6, 7, "u").slice(2..)], swept: seqs(),
        })) },
        Receipts { 0: advance_receipt(s) },
        Conversation { 0: change_conversation(s) },
        CommandList { 0: build!(s, CommandList {
            commands: vec![variants!(s, ListedCommand {
                Receipts { 0: advance_receipt(s) }, Conversation { 0: change_conversation(s) },
            })],
        }) },
        ConversationSettings { 0: build!(s, PatchSettings { uid, channel, patch }) },
        Logout { 0: build!(s, RecordLogout { user, logout: build!(s, Logout { device_flag, at_ms }) }) },
        SendBan { 0: build!(s, SendBanCommand { channel, send_ban, expected_version, now_ms }) },
        Settings { 0 },
        Stamps { 0: build!(s, StoreStamps { uid, expected, stamps }) },
        Profile { 0 },
        Group { 0: Box::new(group_command(s)) },
        Targets { 0: variants!(s, TargetCommand {
            Add { uid, registration, nonce, token }, Remove { user, device_id, id },
            Claim { id, claim, previous, expired }, Reserve { uid, id, nonce },
        }) },
        Notifications { 0: variants!(s, QueueCommand {
            Add { conversations, due_ms }, Finish { attempt, next_ms, retry_ms },
        }) },
        Pin { 0: Box::new(build!(s, SetPin {
            channel, actor, pin: build!(s, MessagePin { message_id, pinned_at_ms }), is_pinned, replaced_ids,
            generation, seq,
        })) },
        NotificationBatch { 0: variants!(s, BatchCommand {
            Add { conversations, due_ms }, Finish { attempts, next_ms },
        }) },
        HookBatches { 0: build!(s, AddHookBatches {
            now_ms, ranges: vec![build!(s, NewRange { range: message_range(s), last, may_be_duplicate })],
        }) },
        UserStamps { 0: build!(s, StoreUserStamps { uid, expected, channel, stamps, row_version, row_position }) },
        AddReport { 0: Box::new(build!(s, AddReport {
            report, target, released, hooks: build!(s, UpdateHookParams { receivers, now_ms }),
        })) },
        RemoveReport { 0: build!(s, RemoveReport { created_ms, index }) },
        Directory { 0: variants!(s, DirectoryCommand {
            SetProfile { uid, patch, terms }, SetPrivacy { uid, patch }, RecordLogin { uid },
            IndexProfiles {
                names: vec![build!(s, NameTerms { uid, name, terms })],
                progress: build!(s, IndexProgress { after, is_complete }),
            },
        }) },
        Notices { 0: build!(s, CompleteNotices { channel, indexes }) },
        Consent { 0: variants!(s, ConsentCommand {
            Accept { uid, inviter },
            Reserve { uid, inviter, group: build!(s, GroupReservation { channel, version, at_ms }), previous },
            List {
                uid, obsolete: vec![build!(s, ListedInvitation { channel, inviter, at_ms })],
                new: Some(build!(s, ListedInvitation { channel, inviter, at_ms })), is_contact,
            },
            StartCheck { uid, now_ms },
        }) },
        RevokeLogins { 0: Box::new(build!(s, RevokeLogins { uid, jwts, flags, targets, now_ms })) },
        AccountDeletion { 0: variants!(s, DeletionCommand { Start { uid, now_ms }, Finish { uid, index } }) },
        GroupMentions { 0: build!(s, AddGroupMentions { channel, seqs }) },
    }}
}

fn advance_receipt(s: &Sampler<'_>) -> AdvanceReceipt {
    build!(s, AdvanceReceipt { channel, uid, receipt: build!(s, ReceiptRow { read_seq, read_at_ms }) })
}

fn change_conversation(s: &Sampler<'_>) -> ChangeConversation {
    build! { s, ChangeConversation {
        uid, channel, now_ms,
        op: variants!(s, ConversationOp {
            Read { 0 }, Rewind { 0 }, Hide { 0 }, Activate {}, MarkUnread { to, last_seq },
        }),
    }}
}

fn channel_command(s: &Sampler<'_>) -> ChannelCommand {
    variants! { s, ChannelCommand {
        Create { channel, skipped },
        SetDirectoryReady { channel },
    }}
}

fn group_command(s: &Sampler<'_>) -> GroupCommand {
    let command = build! { s, GroupCommand {
        actor, op, edit: list_edit(s), hooks: build!(s, UpdateHookParams { receivers, now_ms }), is_joined_default,
        last_seq: 0, admission: None,
    }};
    let admission = AdmissionParams { steady_ms: 8, other_uids: vec!["u".into()], consenting: vec!["v".into()] };
    let admission = command.is_joined_default.then_some(admission);
    GroupCommand { last_seq: if command.is_joined_default { 9 } else { 0 }, admission, ..command }
}

fn list_edit(s: &Sampler<'_>) -> ListEdit {
    build! { s, ListEdit {
        channel, list, generation, members_generation, membership_change, now_ms, uids, floor, count_max, successor,
        scanned_version, prefers_successor,
        op: variants!(s, ListOp { Add {}, Remove {}, Replaced {}, Set { staged_by, first, last } }),
    }}
}

fn list_command(s: &Sampler<'_>) -> ListCommand {
    variants! { s, ListCommand {
        SetRecord { channel, flags, floor, now_ms },
        Disband { channel, now_ms },
        Edit { 0: list_edit(s) },
        System { uids, add },
        CompleteOutbox { indexes },
        PurgeObsolete { generation, obsolete: build!(s, ObsoleteList { channel, list }), uids, last },
    }}
}

fn user_command(s: &Sampler<'_>) -> UserCommand {
    variants! { s, UserCommand {
        UpsertDevice { uid, flag, device: build!(s, Device { token, level }), records_replacement },
        AddParticipants { participants },
        ClearTokens { uid, flags },
        UpdateMemberships { channel, version, membership_change, uids },
        Bind { uid, channel, last_seq },
        AckCommands { uid, up_to, clear_unacked, device },
        SetUnackedCommands { uid, up_to, device },
    }}
}

fn event_command(s: &Sampler<'_>) -> EventCommand {
    variants! { s, EventCommand {
        Append { 0: Box::new(append_event(s)) },
        Register { channel, client_msg_no, session },
    }}
}

fn append_event(s: &Sampler<'_>) -> AppendEvent {
    let statuses = [LaneStatus::Closed, LaneStatus::Error, LaneStatus::Cancelled];
    build! { s, AppendEvent {
        channel, client_msg_no, lane, event_id, event_type, visibility, occurred_at,
        target: build!(s, EventTarget { generation, seq, message_id, from_uid }),
        change: variants!(s, LaneChange {
            Open {}, RecordOnly {}, Snapshot {}, Finish {}, Save {},
            End { status: statuses[s.select("End", &["Closed", "Error", "Cancelled"]).0], reason, error },
        }),
        snapshots: vec![build!(s, LaneContent { lane, snapshot, from_producer, delta_ids })],
        hook_params: s.option().map(|s| {
            build!(s, StreamHookParams { receivers, from_uid, message_id, audience, now_ms })
        }),
    }}
}

fn hook_change(s: &Sampler<'_>) -> HookChange {
    variants! { s, HookChange {
        Enqueue { task: hook_task(s), last },
        Replay { 0: hook_task(s) },
        ReplayStatus { 0: hook_task(s) },
        MarkDelivered { name, up_to },
        MoveToDeadLetter { name, up_to, cause, at_ms, error },
        RemoveDeadLetter { index, part, retry },
        Status { receiver, uid, epoch, update },
        ResyncStatus { receiver, uid, epoch, conns },
        MarkBatchDelivered { task: batched_task(s), up_to },
        Unbatch { task: batched_task(s), name },
    }}
}

fn batched_task(s: &Sampler<'_>) -> BatchedTaskId {
    build!(s, BatchedTaskId { batch: build!(s, BatchId { index, first_range }), range, feed })
}

fn retention_command(s: &Sampler<'_>) -> RetentionCommand {
    variants! { s, RetentionCommand {
        SetRule { scope, rule },
        EraseRows { keys: vec![keys::events(SlotId(0), &s.value(), 1).slice(2..)] },
        MarkErased { channel, generation, seqs: seqs() },
    }}
}

#[test]
fn commands_match_golden_files() {
    let mut suite = Suite::default();
    suite.add("Command", |s| {
        let command = command(s);
        let entry = command.to_entry(Epoch(7));
        let reencoded = Command::from_entry(&entry).map(|(epoch, decoded)| decoded.to_entry(epoch));
        assert_eq!(reencoded.as_ref(), Ok(&entry), "the sample must be valid: {command:?}");
        hex(entry)
    });
    let (reserved_number, reserved_path) = RESERVED;
    suite.reserve(reserved_path);
    let lines = suite.check("commands");
    for number in Command::type_numbers() {
        assert_ne!(number, reserved_number, "this command type is reserved; use another number");
        let has_sample = lines.iter().any(|line| line.text[2 * TYPE_AT..].starts_with(&hex(number.to_be_bytes())));
        assert!(has_sample, "command type {number} has no sample; add one to `command` in {}", file!());
    }
    check_levels(&lines, "Command", |s| {
        let command = command(s);
        let entry = command.to_entry(Epoch(7));
        (u16::from_be_bytes([entry[TYPE_AT], entry[TYPE_AT + 1]]), command.min_level())
    });
}
