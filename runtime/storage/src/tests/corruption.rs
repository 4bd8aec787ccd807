//! Tests with corrupt files. Acknowledged data must never be lost silently, and a torn unacknowledged write must not
//! prevent startup.
//!
//! The file `floor` stores the *synced sequence number*, the highest RocksDB sequence number that is known to be
//! synced. A WAL that ends below this number has lost acknowledged writes.

use super::*;
use crate::check_data;
use fastrand::Rng;
use std::thread;
use std::time::Instant;

const ROWS: usize = 200;

fn row_key(n: usize) -> String {
    format!("key{n:04}")
}

fn row_value(n: usize) -> Vec<u8> {
    (0..700).map(|i| (n * 31 + i) as u8).collect()
}

/// Creates a store, writes `ROWS` rows with one batch per row, and closes the store. Returns the path of the WAL file,
/// which spans several 32 KiB blocks.
fn fill_store(path: &Path) -> PathBuf {
    let mut world = World::start(path);
    for n in 0..ROWS {
        world.persist(0, put(&row_key(n), &row_value(n))).unwrap();
    }
    world.close().unwrap();
    let wal = list_wal_files(path).pop().unwrap();
    assert!(fs::metadata(&wal).unwrap().len() > 4 * 32 * 1024);
    wal
}

pub(super) fn list_wal_files(path: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(path.join("db")).unwrap().map(|e| e.unwrap().path());
    let mut wals: Vec<_> = files.filter(|p| p.extension().is_some_and(|e| e == "log")).collect();
    wals.sort();
    wals
}

/// Runs `check_data`, opens the store, and asserts that both succeed or both fail with the same error. The check is
/// skipped for a new directory, which has no `IDENTITY` file.
pub(super) fn check_and_open(path: &Path) -> Result<World, OpenError> {
    if !path.join("IDENTITY").exists() {
        return World::open(path, StorageOptions::default());
    }
    let checked = check_data(path, &mut |_| {}).map(|_| ()).map_err(|e| e.to_string());
    let started = World::open(path, StorageOptions::default());
    assert_eq!(checked, started.as_ref().map(|_| ()).map_err(ToString::to_string));
    started
}

fn open_error(path: &Path) -> String {
    check_and_open(path).err().expect("the open must fail").to_string()
}

fn assert_all_rows_present(world: &mut World) {
    for n in 0..ROWS {
        assert_eq!(world.value(&row_key(n)).as_deref(), Some(&row_value(n)[..]), "row {n}");
    }
}

