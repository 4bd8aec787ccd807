//! Proptest strategies for the parts of keys and for slot commands. The values come from small sets, so that
//! independent commands often concern the same rows.

use crate::topology::bootstrap;
use proptest::collection::{btree_map, btree_set};
use proptest::prelude::*;
use proptest::sample::select;
use wukong_base::ids::{ChannelKey, Epoch, Feed, FeedKind, Receiver, ShardAddr, SlotId};
use wukong_base::replica::Replica;
use wukong_proto::{Actor, Text};
use wukong_store::events::{LaneStatus, StreamSession};
use wukong_store::hooks::{DeadLetterCause, HookTask, TaskSubject};
use wukong_store::keys;
use wukong_store::levels::NodeLevels;
use wukong_store::lists::{ChannelFlags, ListKind, MembershipChange, ObsoleteList};
use wukong_store::presence::LoginSeq;
use wukong_store::reports::{Report, ReportHeader, ReportId, ReportedMessage};
use wukong_store::retention::{Deletions, RetentionRule};
use wukong_store::roles::Role;
use wukong_store::rows::Device;
use wukong_store::tables::Command;
use wukong_store::tables::channel::ChannelCommand;
use wukong_store::tables::command_list::{CommandList, ListedCommand};
use wukong_store::tables::config_entry::ConfigEntry;
use wukong_store::tables::conversations::settings::{NotifyLevel, PatchSettings, SettingsPatch};
use wukong_store::tables::conversations::versions::{StoreStamps, StoreUserStamps};
use wukong_store::tables::conversations::{ChangeConversation, ConversationOp};
use wukong_store::tables::files::{FileCommand, FileInfo, FileLink, FileMessage, FileRow, FoundLinks};
use wukong_store::tables::hook_batches::{AddHookBatches, BatchId, BatchedTaskId, MessageRange, NewRange};
use wukong_store::tables::hooks::{HookChange, HookCommand};
use wukong_store::tables::levels::LevelCommand;
use wukong_store::tables::members::group_users::AdmissionParams;
use wukong_store::tables::members::groups::{GroupCommand, GroupOp, GroupPatch};
use wukong_store::tables::members::notices::CompleteNotices;
use wukong_store::tables::members::profiles::{ProfilePatch, SetUserProfile};
use wukong_store::tables::members::send_ban::SendBanCommand;
use wukong_store::tables::members::{ListCommand, ListEdit, ListOp};
use wukong_store::tables::messages::events::{AppendEvent, EventCommand, EventTarget, LaneChange};
use wukong_store::tables::messages::update_hooks::UpdateHookParams;
use wukong_store::tables::messages::updates::{DeleteCommand, UpdateCommand};
use wukong_store::tables::notifications::{
    AddGroupMentions, BatchCommand, DueNotification, LoginToken, NewMessages, NotificationAttempt, NotificationTarget,
    QueueCommand, TargetClaim, TargetCommand,
};
use wukong_store::tables::pins::{MessagePin, SetPin};
use wukong_store::tables::reactions::SetReaction;
use wukong_store::tables::receipts::{AdvanceReceipt, ReceiptRow};
use wukong_store::tables::reports::{AddReport, RemoveReport};
use wukong_store::tables::retention::{RetentionCommand, SweepRows};
use wukong_store::tables::settings::ChangeSettings;
use wukong_store::tables::singletons::UpdatePresenceWatermarks;
use wukong_store::tables::users::UserCommand;
use wukong_store::tables::users::account::{DeletionCommand, RevokeLogins};
use wukong_store::tables::users::contacts::{ConsentCommand, GroupReservation, ListedInvitation};
use wukong_store::tables::users::directory::{DirectoryCommand, IndexProgress, NameTerms};
use wukong_store::tables::users::logouts::{JwtId, Logout, RecordLogout};
use wukong_store::tables::users::privacy::{OnlineVisibility, PrivacyPatch};
use wukong_store::topology::{SlotTarget, Topology};
use wukong_store::updates::EditId;

