//! Tests that a recovery keeps the readable messages of a log, whichever of the rows that describe it are corrupt.

use super::*;
use wukong_api::store::rows::Counter;

type Rows = Vec<(Family, Bytes, Bytes)>;

const GENERATION: u64 = 4;
const LOG: ChannelNo = ChannelNo(7);

fn group() -> (SlotId, ChannelKey) {
    (slot_of("g", SLOTS), ChannelKey { id: "g".into(), kind: 2 })
}

fn singleton(family: Family, table: u8, row: &impl RowFormat) -> (Family, Bytes, Bytes) {
    (family, keys::singleton(group().0, table), row.to_bytes())
}

/// Returns the `meta` rows of the group, whose message `deleted` is deleted.
fn tables(deleted: u64) -> Rows {
    let (slot, channel) = group();
    let row = GenerationRow { generation: GENERATION, has_deletions: true, ..GenerationRow::default() };
    let deletions = Deletions { seqs: std::iter::once(deleted..deleted + 1).collect(), ..Deletions::empty(&channel) };
    vec![
        (Family::Meta, keys::generation_row(slot, &channel), row.to_bytes()),
        (Family::Meta, keys::deletions(slot, GENERATION), deletions.to_bytes()),
    ]
}

/// Returns the rows of the group's log, which is dirty and ends at `last_seq`.
fn channel_log(last_seq: u64) -> Rows {
    let ((slot, channel), epoch) = (group(), Epoch(1));
    let log_key = |seq| Bytes::copy_from_slice(&keys::log(slot, LOG, seq));
    let end = Position { epoch, index: 1 };
    let head = ChannelHead { channel_no: LOG, generation: GENERATION, epoch, end, ..ChannelHead::default() };
    let mut rows = vec![
        (Family::Raft, keys::head(slot, &channel), head.to_bytes()),
        (Family::Raft, keys::dirty(slot, &channel), Bytes::new()),
        (Family::Index, keys::log_identity(slot, LOG).to_vec().into(), head.identity(&channel).to_bytes()),
        (Family::EpochMarkers, log_key(epoch.0), EpochMarkerRow { at: 0 }.to_bytes()),
    ];
    for seq in 1..=last_seq {
        let mut row = Vec::new();
        let (message_id, is_silent) = (seq as i64, seq != 2);
        Record { message_id, is_silent, from_uid: "ann".into(), ..Record::tombstone(seq, epoch) }.encode(&mut row);
        rows.push((Family::Log, log_key(seq), row.into()));
    }
    rows
}

/// Returns the rows of a replica on which message 2 of the group is deleted.
fn replica(last_seq: u64) -> Rows {
    let base = Position { epoch: Epoch(1), index: 9 };
    let state = vec![
        singleton(Family::Meta, table::APPLIED, &AppliedIndex { index: 9 }),
        singleton(Family::Raft, table::COMMIT_HINT, &CommitHint { hw: 9, base }),
    ];
    [state, tables(2), channel_log(last_seq)].concat()
}

/// Makes the rows of `tables` corrupt.
fn corrupt(mut rows: Rows, tables: &[(Family, u8)]) -> Rows {
    let selected = rows.iter_mut().filter(|(family, key, _)| tables.contains(&(*family, key[2])));
    selected.for_each(|row| row.2 = "corrupt".into());
    rows
}

const HEAD: (Family, u8) = (Family::Raft, table::HEAD);
const IDENTITY: (Family, u8) = (Family::Index, table::LOG_IDENTITY);
const HINT: (Family, u8) = (Family::Raft, table::COMMIT_HINT);
const SNAPSHOT: (Family, u8) = (Family::Raft, table::SNAPSHOT);

/// Recovers a cluster whose first nodes have `replicas`.
fn recover(replicas: &[Rows]) -> (RestoredRows, String) {
    let (world, nodes) = (World::new(), Vec::from_iter(1..=replicas.len() as u16));
    nodes.iter().zip(replicas).for_each(|(node, rows)| world.write(*node, rows));
    world.back_up(&nodes, AcceptedLoss::RecentData, group().0).unwrap()
}

/// Returns the seqs that a restored server shows in the group `id`.
fn visible_seqs(rows: &RestoredRows, id: &str) -> Vec<u64> {
    let (slot, channel) = (slot_of(id, SLOTS), ChannelKey { id: id.into(), kind: 2 });
    let Some(head) = rows.get::<ChannelHead>(Family::Raft, &keys::head(slot, &channel)) else { return Vec::new() };
    let row: GenerationRow = rows.get(Family::Meta, &keys::generation_row(slot, &channel)).unwrap();
    assert_eq!(row.generation, head.generation);
    assert_eq!(rows.get(Family::Index, &keys::log_identity(slot, head.channel_no)), Some(head.identity(&channel)));
    let deletions = rows.get::<Deletions>(Family::Meta, &keys::deletions(slot, row.generation));
    assert_eq!(row.has_deletions, deletions.is_some());
    let is_stored =
        |seq: &u64| rows.0.contains_key(&(Family::Log as u8, keys::log(slot, head.channel_no, *seq).to_vec()));
    (1..10).filter(is_stored).filter(|seq| deletions.as_ref().is_none_or(|d| !d.seqs.contains(*seq))).collect()
}

