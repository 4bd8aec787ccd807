//! Tests the simulator itself: runs are deterministic, and a crash loses only unsynced writes.

use wukong_check::clock::SEC;
use wukong_check::scenario::Scenario;
use wukong_core::Shard;
use wukong_sim::run::{Outcome, run};
use wukong_sim::world::{RunOptions, World};

fn scenario(faults: &str) -> Scenario {
    let text = format!(
        "wukong-scenario 1\nseed 7\nnode shards=2\nrun length=5s\n\
         population users=4 devices=2 think=50ms sync=0\n{faults}"
    );
    Scenario::parse(&text).unwrap()
}

fn run_with(faults: &str) -> Outcome {
    run::<Shard>(scenario(faults), RunOptions { oracles: false, ..RunOptions::default() })
}

#[test]
fn runs_are_deterministic() {
    let faults = "fault crash at=2s after=3 keep=prefix";
    assert_eq!(run_with(faults).trace_hash, run_with(faults).trace_hash);
    assert_ne!(run_with(faults).trace_hash, run_with("").trace_hash);
}

#[test]
fn process_crashes_between_outputs_and_restarts() {
    let o = run_with(
        "fault crash at=1s after=2 trigger=outputs\nfault crash at=2s after=1 trigger=persists\nfault shutdown at=3s",
    );
    assert_eq!((o.crashes, o.coverage.crash_mid_drain, o.coverage.shutdowns), (3, 2, 1));
    assert_eq!(o.coverage.starts, 4);
}

#[test]
fn synced_rows_survive_crash() {
    let mut world = World::<Shard>::new(
        scenario("fault crash at=2s keep=synced\nfault crash at=3s keep=all"),
        RunOptions { oracles: false, ..RunOptions::default() },
    );
    let (mut rows, mut incarnation): (Vec<Vec<u8>>, u64) = (Vec::new(), world.incarnation(0));
    while world.step() {
        if world.incarnation(0) != incarnation {
            incarnation = world.incarnation(0);
            for key in &rows {
                assert!(world.nodes[0].storage.disk.row(wukong_core::store::Family::Log, key).is_some());
            }
        }
        let synced = world.nodes[0].storage.disk.synced();
        if world.is_up(0) && rows.len() < 200 {
            let log_rows = world.nodes[0].storage.disk.all_rows(wukong_core::store::Family::Log);
            rows = log_rows.filter(|(_, r)| r.batch_no <= synced).map(|(k, _)| k.to_vec()).collect();
        }
        if world.phase > wukong_sim::world::Phase::Active {
            break;
        }
    }
    assert!(incarnation >= 3 && rows.len() > 50, "{incarnation} {}", rows.len());
}

#[test]
fn failed_sync_halts_process() {
    let o = run_with("fault sync-error at=2s duration=200ms");
    assert!(o.coverage.halts > 0 && o.coverage.sync_failed > 0);
}

#[test]
fn shutdown_restarts_after_its_downtime() {
    let mut world = World::<Shard>::new(scenario("fault shutdown at=1s down=3s"), RunOptions::default());
    while world.is_up(0) && world.step() {}
    let exited_at = world.now;
    while !world.is_up(0) && world.step() {}
    assert_eq!(world.now - exited_at, 3 * SEC);
}

#[test]
fn network_stays_slow_until_the_last_fault_ends() {
    let text = "wukong-scenario 1\nnode nodes=3 slots=1\nrun length=5s\n\
                fault slow-net at=1s duration=3s amount=5\nfault slow-net at=2s duration=1s amount=20";
    let mut world = World::<Shard>::new(Scenario::parse(text).unwrap(), RunOptions::default());
    let mut factors = vec![world.latency_factor()];
    while world.now < 5 * SEC && world.step() {
        factors.push(world.latency_factor());
    }
    factors.dedup();
    assert_eq!(factors, [1, 5, 20, 5, 1]);
}

#[test]
fn fault_starts_only_if_its_phase_occurs_in_time() {
    let text = "wukong-scenario 1\nnode nodes=3 slots=1\nrun length=5s\nfault transfer at=3s node=1\n\
                fault crash at=2s on=transfer-offer role=peer\nfault crash at=2s on=transfer-offer within=500ms";
    let mut world = World::<Shard>::new(Scenario::parse(text).unwrap(), RunOptions::default());
    world.run();
    assert_eq!(world.violations, []);
    assert_eq!([0, 1, 2].map(|n| world.incarnation(n)), [1, 2, 1]);
}
