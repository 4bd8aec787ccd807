//! The world with a stub of a server: crashes lose what was not synced and nothing else, and runs repeat.

use wukong_check::scenario::Scenario;
use wukong_sim::run::{Outcome, run};
use wukong_sim::stub::Stub;
use wukong_sim::world::{Mode, World};

fn scenario(faults: &str) -> Scenario {
    let text = format!(
        "wukong-scenario 1\nseed 7\nnode shards=2\nrun length=5s\npopulation users=4 devices=2 think=50ms sync=0\n{faults}"
    );
    Scenario::parse(&text).unwrap()
}

fn stub(faults: &str) -> Outcome {
    run::<Stub>(scenario(faults), Mode { oracles: false, ..Mode::default() })
}

#[test]
fn runs_repeat_exactly() {
    let faults = "fault crash at=2s after=3 keep=some";
    assert_eq!(stub(faults).trace, stub(faults).trace);
    assert_ne!(stub(faults).trace, stub("").trace);
}

#[test]
fn crashes_come_between_outputs_and_the_process_comes_back() {
    let o = stub("fault crash at=1s after=2 of=outputs\nfault crash at=2s after=1 of=persists\nfault stop at=3s");
    assert_eq!((o.crashes, o.seen.crash_mid_drain, o.seen.stops), (3, 2, 1));
    assert_eq!(o.seen.starts, 4);
}

#[test]
fn what_was_synced_survives() {
    let mut world = World::<Stub>::new(
        scenario("fault crash at=2s keep=synced\nfault crash at=3s keep=all"),
        Mode { oracles: false, ..Mode::default() },
    );
    let (mut rows, mut life): (Vec<Vec<u8>>, u64) = (Vec::new(), world.life(0));
    while world.step() {
        if world.life(0) != life {
            life = world.life(0);
            for key in &rows {
                assert!(world.nodes[0].storage.disk.row(wukong_core::store::Family::Log, key).is_some());
            }
        }
        let synced = world.nodes[0].storage.disk.synced();
        if world.is_up(0) && rows.len() < 200 {
            let all = world.nodes[0].storage.disk.all(wukong_core::store::Family::Log);
            rows = all.filter(|(_, r)| r.batch <= synced).map(|(k, _)| k.to_vec()).collect();
        }
        if world.phase > wukong_sim::world::Phase::Active {
            break;
        }
    }
    assert!(life >= 3 && rows.len() > 50, "{life} {}", rows.len());
}

#[test]
fn a_failed_sync_ends_the_process() {
    let o = stub("fault io at=2s span=200ms");
    assert!(o.seen.halts > 0 && o.seen.sync_failed > 0);
}