/// Asserts that the error message `text` reports corruption and tells the operator what to do.
fn assert_has_remedy(text: &str) {
    for part in ["corrupt", "On a cluster node, keep the data directory", "restore the last backup"] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn check_reports_corrupt_block_that_holds_first_remaining_row() {
    for slot_prefix in ["\0\x07", "ke"] {
        let scratch = ScratchDir::new();
        let mut world = World::start(&scratch);
        world.persist(0, put(&format!("{slot_prefix}y"), &row_value(1))).unwrap();
        world.close().unwrap();
        // The next start flushes the WAL to an SST file, which begins with its only data block.
        World::start(&scratch).close().unwrap();
        let files = fs::read_dir(scratch.join("db")).unwrap().map(|e| e.unwrap().path());
        for sst_file in files.filter(|p| p.extension().is_some_and(|e| e == "sst")) {
            let mut bytes = fs::read(&sst_file).unwrap();
            bytes[10] ^= 1;
            fs::write(&sst_file, bytes).unwrap();
        }
        let (_, report) = check_data(&scratch, &mut |_| {}).unwrap();
        assert!(report.problems.iter().any(|problem| problem.contains("cannot be read")), "{report:?}");
    }
}

#[test]
fn corrupt_bloom_filter_does_not_prevent_a_start() {
    let scratch = ScratchDir::new();
    fill_store(&scratch);
    // This start flushes the WAL to an SST file in level 0, whose filter follows its data blocks.
    let world = World::start(&scratch);
    let db = world.storage().rocks().db();
    let file = db.live_files().unwrap().into_iter().max_by_key(|file| file.size).unwrap();
    let family = db.cf_handle(&file.column_family_name).unwrap();
    let properties = db.property_value_cf(family, "rocksdb.aggregated-table-properties").unwrap().unwrap();
    let data_bytes = properties.split("; ").find_map(|property| property.strip_prefix("data block size=")).unwrap();
    world.close().unwrap();
    let sst_file = scratch.join("db").join(file.name.trim_start_matches('/'));
    let mut bytes = fs::read(&sst_file).unwrap();
    bytes[data_bytes.parse::<usize>().unwrap() + 10] ^= 1;
    fs::write(&sst_file, bytes).unwrap();
    let mut world = check_and_open(&scratch).unwrap();
    assert_all_rows_present(&mut world);
    world.close().unwrap();
}

#[test]
fn check_reads_all_rows_of_files_with_corrupt_bloom_filters() {
    // RocksDB opens 16 files at the start. It opens the others on demand, and then reads all their filter partitions.
    const FILES: usize = 20;
    let scratch = ScratchDir::new();
    let mut world = World::start(&scratch);
    for key in (0..FILES).map(row_key) {
        world.persist(0, put(&key, b"value")).unwrap();
        let rocks = world.storage().rocks();
        rocks.db().compact_range_cf(rocks.cf_handle(Family::Meta), Some(&key), Some(&key));
    }
    let mut files = world.storage().rocks().db().live_files().unwrap();
    files.retain(|file| file.column_family_name == Family::Meta.name());
    assert_eq!(files.len(), FILES);
    world.close().unwrap();
    let (_, intact) = check_data(&scratch, &mut |_| {}).unwrap();
    for file in files {
        let path = scratch.join("db").join(file.name.trim_start_matches('/'));
        let mut bytes = fs::read(&path).unwrap();
        // The filter has 69 bytes, and follows a data block of 36 bytes.
        bytes[64] ^= 1;
        fs::write(&path, bytes).unwrap();
    }
    let (_, report) = check_data(&scratch, &mut |_| {}).unwrap();
    assert_eq!(report.rows, intact.rows);
    assert!(report.problems.iter().any(|problem| problem.contains("Bloom filter")), "{report:?}");
    assert!(!report.corrupt_files.is_empty());
}

/// Copies a directory recursively.
pub(super) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy_dir(&path, &target);
        } else {
            fs::copy(&path, target).unwrap();
        }
    }
}

#[test]
fn open_fails_if_wal_ends_below_synced_seq() {
    let scratch = ScratchDir::new();
    let wal = fill_store(&scratch);
    let bytes = fs::read(&wal).unwrap();
    // Truncate both within a record and at a record boundary.
    for len in [bytes.len() - 100, bytes.len() / 2, 0] {
        let case = ScratchDir::new();
        copy_dir(&scratch, &case);
        let truncated = case.join("db").join(wal.file_name().unwrap());
        fs::write(&truncated, &bytes[..len]).unwrap();
        for _ in 0..2 {
            let text = open_error(&case);
            assert_has_remedy(&text);
            assert!(text.contains("200"), "the error must give the synced sequence number: {text}");
        }
        if len == bytes.len() - 100 {
            assert!(fs::read(&truncated).unwrap() == bytes[..len], "the failed open modified the WAL");
        }
    }
}

#[test]
fn deleting_synced_seq_file_accepts_data_loss() {
    let scratch = ScratchDir::new();
    let wal = fill_store(&scratch);
    let bytes = fs::read(&wal).unwrap();
    fs::write(&wal, &bytes[..0]).unwrap();
    let text = open_error(&scratch);
    let synced_seq_path = scratch.join("floor");
    assert!(text.contains(&format!("delete {}", synced_seq_path.display())), "{text}");
    fs::remove_file(&synced_seq_path).unwrap();
    check_and_open(&scratch).unwrap().close().unwrap();
}

#[test]
fn open_fails_if_wal_is_missing() {
    let scratch = ScratchDir::new();
    let wal = fill_store(&scratch);
    fs::remove_file(wal).unwrap();
    assert_has_remedy(&open_error(&scratch));
}

#[test]
fn open_fails_if_database_is_missing() {
    let scratch = ScratchDir::new();
    fill_store(&scratch);
    fs::remove_dir_all(scratch.join("db")).unwrap();
    assert_has_remedy(&open_error(&scratch));
}