/// Generates strings that are prefixes of each other, including the lowest and the highest character.
pub fn text() -> impl Strategy<Value = Text> {
    select(vec!["", "a", "a\0", "ab", "b@a", "a\u{10ffff}"]).prop_map(Text::from)
}

/// Generates mostly small numbers, and sometimes the maximum or any number.
pub fn number() -> impl Strategy<Value = u64> {
    prop_oneof![8 => 0..4_u64, 1 => Just(u64::MAX), 1 => any::<u64>()]
}

pub fn channel() -> impl Strategy<Value = ChannelKey> {
    (text(), select(vec![1, 2, 255])).prop_map(|(id, kind)| ChannelKey { id, kind })
}

pub fn list() -> impl Strategy<Value = ListKind> {
    select(ListKind::ALL.to_vec())
}

pub fn feed() -> impl Strategy<Value = Feed> {
    (0..2_u16, select(vec![FeedKind::Stored, FeedKind::Offline])).prop_map(|(to, kind)| Feed { to: Receiver(to), kind })
}

/// The values from which one command is built. Each command uses only some of them.
#[derive(Clone, Debug)]
struct Parts {
    channel: ChannelKey,
    uid: Text,
    text: Text,
    /// Distinct uids, as proposers pass them.
    uids: Vec<Text>,
    list: ListKind,
    feed: Feed,
    numbers: [u64; 4],
    flags: [bool; 4],
    /// Distinct seqs.
    seqs: Vec<u64>,
    /// One seq for each of several channels.
    up_to: Vec<(ChannelKey, u64)>,
}

/// Generates a command of any type, except for the cluster state.
pub fn command() -> impl Strategy<Value = Command> {
    let ids = (select(vec!["g", "b@a"]), select(vec!["a", "b"]), text(), btree_set(text(), 0..3), list(), feed());
    let values = ([number(), number(), number(), number()], any::<[bool; 4]>(), btree_set(1..9_u64, 0..4));
    let parts = (ids, values, btree_map(channel(), number(), 0..3));
    (parts, any::<prop::sample::Index>()).prop_map(|((ids, (numbers, flags, seqs), up_to), choice)| {
        let (id, uid, text, uids, list, feed) = ids;
        let (channel, uid) = (ChannelKey { id: id.into(), kind: 2 }, uid.into());
        let (uids, seqs, up_to) = (Vec::from_iter(uids), Vec::from_iter(seqs), Vec::from_iter(up_to));
        let parts = Parts { channel, uid, text, uids, list, feed, numbers, flags, seqs, up_to };
        let groups = [
            update_commands,
            channel_commands,
            list_commands,
            user_commands,
            read_state_commands,
            file_commands,
            report_commands,
            event_commands,
            hook_commands,
            notification_commands,
            other_commands,
        ];
        let commands: Vec<Command> = groups.iter().flat_map(|group| group(&parts)).collect();
        choice.get(&commands).clone()
    })
}

fn membership_change(p: &Parts) -> MembershipChange {
    let ([_, _, last_seq, last_command_seq], [has_floor, live, unread, newly_added]) = (p.numbers, p.flags);
    MembershipChange { live, last_seq, last_command_seq, unread, newly_added, has_floor }
}

fn channel_commands(p: &Parts) -> Vec<Command> {
    let [_, skipped, ..] = p.numbers;
    let channel = || p.channel.clone();
    let commands = [
        ChannelCommand::Create { channel: channel(), skipped },
        ChannelCommand::SetDirectoryReady { channel: channel() },
    ];
    commands.map(Command::Channel).into()
}

