//! Runs each procedure of docs/operations/runbook.md with real processes. The commands and their expected output come
//! from that page. A test only creates the situation that the procedure starts from, and checks the data afterwards.

mod page;

use crate::corruption::random_text;
use page::{Hosts, Procedure};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::Duration;
use wukong_api::ids::{ChannelKey, SlotId, channel_type, slot_of};
use wukong_api::store::rows::{ChannelHead, RowFormat};
use wukong_api::store::{Family, keys};
use wukong_storage::BulkDb;
use wukong_tests::support::backup::{self, ExpectedState, GROUPS, assert_contains, files, post};
use wukong_tests::support::{Server, wait_for, wait_until};
use wukong_util::limits::SLOTS;

/// Bootstraps a cluster on the first `size` hosts, and writes some data.
fn start_cluster(size: usize) -> (Hosts, ExpectedState) {
    let mut hosts = Hosts::new();
    hosts.bootstrap(size, |_| String::new());
    let expected = ExpectedState::populate(&hosts.servers[0]);
    (hosts, expected)
}

fn status(server: &Server) -> Value {
    server.api().get("/cluster/status").json()
}

/// Returns the number of replicas of each node.
fn replica_counts(server: &Server) -> Vec<u64> {
    let nodes = server.api().get("/cluster/nodes").json();
    nodes["data"].as_array().unwrap().iter().map(|node| node["slot_count"].as_u64().unwrap()).collect()
}

/// Kills the servers at the indexes `victims`, and waits until `survivor` knows no leader among them.
fn kill(hosts: &mut Hosts, victims: &[usize], survivor: usize) {
    victims.iter().for_each(|index| hosts.servers[*index].kill9());
    wait_until("the remaining nodes to lead all slots", || {
        let status = status(&hosts.servers[survivor]);
        let is_alive = |id: &Value| id != 0 && victims.iter().all(|index| *id != 1001 + *index);
        status["slots"].as_array().unwrap().iter().all(|slot| is_alive(&slot["leader_id"]))
            && is_alive(&status["cluster_slot"]["leader_id"])
    });
}

#[track_caller]
fn assert_exits_with(server: &mut Server, reason: &str) {
    assert_eq!(server.wait_exit().code(), Some(1));
    assert_contains(&server.log(), reason);
}

#[test]
fn every_section_with_an_example_has_a_test() {
    let headings =
        Vec::from_iter(page::sections().filter(|(_, examples)| !examples.is_empty()).map(|(title, _)| title));
    assert!(headings.len() > 10, "{headings:?}");
    for heading in headings {
        assert!(include_str!("mod.rs").contains(&format!("Procedure::load({heading:?})")), "{heading} has no test");
    }
}

#[test]
fn single_node_grows_to_three_and_can_then_fail() {
    let mut hosts = Hosts::new();
    hosts.servers[0].launch();
    let mut expected = ExpectedState::populate(&hosts.servers[0]);
    Procedure::load("Grow a single node to three").run_example(&mut hosts);
    assert_eq!(status(&hosts.servers[1])["warnings"], json!([]));
    kill(&mut hosts, &[0], 1);
    expected.check(&hosts.servers[1]);
    // With its usual options, the rebuilt host asks its peers instead of creating a cluster.
    fs::remove_dir_all(hosts.servers[0].data_dir()).unwrap();
    hosts.servers[0].spawn().unwrap();
    hosts.servers[0].wait_for_log("wukongim cluster replace 1001");
}

#[test]
#[ignore = "slow: moves 76 replicas"]
fn added_nodes_get_an_even_share() {
    let (mut hosts, mut expected) = start_cluster(3);
    Procedure::load("Add nodes").run_example(&mut hosts);
    let counts = replica_counts(&hosts.servers[0]);
    assert!(counts.len() == 5 && counts.iter().all(|count| (38..=39).contains(count)), "{counts:?}");
    expected.check(&hosts.servers[4]);
}

#[test]
#[ignore = "slow: moves 76 replicas, and waits for a dead node"]
fn running_and_dead_node_are_removed_together() {
    let (mut hosts, mut expected) = start_cluster(5);
    kill(&mut hosts, &[4], 0);
    Procedure::load("Remove nodes").run_example(&mut hosts);
    assert_exits_with(&mut hosts.servers[3], "was removed from the cluster");
    assert_eq!(replica_counts(&hosts.servers[0]), [64; 3]);
    expected.check(&hosts.servers[2]);
}