/// A power loss during a sync can leave a *torn tail*, an incomplete last batch at the end of the WAL. Either the batch
/// is cut off, or it has its full length but part of its contents is missing.
#[test]
fn torn_wal_tail_is_truncated() {
    let scratch = ScratchDir::new();
    let wal = fill_store(&scratch);
    let bytes = fs::read(&wal).unwrap();
    let record = &bytes[..760];
    let mut zeros_inside = record.to_vec();
    zeros_inside[300..].fill(0);
    // A batch that spans two WAL blocks is stored as two fragments. In the last two tails, the first fragment is valid
    // and fills its block (with a header of 7 bytes). The second fragment is missing or invalid.
    let long_fragment = first_fragment(32 * 1024 - bytes.len() % (32 * 1024) - 7);
    let tails = [
        vec![0x55; 3],
        record[..300].to_vec(),
        zeros_inside,
        vec![0; 5_000],
        vec![0; 100_000],
        long_fragment.clone(),
        [long_fragment, vec![7; 500]].concat(),
    ];
    for (n, tail) in tails.into_iter().enumerate() {
        let case = ScratchDir::new();
        copy_dir(&scratch, &case);
        let torn = case.join("db").join(wal.file_name().unwrap());
        fs::write(&torn, [&bytes[..], &tail].concat()).unwrap();
        let mut world = check_and_open(&case).unwrap_or_else(|e| panic!("tail {n}: {e}"));
        assert_all_rows_present(&mut world);
        world.persist(0, put("more", b"v")).unwrap();
        drop(world);
        let mut world = check_and_open(&case).unwrap();
        assert_all_rows_present(&mut world);
        assert!(world.value("more").is_some());
    }
}

/// Returns a valid WAL record of type `FIRST` (2), the first fragment of a batch, with `len` bytes of content.
fn first_fragment(len: usize) -> Vec<u8> {
    let mut crc_input = vec![2];
    crc_input.extend_from_slice(&(ROWS as u64 + 1).to_le_bytes());
    crc_input.resize(1 + len, 1);
    // RocksDB stores the CRC in this masked form.
    let crc = crc32c::crc32c(&crc_input).rotate_right(15).wrapping_add(0xa282_ead8);
    [&crc.to_le_bytes()[..], &(len as u16).to_le_bytes(), &crc_input].concat()
}

#[test]
fn mid_wal_corruption_prevents_opening_and_leaves_file_unchanged() {
    let scratch = ScratchDir::new();
    let wal = fill_store(&scratch);
    let good = fs::read(&wal).unwrap();
    let current_synced_seq = fs::read(scratch.join("floor")).unwrap();
    let old_synced_seq = {
        let other = ScratchDir::new();
        check_and_open(&other).unwrap().close().unwrap();
        fs::read(other.join("floor")).unwrap()
    };
    type CorruptFn = fn(&mut Vec<u8>);
    let cases: [(&str, CorruptFn); 5] = [
        ("a flipped bit", |b| b[40_000] ^= 1),
        ("a zeroed page", |b| b[40_960..45_056].fill(0)),
        ("a zeroed block", |b| b[32_768..65_536].fill(0)),
        ("a misplaced block", |b| b.copy_within(32_768..65_536, 65_536)),
        // RocksDB's own recovery would treat this as a torn tail.
        ("a flipped bit near the end", |b| {
            let at = b.len() - 2_000;
            b[at] ^= 1;
        }),
    ];
    for (description, corrupt) in cases {
        let mut bad = good.clone();
        corrupt(&mut bad);
        fs::write(&wal, &bad).unwrap();
        // Also test with a stale synced sequence number, as after a power loss. The valid records after the corrupt one
        // still reveal the corruption.
        for synced_seq_content in [&current_synced_seq, &old_synced_seq] {
            fs::write(scratch.join("floor"), synced_seq_content).unwrap();
            let text = open_error(&scratch);
            assert_has_remedy(&text);
            assert!(text.contains(wal.file_name().unwrap().to_str().unwrap()), "{description}: {text}");
            assert!(fs::read(&wal).unwrap() == bad, "{description}: the failed open modified the WAL");
        }
    }
    fs::write(&wal, good).unwrap();
    assert_all_rows_present(&mut check_and_open(&scratch).unwrap());
}

/// A single flipped bit anywhere in the synced WAL must make the open fail.
#[test]
fn flipped_wal_bit_is_always_detected() {
    let scratch = ScratchDir::new();
    let wal = fill_store(&scratch);
    let good = fs::read(&wal).unwrap();
    let mut rng = Rng::with_seed(3);
    // Corruption of a record header (7 bytes) is the hardest to detect. Test the first header in each of the first four
    // blocks, as well as random offsets.
    let headers = (0..7).chain((1..4).flat_map(|b| (0..7).map(move |i| b * 32_768 + i)));
    let offsets: Vec<usize> = headers.chain((0..40).map(|_| rng.usize(..good.len()))).collect();
    for at in offsets {
        let mut bad = good.clone();
        bad[at] ^= 1 << rng.u64(..8);
        fs::write(&wal, bad).unwrap();
        match check_and_open(&scratch) {
            Err(e) => assert_has_remedy(&e.to_string()),
            Ok(_) => panic!("a flipped bit in byte {at} was not detected"),
        }
    }
}