fn report_commands(p: &Parts) -> Vec<Command> {
    let [now_ms, index, seq, target] = p.numbers;
    let message = p.flags[0].then(|| ReportedMessage { channel: p.channel.clone(), message_id: seq as i64, seq });
    let header = ReportHeader { reporter: p.uid.clone(), reported: p.text.clone(), message };
    let add = AddReport {
        report: Report { header, reason: p.text.clone(), evidence: "e".into(), payload_bytes: seq },
        target: [target as u8; 16],
        released: vec![ReportId { created_ms: now_ms, slot: SlotId(3), index }],
        hooks: UpdateHookParams { receivers: vec![p.feed.to], now_ms },
    };
    vec![Command::AddReport(Box::new(add)), Command::RemoveReport(RemoveReport { created_ms: now_ms, index })]
}

fn read_state_commands(p: &Parts) -> Vec<Command> {
    let ([read_seq, now_ms, ..], channel, uid) = (p.numbers, || p.channel.clone(), || p.uid.clone());
    let (receipt, last_seq) = (ReceiptRow { read_seq, read_at_ms: now_ms }, p.flags[0].then_some(read_seq));
    let levels = [NotifyLevel::All, NotifyLevel::Mentions, NotifyLevel::Nothing];
    let notify = levels.get((now_ms % 4) as usize).copied();
    let patch = SettingsPatch { notify, mute_until: last_seq, pinned: p.flags[1].then_some(p.flags[0]) };
    let [generation, seq, choice, _] = p.numbers;
    let stamps = vec![(channel(), wukong_store::rows::SyncStamp { version: now_ms, seq, ..Default::default() }); 2];
    let ops = [ConversationOp::Read, ConversationOp::Rewind, ConversationOp::Hide].map(|op| op(read_seq));
    let op = ops.get((choice % 4) as usize).copied().unwrap_or(ConversationOp::Activate);
    let keys = vec![keys::reaction(SlotId(0), generation, seq, &p.uid).slice(2..); 2];
    let listed = [
        ListedCommand::Receipts(AdvanceReceipt { channel: channel(), uid: uid(), receipt }),
        ListedCommand::Conversation(ChangeConversation { uid: uid(), channel: channel(), op, now_ms }),
    ];
    vec![
        Command::CommandList(CommandList { commands: [listed.clone(), listed].concat() }),
        Command::Receipts(AdvanceReceipt { channel: channel(), uid: uid(), receipt }),
        Command::ConversationSettings(PatchSettings { uid: uid(), channel: channel(), patch }),
        Command::React(Box::new(SetReaction { channel: channel(), generation, seq, uid: uid(), emoji: uid(), now_ms })),
        Command::GroupMentions(AddGroupMentions { channel: channel(), seqs: vec![seq] }),
        Command::Pin(Box::new(SetPin {
            channel: channel(),
            actor: Actor::from_login_uid(uid()),
            pin: MessagePin { message_id: seq as i64, pinned_at_ms: now_ms },
            is_pinned: p.flags[0],
            replaced_ids: vec![choice as i64],
            generation,
            seq,
        })),
        Command::Sweep(Box::new(SweepRows {
            channel: channel(),
            generation,
            keys: keys.clone(),
            swept: p.seqs.iter().copied().collect(),
        })),
        Command::Retention(RetentionCommand::EraseRows { keys }),
        Command::UserStamps(StoreUserStamps {
            uid: uid(),
            expected: choice,
            channel: channel(),
            row_version: choice,
            row_position: 0,
            stamps: vec![(generation, stamps[0].1), (seq, stamps[1].1)],
        }),
        Command::Stamps(StoreStamps { uid: uid(), expected: choice, stamps }),
        Command::Conversation(ChangeConversation { uid: uid(), channel: channel(), op, now_ms }),
    ]
}

fn file_commands(p: &Parts) -> Vec<Command> {
    let ([generation, seq, bytes, now_ms], channel, id) = (p.numbers, p.channel.clone(), || p.uid.clone());
    let info = FileInfo { channel: channel.clone(), uploader: id(), is_avatar: p.flags[0], ..Default::default() };
    let links = vec![FileLink { id: id(), from_uid: id(), message: FileMessage { seq, ..Default::default() } }; 2];
    let commands = [
        FileCommand::Charge { uid: id(), bytes, bytes_max: seq, now_ms },
        FileCommand::Create { id: id(), row: Box::new(FileRow { info: Some(info.clone()), ..Default::default() }) },
        FileCommand::Link(Box::new(FoundLinks {
            channel,
            generation,
            links,
            wanted: Some(id()),
            scanned: (seq, bytes),
        })),
        FileCommand::Revoke { id: id(), expected: Box::new(info) },
        FileCommand::Remove { id: id() },
    ];
    commands.map(Command::Files).into()
}

