//! Tests backups of data directories whose rows are in states that a real node has only briefly.

mod corruption;
mod tables;

use super::*;
use crate::expand::expand_slot;
use std::time::Duration;
use tempfile::TempDir;
use wukong_api::bootstrap::{BootstrapState, ClusterIdentity, Member};
use wukong_api::ids::{Epoch, NodeId, slot_of};
use wukong_api::store::Record;
use wukong_api::store::replica::{ConfigRow, ReplicaRow, ReplicaState};
use wukong_api::store::rows::{
    AppliedIndex, CommitHint, Device, EpochMarkerRow, GenerationRow, HardState, Membership, Replica, RowFormat,
    SnapshotRow,
};
use wukong_api::store::topology::SlotTarget;
use wukong_api::tables::Command;
use wukong_api::tables::channel::ChannelCommand;
use wukong_api::tables::conversations::{ChangeConversation, ConversationOp};
use wukong_api::tables::users::UserCommand;
use wukong_storage::{BulkDb, DataDir};
use wukong_util::limits::SLOTS;

/// The stopped nodes of a cluster of three, and a repository.
struct World {
    dir: TempDir,
    stores: Vec<Replica>,
    repository: Repository,
}

/// The rows of one slot as a restore writes them, keyed by column family number and key.
struct RestoredRows(BTreeMap<(u8, Vec<u8>), Bytes>);

impl RestoredRows {
    fn get<T: RowFormat>(&self, family: Family, key: &[u8]) -> Option<T> {
        self.0.get(&(family as u8, key.to_vec())).map(|value| T::decode(value).unwrap())
    }
}

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let open = |node: u16| DataDir::open(&dir.path().join(node.to_string()), NodeId(node), None).unwrap();
        let dirs = [1, 2, 3].map(open);
        let stores =
            Vec::from_iter(dirs.iter().map(|d| Replica { node: d.identity().node, store: d.identity().store }));
        let members =
            Vec::from_iter(stores.iter().map(|r| Member { node: r.node, store: r.store, addr: "a:1".into() }));
        for mut data_dir in dirs {
            let identity = ClusterIdentity { cluster: 7, members: members.clone() };
            let topology = identity.first_topology(wukong_util::limits::SLOTS, 3);
            data_dir.set_bootstrap_state(BootstrapState::Bootstrapped(identity), Some(topology)).unwrap();
            drop(BulkDb::open(data_dir.path()).unwrap());
        }
        let repository = Repository::open(dir.path().join("backups").to_str().unwrap(), Duration::ZERO, None).unwrap();
        Self { dir, stores, repository }
    }

    fn path(&self, node: u16) -> PathBuf {
        self.dir.path().join(node.to_string())
    }

    fn write(&self, node: u16, rows: &[(Family, Bytes, Bytes)]) {
        let rows = rows.iter().map(|(family, key, value)| (*family, &key[..], &value[..]));
        BulkDb::open(&self.path(node)).unwrap().write(rows).unwrap();
    }

    /// Backs up `nodes`, and returns the rows of `slot` in the backup and the text of the report.
    fn back_up(&self, nodes: &[u16], accepted: AcceptedLoss, slot: SlotId) -> Result<(RestoredRows, String)> {
        let dirs = Vec::from_iter(nodes.iter().map(|node| self.path(*node)));
        let (manifest, _, report) = create_backup_from_dirs(&dirs, accepted, &self.repository, Reuse::Checked, None)?;
        let mut rows = BTreeMap::new();
        expand_slot(&self.repository, &manifest, slot, &mut |family, key, value| {
            rows.insert((family as u8, key.to_vec()), Bytes::copy_from_slice(value));
            Ok(())
        })?;
        Ok((RestoredRows(rows), report.to_text()))
    }
}

/// Returns the rows of a slot log of epoch 1 that has `commands` from index `first` on.
fn log_rows(slot: SlotId, first: u64, commands: &[Command]) -> Vec<(Family, Bytes, Bytes)> {
    let entries = (first..).zip(commands).map(|(index, c)| (keys::slot_entry(slot, index), c.to_entry(Epoch(1))));
    let marker = (keys::slot_epoch_marker(slot, Epoch(1)), EpochMarkerRow { at: 0 }.to_bytes());
    entries.chain([marker]).map(|(key, value)| (Family::Raft, key, value)).collect()
}

