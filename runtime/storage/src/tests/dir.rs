//! Tests for the data directory (lock, identity, format version and incarnation) and for the startup self-check.

use super::*;
use wukong_api::bootstrap::BootstrapState;

fn open(path: &Path) -> Result<DataDir, OpenError> {
    DataDir::open(path, NODE, None)
}

fn open_error(path: &Path) -> String {
    open(path).expect_err("the open must fail").to_string()
}

#[test]
fn reopen_keeps_identity_and_increments_incarnation() {
    let scratch = ScratchDir::new();
    let path = scratch.join("deep/data");
    let first = open(&path).unwrap();
    let identity = first.identity();
    assert_eq!((identity.node, first.incarnation().0), (NODE, 1));
    drop(first);
    for n in 2..5 {
        let reopened = open(&path).unwrap();
        assert_eq!((reopened.identity(), reopened.incarnation().0), (identity, n));
    }
    let other = open(&scratch.join("other")).unwrap().identity();
    assert!(other.store != identity.store && other.cluster != identity.cluster);
}

#[test]
fn locked_dir_cannot_be_opened_twice() {
    let scratch = ScratchDir::new();
    let dir = open(&scratch).unwrap();
    let text = open_error(&scratch);
    assert!(text.contains(&format!("process {}", std::process::id())) && text.contains("Stop that process"), "{text}");
    drop(dir);
    open(&scratch).unwrap();
}

#[test]
fn directory_accepts_different_node_id_until_it_promises_to_join() {
    let scratch = ScratchDir::new();
    let first = open(&scratch).unwrap().identity();
    let mut dir = DataDir::open(&scratch, NodeId(7), None).unwrap();
    assert_eq!(dir.identity().node, NodeId(7));
    assert_ne!(dir.identity().store, first.store);
    dir.set_bootstrap_state(BootstrapState::Promised(first.store), None).unwrap();
    drop(dir);
    assert!(open_error(&scratch).contains("belongs to node 7"));
}

#[test]
fn open_fails_with_different_node_id() {
    let scratch = ScratchDir::new();
    std::fs::create_dir(open(&scratch).unwrap().db_path()).unwrap();
    let text = DataDir::open(&scratch, NodeId(7), None).unwrap_err().to_string();
    assert!(text.contains("belongs to node 1") && text.contains("Set the node id to 1"), "{text}");
    // The failed open did not increment the incarnation.
    assert_eq!(open(&scratch).unwrap().incarnation().0, 2);
}

#[test]
fn only_cluster_member_uses_newer_format() {
    let scratch = ScratchDir::new();
    let files_contain =
        |line| ["IDENTITY", "IDENTITY.copy"].map(|name| fs::read_to_string(scratch.join(name)).unwrap().contains(line));
    let mut dir = open(&scratch).unwrap();
    assert_eq!(files_contain("\nformat 18\n"), [true; 2]);
    let promised = BootstrapState::Promised(dir.identity().store);
    dir.set_bootstrap_state(promised.clone(), None).unwrap();
    drop(dir);
    assert_eq!(files_contain("\nformat 19\n"), [true; 2]);
    assert_eq!(*open(&scratch).unwrap().bootstrap_state(), promised);
}

#[test]
fn old_directory_is_rejected_before_any_write() {
    for (name, body) in [
        ("IDENTITY", "wukongim data directory\nformat 2\n"),
        ("IDENTITY", "wukongim data directory\nformat 9\n"),
        ("IDENTITY.copy", "wukongim data directory\nformat 8\n"),
        ("RESTORED", "1-20261231T134106Z (0123456789ab)\n"),
    ] {
        let scratch = ScratchDir::new();
        fs::create_dir_all(&*scratch).unwrap();
        fs::write(scratch.join(name), crate::file::append_checksum(body)).unwrap();
        let error = open_error(&scratch);
        assert!(error.contains("`wukongim backup`") && error.contains("`wukongim restore`"), "{error}");
        assert_eq!(fs::read_dir(&*scratch).unwrap().count(), 1, "{name}");
    }
}

#[test]
fn cluster_identity_without_bootstrap_state_is_rejected() {
    let scratch = ScratchDir::new();
    drop(open(&scratch).unwrap());
    let text = fs::read_to_string(scratch.join("IDENTITY")).unwrap().replace("\nformat 18\n", "\nformat 19\n");
    // The last line is the checksum.
    let (body, _) = text.trim_end().rsplit_once('\n').unwrap();
    for name in ["IDENTITY", "IDENTITY.copy"] {
        fs::write(scratch.join(name), crate::file::append_checksum(&format!("{body}\n"))).unwrap();
    }
    let error = open_error(&scratch);
    assert!(error.contains("\"standing\" is missing"), "{error}");
}

#[test]
fn unsupported_format_is_named_in_error() {
    let scratch = ScratchDir::new();
    drop(open(&scratch).unwrap());
    let newer_identity = crate::file::append_checksum("wukongim data directory\nformat 20\nsomething new\n");
    fs::write(scratch.join("IDENTITY"), newer_identity).unwrap();
    let text = open_error(&scratch);
    assert!(text.contains("format 20") && text.contains("later"), "{text}");
}