fn list_commands(p: &Parts) -> Vec<Command> {
    let ([generation, members_generation, staged_by, now_ms], [first, last, ban, send_ban]) = (p.numbers, p.flags);
    let (channel, uids, list, membership_change) =
        (|| p.channel.clone(), || p.uids.clone(), p.list, membership_change(p));
    let edit = |op| ListEdit {
        channel: channel(),
        list,
        op,
        generation,
        members_generation,
        membership_change,
        now_ms,
        uids: uids(),
        floor: 0,
        count_max: staged_by,
        successor: ban.then(|| p.uid.clone()),
        prefers_successor: send_ban,
        scanned_version: now_ms,
    };
    let edits = [ListOp::Add, ListOp::Remove, ListOp::Replaced, ListOp::Set { staged_by, first, last }].map(edit);
    let flags = ChannelFlags { large: first, ban, disband: last, send_ban, ..ChannelFlags::default() };
    let others = [
        ListCommand::SetRecord { channel: channel(), flags, now_ms, floor: 0 },
        ListCommand::Disband { channel: channel(), now_ms },
        ListCommand::System { uids: uids(), add: first },
        ListCommand::CompleteOutbox { indexes: p.seqs.clone() },
        ListCommand::PurgeObsolete {
            generation,
            obsolete: ObsoleteList { channel: channel(), list },
            uids: uids(),
            last,
        },
    ];
    let groups = group_commands(p, &edits[usize::from(first)]);
    edits.into_iter().map(ListCommand::Edit).chain(others).map(Command::Lists).chain(groups).collect()
}

fn group_commands(p: &Parts, edit: &ListEdit) -> Vec<Command> {
    let profile = ProfilePatch { name: Some(p.text.clone()), ..ProfilePatch::default() };
    let patch = || GroupPatch { profile: profile.clone(), is_announcement: Some(p.flags[1]), history: None };
    let ops = [GroupOp::Create(patch()), GroupOp::Update(patch()), GroupOp::SetRole(Role::Owner), GroupOp::Remove];
    let secret = || p.text.clone();
    let new_ops = [
        GroupOp::Mute { seconds: 5 },
        GroupOp::Ban,
        GroupOp::Unban,
        GroupOp::Accept { is_ownership: p.flags[0] },
        GroupOp::DropInvitation,
        GroupOp::Join { secret: secret() },
        GroupOp::CreateLink { secret: secret(), seconds: 5, uses: 1 },
        GroupOp::RevokeLink { secret: secret() },
    ];
    let params = AdmissionParams { steady_ms: p.numbers[1], other_uids: vec![p.uid.clone()], consenting: Vec::new() };
    let commands = ops.into_iter().chain(new_ops).map(|op| {
        let hooks = UpdateHookParams { receivers: vec![p.feed.to], now_ms: 1 };
        Command::Group(Box::new(GroupCommand {
            actor: Actor::from_login_uid(p.text.clone()),
            op,
            edit: edit.clone(),
            hooks,
            last_seq: p.numbers[0],
            is_joined_default: p.flags[0],
            admission: p.flags[1].then(|| params.clone()),
        }))
    });
    let own =
        Command::Profile(Box::new(SetUserProfile { uid: p.uid.clone(), patch: profile.clone(), by_backend: false }));
    commands.chain([own]).chain(directory_commands(p)).chain(consent_commands(p)).collect()
}

