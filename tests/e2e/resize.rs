//! Changes the nodes of a cluster of real processes under load (docs/operations/cluster.md, "Chaos testing").

use crate::chaos::World;
use serde_json::json;
use wukong_tests::support::backup::{self, ExpectedState, Repository, assert_contains, slot_of};
use wukong_tests::support::resize::{
    RESIZE_STEPS, ResizeStep, Resizer, find_move, run_cluster_ok, try_status, wait_for_size,
};
use wukong_tests::support::{Cluster, Options, Server, TIMEOUT, wait_for, wait_until};

/// Messages per second of all users together.
const RATE: u64 = 200;
/// Number of groups that get one message at the start. They are quiesced when most of the moves copy them.
const IDLE_GROUPS: usize = 1_000;
/// Maximum number of backups that are taken during moves.
const BACKUPS_MAX: usize = 3;

/// Runs all steps under load, prints the latencies, and asserts that the chaos test's checks find no violation.
fn resize_under_load(with_kills: bool) {
    let (mut world, mut resizer) = World::start_resizable(RATE, with_kills);
    world.write_idle_groups(IDLE_GROUPS);
    for step in RESIZE_STEPS {
        let before = world.extend_history();
        resizer.run(&mut world.cluster, step);
        let during = world.shared.expected().take_ack_p99();
        // The replacement of a disk begins with a crash, so its latency includes a failover.
        let note = if with_kills || matches!(step, ResizeStep::ReplaceDisk(_)) { " (with kill -9)" } else { "" };
        println!("{step:?}: SENDACK P99 {before:.1?} before, {during:.1?} during the moves{note}");
    }
    world.extend_history();
    let report = world.finish();
    println!("{report}");
    assert!(report.is_clean(), "violations were found");
    world.check_idle_groups(IDLE_GROUPS);
}

#[test]
#[ignore = "slow: six changes of the cluster under load"]
fn cluster_grows_shrinks_and_gets_new_disks_under_load() {
    resize_under_load(false);
}

#[test]
#[ignore = "slow: six changes of the cluster under load"]
fn acked_messages_survive_kills_during_moves() {
    resize_under_load(true);
}

/// Sends message number `seq` to each group through `server`, and asserts that the group then has that many messages.
fn write_and_read(server: &Server, groups: &[String], seq: usize) {
    let mut api = server.api();
    for group in groups {
        let message = json!({
            "from_uid": "ann", "channel_id": group, "channel_type": 2, "client_msg_no": format!("n{seq}"),
            "payload": "aGk=",
        });
        assert_eq!(backup::post(&api, "/message/send", &message)["message_seq"], seq, "{group}");
        assert_eq!(api.channel_messages("ann", group, 2, 1).len(), seq, "{group}");
    }
}

#[test]
#[ignore = "slow: ten failovers"]
fn five_replicas_serve_every_slot_with_any_two_nodes_down() {
    let mut cluster = Cluster::with_node_list(5, &Options::default().arg("--shards=2").arg("--replicas=5")).launched();
    let group_in = |slot: u16| (0..).map(|n| format!("g{n}")).find(|name| slot_of(name) == slot).unwrap();
    let groups = Vec::from_iter((0..64).map(group_in));
    for group in &groups {
        let channel = json!({"channel_id": group, "channel_type": 2, "subscribers": ["ann"]});
        backup::post(&cluster.nodes[0].api(), "/channel", &channel);
    }
    let pairs = (0..5_usize).flat_map(|first| (first + 1..5).map(move |second| [first, second]));
    for (seq, down) in (1..).zip(pairs) {
        wait_until("two failures to be survivable", || cluster.status(0)["failures_survived"] == 2);
        down.iter().for_each(|index| cluster.nodes[*index].kill9());
        let survivor = (0..5).find(|index| !down.contains(index)).unwrap();
        wait_until("the remaining nodes to lead all slots", || {
            let status = cluster.status(survivor);
            let alive = (0..5).filter(|index| !down.contains(index));
            let led: u64 = alive.map(|index| status["nodes"][index]["slots_led"].as_u64().unwrap()).sum();
            led == 64 && status["failures_survived"] == 0
        });
        write_and_read(&cluster.nodes[survivor], &groups, seq);
        cluster.launch();
    }
}

#[test]
#[ignore = "slow: grows a cluster twice, and restores up to five backups"]
fn backups_during_and_after_moves_restore_completely() {
    let (mut cluster, mut resizer) = Resizer::new(&backup::options(), false);
    cluster.launch();
    let mut expected = ExpectedState::populate(&cluster.nodes[0]);
    resizer.run(&mut cluster, ResizeStep::Grow(3));
    for mut node in resizer.spare.drain(..) {
        node.spawn().unwrap();
        cluster.nodes.push(node);
    }
    let is_moving = || find_move(&try_status(&cluster.nodes[0])).is_some();
    wait_for("a moving slot", TIMEOUT, || is_moving().then_some(()));
    let mut backups = Vec::new();
    while backups.is_empty() || (backups.len() < BACKUPS_MAX && is_moving()) {
        let repository = Repository::local();
        repository.back_up(&cluster.nodes[backups.len()]);
        backups.push((repository, expected.clone()));
        expected.write_round(&cluster.nodes[0].api());
    }

    // The last two backups need the nodes that have joined, because the first node is gone.
    wait_for_size(&cluster.nodes[0], 5);
    run_cluster_ok(&cluster.nodes[4], "remove 1 --wait --timeout 5m");
    wait_for_size(&cluster.nodes[4], 4);
    expected.write_round(&cluster.nodes[4].api());
    let (live, stopped) = (Repository::local(), Repository::local());
    live.back_up(&cluster.nodes[4]);
    cluster.nodes.iter_mut().for_each(Server::kill9);
    let dirs = cluster.nodes[1..].iter().map(|node| format!(" --data-dir={}", node.data_dir().display()));
    let output = stopped.run_ok(&format!("backup{}", String::from_iter(dirs)), None);
    assert_contains(&output, "no acknowledged data is missing");
    backups.extend([(live, expected.clone()), (stopped, expected)]);
    for (repository, mut expected) in backups {
        expected.check(&repository.restore());
    }
}
