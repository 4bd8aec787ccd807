//! Tests that the disk space of a slot that has moved to another node is reclaimed.

use super::{ScratchDir, World};
use crate::engine::compact::due_garbage;
use fastrand::Rng;
use wukong_api::ids::{ChannelNo, Epoch, SlotId};
use wukong_api::store::keys::{self, table};
use wukong_api::store::replica::{ReplicaRow, ReplicaState};
use wukong_api::store::rows::RowFormat;
use wukong_api::store::{Family, WriteBatch};

#[test]
fn deleted_replica_makes_compaction_due_until_its_rows_are_gone() {
    let scratch = ScratchDir::new();
    let (mut world, mut rng) = (World::start(&scratch), Rng::with_seed(1));
    let compact = |world: &World| world.storage().compact().blocking_recv().unwrap().unwrap();
    // Each slot gets 2 MB that cannot be compressed.
    for slot in (0..3).map(SlotId) {
        let mut batch = WriteBatch::new();
        for seq in 1..=8_000 {
            let row = Vec::from_iter((0..32).flat_map(|_| rng.u64(..).to_le_bytes()));
            batch.put(Family::Log, &keys::log(slot, ChannelNo(1), seq), &row);
        }
        world.persist(0, batch).unwrap();
    }
    let full = compact(&world).bytes_after;
    assert_eq!(due_garbage(world.storage().rocks(), false), None);

    let (mut batch, (from, to)) = (WriteBatch::new(), keys::slot_range(SlotId(1)));
    let row = ReplicaRow { state: ReplicaState::Absent, topology_version: 1, last_epoch: Epoch(1) };
    batch.delete_range(Family::Log, &from, &to);
    batch.put(Family::Raft, &keys::singleton(SlotId(1), table::REPLICA), &row.to_bytes());
    world.persist(0, batch).unwrap();
    assert!(due_garbage(world.storage().rocks(), false).is_some());
    assert!(compact(&world).bytes_after < full * 3 / 4);
    assert_eq!(due_garbage(world.storage().rocks(), false), None);
    world.close().unwrap();
}