fn directory_commands(p: &Parts) -> [Command; 4] {
    let uid = || p.uid.clone();
    let terms = vec![p.text.clone(), uid(), uid()];
    let name = ProfilePatch { name: p.flags[0].then(|| p.text.clone()), ..ProfilePatch::default() };
    let online = p.flags[1].then_some(OnlineVisibility::Hidden);
    let privacy = PrivacyPatch { is_unlisted: Some(p.flags[0]), online, ..PrivacyPatch::default() };
    let names = vec![NameTerms { uid: uid(), name: p.text.clone(), terms: terms.clone() }];
    let commands = [
        DirectoryCommand::SetProfile { uid: uid(), patch: name, terms },
        DirectoryCommand::SetPrivacy { uid: uid(), patch: privacy },
        DirectoryCommand::RecordLogin { uid: uid() },
        DirectoryCommand::IndexProfiles { names, progress: IndexProgress { after: uid(), is_complete: p.flags[1] } },
    ];
    commands.map(Command::Directory)
}

fn consent_commands(p: &Parts) -> Vec<Command> {
    let [version, at_ms, ..] = p.numbers;
    let (uid, inviter, channel) = (|| p.uid.clone(), || p.text.clone(), || p.channel.clone());
    let group = GroupReservation { channel: channel(), version, at_ms };
    let entry = ListedInvitation { channel: channel(), inviter: [7; 16], at_ms };
    let commands = [
        ConsentCommand::Accept { uid: uid(), inviter: inviter() },
        ConsentCommand::Reserve { uid: uid(), inviter: inviter(), group, previous: channel() },
        ConsentCommand::List { uid: uid(), obsolete: vec![entry.clone()], new: Some(entry), is_contact: p.flags[0] },
        ConsentCommand::StartCheck { uid: uid(), now_ms: at_ms },
    ];
    let notices = Command::Notices(CompleteNotices { channel: channel(), indexes: vec![version] });
    commands.into_iter().map(Command::Consent).chain([notices]).collect()
}

fn user_commands(p: &Parts) -> Vec<Command> {
    let ([version, to, ..], flag) = (p.numbers, p.flags[0]);
    let (channel, uid, membership_change) = (|| p.channel.clone(), || p.uid.clone(), membership_change(p));
    let device = Device { token: p.text.clone(), level: flag.into() };
    let commands = [
        UserCommand::UpsertDevice { uid: uid(), flag: p.flags[1].into(), device, records_replacement: to % 2 == 0 },
        UserCommand::ClearTokens { uid: uid(), flags: vec![0, 1, 2] },
        UserCommand::AddParticipants { participants: vec![(uid(), channel()); 2] },
        UserCommand::UpdateMemberships { channel: channel(), version, membership_change, uids: p.uids.clone() },
        UserCommand::Bind { uid: uid(), channel: channel(), last_seq: flag.then_some(to) },
        UserCommand::AckCommands { uid: uid(), up_to: p.up_to.clone(), clear_unacked: flag, device: flag.then_some(1) },
        UserCommand::SetUnackedCommands { uid: uid(), up_to: p.up_to.clone(), device: flag.then_some(1) },
    ];
    commands.map(Command::User).into()
}

fn event_commands(p: &Parts) -> Vec<Command> {
    let [generation, seq, id, _] = p.numbers;
    let target = EventTarget { generation, seq, message_id: id as i64, from_uid: p.uid.clone() };
    let append = |change| {
        let (channel, target) = (p.channel.clone(), target.clone());
        let (client_msg_no, lane, event_id) = ("m".into(), p.uid.clone(), p.text.clone());
        EventCommand::Append(Box::new(AppendEvent {
            channel,
            target,
            client_msg_no,
            lane,
            event_id,
            event_type: "t".into(),
            visibility: Text::EMPTY,
            occurred_at: 1,
            change,
            snapshots: Vec::new(),
            hook_params: None,
        }))
    };
    let end = LaneChange::End { status: LaneStatus::Closed, reason: 1, error: p.text.clone() };
    let appends = [LaneChange::Open, LaneChange::RecordOnly, LaneChange::Snapshot, end, LaneChange::Finish].map(append);
    let session = StreamSession { from_uid: p.uid.clone(), message_id: id as i64, ..StreamSession::default() };
    let others = [EventCommand::Register { channel: p.channel.clone(), client_msg_no: p.text.clone(), session }];
    appends.into_iter().chain(others).map(Command::Events).collect()
}

