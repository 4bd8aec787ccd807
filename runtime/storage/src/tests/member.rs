//! Tests the cached topology of a data directory, and its change to a new store during a repair.

use super::*;
use crate::dir::ReadOnlyDataDir;
use wukong_api::bootstrap::{BootstrapState, ClusterIdentity, Member};
use wukong_api::ids::{Incarnation, StoreId};
use wukong_api::store::topology::{ClusterChange, ClusterConditions, Topology};
use wukong_api::time::WallTime;
use wukong_util::limits::SLOTS;

/// A first incarnation that is far ahead of the clock.
const INCARNATION_MIN: u64 = 1 << 50;

fn open(path: &Path) -> DataDir {
    DataDir::open(path, NODE, None).unwrap()
}

/// Makes `dir` join a cluster that node 9 has bootstrapped, and returns the topology.
fn join(dir: &mut DataDir) -> Topology {
    let members = vec![Member { node: NodeId(9), store: StoreId(9), addr: "nine:1".into() }];
    let identity = ClusterIdentity { cluster: 7, members };
    let change = ClusterChange::Join { replica: dir.identity().replica(), addr: "a:1".into(), zone: String::new() };
    let first = identity.first_topology(SLOTS, 5);
    let topology = first.apply_change(&change, &ClusterConditions::default(), WallTime(INCARNATION_MIN));
    let topology = topology.unwrap().unwrap();
    dir.set_bootstrap_state(BootstrapState::Bootstrapped(identity), Some(topology.clone())).unwrap();
    topology
}

#[test]
fn joined_directory_keeps_topology_and_never_repeats_an_incarnation() {
    let scratch = ScratchDir::new();
    let mut dir = open(&scratch);
    let topology = Topology { version: 8, ..join(&mut dir) };
    assert_eq!(dir.incarnation(), Incarnation(INCARNATION_MIN));
    dir.store_topology(&topology).unwrap();
    drop(dir);
    let dir = open(&scratch);
    assert_eq!((dir.topology(), dir.incarnation().0), (Some(topology), INCARNATION_MIN + 1));
    drop(dir);
    fs::remove_file(scratch.join("INCARNATION")).unwrap();
    assert!(open(&scratch).incarnation().0 > INCARNATION_MIN + 1);
}

#[test]
fn interrupted_archiving_resumes_and_only_latest_store_is_kept() {
    let (scratch, mut earlier_target) = (ScratchDir::new(), None::<PathBuf>);
    fs::create_dir(scratch.join("retired-notes")).unwrap();
    for _ in 0..2 {
        let mut dir = open(&scratch);
        let (topology, retired) = (join(&mut dir), dir.identity());
        fs::create_dir(scratch.join("db")).unwrap();
        fs::write(scratch.join("db/data"), "data").unwrap();
        fs::write(scratch.join("floor"), "floor").unwrap();
        let identity_file = fs::read(scratch.join("IDENTITY")).unwrap();
        let target = dir.archive_store().unwrap();
        drop(dir);

        // Recreate the state after a crash between two of the moves.
        fs::write(scratch.join("IDENTITY"), identity_file).unwrap();
        fs::rename(target.join("floor"), scratch.join("floor")).unwrap();
        assert_eq!(open(&scratch).archive_store().unwrap(), target);

        let (dir, archived) = (open(&scratch), ReadOnlyDataDir::open(&target).unwrap());
        assert_eq!((archived.identity(), archived.topology()), (retired, Some(topology)));
        assert!(target.join("db/data").exists() && target.join("floor").exists());
        assert!(!dir.has_database() && !scratch.join("floor").exists() && dir.topology().is_none());
        assert!(dir.identity().store != retired.store && dir.identity().cluster == retired.cluster);
        assert_eq!(*dir.bootstrap_state(), BootstrapState::Rejoining(vec!["nine:1".into()]));
        assert!(earlier_target.replace(target).is_none_or(|earlier| !earlier.exists()));
    }
    assert!(scratch.join("retired-notes").exists());
}