/// Returns corrupt versions of the file contents `good`. Some are empty, truncated or not UTF-8. The others have one
/// flipped bit, with one version for each byte.
fn corrupt_variants(good: &[u8]) -> Vec<Vec<u8>> {
    let mut variants = vec![Vec::new(), b"\xff\xfe".to_vec(), good[..good.len() - 1].to_vec(), b"crc ".to_vec()];
    for at in 0..good.len() {
        let mut bytes = good.to_vec();
        bytes[at] ^= 1;
        variants.push(bytes);
    }
    variants
}

#[test]
fn corrupt_identity_file_is_repaired_from_copy() {
    let scratch = ScratchDir::new();
    let identity = open(&scratch).unwrap().identity();
    fs::create_dir(scratch.join("db")).unwrap();
    let files = ["IDENTITY", "IDENTITY.copy"].map(|name| scratch.join(name));
    let good = fs::read(&files[0]).unwrap();
    for bytes in corrupt_variants(&good) {
        for (one, other) in [(0, 1), (1, 0)] {
            fs::write(&files[one], &bytes).unwrap();
            assert_eq!(open(&scratch).unwrap().identity(), identity);
            assert!(fs::read(&files[one]).unwrap() == good, "the corrupt copy must be rewritten");
            assert!(fs::read(&files[other]).unwrap() == good);
        }
        files.iter().for_each(|file| fs::write(file, &bytes).unwrap());
        let text = open_error(&scratch);
        assert!(text.contains("IDENTITY") && text.contains("Restore"), "{text}");
        files.iter().for_each(|file| fs::write(file, &good).unwrap());
    }
    files.iter().for_each(|file| fs::remove_file(file).unwrap());
    let text = open_error(&scratch);
    assert!(text.contains("IDENTITY") && text.contains("missing"), "{text}");
}

#[test]
fn lost_incarnation_resumes_above_all_earlier_values() {
    let scratch = ScratchDir::new();
    let mut last = open(&scratch).unwrap().incarnation();
    let file = scratch.join("INCARNATION");
    for bytes in corrupt_variants(&fs::read(&file).unwrap()) {
        fs::write(&file, bytes).unwrap();
        let next = open(&scratch).unwrap().incarnation();
        assert!(next > last, "{next} after {last}");
        last = next;
    }
    fs::remove_file(&file).unwrap();
    assert!(open(&scratch).unwrap().incarnation() > last);
}

#[test]
fn open_recovers_from_interrupted_first_start() {
    let scratch = ScratchDir::new();
    drop(open(&scratch).unwrap());
    fs::remove_file(scratch.join("IDENTITY")).unwrap();
    fs::write(scratch.join("IDENTITY.tmp"), "half").unwrap();
    open(&scratch).unwrap();
}

#[test]
fn open_fails_on_unwritable_path() {
    let scratch = ScratchDir::new();
    fs::write(scratch.join("file"), "").unwrap();
    for path in [scratch.join("file"), scratch.join("file/below"), PathBuf::from("/proc/no/such")] {
        let text = open_error(&path);
        assert!(text.contains(&path.display().to_string()) && text.contains("choose another"), "{text}");
    }
}

#[test]
fn self_check_measures_disk_and_warns() {
    let scratch = ScratchDir::new();
    let (space, sync) = (crate::free_space(&scratch).unwrap(), crate::measure_sync_latency(&scratch).unwrap());
    assert!(space.total >= space.available && space.available > 0);
    assert!(sync.p50 > Duration::ZERO);
    assert_eq!(fs::read_dir(&*scratch).unwrap().count(), 0, "the temporary file must be removed");
    assert!(crate::FreeSpace { available: 1 << 20, total: 1 << 40 }.warning(1 << 19).is_some());
    assert!(crate::SyncLatency { p50: Duration::from_millis(40) }.warning().is_some());
}

#[test]
fn space_warning_distinguishes_small_disk_from_full_disk() {
    let warning = |available: u64, total: u64| {
        crate::FreeSpace { available: available << 20, total: total << 20 }.warning(512 << 20)
    };
    for (available, total, words) in [
        (300, 400, ["400 MiB in total", "below the reserve of 512 MiB"]),
        (300, 100_000, ["300 MiB of 97.7 GiB are free", "below the reserve of 512 MiB"]),
        (600, 700, ["600 MiB of 700 MiB are free", "less than 512 MiB"]),
    ] {
        let message = warning(available, total).unwrap();
        assert!(words.iter().all(|word| message.contains(word)), "{message}");
    }
    assert_eq!(warning(50_000, 100_000), None);
}

#[test]
fn upstream_data_dir_is_rejected_and_left_unchanged() {
    for database in ["db/wukongimdb/shard000", "cluster/logdb/shard000"] {
        let scratch = ScratchDir::new();
        fs::create_dir_all(scratch.join(database)).unwrap();
        let messages = [open_error(&scratch), crate::dir::ReadOnlyDataDir::open(&scratch).unwrap_err().to_string()];
        assert!(
            messages.iter().all(|message| message.contains("WuKongIM v2") && !message.contains("lost")),
            "{messages:?}"
        );
        assert_eq!(fs::read_dir(&*scratch).unwrap().count(), 1, "the directory must not be modified");
    }
}