fn update_commands(p: &Parts) -> Vec<Command> {
    let ([generation, seq, version, now_ms], channel) = (p.numbers, p.channel.clone());
    let edit = p.flags[0].then(|| (EditId::new(&p.text, version, b"x"), "x".into()));
    let deletions =
        Deletions { seqs: p.seqs.iter().copied().collect(), non_expiring_to: version, ..Deletions::empty(&p.channel) };
    let update = UpdateCommand { channel, generation, seq, now_ms, edit, ..UpdateCommand::default() };
    let senders = vec![("u".into(), seq)];
    let delete = DeleteCommand { generation, deletions, reported_ids: vec![(seq, 1)], queued_ids: vec![1], senders };
    vec![Command::Update(Box::new(update)), Command::Delete(Box::new(delete))]
}

fn notification_commands(p: &Parts) -> Vec<Command> {
    let ([due_ms, seq, next_ms, retry_ms], channel, uid) = (p.numbers, || p.channel.clone(), || p.uid.clone());
    let id = wukong_store::tables::users::logouts::hash(&p.uid);
    let new =
        NewMessages { uid: uid(), channel: channel(), first_seq: next_ms, last_seq: seq, mentioned_seq: retry_ms };
    let (entry, completed, ended) =
        (DueNotification { due_ms, uid: uid(), channel: channel() }, vec![id], vec![(id, seq)]);
    let attempt =
        Box::new(NotificationAttempt { entry, seq, backoff_ms: 0, needs_retry: p.flags[0], completed, ended });
    let claim = TargetClaim { slot: 0, user: id, nonce: due_ms, expires_ms: seq };
    let expired = vec![(id, claim.clone())];
    let jwt = JwtId { issued_ms: seq, device_flag: None };
    let token = p.flags[1].then_some(if p.flags[0] { LoginToken::Jwt(jwt) } else { LoginToken::Stored });
    vec![
        Command::Targets(TargetCommand::Add { uid: uid(), registration: Box::default(), nonce: 1, token }),
        Command::RevokeLogins(Box::new(RevokeLogins {
            uid: uid(),
            jwts: vec![jwt],
            flags: vec![0, 1],
            targets: vec![id],
            now_ms: due_ms,
        })),
        Command::AccountDeletion(DeletionCommand::Start { uid: uid(), now_ms: due_ms }),
        Command::AccountDeletion(DeletionCommand::Finish { uid: uid(), index: seq }),
        Command::Targets(TargetCommand::Reserve { uid: uid(), id: NotificationTarget::default().id(), nonce: 1 }),
        Command::Targets(TargetCommand::Remove { user: id, device_id: p.text.clone(), id: p.flags[0].then_some(id) }),
        Command::Targets(TargetCommand::Claim { id, claim: Box::new(claim), previous: next_ms, expired }),
        Command::NotificationBatch(BatchCommand::Add { conversations: vec![new.clone(); 2], due_ms }),
        Command::NotificationBatch(BatchCommand::Finish { attempts: vec![(*attempt).clone(); 2], next_ms }),
        Command::Notifications(QueueCommand::Add { conversations: vec![new; 2], due_ms }),
        Command::Notifications(QueueCommand::Finish { attempt, next_ms, retry_ms }),
    ]
}