#[test]
fn synced_seq_file_tolerates_one_corrupt_copy_but_not_two() {
    let scratch = ScratchDir::new();
    fill_store(&scratch);
    let synced_seq_path = scratch.join("floor");
    let good = fs::read(&synced_seq_path).unwrap();
    for copy_offset in [0, 4096] {
        let mut bad = good.clone();
        bad[copy_offset + 6] ^= 1;
        fs::write(&synced_seq_path, &bad).unwrap();
        let seq = crate::synced_seq::SyncedSeqFile::open(&synced_seq_path).unwrap().seq();
        assert!(seq == ROWS as u64 || seq == ROWS as u64 - 1, "{seq}");
    }
    for bad in [vec![], vec![0; 10], vec![0xff; 8192]] {
        fs::write(&synced_seq_path, bad).unwrap();
        let text = open_error(&scratch);
        assert_has_remedy(&text);
        assert!(text.contains("delete"), "{text}");
    }
}

#[test]
fn open_fails_if_current_or_manifest_is_corrupt() {
    let scratch = ScratchDir::new();
    fill_store(&scratch);
    for file in fs::read_dir(scratch.join("db")).unwrap().map(|e| e.unwrap().path()) {
        let name = file.file_name().unwrap().to_str().unwrap().to_owned();
        if name != "CURRENT" && !name.starts_with("MANIFEST") {
            continue;
        }
        let good = fs::read(&file).unwrap();
        for bad in [vec![], b"nonsense\n".to_vec(), vec![0; good.len()]] {
            fs::write(&file, bad).unwrap();
            let text = open_error(&scratch);
            assert!(text.contains("restore"), "{name}: {text}");
        }
        fs::write(&file, good).unwrap();
    }
    assert_all_rows_present(&mut check_and_open(&scratch).unwrap());
}

/// A compaction that detects corruption must not block writes, either immediately or after a restart.
#[test]
fn corrupt_sst_file_does_not_stop_writes() {
    let scratch = ScratchDir::new();
    // Each start flushes the previous WAL to an SST file. The fourth SST file triggers a compaction.
    for round in 0..3 {
        let mut world = World::start(&scratch);
        for n in (round..ROWS).step_by(3) {
            world.persist(0, put(&row_key(n), &row_value(n))).unwrap();
        }
        world.close().unwrap();
    }
    let sst_files = fs::read_dir(scratch.join("db")).unwrap().map(|e| e.unwrap().path());
    let sst_file = sst_files.filter(|p| p.extension().is_some_and(|e| e == "sst")).min().unwrap();
    let mut bytes = fs::read(&sst_file).unwrap();
    bytes[100] ^= 1;
    fs::write(&sst_file, bytes).unwrap();
    for restart in 0..2 {
        let mut world = World::start(&scratch);
        for n in 0..8 {
            world.persist(0, put(&format!("more{restart}{n}"), &row_value(n))).unwrap();
        }
        world.close().unwrap();
    }
    let mut world = World::start(&scratch);
    let deadline = Instant::now() + Duration::from_secs(20);
    while world.storage().corruption_errors() == 0 {
        assert!(Instant::now() < deadline, "no compaction detected the corruption");
        thread::sleep(Duration::from_millis(10));
    }
    // By default, RocksDB retries a failed compaction after one second. Wait long enough to detect such a retry.
    thread::sleep(Duration::from_millis(2_500));
    assert_eq!(world.storage().corruption_errors(), 1, "the failed compaction was retried");
    world.persist(0, put("after", b"v")).unwrap();
    assert!(world.value("after").is_some());
    let found = (0..ROWS).map(|n| world.load(0, get(&row_key(n))).unwrap().remove(0));
    let (readable, lost): (Vec<_>, Vec<_>) = found.partition(|f| matches!(f, QueryResult::Point(Some(_))));
    assert!(!lost.is_empty() && lost.iter().all(|f| *f == QueryResult::Unreadable(StoreFault::Corrupt)), "{lost:?}");
    assert!(readable.len() > ROWS / 2, "{}", readable.len());
    world.close().unwrap();
}