#[test]
fn log_keeps_its_channel_and_deletions_without_head_dirty_and_generation_rows() {
    let generation = (Family::Meta, table::GENERATION);
    let (rows, _) = recover(&[corrupt(replica(3), &[HEAD, generation])]);
    assert_eq!(visible_seqs(&rows, "g"), [1, 3]);
    let sender = keys::sender(group().0, ChannelNo(GENERATION), "ann");
    assert_eq!(rows.get(Family::Index, &sender), Some(Counter { value: 3 }));
    let (rows, _) = recover(&[corrupt(replica(3), &[(Family::Raft, table::DIRTY), generation])]);
    assert_eq!(visible_seqs(&rows, "g"), [1, 3]);
}

#[test]
fn rebuilt_head_row_has_the_silent_messages() {
    let ((slot, channel), (rows, _)) = (group(), recover(&[corrupt(replica(3), &[HEAD])]));
    let head: ChannelHead = rows.get(Family::Raft, &keys::head(slot, &channel)).unwrap();
    assert_eq!(head.silent.runs(), [1..2, 3..4]);
}

#[test]
fn corrupt_replica_provides_the_messages_that_an_intact_one_lacks() {
    for tables in [&[HEAD, IDENTITY][..], &[HINT]] {
        let (rows, _) = recover(&[replica(1), corrupt(replica(3), tables)]);
        assert_eq!(visible_seqs(&rows, "g"), [1, 3], "{tables:?}");
    }
}

#[test]
fn log_without_a_known_channel_becomes_a_new_group() {
    let (rows, report) = recover(&[corrupt(replica(3), &[HEAD, IDENTITY])]);
    let id = report.split(' ').find(|word| word.starts_with("recovered-")).unwrap();
    assert_eq!((visible_seqs(&rows, id), visible_seqs(&rows, "g")), (vec![1, 2, 3], vec![]));
}

#[test]
fn replica_with_corrupt_raft_state_is_usable_in_each_step_of_a_snapshot() {
    let (slot, base) = (group().0, Position { epoch: Epoch(1), index: 20 });
    // In the snapshot, message 3 is deleted instead of message 2.
    let staged =
        tables(3).into_iter().map(|(_, key, value)| (Family::Raft, keys::snapshot_row(slot, &key[2..]), value));
    let staged = Vec::from_iter(staged);
    let marks = [
        singleton(Family::Raft, table::SNAPSHOT, &SnapshotRow { base }),
        singleton(Family::Raft, table::COMMIT_HINT, &CommitHint { hw: 20, base }),
    ];
    let (old, overwritten) = (replica(3), [&channel_log(3), &tables(3)[..1]].concat());
    let cases: [(&Rows, usize, &[_], _); 7] = [
        (&old, 0, &[HINT, SNAPSHOT], [1, 3]),
        (&old, 1, &[HINT, SNAPSHOT], [1, 3]),
        (&old, 2, &[HINT, SNAPSHOT], [1, 2]),
        (&old, 2, &[SNAPSHOT], [1, 2]),
        (&old, 2, &[(Family::Raft, table::SNAPSHOT_ROW)], [1, 3]),
        (&overwritten, 2, &[HINT], [1, 2]),
        (&overwritten, 2, &[HINT, SNAPSHOT], [1, 2]),
    ];
    for (case, (stored, staged_count, tables, expected)) in cases.into_iter().enumerate() {
        let (rows, _) = recover(&[corrupt([stored, &staged[..staged_count], &marks].concat(), tables)]);
        assert_eq!(visible_seqs(&rows, "g"), expected, "case {case}");
    }
}

#[test]
fn unfinished_copy_is_merged_with_the_last_backup() {
    let (world, slot) = (World::new(), group().0);
    world.write(1, &replica(3));
    world.back_up(&[1, 2], AcceptedLoss::Nothing, slot).unwrap();
    let new = ReplicaRow { state: ReplicaState::New, topology_version: 5, last_epoch: Epoch(1) };
    world.write(3, &[singleton(Family::Raft, table::REPLICA, &new)]);
    world.write(3, &log_rows(slot, 1, &[Command::User(UserCommand::ClearTokens { uid: "u".into(), flags: vec![] })]));
    for (last_seq, expected) in [(1, &[1, 3][..]), (4, &[1, 3, 4])] {
        world.write(3, &channel_log(last_seq));
        assert_eq!(visible_seqs(&world.back_up(&[3], AcceptedLoss::RecentData, slot).unwrap().0, "g"), expected);
    }
}