#[test]
fn channel_that_is_ahead_of_its_slot_is_kept_and_read_positions_are_clamped() {
    let (world, channel) = (World::new(), ChannelKey { id: "g".into(), kind: 2 });
    let (slot, channel_no, epoch) = (slot_of("g", SLOTS), ChannelNo(3), Epoch(5));
    // The user has the same slot as the channel. The slot's log lacks the entry that created the channel.
    let read = ChangeConversation { uid: "g".into(), channel: channel.clone(), op: ConversationOp::Read(9), now_ms: 1 };
    let mut rows = log_rows(slot, 1, &[Command::Conversation(read)]);
    let end = Position { epoch, index: 1 };
    let head = ChannelHead { channel_no, generation: 40, epoch, end, ..ChannelHead::default() };
    let marker_key = Bytes::copy_from_slice(&keys::epoch_marker(slot, channel_no, epoch));
    rows.push((Family::Raft, keys::head(slot, &channel), head.to_bytes()));
    rows.push((Family::Raft, keys::dirty(slot, &channel), Bytes::new()));
    rows.push((Family::EpochMarkers, marker_key, EpochMarkerRow { at: 0 }.to_bytes()));
    for seq in 1..=2 {
        let mut value = Vec::new();
        Record::tombstone(seq, epoch).encode(&mut value);
        rows.push((Family::Log, Bytes::copy_from_slice(&keys::log(slot, channel_no, seq)), value.into()));
    }
    world.write(1, &rows);

    let (rows, report) = world.back_up(&[1], AcceptedLoss::RecentData, slot).unwrap();
    let generation = rows.get::<GenerationRow>(Family::Meta, &keys::generation_row(slot, &channel)).unwrap().generation;
    assert_eq!(rows.get::<ChannelHead>(Family::Raft, &keys::head(slot, &channel)).unwrap().generation, generation);
    assert!(rows.0.contains_key(&(Family::Log as u8, keys::log(slot, ChannelNo(generation), 2).to_vec())));
    assert_eq!(rows.get::<Membership>(Family::Meta, &keys::membership(slot, "g", &channel)).unwrap().read_seq, 2);
    assert!(report.contains("Channel g (type 2): lost seqs 3-9"), "{report}");
    let hard_state: HardState = rows.get(Family::Raft, &keys::singleton(slot, table::HARD_STATE)).unwrap();
    assert_eq!(hard_state.epoch, Epoch(5), "the first election must lead to an epoch above that of the channel");
    let applied: AppliedIndex = rows.get(Family::Meta, &keys::singleton(slot, table::APPLIED)).unwrap();
    assert!(applied.index > 40, "the indexes of the lost entries must not be used again");
}

#[test]
fn replica_that_was_installing_a_snapshot_is_read_from_the_staged_rows() {
    let (world, slot, base) = (World::new(), SlotId(3), Position { epoch: Epoch(1), index: 10 });
    let device = |token: &str| Device { token: token.into(), level: 1 }.to_bytes();
    let staged = |uid| keys::snapshot_row(slot, &keys::device(slot, uid, 0)[2..]);
    let clear = UserCommand::ClearTokens { uid: "bob".into(), flags: vec![0] };
    let mut rows = log_rows(slot, 11, &[Command::User(clear)]);
    rows.extend([
        (Family::Raft, keys::singleton(slot, table::COMMIT_HINT), CommitHint { hw: 10, base }.to_bytes()),
        (Family::Raft, keys::singleton(slot, table::SNAPSHOT), SnapshotRow { base }.to_bytes()),
        (Family::Raft, staged("ann"), device("new")),
        (Family::Raft, staged("bob"), device("new")),
        (Family::Meta, keys::device(slot, "carl", 0), device("old")),
    ]);
    world.write(1, &rows);
    let (rows, _) = world.back_up(&[1, 2], AcceptedLoss::Nothing, slot).unwrap();
    let token = |uid| rows.get::<Device>(Family::Meta, &keys::device(slot, uid, 0)).map(|d| d.token.to_string());
    assert_eq!(["ann", "bob", "carl"].map(token), [Some("new".to_owned()), Some(String::new()), None]);
}