#[test]
#[ignore = "slow: changes the voters of all slots"]
fn cluster_shrinks_to_one_node() {
    let (mut hosts, mut expected) = start_cluster(3);
    Procedure::load("Shrink to one node").run_example(&mut hosts);
    hosts.servers[1..3].iter_mut().for_each(|server| assert_exits_with(server, "was removed from the cluster"));
    hosts.servers[0].restart();
    hosts.run("host1$ wukongim cluster status --wait --nodes 1");
    expected.check(&hosts.servers[0]);
}

#[test]
#[ignore = "slow: fills a new node"]
fn lost_node_is_replaced_on_another_host() {
    let (mut hosts, mut expected) = start_cluster(3);
    kill(&mut hosts, &[1], 0);
    Procedure::load("Replace a disk or a node").run_example(&mut hosts);
    kill(&mut hosts, &[0], 3);
    expected.check(&hosts.servers[3]);
}

#[test]
#[ignore = "slow: fills a new store"]
fn corrupt_node_gets_a_new_store() {
    let mut hosts = Hosts::new();
    hosts.servers[1].options.env.push(("WK_STORAGE_SCRUBINTERVAL".into(), "1s".into()));
    hosts.bootstrap(3, |_| String::new());
    let mut expected = ExpectedState::populate(&hosts.servers[0]);
    let old_store = status(&hosts.servers[0])["nodes"][1]["store_id"].clone();
    post(&hosts.servers[1].api(), "/retention/compact", &json!({}));
    let tables = files(&hosts.servers[1].data_dir().join("db"));
    let tables = tables.iter().filter(|file| file.extension().is_some_and(|extension| extension == "sst"));
    let largest = tables.max_by_key(|file| fs::metadata(file).unwrap().len()).unwrap();
    let (file, mut byte) = (File::options().read(true).write(true).open(largest).unwrap(), [0]);
    file.read_exact_at(&mut byte, 100).unwrap();
    file.write_all_at(&[byte[0] ^ 1], 100).unwrap();

    Procedure::load("Repair a corrupt node").run_example(&mut hosts);
    let new_store = status(&hosts.servers[0])["nodes"][1]["store_id"].clone();
    assert_ne!(new_store, old_store);
    // A repetition that names the old store must leave the new one alone.
    hosts.run(&format!("host1$ wukongim cluster repair 1002 --store {} --wait", old_store.as_str().unwrap()));
    assert_eq!(status(&hosts.servers[0])["nodes"][1]["store_id"], new_store);
    kill(&mut hosts, &[0], 1);
    expected.check(&hosts.servers[1]);
}

/// Restarts `server` with an undecodable head row in the group `channel_id`.
fn corrupt_head_row(server: &mut Server, channel_id: &str) {
    assert!(server.sigterm().success());
    let channel = ChannelKey { id: channel_id.into(), kind: channel_type::GROUP };
    let (key, db) = (keys::head(slot_of(channel_id, SLOTS), &channel), BulkDb::open(&server.data_dir()).unwrap());
    assert!(db.get(Family::Raft, &key).unwrap().is_some(), "the node has no channel {channel_id}");
    db.write([(Family::Raft, &key[..], &b"corrupt"[..])].into_iter()).unwrap();
    drop(db);
    server.spawn().unwrap();
    server.wait_for_log("corrupt");
}

#[test]
#[ignore = "slow: fills two new stores"]
fn two_corrupt_nodes_lose_no_channel() {
    let (mut hosts, mut expected) = start_cluster(3);
    let mut api = hosts.servers[0].api();
    let groups = (GROUPS..).filter(|n| slot_of(format!("g{n}"), SLOTS) == SlotId(0)).take(2);
    let sent = Vec::from_iter(groups.map(|n| {
        post(&api, "/channel", &json!({"channel_id": format!("g{n}"), "channel_type": 2, "subscribers": ["ann"]}));
        (format!("g{n}"), backup::send(&api, n, "only", b"text"))
    }));
    hosts.run("host1$ wukongim cluster status --wait");
    for (server, (channel_id, _)) in hosts.servers[1..].iter_mut().zip(&sent) {
        corrupt_head_row(server, channel_id);
    }

    Procedure::load("Repair several corrupt nodes").run_example(&mut hosts);
    // Only the two new stores remain.
    kill(&mut hosts, &[0], 1);
    expected.check(&hosts.servers[1]);
    api = hosts.servers[1].api();
    for (channel_id, message) in sent {
        assert_eq!(api.channel_messages("ann", &channel_id, 2, 1), [message]);
    }
}

