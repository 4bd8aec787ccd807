//! Tests the procedures of docs/operations/upgrading.md.
//!
//! `WUKONGIM_PREVIOUS_BIN` names a binary of the previous feature level. Without it, the binary under test plays that
//! role with `--max-feature-level`.

use crate::rolling_config::Load;
use serde_json::json;
use std::process::Command;
use wukong_api::ids::ShardId;
use wukong_api::store::Family;
use wukong_api::store::levels::{FEATURE_LEVEL, marker_key};
use wukong_storage::BulkDb;
use wukong_tests::support::backup::{Repository, assert_contains, crc32, run};
use wukong_tests::support::{Cluster, Options, Server};

const PREVIOUS_LEVEL: u16 = FEATURE_LEVEL - 1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Version {
    Previous,
    Current,
}

/// Stops `node` if it is running, and selects the version of its next process.
pub fn install(node: &mut Server, version: Version) {
    if node.is_running() {
        assert_eq!(node.sigterm().code(), Some(0));
    }
    let (options, cap) = (&mut node.options, format!("--max-feature-level={PREVIOUS_LEVEL}"));
    options.binary = std::env::var_os("WUKONGIM_PREVIOUS_BIN").filter(|_| version == Version::Previous);
    options.args.retain(|arg| *arg != *cap);
    if version == Version::Previous && options.binary.is_none() {
        options.args.push(cap.into());
    }
}

/// Runs `wukongim cluster ARGS`, asserts its exit code, and returns its output.
#[track_caller]
pub fn cluster_command(node: &Server, args: &str, code: i32) -> String {
    let mut command = Command::new(wukong_tests::server_binary());
    run(command.args(["cluster", "--http", &node.http()]).args(args.split(' ')).env_clear(), code)
}

#[track_caller]
fn assert_level(node: &Server, level: u16) {
    assert_eq!(node.api().get("/cluster/status").json()["feature_level"], level);
    assert_contains(&node.metrics(), &format!("\nwukongim_feature_level {level}"));
}

fn assert_previous_version_is_refused(node: &mut Server) {
    install(node, Version::Previous);
    node.spawn().expect("failed to spawn the server");
    node.wait_for_failure(&format!("uses feature level {FEATURE_LEVEL}"));
}

#[test]
fn rolling_upgrade_and_rollback_lose_no_message() {
    let mut cluster = Cluster::with_node_list(3, &Options::default().env("WK_SHARDS", "2"));
    cluster.nodes.iter_mut().for_each(|node| install(node, Version::Previous));
    cluster.launch();
    let load = Load::with_retries(&cluster, 1);
    let roll = |cluster: &mut Cluster, indexes: &[usize], version| {
        for index in indexes {
            install(&mut cluster.nodes[*index], version);
            cluster.launch();
            load.wait_for_acks();
        }
    };
    roll(&mut cluster, &[0, 1, 2], Version::Current);
    cluster_command(&cluster.nodes[0], "upgrade --dry-run", 0);
    roll(&mut cluster, &[2, 1, 0], Version::Previous);
    roll(&mut cluster, &[0, 1], Version::Current);
    assert_contains(&cluster_command(&cluster.nodes[0], "upgrade", 1), "Node 3 supports only level");
    roll(&mut cluster, &[2], Version::Current);
    cluster.nodes.iter().for_each(|node| assert_level(node, PREVIOUS_LEVEL));
    cluster_command(&cluster.nodes[1], "upgrade", 0);
    cluster.nodes.iter().for_each(|node| assert_level(node, FEATURE_LEVEL));
    assert_contains(&cluster_command(&cluster.nodes[2], "upgrade", 0), "no node supports a higher one");
    assert_previous_version_is_refused(&mut cluster.nodes[0]);
    roll(&mut cluster, &[0], Version::Current);
    assert_eq!(load.finish(&cluster), Vec::<String>::new(), "no send may fail after its retry");
}

#[test]
fn standalone_node_and_its_backups_keep_their_level_until_upgrade() {
    assert_level(&Server::start(Options::default()), FEATURE_LEVEL);
    let (mut node, repository) = (Server::new(Options::default()), Repository::local());
    for version in [Version::Previous, Version::Current, Version::Previous, Version::Current] {
        install(&mut node, version);
        node.launch();
    }
    for level in [PREVIOUS_LEVEL, FEATURE_LEVEL] {
        assert_level(&node, level);
        repository.back_up(&node);
        assert_level(&repository.restore(), level);
        cluster_command(&node, "upgrade", 0);
    }
    assert_previous_version_is_refused(&mut node);
}

#[test]
fn data_and_backup_of_next_level_are_refused() {
    let (mut node, repository, next) = (Server::start(Options::default()), Repository::local(), FEATURE_LEVEL + 1);
    let reason = format!("uses feature level {next}");
    repository.back_up(&node);
    let (path, mut manifest) = repository.manifest();
    manifest["feature_level"] = json!(next);
    let body = format!("{manifest}\n");
    std::fs::write(path, format!("{body}crc {:08x}\n", crc32(body.as_bytes()))).unwrap();
    repository.assert_fails("restore", Some(&node.dir().join("restored")), &reason);

    assert_eq!(node.sigterm().code(), Some(0));
    let marker = marker_key(next, ShardId(1));
    BulkDb::open(&node.data_dir()).unwrap().write([(Family::Raft, &marker[..], &[][..])].into_iter()).unwrap();
    let mut check_data = Command::new(wukong_tests::server_binary());
    assert_contains(&run(check_data.arg("check-data").arg(node.data_dir()), 1), &reason);
    node.spawn().expect("failed to spawn the server");
    node.wait_for_failure(&reason);
}