#[test]
fn stored_configuration_decides_the_quorum_and_is_not_backed_up() {
    let (world, slot) = (World::new(), SlotId(3));
    let (voters, voters_out) = (vec![world.stores[2]], world.stores.clone());
    let target = SlotTarget { version: 4, voters: voters.clone(), learners: Vec::new() };
    let joint = ConfigRow { version: 1, voters, voters_out, learners: Vec::new() };
    let mut rows = log_rows(slot, 1, &[Command::SetTarget(Box::new(target))]);
    rows.push((Family::Raft, keys::slot_config(slot, 1), joint.to_bytes()));
    world.write(1, &rows);
    let refusal = |nodes: &[u16]| world.back_up(nodes, AcceptedLoss::Nothing, slot).err().unwrap().to_string();
    assert!(refusal(&[1, 2]).contains("Slots 3: no majority: the replicas on nodes [3]"));

    let (rows, _) = world.back_up(&[1, 3], AcceptedLoss::Nothing, slot).unwrap();
    let stores = Vec::from_iter(world.stores.iter().map(|replica| replica.store.0.to_be_bytes()));
    assert!(rows.0.values().all(|value| value.windows(16).all(|bytes| stores.iter().all(|store| store != bytes))));

    for state in [ReplicaState::New, ReplicaState::Absent] {
        let row = ReplicaRow { state, topology_version: 5, last_epoch: Epoch(1) }.to_bytes();
        let mut rows = log_rows(slot, 1, &[Command::User(UserCommand::ClearTokens { uid: "u".into(), flags: vec![] })]);
        rows.push((Family::Raft, keys::singleton(slot, table::REPLICA), row));
        world.write(3, &rows);
        assert!(refusal(&[1, 3]).contains("Slots 3: no majority"), "{state:?}");
    }
}

#[test]
fn each_row_comes_from_a_copy_that_is_intact() {
    let (world, channel) = (World::new(), ChannelKey { id: "g".into(), kind: 2 });
    let (slot, epoch) = (slot_of("g", SLOTS), Epoch(1));
    let log_key = |number: u16, seq| Bytes::copy_from_slice(&keys::log(slot, ChannelNo(number.into()), seq));
    let message = |seq| {
        let mut row = Vec::new();
        Record { message_id: seq as i64, ..Record::tombstone(seq, epoch) }.encode(&mut row);
        Bytes::from(row)
    };
    let corrupt = |node, family, key| world.write(node, &[(family, key, "corrupt".into())]);
    for node in 1..=2_u16 {
        let create = ChannelCommand::Create { channel: channel.clone(), skipped: 0 };
        let (mut rows, end) = (log_rows(slot, 1, &[Command::Channel(create)]), Position { epoch, index: 3 });
        let head = ChannelHead { channel_no: ChannelNo(node.into()), generation: 1, epoch, end, ..Default::default() };
        rows.push((Family::Raft, keys::head(slot, &channel), head.to_bytes()));
        rows.push((Family::EpochMarkers, log_key(node, epoch.0), EpochMarkerRow { at: 0 }.to_bytes()));
        rows.push((Family::Meta, keys::device(slot, "ann", 0), Device { token: "t".into(), level: 1 }.to_bytes()));
        rows.extend((1..=3).map(|seq| (Family::Log, log_key(node, seq), message(seq))));
        world.write(node, &rows);
        corrupt(node, Family::Log, log_key(node, node.into()));
    }
    let intact_seqs = |rows: &RestoredRows| {
        Vec::from_iter((1..=3).filter(|seq| rows.0[&(Family::Log as u8, log_key(1, *seq).to_vec())] == message(*seq)))
    };
    let (rows, report) = world.back_up(&[2], AcceptedLoss::RecentData, slot).unwrap();
    assert_eq!(intact_seqs(&rows), [1, 3]);
    assert!(rows.get::<Deletions>(Family::Meta, &keys::deletions(slot, 1)).unwrap().seqs.contains(2));
    assert!(report.contains("Channel g (type 2): lost seqs 2-2"), "{report}");

    assert_eq!(intact_seqs(&world.back_up(&[1, 2], AcceptedLoss::Nothing, slot).unwrap().0), [1, 2, 3]);

    // That complete backup now provides the corrupt rows.
    corrupt(2, Family::Meta, keys::device(slot, "ann", 0));
    corrupt(2, Family::Raft, keys::head(slot, &channel));
    let (rows, _) = world.back_up(&[2], AcceptedLoss::RecentData, slot).unwrap();
    assert_eq!(intact_seqs(&rows), [1, 2, 3]);
    assert!(rows.get::<Device>(Family::Meta, &keys::device(slot, "ann", 0)).is_some());
}