#[test]
#[ignore = "slow: waits for four row repairs, restores a backup and fills two new nodes"]
fn corrupt_majority_is_recovered_with_the_messages_that_only_it_has() {
    let (mut hosts, mut expected) = start_cluster(3);
    // Without the third node, each write needs the disk of the first one.
    kill(&mut hosts, &[2], 0);
    expected.write_round(&hosts.servers[0].api());
    hosts.servers[2].spawn().unwrap();
    hosts.run("host1$ wukongim cluster status --wait");
    kill(&mut hosts, &[0], 1);
    expected.write_round(&hosts.servers[1].api());
    hosts.servers[1..3].iter_mut().for_each(|server| assert!(server.sigterm().success()));
    // Neither log with the last message of the group names its channel any more.
    let (slot, channel) = (slot_of("g0", SLOTS), ChannelKey { id: "g0".into(), kind: channel_type::GROUP });
    for server in &hosts.servers[1..3] {
        let (head_key, db) = (keys::head(slot, &channel), BulkDb::open(&server.data_dir()).unwrap());
        let head = ChannelHead::decode(&db.get(Family::Raft, &head_key).unwrap().unwrap().into()).unwrap();
        let identity_key = keys::log_identity(slot, head.channel_no);
        let rows = [(Family::Raft, &head_key[..]), (Family::Index, &identity_key[..])];
        db.write(rows.into_iter().map(|(family, key)| (family, key, &b"corrupt"[..]))).unwrap();
    }
    hosts.servers[..3].iter_mut().for_each(|server| server.spawn().unwrap());
    hosts
        .run("host1$ wukongim cluster status\n...64 of 64 slots have a leader.\nWarning: ...Repair several corrupt...");
    hosts.run("host1$ wukongim cluster repair 1003");
    let blocked = wait_for("the status to ask for an operator", Duration::from_secs(300), || {
        Some(status(&hosts.servers[0])).filter(|status| status["needs_operator"] == true)
    });
    assert_contains(&blocked.to_string(), "Resolve corruption that blocks a change");

    Procedure::load("Resolve corruption that blocks a change").run_example(&mut hosts);
    kill(&mut hosts, &[0], 1);
    expected.check(&hosts.servers[1]);
}

/// Flips a bit in the SST block that stores `payload`, which must be incompressible.
fn corrupt_block(server: &Server, payload: &[u8]) {
    let (part, mut flips) = (&payload[payload.len() / 2..][..20], 0);
    let tables = files(&server.data_dir().join("db"));
    for table in tables.iter().filter(|file| file.extension().is_some_and(|extension| extension == "sst")) {
        let mut bytes = fs::read(table).unwrap();
        if let Some(at) = bytes.windows(part.len()).position(|window| window == part) {
            bytes[at] ^= 1;
            fs::write(table, bytes).unwrap();
            flips += 1;
        }
    }
    assert!(flips > 0, "no SST file has the message");
}

#[test]
#[ignore = "slow: fills two new stores"]
fn repair_finishes_if_each_node_has_the_only_intact_copy_of_a_block() {
    let (mut hosts, mut expected) = start_cluster(3);
    let api = hosts.servers[0].api();
    let payloads = Vec::from_iter((0..36).map(|n| random_text(2_000 + n)));
    payloads.iter().for_each(|payload| expected.send(&api, 0, payload.as_bytes()));
    wait_until("all groups to quiesce", || {
        hosts.servers[..3].iter().map(|server| server.metric("channels_quiesced_total")).sum::<u64>() >= GROUPS as u64
    });
    for server in &hosts.servers[..3] {
        post(&server.api(), "/retention/compact", &json!({}));
    }
    for (n, server) in hosts.servers[..3].iter_mut().enumerate() {
        assert!(server.sigterm().success());
        for block in (0..3).filter(|block| *block != n) {
            corrupt_block(server, payloads[5 + 12 * block].as_bytes());
        }
    }
    hosts.servers[..3].iter_mut().for_each(|server| server.spawn().unwrap());
    hosts.run("host1$ wukongim cluster status\n...64 of 64 slots have a leader.\nUnder-replicated slots: 0...");

    hosts.run("host1$ wukongim cluster repair 1003 --wait\nhost1$ wukongim cluster repair 1002 --wait");
    assert!(hosts.servers[0].metric("storage_corruption_errors_total") > 0);
    kill(&mut hosts, &[0], 1);
    expected.check(&hosts.servers[1]);
}

