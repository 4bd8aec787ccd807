//! Tests that settings that cannot work are rejected at startup and at a reload, except with data of feature level 1.

use rustix::process::Signal;
use std::fs;
use std::process::Command;
use wukong_tests::server_binary;
use wukong_tests::support::process::combined_output;
use wukong_tests::support::{Options, Server};

/// Starts `server` with `options`, and asserts that it exits with code 2 and an error that contains `text`.
#[track_caller]
fn assert_rejected(server: &mut Server, options: Options, text: &str) {
    server.options = options;
    let log_offset = server.log().len();
    server.spawn().unwrap();
    assert_eq!(server.wait_exit().code(), Some(2), "{}", server.log_tail());
    assert!(server.log()[log_offset..].contains(text), "{}", server.log_tail());
}

#[test]
fn small_reserve_is_rejected_for_new_data_and_for_data_of_the_current_level() {
    let small_reserve = || Options::default().arg("--storage-reserve=32MiB");
    let mut server = Server::new(Options::default());
    assert_rejected(&mut server, small_reserve(), "storage.reserve is 32MiB");
    assert!(!server.data_dir().exists());
    server.options = Options::default();
    server.launch();
    assert_eq!(server.sigterm().code(), Some(0));
    assert_rejected(&mut server, small_reserve(), "at least 64MiB");
}

#[test]
fn reserve_above_the_size_of_the_disk_is_rejected_only_for_new_data() {
    let huge_reserve = || Options::default().arg("--storage-reserve=900TiB");
    let mut server = Server::new(Options::default());
    assert_rejected(&mut server, huge_reserve(), "storage.reserve is 900TiB, but the disk");
    server.options = Options::default();
    server.launch();
    server.options = huge_reserve();
    server.restart();
    server.wait_for_log("below the reserve of 921600.0 GiB");
}

#[test]
fn data_of_the_first_level_starts_with_replaced_values_and_rejects_new_violations_at_a_reload() {
    let mut server = Server::start(Options::default().arg("--max-feature-level=1"));
    let file = server.dir().join("wk.yaml");
    fs::write(&file, "storage.reserve: 32MiB").unwrap();
    server.options = Options::default().env("WK_CONFIG", &file).arg("--shards=2");
    server.restart();
    server.wait_for_log("The server uses 64MiB instead");
    assert_eq!(server.metric("storage_reserve_bytes"), 64 << 20);
    let upgrade = server.api().post("/cluster/upgrade", &serde_json::json!({}));
    assert!(upgrade.status == 400 && upgrade.body.contains("storage.reserve is 32MiB"), "{upgrade:?}");
    for (limit, result) in [("1MiB", "maxOutputBuffer is 1MiB and shards is 2"), ("2MiB", "configuration reloaded")] {
        fs::write(&file, format!("storage.reserve: 32MiB\nlimits.maxOutputBuffer: {limit}")).unwrap();
        server.signal(Signal::HUP);
        server.wait_for_log(result);
    }
    assert_eq!(server.log().matches("keeping the previous configuration").count(), 1);
}

#[test]
fn limits_of_attachments_must_fit_together() {
    for (flags, code, text) in [
        ("--files-max-size=500MiB", 0, "valid"),
        ("--files-daily-quota=1MiB", 0, "valid"),
        ("--files-max-size=1MiB --files-daily-quota=0", 0, "valid"),
        ("--files-max-size=1GiB", 2, "files.maxSize is 1GiB and files.dailyQuota is 500MiB"),
        ("--files-max-size=1GiB --max-feature-level=1", 0, "uses a maximum size of 500MiB"),
        ("--files-upload-timeout=12h", 0, "valid"),
        ("--files-upload-timeout=13h --max-feature-level=1", 2, "half of files.unusedTimeout"),
        ("--files-upload-timeout=999ms", 2, "use 1s to 24h"),
    ] {
        let mut command = Command::new(server_binary());
        command.args(["config", "--check", "/dev/null"]).args(flags.split(' '));
        let output = command.envs(Options::default().with_fake_bucket().env).output().unwrap();
        let printed = combined_output(&output);
        assert!(output.status.code() == Some(code) && printed.contains(text), "{flags}: {printed}");
    }
}
