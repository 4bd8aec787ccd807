//! Tests that the scrub finds a flipped bit that no request reads, and that the node then behaves as after such a read.

use super::db_files;
use serde_json::json;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use wukong_tests::support::backup::{self, ExpectedState};
use wukong_tests::support::{Cluster, TIMEOUT, wait_for};

#[test]
fn scrub_finds_a_flipped_bit_and_the_node_gives_up_its_slots() {
    let mut cluster = Cluster::start(&backup::options().env("WK_STORAGE_SCRUBINTERVAL", "1s"));
    ExpectedState::populate(&cluster.nodes[0]);
    let victim = &cluster.nodes[1];
    backup::post(&victim.api(), "/retention/compact", &json!({}));
    let passes = || victim.metric("storage_scrub_passes_total");
    let passes_before = passes();
    wait_for("a whole pass over the new files", 3 * TIMEOUT, || (passes() > passes_before + 1).then_some(()));
    assert!(victim.metric("storage_scrub_bytes_total") > 0);
    assert_eq!(victim.metric("storage_corruption_errors_total"), 0);

    let files = db_files(&victim.data_dir(), ".sst");
    let largest = files.iter().max_by_key(|file| fs::metadata(file).unwrap().len()).unwrap();
    let (file, mut byte) = (File::options().read(true).write(true).open(largest).unwrap(), [0]);
    file.read_exact_at(&mut byte, 100).unwrap();
    file.write_all_at(&[byte[0] ^ 1], 100).unwrap();

    victim.wait_for_log(&format!("{} does not match its checksum", largest.file_name().unwrap().display()));
    wait_for("the corrupt node to give up its slots", 3 * TIMEOUT, || {
        let node = cluster.status(0)["nodes"][1].clone();
        (node["slots_led"] == 0 && node["error"].as_str().is_some_and(|error| error.contains("corrupt"))).then_some(())
    });
    wait_for("the health report to name the remedy", TIMEOUT, || {
        cluster.nodes[0].api().get("/stats").body.contains("wukongim cluster repair 2").then_some(())
    });

    // A restart must not hide the corruption until the next pass.
    let victim = &mut cluster.nodes[1];
    victim.kill9();
    victim.options.env.push(("WK_STORAGE_SCRUBINTERVAL".into(), "24h".into()));
    let findings = |log: String| log.matches("the scrub found data corruption").count();
    let findings_before = findings(victim.log());
    victim.spawn().unwrap();
    wait_for("the finding to be repeated", 3 * TIMEOUT, || (findings(victim.log()) > findings_before).then_some(()));
}