fn hook_commands(p: &Parts) -> Vec<Command> {
    let ([index, epoch, _, now_ms], feed, flag) = (p.numbers, p.feed, p.flags[0]);
    let up_to = p.seqs.last().copied().unwrap_or(1);
    let subject = TaskSubject::Log { channel: p.channel.clone(), generation: 1, offline: Vec::new() };
    let task = HookTask { feed, delivered_to: up_to / 2, pending_to: up_to, since_ms: now_ms, subject };
    let name = keys::hook::task_name(&keys::hook::log_task(SlotId(0), feed, &p.channel, 1));
    let (cause, error) = (DeadLetterCause::Rejected, p.text.clone());
    let batched = BatchedTaskId { batch: BatchId { index: index % 40, first_range: 0 }, range: 0, feed };
    let cursors = vec![(feed, up_to / 2)];
    let range = MessageRange { channel: p.channel.clone(), generation: 1, pending_to: up_to, offline: vec![], cursors };
    let ranges = vec![NewRange { range, last: flag, may_be_duplicate: p.flags[1] }; 2];
    let changes = [
        HookChange::MarkBatchDelivered { task: batched, up_to: up_to - 1 },
        HookChange::Unbatch { task: batched, name: name.clone() },
        HookChange::Enqueue { task: task.clone(), last: flag },
        HookChange::Replay(task),
        HookChange::MarkDelivered { name: name.clone(), up_to },
        HookChange::MoveToDeadLetter { name, up_to, cause, at_ms: now_ms, error },
        HookChange::RemoveDeadLetter { index, part: 0, retry: flag },
        HookChange::Status { receiver: feed.to, uid: p.uid.clone(), epoch: Epoch(epoch), update: None },
        HookChange::ResyncStatus { receiver: feed.to, uid: p.uid.clone(), epoch: Epoch(epoch), conns: Vec::new() },
    ];
    let batches = changes.iter().map(|change| vec![change.clone()]).chain([changes.to_vec()]);
    let commands = batches.map(|changes| Command::Hooks(HookCommand { now_ms, changes }));
    commands.chain([Command::HookBatches(AddHookBatches { now_ms, ranges })]).collect()
}

fn other_commands(p: &Parts) -> Vec<Command> {
    let [generation, age_ms, count, bytes] = p.numbers;
    let (channel, seqs) = (|| p.channel.clone(), || p.seqs.iter().copied().collect());
    let retention = [
        RetentionCommand::SetRule {
            scope: channel(),
            rule: p.flags[0].then_some(RetentionRule { age_ms, count, bytes }),
        },
        RetentionCommand::EraseRows { keys: vec![keys::membership(SlotId(0), &p.uid, &p.channel).slice(2..); 2] },
        RetentionCommand::MarkErased { channel: channel(), generation, seqs: seqs() },
    ];
    let (owners, next) =
        (p.seqs.iter().copied().map(ShardAddr).collect(), LoginSeq { epoch: Epoch(generation), count });
    let presence = Command::Presence(UpdatePresenceWatermarks { owners, next });
    let topology = Command::SetTopology(Box::new(Topology { version: count % 3, ..bootstrap(3, 2, 3) }));
    let target = SlotTarget { version: generation, voters: vec![Replica::default()], learners: Vec::new() };
    retention
        .into_iter()
        .map(Command::Retention)
        .chain([Command::SetTarget(Box::new(target)), Command::Config(ConfigEntry), presence, topology])
        .chain(
            [LevelCommand::Record(NodeLevels(vec![(Replica::default(), 2)])), LevelCommand::Raise(2)]
                .map(Command::Levels),
        )
        .chain([None, Some(count % 2)].map(|expected_version| {
            Command::SendBan(SendBanCommand {
                channel: p.channel.clone(),
                send_ban: p.flags[0],
                expected_version,
                now_ms: generation,
            })
        }))
        .chain([0, 1].map(|expected_version| {
            let changes = vec![("key".into(), p.flags[0].then(|| vec![count as u8].into()))];
            Command::Settings(ChangeSettings { group: "group".into(), expected_version, changes })
        }))
        .chain([None, Some(count as u8)].map(|device_flag| {
            Command::Logout(RecordLogout {
                user: [count as u8 % 2; 16],
                logout: Logout { device_flag, at_ms: generation },
            })
        }))
        .collect()
}
