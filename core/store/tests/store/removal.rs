//! Tests the tables that an erasure does not scan, because other commands remove their rows.

use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_base::ids::{ChannelKey, ConnId, ConnRef, Epoch, Receiver, ShardAddr, SlotId};
use wukong_proto::Actor;
use wukong_store::keys::table;
use wukong_store::lists::{ListKind, MembershipChange};
use wukong_store::retention::{Deletions, RetentionRule};
use wukong_store::tables::channel::ChannelCommand;
use wukong_store::tables::hooks::{HookChange, HookCommand};
use wukong_store::tables::members::group_users::AdmissionParams;
use wukong_store::tables::members::groups::{GroupCommand, GroupOp, GroupPatch};
use wukong_store::tables::members::notices::CompleteNotices;
use wukong_store::tables::members::profiles::ProfilePatch;
use wukong_store::tables::members::{ListCommand, ListEdit, ListOp};
use wukong_store::tables::messages::updates::{DeleteCommand, UpdateCommand};
use wukong_store::tables::owners::Erasure;
use wukong_store::tables::retention::RetentionCommand;
use wukong_store::tables::users::account::DeletionCommand;
use wukong_store::tables::users::directory::DirectoryCommand;
use wukong_store::tables::{Command, TABLES};

const SLOT: SlotId = SlotId(3);

fn group() -> ChannelKey {
    ChannelKey { id: "g".into(), kind: 2 }
}

fn list_edit(list: ListKind, op: ListOp, generation: u64) -> ListEdit {
    ListEdit {
        channel: group(),
        list,
        op,
        generation,
        members_generation: 0,
        membership_change: MembershipChange::default(),
        now_ms: 1,
        uids: vec!["u".into()],
        floor: 0,
        count_max: 0,
        successor: None,
        prefers_successor: false,
        scanned_version: 0,
    }
}

fn list_edits(list: ListKind) -> [Command; 2] {
    [(ListOp::Add, 0), (ListOp::Remove, 2)]
        .map(|(op, generation)| Command::Lists(ListCommand::Edit(list_edit(list, op, generation))))
}

/// Returns the creation of another group by a user, which stores a notice, and the completion of that notice.
fn notice_commands() -> [Command; 2] {
    let channel = ChannelKey { id: "created".into(), ..group() };
    let create = GroupCommand {
        actor: Actor::from_login_uid("u"),
        op: GroupOp::Create(GroupPatch::default()),
        edit: ListEdit { channel: channel.clone(), ..list_edit(ListKind::Members, ListOp::Add, 0) },
        hooks: Default::default(),
        last_seq: 0,
        is_joined_default: false,
        admission: Some(AdmissionParams::default()),
    };
    [Command::Group(Box::new(create)), Command::Notices(CompleteNotices { channel, indexes: vec![2] })]
}

/// Returns the commands that add a row to the table `id` at index 2, and remove it. The group has generation 1.
fn add_and_remove(id: u8) -> [Command; 2] {
    match id {
        table::MEMBERS => list_edits(ListKind::Members),
        table::DENIED => list_edits(ListKind::Denied),
        table::ALLOWED => list_edits(ListKind::Allowed),
        table::RETENTION_RULE => [Some(RetentionRule::default()), None]
            .map(|rule| Command::Retention(RetentionCommand::SetRule { scope: group(), rule })),
        table::REPORTED_CONNS => [true, false].map(|is_online| {
            let update = Some(((ConnRef { shard: ShardAddr(1), id: ConnId(1) }, 0), is_online));
            let change = HookChange::Status { receiver: Receiver::WEBHOOK, uid: "u".into(), epoch: Epoch(1), update };
            Command::Hooks(HookCommand { now_ms: 1, changes: vec![change] })
        }),
        table::LOG_CHANGE => {
            let recall = UpdateCommand { channel: group(), generation: 1, seq: 1, message_id: 5, ..Default::default() };
            let deletions = Deletions { seqs: std::iter::once(1_u64).collect(), ..Deletions::empty(&group()) };
            let (reported_ids, queued_ids, senders) = Default::default();
            let delete = DeleteCommand { generation: 1, deletions, reported_ids, queued_ids, senders };
            [Command::Update(Box::new(recall)), Command::Delete(Box::new(delete))]
        }
        table::DIRECTORY_TERM => {
            let patch = ProfilePatch { name: Some("Ann".into()), ..ProfilePatch::default() };
            let set = DirectoryCommand::SetProfile { uid: "u".into(), patch, terms: vec!["ann".into()] };
            let keys = vec![table::directory_entry::key(SLOT, "u").slice(2..)];
            [Command::Directory(set), Command::Retention(RetentionCommand::EraseRows { keys })]
        }
        table::PENDING_NOTICE => notice_commands(),
        table::PENDING_DELETION => {
            let start = DeletionCommand::Start { uid: "u".into(), now_ms: 1 };
            [start, DeletionCommand::Finish { uid: "u".into(), index: 2 }].map(Command::AccountDeletion)
        }
        _ => panic!("add the commands of the table {id:#x}"),
    }
}

#[test]
fn declared_commands_remove_the_rows() {
    for declared in TABLES.iter().filter(|declared| matches!(declared.erasure, Erasure::RemovedBy(_))) {
        let (id, mut stored) = (declared.table_id.unwrap(), BTreeMap::<Bytes, Option<Bytes>>::new());
        let create = Command::Channel(ChannelCommand::Create { channel: group(), skipped: 0 });
        let [add, remove] = add_and_remove(id);
        let counts = [(1, create), (2, add), (3, remove)].map(|(index, command)| {
            let rows = Vec::from_iter(command.read_keys(SLOT).iter().map(|key| stored.get(key).cloned().flatten()));
            stored.extend(command.apply(SLOT, index, &rows).written);
            stored.iter().filter(|(key, row)| key[2] == id && row.is_some()).count()
        });
        assert_eq!(counts, [0, 1, 0], "{}", declared.name);
    }
}