#[test]
#[ignore = "slow: restores a backup and fills two new nodes"]
fn last_survivor_becomes_a_new_cluster() {
    let (mut hosts, mut expected) = start_cluster(3);
    // Without the third node, each write needs the disk of the first one.
    kill(&mut hosts, &[2], 0);
    expected.write_round(&hosts.servers[0].api());
    hosts.servers[1].kill9();
    Procedure::load("Recover from a lost majority").run_example(&mut hosts);
    kill(&mut hosts, &[0], 3);
    expected.check(&hosts.servers[3]);
}

#[test]
#[ignore = "slow: adds 128 replicas"]
fn five_replicas_in_three_zones_survive_the_loss_of_a_zone() {
    let mut hosts = Hosts::new();
    hosts.bootstrap(5, |index| ["--zone a", "--zone a", "--zone b", "--zone b", ""][index].to_owned());
    let mut expected = ExpectedState::populate(&hosts.servers[0]);
    hosts.run("host1$ wukongim cluster status\nWarning: node 1005 has no zone...");
    let mut procedure = Procedure::load("Use five replicas and zones");
    procedure.run_example(&mut hosts);
    procedure.run_example(&mut hosts);
    let warnings = status(&hosts.servers[0])["warnings"].to_string();
    assert!(warnings.starts_with("[\"node 1001 names no peers") && !warnings.contains("zone"), "{warnings}");
    kill(&mut hosts, &[0, 1], 4);
    expected.check(&hosts.servers[4]);
}

#[test]
#[ignore = "slow: fills a new store"]
fn node_of_a_second_cluster_returns_to_the_first() {
    let (mut hosts, mut expected) = start_cluster(3);
    hosts.servers.iter_mut().for_each(Server::kill9);
    fs::remove_dir_all(hosts.servers[0].data_dir()).unwrap();
    hosts.run("host1$ wukongim init\nhost1$ wukongim run --nodes 1\nhost1$ wukongim cluster status --wait --nodes 1");
    hosts.servers[1..3].iter_mut().for_each(|server| server.spawn().unwrap());
    assert_exits_with(&mut hosts.servers[0], "bootstrapped a second cluster");
    hosts.servers[1..3].iter_mut().for_each(|server| server.wait_until_ready().unwrap());
    Procedure::load("Undo a second cluster").run_example(&mut hosts);
    expected.check(&hosts.servers[0]);
}

#[test]
#[ignore = "slow: starts four nodes and balances them"]
fn moved_replica_stays_while_the_cluster_restores_the_balance() {
    let (mut hosts, mut expected) = start_cluster(4);
    Procedure::load("Move a replica").run_example(&mut hosts);
    assert_eq!(replica_counts(&hosts.servers[0]), [48; 4]);
    expected.check(&hosts.servers[3]);
}

#[test]
#[ignore = "slow: starts four nodes and restarts one"]
fn blocked_move_names_its_cause_and_continues() {
    let mut hosts = Hosts::new();
    let stall_file = hosts.servers[3].dir().join("stall");
    let stall_option = format!("--test-stall-file {}", stall_file.display());
    hosts.bootstrap(4, |index| if index == 3 { stall_option.clone() } else { String::new() });
    // The hanging disk keeps the move from finishing before its destination is killed.
    fs::write(&stall_file, "").unwrap();
    hosts.run("host1$ wukongim cluster move 8 --from 1003 --to 1004");
    hosts.servers[3].kill9();
    let mut procedure = Procedure::load("Unblock a move");
    procedure.run_example(&mut hosts);
    wait_until("the metric of the blocked move", || {
        hosts.servers[..3].iter().map(|server| server.metric("slot_moves_blocked")).sum::<u64>() > 0
    });
    assert!(hosts.servers[0].metric("cluster_changes_pending") > 0);
    procedure.run_example(&mut hosts);
    hosts.run("host1$ wukongim cluster slots\n8 ... [1001,1002,1004]");
}
