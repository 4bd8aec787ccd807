//! Runs each workload of `wukongim bench` at a small scale, and checks that the workload reports results and loses no
//! messages.

mod messenger_costs;

use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use wukong_tests::server_binary;
use wukong_tests::support::{Options, Server, TempDir, run_in_parallel};

fn run_bench(dir: &Path, args: &str) -> Output {
    let mut command = Command::new(server_binary());
    command.arg("bench").args(args.split(' ')).stdin(Stdio::null());
    command.arg("--json").arg(dir.join("report.json")).output().expect("failed to run the command")
}

/// Returns an unused path in the build directory. The benchmark requires a real disk, and the system's temporary
/// directory may be in memory.
fn unique_disk_dir() -> PathBuf {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let name = format!("bench-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    Path::new(env!("CARGO_TARGET_TMPDIR")).join(name)
}

/// Speeds up rebalancing, because a workload on three nodes starts only after the slots are balanced.
const FAST_REBALANCE: &str = "--server-arg=--test-timeout=rebalance=250ms";

/// Runs a workload with `--self-host` in a new data directory, asserts that it passes, and returns its JSON report.
fn run_self_hosted(args: &str) -> Value {
    let (dir, data_dir) = (TempDir::new(), unique_disk_dir());
    let full_args = format!("{args} --self-host --no-pin {FAST_REBALANCE} --data-dir {}", data_dir.display());
    let out = run_bench(dir.path(), &full_args);
    let text = format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    assert!(out.status.success(), "{args}:\n{text}");
    let report = std::fs::read_to_string(dir.path().join("report.json")).expect("failed to read the report");
    let json: Value = serde_json::from_str(&report).expect("invalid JSON");
    assert_eq!(json["verdict"], "ok", "{args}:\n{text}");
    let build = json["builds"]["server"].as_str().expect("the report must name the server's build");
    assert!(json["builds"]["generator"] == build && text.contains(build), "{args}:\n{text}");
    std::fs::remove_dir(data_dir).expect("the benchmark must leave the data directory empty");
    json
}

const SHORT_RUN_ARGS: &str = "--seconds 1 --warmup 1 --verify --payload 64";

#[test]
fn fixed_rate_workloads_deliver_all_messages() {
    let cases = [
        ("--workload pairs --pairs 4 --rate 40 --token-auth", 40, 1.0),
        ("--workload fan-out --receivers 12 --rate 10", 10, 12.0),
        ("--workload offline-group --members 600 --receivers 3 --rate 10 --idle 0", 10, 3.0),
    ];
    run_in_parallel(cases, |(args, sent, receivers)| {
        let results = run_self_hosted(&format!("{args} {SHORT_RUN_ARGS}"))["results"].take();
        assert_eq!((results["sent"].as_u64(), results["accepted"].as_u64()), (Some(sent), Some(sent)), "{args}");
        assert_eq!(results["deliveries_per_message"].as_f64(), Some(receivers), "{args}");
        assert_eq!(results["delivered"].as_f64(), Some(sent as f64 * receivers), "{args}");
        assert_eq!(results["last_recv"]["count"].as_u64(), Some(sent), "{args}");
        assert!(results["resident_bytes"].as_u64() > Some(1 << 20), "{args}");
    });
}

#[test]
fn cluster_run_reports_cost_per_message() {
    let results =
        run_self_hosted(&format!("--workload pairs --nodes 3 --pairs 20 --rate 40 {SHORT_RUN_ARGS}"))["results"].take();
    assert_eq!((results["accepted"].as_u64(), results["delivered"].as_u64()), (Some(40), Some(40)));
    for name in ["fsyncs", "peer_frames", "peer_bytes", "forwards", "remote_pushes"] {
        assert!(results["costs"][name].as_f64() > Some(0.0), "{name}: {results}");
    }
    assert_costs_are_reported(&results["costs"], 3);
}

/// Asserts that `costs` has the server's CPU time and every count, in total and for each of `nodes` nodes.
fn assert_costs_are_reported(costs: &Value, nodes: usize) {
    let per_node = costs["nodes"].as_array().expect("no costs per node");
    assert_eq!(per_node.len(), nodes, "{costs}");
    for costs in per_node.iter().chain([costs]) {
        for name in ["cpu_us", "rows_written", "storage_reads", "fsyncs", "channels_loaded", "slot_entries"] {
            assert!(costs[name].is_number(), "{name}: {costs}");
        }
        for name in ["raft_messages", "remote_shard_messages", "peer_frames"] {
            assert!(nodes == 1 || costs[name].is_number(), "{name}: {costs}");
        }
        assert!(costs["threads_us"]["shard-0"].is_number() && costs["serial_us"]["shard-0"].is_number(), "{costs}");
    }
}

#[test]
#[ignore = "slow: a variant of a cluster benchmark"]
fn sparse_workload_loads_every_channel_when_new_and_after_restart() {
    run_in_parallel([1, 3], |nodes| {
        // A restarted cluster loads the channels that had not quiesced by itself, possibly before the measurement.
        let idle = if nodes == 1 { 0 } else { wukong_api::limits::QUIESCE_IDLE_TIMEOUT.as_secs() + 3 };
        let json = run_self_hosted(&format!(
            "--workload sparse --nodes {nodes} --users 11 --channels 55 --states restarted --idle {idle} --verify"
        ));
        assert_eq!(json["read_back"], 110, "{json}");
        for state in ["new", "restarted"] {
            let results = &json["results"][state];
            assert_eq!([&results["accepted"], &results["delivered"]], [55, 55], "{results}");
            assert_costs_are_reported(&results["costs"], nodes);
            assert!(results["costs"]["rows_written"].as_f64() > Some(1.0), "{results}");
            assert!(results["costs"]["channels_loaded"].as_f64() >= Some(1.0), "{results}");
            assert!(results["channel_memory"]["bytes_per_channel_without_storage"].is_number(), "{results}");
        }
    });
}

/// The server's memory limit evicts most channels, so that the test does not have to wait for their idle timeout.
#[test]
fn sparse_workload_reloads_evicted_channels_and_reports_the_remaining_ones() {
    let json = run_self_hosted(
        "--workload sparse --users 65 --channels 2000 --in-flight 32 --states evicted --idle 0 --evict-timeout 0 \
         --shards 1 --server-arg=--max-channel-memory=2MiB",
    );
    let results = &json["results"]["evicted"];
    assert!(results["costs"]["channels_loaded"].as_f64() > Some(0.5), "{results}");
    assert!(json["notes"].to_string().contains("channels were not evicted"), "{json}");
}

#[test]
#[ignore = "slow: a variant of a cluster benchmark"]
fn http_send_workload_reads_back_every_accepted_message() {
    run_in_parallel([1, 3], |nodes| {
        let json = run_self_hosted(&format!(
            "--workload http-send --nodes {nodes} --shards 2 --callers 4 --channels 6 --warmup 0 --seconds 1"
        ));
        let calls = json["results"]["calls"].as_u64().expect("no number of calls");
        assert_eq!([&json["accepted"], &json["read_back"]], [calls + 6, calls + 6], "{json}");
        assert_costs_are_reported(&json["results"]["costs"], nodes);
        assert!(json["results"]["costs"]["threads_us"]["shard-1"].is_number(), "{json}");
    });
}

#[test]
#[ignore = "slow: a variant of a cluster benchmark"]
fn sync_workload_checks_conversations_of_all_users() {
    run_in_parallel([1, 3], |nodes| {
        let json = run_self_hosted(&format!(
            "--workload sync --nodes {nodes} --users 7 --channels 21 --callers 7 --idle 0 --warmup 0 --seconds 1"
        ));
        let results = &json["results"];
        assert_eq!([&results["conversations_per_user"], &results["users_checked"]], [6.0, 7.0], "{results}");
        assert_costs_are_reported(&results["costs"], nodes);
    });
}

#[test]
fn aged_workload_reads_and_extends_the_channels_after_a_restart() {
    let json = run_self_hosted(
        "--workload aged --users 5 --channels 10 --messages 205 --callers 5 --rate 20 --idle 0 --warmup 0 --seconds 1 \
         --verify",
    );
    let results = &json["results"];
    assert_eq!([&results["sync"]["users_checked"], &results["sends"]["delivered"]], [5, 20], "{json}");
    assert_eq!(json["read_back"], 225, "{json}");
    for operation in ["sync", "history", "sends"] {
        assert_costs_are_reported(&results[operation]["costs"], 1);
    }
}

#[test]
#[ignore = "slow: a variant of a cluster benchmark"]
fn messenger_workload_continues_after_restart_and_stores_every_message() {
    run_in_parallel([1, 3], |nodes| {
        let json = run_self_hosted(&format!(
            "--workload messenger --nodes {nodes} --users 40 --members 20 --conversations 4 --groups 2 --repeat 2 \
             --idle 1 --warmup 0 --verify"
        ));
        // The setup sends 8 + 64 + 4 messages, and each round of the phases 8 + 32 + 2 + 2.
        assert_eq!(json["read_back"], 76 + 2 * 44, "{json}");
        for phase in ["sync", "online", "offline", "group", "burst"] {
            assert_costs_are_reported(&json["results"][phase]["costs"], nodes);
        }
    });
}

#[test]
fn workloads_with_shared_users_and_http_callers_run_against_running_server() {
    let server = Server::start(Options::default());
    let cases = [
        "--workload pairs --users 5 --pairs 10 --in-flight 1",
        "--workload sparse --users 5 --channels 10 --states quiesced --rate 100 --idle 0",
        "--workload http-send --callers 2 --channels 2",
        "--workload sync --users 5 --channels 10 --callers 2 --idle 0",
    ];
    run_in_parallel(cases, |args| {
        let dir = TempDir::new();
        let out = run_bench(dir.path(), &format!("{args} --api {} --warmup 0 --seconds 1 --verify", server.http()));
        let text = format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
        // Without a process ID, the CPU time comes from `/metrics`.
        assert!(out.status.success() && text.contains("µs CPU") && text.contains("read back"), "{args}:\n{text}");
    });
}

#[test]
fn invalid_load_parameters_are_rejected_with_remedy() {
    for (args, expected) in [
        ("--workload sync --users 2", "--users 2: expected 3 to"),
        ("--workload sync --callers 10001", "--callers 10001: expected 1 to 10000"),
        ("--workload http-send --channels 10000001", "--channels 10000001: expected 1 to"),
        ("--workload sparse --channels 499001", "1000 users form at most 499000 channels; raise --users"),
        ("--workload sparse --states restarted", "add --self-host"),
        ("--workload sync --rate 5", "use --callers"),
        ("--workload http-send --channels 3", "each of the 64 callers needs a channel"),
        ("--workload restart", "restart was removed; the closest one is `--workload aged`"),
        ("--workload offline-group --members 100", "a sender and 100 receivers; raise it"),
        ("--workload aged", "add --self-host"),
        ("--workload messenger", "add --self-host"),
        ("--workload messenger --users 150", "expected a multiple of --members 100"),
        ("--workload messenger --users 100 --conversations 22", "only 20 users are online"),
        ("--workload messenger --groups 21", "online and offline need direct chats"),
    ] {
        let output = run_bench(&std::env::temp_dir(), args);
        assert_eq!(output.status.code(), Some(2), "{args}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    }
}

#[test]
#[ignore = "slow: a variant of a cluster benchmark"]
fn failover_workload_measures_recovery() {
    let results =
        run_self_hosted("--workload failover --nodes 3 --conns 40 --channels 400 --senders 2")["results"].take();
    // The new leader of each slot that the killed node led commits a few entries, about 50 in total. It commits none
    // for a channel.
    assert!(results["slot_entries"].as_f64().is_some_and(|entries| (10.0..200.0).contains(&entries)), "{results}");
    assert!(results["registered_seconds"].as_f64() > Some(0.0), "{results}");
}

#[test]
fn offline_sync_workload_pages_all_messages() {
    let json = run_self_hosted("--workload offline-sync --channels 7 --messages 30 --repeat 4 --payload 64");
    let results = &json["results"];
    assert_eq!((results["sync"]["count"].as_u64(), results["paged_messages"].as_u64()), (Some(4), Some(30)));
    assert!(json["disk_bytes_per_message"].as_u64() > Some(64));
}

/// The workload produces more matches than the limit at which a search stops counting its `total`.
#[test]
fn search_workload_finds_exactly_written_messages() {
    let json = run_self_hosted("--workload search --channels 150 --messages 6000 --repeat 20");
    assert!(json["results"]["rebuilt_bytes"].as_u64() > Some(0), "{json}");
}

#[test]
fn running_server_is_discovered_through_its_api() {
    let (dir, server) = (TempDir::new(), Server::start(Options::default()));
    let args = format!("--workload fan-out --api http://{} --receivers 5 --rate 10 {SHORT_RUN_ARGS}", server.http());
    let out = run_bench(dir.path(), &args);
    assert!(out.status.success(), "{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    let without_api = run_bench(dir.path(), "--workload fan-out --addr 127.0.0.1:9");
    assert_eq!(without_api.status.code(), Some(2));
    assert!(
        String::from_utf8_lossy(&without_api.stderr).contains("--http"),
        "creating groups must require the HTTP API"
    );
}
