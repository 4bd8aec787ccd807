//! Each workload of `wukongim bench`, tiny, against a server that it starts itself: figures come out, nothing is lost.

use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use wukong_tests::server_binary;
use wukong_tests::support::{Options, Server, TempDir, run_in_parallel};

fn bench(dir: &Path, words: &str) -> Output {
    let mut command = Command::new(server_binary());
    command.arg("bench").args(words.split(' ')).stdin(Stdio::null());
    command.arg("--json").arg(dir.join("report.json")).output().expect("it runs")
}

/// A folder that nobody else uses. The temporary directory may be in memory, which the generator refuses; the build is
/// on a disk.
fn on_disk() -> PathBuf {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let name = format!("bench-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    Path::new(env!("CARGO_TARGET_TMPDIR")).join(name)
}

/// A workload on three nodes starts only when their slots are balanced.
const FAST_REBALANCE: &str = "--server-arg=--test-timeout=rebalance=250ms";

/// Runs a workload on a server of its own in a directory of its own; gives its JSON, in which nothing may be wrong.
fn own(words: &str) -> Value {
    let (dir, disk) = (TempDir::new(), on_disk());
    let place = format!("{words} --self-host --no-pin {FAST_REBALANCE} --data-dir {}", disk.display());
    let out = bench(dir.path(), &place);
    let said = format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    assert!(out.status.success(), "{words}:\n{said}");
    let text = std::fs::read_to_string(dir.path().join("report.json")).expect("a report");
    let json: Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(json["verdict"], "ok", "{words}:\n{said}");
    std::fs::remove_dir(disk).expect("the generator took its own folder away");
    json
}

const SHORT: &str = "--seconds 1 --warmup 1 --verify --payload 64";

#[test]
fn channels_of_every_shape_at_a_rate() {
    let cases = [
        ("--workload pairs --pairs 4 --rate 40 --token-auth", 40, 1.0),
        ("--workload hot-channel --senders 3 --receivers 4 --rate 40", 40, 4.0),
        ("--workload many-channels --channels 6 --members 4 --senders 2 --rate 40", 40, 1.0),
        ("--workload fan-out --receivers 12 --rate 10", 10, 12.0),
    ];
    run_in_parallel(cases, |(words, sent, receivers)| {
        let figures = own(&format!("{words} {SHORT}"))["figures"].take();
        assert_eq!((figures["sent"].as_u64(), figures["accepted"].as_u64()), (Some(sent), Some(sent)), "{words}");
        assert_eq!(figures["deliveries_per_message"].as_f64(), Some(receivers), "{words}");
        assert_eq!(figures["delivered"].as_f64(), Some(sent as f64 * receivers), "{words}");
        assert_eq!(figures["last_recv"]["count"].as_u64(), Some(sent), "{words}");
        assert!(figures["resident_bytes"].as_u64() > Some(1 << 20), "{words}");
    });
}

#[test]
fn three_nodes_tell_what_a_message_costs_between_them() {
    let figures = own(&format!("--workload pairs --nodes 3 --pairs 20 --rate 40 {SHORT}"))["figures"].take();
    assert_eq!((figures["accepted"].as_u64(), figures["delivered"].as_u64()), (Some(40), Some(40)));
    for name in ["fsyncs", "peer_frames", "peer_bytes", "forwards", "far_pushes"] {
        assert!(figures["cluster"]["per_message"][name].as_f64() > Some(0.0), "{name}: {figures}");
    }
}

#[test]
fn two_nodes_take_over_from_a_killed_one() {
    let figures = own("--workload failover --nodes 3 --conns 40 --channels 10 --senders 2")["figures"].take();
    // An election for each channel at least.
    assert!(figures["slot_entries"].as_f64() >= Some(10.0), "{figures}");
    assert!(figures["registered_seconds"].as_f64() > Some(0.0), "{figures}");
}

#[test]
fn a_webhook_hears_of_every_message_or_is_dead() {
    let run = |kind: &str| own(&format!("--workload pairs --pairs 4 --rate 40 --webhook {kind} {SHORT}"));
    let json = run("accepting");
    assert!(json["accepted"].as_u64() >= Some(40) && json["webhook"]["told"] == json["accepted"], "{json}");
    assert_eq!(run("dead")["figures"]["accepted"], 40);
}

#[test]
fn readers_that_fall_asleep() {
    let json = own(&format!("--workload slow-readers --receivers 12 --stalled 20 --rate 10 {SHORT}"));
    let figures = &json["figures"];
    assert_eq!((figures["stalled"].as_u64(), figures["all_read"]["delivered"].as_u64()), (Some(3), Some(120)));
    assert_eq!(figures["some_stalled"]["delivered"].as_u64(), Some(90));
    assert_eq!(json["targets"].as_array().map(Vec::len), Some(1));
}

#[test]
fn logins_at_once_and_by_a_schedule() {
    for words in ["--workload connect-storm --conns 20 --token-auth", "--workload connect-storm --conns 20 --rate 40"] {
        let figures = own(words)["figures"].take();
        assert_eq!((figures["logins"].as_u64(), figures["failures"].as_u64()), (Some(20), Some(0)), "{words}");
        assert_eq!(figures["conn_ack"]["count"].as_u64(), Some(20), "{words}");
    }
}

#[test]
fn a_user_who_was_away() {
    let json = own("--workload offline-sync --channels 7 --messages 30 --repeat 4 --payload 64");
    let figures = &json["figures"];
    assert_eq!((figures["sync"]["count"].as_u64(), figures["paged_messages"].as_u64()), (Some(4), Some(30)));
    assert!(json["disk_bytes_per_message"].as_u64() > Some(64));
}

#[test]
fn a_store_is_filled_once_and_started_often() {
    let (dir, store) = (TempDir::new(), on_disk());
    let words = format!(
        "--workload restart --self-host --no-pin --channels 5 --messages 100 --payload 64 --repeat 2 --verify --store {}",
        store.display()
    );
    for how in ["", " --kill"] {
        let out = bench(dir.path(), &format!("{words}{how}"));
        let said = format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
        assert!(out.status.success() && said.contains("100 messages read back"), "{said}");
        assert_eq!(said.contains("written "), how.is_empty(), "filled by the first run alone:\n{said}");
    }
    let other = bench(dir.path(), &words.replace("--messages 100", "--messages 200"));
    assert_eq!(other.status.code(), Some(2), "another number of messages needs another store");
    std::fs::remove_dir_all(&store).expect("the store was kept");
}

/// With more groups than one statement names, and more matches than are counted.
#[test]
fn search_finds_exactly_what_was_written() {
    let json = own("--workload search --channels 150 --messages 6000 --repeat 20");
    assert!(json["figures"]["rebuilt_bytes"].as_u64() > Some(0), "{json}");
}

#[test]
fn a_server_that_runs_already_is_found_through_its_api() {
    let (dir, server) = (TempDir::new(), Server::start(Options::default()));
    let words = format!("--workload fan-out --api http://{} --receivers 5 --rate 10 {SHORT}", server.http());
    let out = bench(dir.path(), &words);
    assert!(out.status.success(), "{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    let without = bench(dir.path(), "--workload fan-out --addr 127.0.0.1:9");
    assert_eq!(without.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&without.stderr).contains("--http"), "groups need the API");
}
