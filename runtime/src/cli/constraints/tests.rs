//! Tests each rule just inside and just outside its limit. The rules of attachments need environment variables, so
//! their cases are in `tests/e2e/constraints.rs`.

use super::*;
use crate::cli::layers::tests::node_config;

const HOST: Host = Host { memory_bytes: 1_024 * MIB, disk_bytes: Some(1_280 * MIB), has_database: false };

/// Flags that work, flags that do not, and the expected parts of the warning or of the error.
const CASES: &[(&str, &str, &[&str])] = &[
    ("--storage-reserve=64MiB", "--storage-reserve=63MiB", &["storage.reserve is 63MiB", "uses 64MiB"]),
    ("--storage-reserve=0", "--storage-reserve=512", &["storage.reserve is 512B", "at least 64MiB"]),
    ("--storage-reserve=1GiB", "--storage-reserve=1025MiB", &["1025MiB", "only 1280MiB", "server starts"]),
    ("--storage-block-cache=1023MiB", "--storage-block-cache=1GiB", &["blockCache is 1GiB", "uses at most 128MiB"]),
    ("--timeline-size=992MiB", "--timeline-size=993MiB", &["timeline.size is 993MiB", "only 1024MiB"]),
    (
        "--shards=4 --max-output-buffer=4MiB",
        "--shards=5 --max-output-buffer=4MiB",
        &["is 4MiB and shards is 5", "uses 5MiB"],
    ),
    ("--shards=16", "--shards=1 --max-output-buffer=0", &["maxOutputBuffer is 0B", "at least 1MiB"]),
    ("--max-activations=1", "--max-activations=0", &["maxActivations is 0", "uses the default"]),
    ("--sync-rate=0", "--sync-rate=32", &["syncRate is 32B", "uses 64KiB"]),
    ("--storage-scrub-rate=64KiB", "--storage-scrub-rate=63KiB", &["scrubRate is 63KiB", "uses 64KiB"]),
    ("--notification-delay=12h", "--notification-delay=1d", &["delay is 86400s", "uses 43200s"]),
    ("--jwt-expire=1s", "--jwt-expire=999ms", &["jwt.expire is 999ms", "uses 60s"]),
    ("--tcp-addr=:0 --ws-addr=:0", "--ws-addr=:5100", &["addr is 0.0.0.0:5100 and wsAddr is 0.0.0.0:5100"]),
    ("--http-addr=[::1]:5100", "--http-addr=127.0.0.1:5100", &["addr is 0.0.0.0:5100 and httpAddr"]),
    ("--manager-addr=127.0.0.2:5001", "--manager-addr=[::]:5001", &["httpAddr is 127.0.0.1:5001 and manager.addr"]),
    ("--peer-listen=:5200", "--peer-listen=:5200 --peer=1@a", &["wsAddr is 0.0.0.0:5200 and cluster.addr"]),
    ("--peer=1001@a --peer=2@a:7", "--peer=1001@a --peer=2@a", &["nodes 1001 and 2", "a:11110", "server starts"]),
    ("--peer=1@a --peer=2@a", "--peer=1@a --peer=2@a --peer=1001@b", &["nodes 1 and 2"]),
];

/// Returns the configuration for `flags`, with caches that do not depend on the host.
fn config(flags: &str) -> NodeConfig {
    let secret = if flags.contains("--peer=") { "cluster.secret: sixteen letters!" } else { "" };
    let file = format!("storage.blockCache: 32MiB\ntimeline.size: 1MiB\n{secret}");
    node_config(&file, &Vec::from_iter(flags.split_whitespace()), &[])
}

#[test]
fn value_that_cannot_work_is_reported_with_its_remedy() {
    for (valid, invalid, parts) in CASES {
        assert_eq!(
            into_warnings(apply_rules(&mut config(valid), HOST), |_| false).unwrap(),
            Vec::<String>::new(),
            "{valid}"
        );
        let check = |is_tolerated| into_warnings(apply_rules(&mut config(invalid), HOST), |_| is_tolerated);
        let error = check(false).expect_err(invalid).to_string();
        let text = check(true).map_or_else(|error| error.to_string(), |warnings| warnings.join("\n"));
        assert!(text.starts_with(&error) && text.lines().count() == 1, "{text}");
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
        assert_eq!(check(true).is_err(), error.contains("share a port"), "{invalid}");
    }
}

#[test]
fn replaced_value_passes_all_rules() {
    for (_, invalid, _) in CASES {
        let mut adjusted = config(invalid);
        let is_replaced = matches!(apply_rules(&mut adjusted, HOST)[0].fallback, Fallback::Replaced(_));
        assert_eq!(apply_rules(&mut adjusted, HOST).is_empty(), is_replaced, "{invalid}");
    }
}
