//! Tests that the scrub finds corrupt files, and keeps its progress across restarts.

use super::{ScratchDir, World};
use crate::StorageOptions;
use fastrand::Rng;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use wukong_api::store::{Family, WriteBatch};

const UNLIMITED: u64 = u64::MAX;

/// Creates a database with one SST file and one blob file of about 1 MiB. Returns their paths.
fn create_files(dir: &Path) -> [PathBuf; 2] {
    let (mut world, mut batch, mut rng) = (World::start(dir), WriteBatch::new(), Rng::with_seed(1));
    for key in 0..128_u64 {
        let value = Vec::from_iter((0..1024).flat_map(|_| rng.u64(..).to_be_bytes()));
        batch.put(Family::Log, &key.to_be_bytes(), &value);
    }
    world.persist(0, batch).unwrap();
    let rocks = world.storage().rocks();
    rocks.db().flush_cf(rocks.cf_handle(Family::Log)).unwrap();
    world.close().unwrap();
    ["sst", "blob"].map(|extension| {
        let mut files = fs::read_dir(dir.join("db")).unwrap().map(|entry| entry.unwrap().path());
        files.find(|path| path.extension().is_some_and(|e| e == extension)).unwrap()
    })
}

/// Starts the storage and its scrub. Also returns the number of calls of the corruption callback.
fn start(dir: &Path, scrub_rate: u64, scrub_interval: Duration) -> (World, Arc<AtomicU64>) {
    let options = StorageOptions { scrub_rate, scrub_interval, ..StorageOptions::default() };
    let (mut world, findings) = (World::open(dir, options).unwrap(), Arc::<AtomicU64>::default());
    let counter = Arc::clone(&findings);
    world.storage.as_mut().unwrap().start_scrub(Box::new(move || _ = counter.fetch_add(1, Ordering::SeqCst))).unwrap();
    (world, findings)
}

fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "the scrub made no progress");
        thread::sleep(Duration::from_millis(5));
    }
}

/// Runs the storage until a pass is complete. Returns the number of findings and the number of bytes read.
fn run_pass(dir: &Path) -> (u64, u64) {
    let (world, findings) = start(dir, UNLIMITED, Duration::MAX);
    wait_until(|| world.storage().stats().scrub_passes.get() > 0);
    let bytes = world.storage().stats().scrub_bytes.get();
    world.close().unwrap();
    (findings.load(Ordering::SeqCst), bytes)
}

fn flip_bit(file: &Path, at: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();
}

/// Starts a pass, so that the next start of the scrub continues it although its interval has not elapsed. Returns the
/// number of bytes read, which includes exactly one chunk of the blob file.
fn interrupt_pass_in_blob_file(dir: &Path) -> u64 {
    // At this rate, the scrub waits for about a minute after each full chunk.
    let (world, _) = start(dir, 4_096, Duration::from_secs(3_600));
    wait_until(|| world.storage().stats().scrub_bytes.get() >= 256 << 10);
    let bytes = world.storage().stats().scrub_bytes.get();
    world.close().unwrap();
    bytes
}

#[test]
fn corrupt_file_is_reported_at_each_start_until_it_is_restored() {
    for index in 0..2 {
        let scratch = ScratchDir::new();
        let file = create_files(&scratch)[index].clone();
        fs::write(scratch.join("SCRUB"), "invalid progress, which must make a pass start").unwrap();
        flip_bit(&file, 100);
        let (world, findings) = start(&scratch, UNLIMITED, Duration::from_secs(3_600));
        wait_until(|| world.storage().stats().scrub_passes.get() > 0);
        assert_eq!((findings.load(Ordering::SeqCst), world.storage().corruption_errors()), (1, 1), "{file:?}");
        world.close().unwrap();
        assert_eq!(run_pass(&scratch).0, 1, "{file:?}");
        flip_bit(&file, 100);
        assert_eq!(run_pass(&scratch).0, 0, "{file:?}");
    }
}

#[test]
fn interrupted_pass_reads_each_byte_once() {
    let scratch = ScratchDir::new();
    let total: u64 = create_files(&scratch).iter().map(|file| fs::metadata(file).unwrap().len()).sum();
    let before = interrupt_pass_in_blob_file(&scratch);
    assert!(before < total, "the rate must limit the scrub");
    assert_eq!(run_pass(&scratch), (0, total - before));
}

#[test]
fn file_that_was_restored_during_a_pass_is_not_reported() {
    let scratch = ScratchDir::new();
    let [_, blob] = create_files(&scratch);
    flip_bit(&blob, 100);
    interrupt_pass_in_blob_file(&scratch);
    flip_bit(&blob, 100);
    assert_eq!(run_pass(&scratch).0, 0);
}

#[test]
fn file_that_a_compaction_deletes_during_a_pass_is_not_reported() {
    let scratch = ScratchDir::new();
    let [_, blob] = create_files(&scratch);
    // At this rate, the scrub needs about four seconds for the blob file.
    let (mut world, findings) = start(&scratch, 256 << 10, Duration::from_secs(3_600));
    wait_until(|| world.storage().stats().scrub_bytes.get() > 0);
    let mut batch = WriteBatch::new();
    batch.delete_range(Family::Log, &0_u64.to_be_bytes(), &u64::MAX.to_be_bytes());
    world.persist(0, batch).unwrap();
    world.storage().compact().blocking_recv().unwrap().unwrap();
    wait_until(|| !blob.exists() && world.storage().stats().scrub_passes.get() > 0);
    assert_eq!(findings.load(Ordering::SeqCst), 0);
}

#[test]
fn later_pass_finds_missing_file() {
    let scratch = ScratchDir::new();
    let [_, blob] = create_files(&scratch);
    let (world, findings) = start(&scratch, UNLIMITED, Duration::ZERO);
    wait_until(|| world.storage().stats().scrub_passes.get() > 0);
    assert_eq!(findings.load(Ordering::SeqCst), 0);
    fs::remove_file(blob).unwrap();
    wait_until(|| findings.load(Ordering::SeqCst) > 0);
}