#[test]
fn pruned_range_that_is_ahead_of_its_deletion_is_not_corrupt() {
    let (world, channel) = (World::new(), ChannelKey { id: "g".into(), kind: 2 });
    let (slot, channel_no, epoch) = (slot_of("g", SLOTS), ChannelNo(1), Epoch(1));
    let create = ChannelCommand::Create { channel: channel.clone(), skipped: 0 };
    let (mut rows, end) = (log_rows(slot, 1, &[Command::Channel(create)]), Position { epoch, index: 3 });
    let head = ChannelHead { channel_no, generation: 1, epoch, end, ..ChannelHead::default() };
    let marker_key = Bytes::copy_from_slice(&keys::epoch_marker(slot, channel_no, epoch));
    let mut tombstone = Vec::new();
    Record::tombstone(3, epoch).encode(&mut tombstone);
    rows.push((Family::Raft, keys::head(slot, &channel), head.to_bytes()));
    rows.push((Family::EpochMarkers, marker_key, EpochMarkerRow { at: 0 }.to_bytes()));
    rows.push((Family::Log, Bytes::copy_from_slice(&keys::log(slot, channel_no, 3)), tombstone.into()));
    world.write(1, &rows);

    let (rows, report) = world.back_up(&[1], AcceptedLoss::RecentData, slot).unwrap();
    assert_eq!(rows.get::<Deletions>(Family::Meta, &keys::deletions(slot, 1)).unwrap().seqs.prefix_end(), 3);
    assert!(!report.contains(super::CORRUPT_ROWS_PROBLEM) && !report.contains("Channel g"), "{report}");
}

#[test]
fn messages_are_used_despite_corrupt_markers_head_row_or_raft_state() {
    let (channel, slot) = (ChannelKey { id: "g".into(), kind: 2 }, slot_of("g", SLOTS));
    let epoch = Epoch(1);
    let log_key = |number, seq| Bytes::copy_from_slice(&keys::log(slot, ChannelNo(number), seq));
    let message = |number: u64, seq: u64| {
        let mut row = Vec::new();
        Record { message_id: (10 * number + seq) as i64, ..Record::tombstone(seq, epoch) }.encode(&mut row);
        (Family::Log, log_key(number, seq), Bytes::from(row))
    };
    for (family, key) in [
        (Family::EpochMarkers, log_key(7, epoch.0)),
        (Family::Raft, keys::head(slot, &channel)),
        (Family::Raft, keys::singleton(slot, table::COMMIT_HINT)),
        (Family::Raft, keys::slot_entry(slot, 2)),
    ] {
        let (world, create) = (World::new(), ChannelCommand::Create { channel: channel.clone(), skipped: 0 });
        let (mut rows, end) = (log_rows(slot, 1, &[Command::Channel(create)]), Position { epoch, index: 1 });
        let head = ChannelHead { channel_no: ChannelNo(7), generation: 1, epoch, end, ..Default::default() };
        rows.push((Family::Raft, keys::head(slot, &channel), head.to_bytes()));
        rows.push((Family::Raft, keys::dirty(slot, &channel), Bytes::new()));
        rows.extend([(Family::EpochMarkers, log_key(7, epoch.0), EpochMarkerRow { at: 0 }.to_bytes()), message(7, 1)]);
        world.write(1, &rows);
        world.back_up(&[1, 2], AcceptedLoss::Nothing, slot).unwrap();

        // Nothing identifies the channel of log 8.
        world.write(1, &[message(7, 2), message(8, 1), message(8, 3), (family, key.clone(), "corrupt".into())]);
        let (rows, report) = world.back_up(&[1], AcceptedLoss::RecentData, slot).unwrap();
        let restored = [2, 3].map(|seq| rows.0.get(&(Family::Log as u8, log_key(1, seq).to_vec())).cloned());
        assert_eq!(restored, [Some(message(7, 2).2), None], "{key:?}");
        assert_eq!(rows.get::<EpochMarkerRow>(Family::EpochMarkers, &log_key(1, epoch.0)).unwrap().at, 0);
        assert!(report.matches("whose channel is unknown").count() == 1, "{report}");
    }
}
