//! Tests compaction on a small file system. A compaction temporarily needs as much free space as its input files
//! occupy. It must not use the *reserve*, which is the disk space that is kept free for memtable flushes and for writes
//! that were already accepted.

use super::{ScratchDir, StorageOptions, World};
use crate::self_check::free_space;
use fastrand::Rng;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use wukong_api::store::{Family, WriteBatch};

const MIB: u64 = 1 << 20;
const DISK_BYTES: u64 = 320 * MIB;
const RESERVE_BYTES: u64 = 64 * MIB;
/// The number of SST files that `fill` writes, and the size of each in MiB. The test calls `fill` twice. There is
/// enough space for a full compaction after the first call, but not after the second.
const SST_COUNT_AND_MIB: (u32, u32) = (6, 16);

/// A mounted tmpfs of `DISK_BYTES`. Unmounted on drop.
struct Tmpfs<'a>(&'a Path);

impl<'a> Tmpfs<'a> {
    /// Mounts the tmpfs at `path`. Returns `None` if the process is not allowed to mount.
    fn mount(path: &'a Path) -> Option<Self> {
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={DISK_BYTES}"), "tmpfs"]).arg(path);
        let result = mount.stdout(Stdio::null()).stderr(Stdio::null()).status();
        result.is_ok_and(|status| status.success()).then_some(Self(path))
    }

    fn free(&self) -> u64 {
        free_space(self.0).unwrap().available
    }

    /// Polls until `is_done` returns `true`, and asserts at each poll that the reserve is still free.
    ///
    /// The timeout is long because compactions have a low CPU priority and are slow on a busy host.
    fn assert_reserve_free_until(&self, description: &str, is_done: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(300);
        while !is_done() {
            let free = self.free();
            assert!(
                free >= RESERVE_BYTES,
                "only {} MiB of the reserve are free while waiting for {description}",
                free / MIB
            );
            assert!(Instant::now() < deadline, "timed out waiting for {description}");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Drop for Tmpfs<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0).status();
    }
}

/// Returns a batch of 1 MiB of incompressible values with random keys in the `log` column family.
fn random_messages(rng: &mut Rng) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for _ in 0..1024 {
        let value: Vec<u8> = (0..128).flat_map(|_| rng.u64(..).to_be_bytes()).collect();
        batch.put(Family::Log, &rng.u64(..).to_be_bytes(), &value);
    }
    batch
}

/// Writes SST files with compaction disabled, and then enables compaction.
///
/// Compaction is disabled because writes that run concurrently with a compaction may use the reserve, which would fail
/// this test. The test in `space.rs` checks that low space is reported in that case.
fn fill(world: &mut World, disk: &Tmpfs<'_>, rng: &mut Rng) {
    let set_compactions_disabled = |world: &World, disabled| {
        let rocks = world.storage().rocks();
        rocks.db().set_options_cf(rocks.cf_handle(Family::Log), &[("disable_auto_compactions", disabled)]).unwrap();
    };
    set_compactions_disabled(world, "true");
    for _ in 0..SST_COUNT_AND_MIB.0 {
        (0..SST_COUNT_AND_MIB.1).for_each(|_| world.persist(0, random_messages(rng)).unwrap());
        let rocks = world.storage().rocks();
        Family::ALL.into_iter().for_each(|family| rocks.db().flush_cf(rocks.cf_handle(family)).unwrap());
        disk.assert_reserve_free_until("obsolete files to be deleted", || {
            disk.free() + rocks.gauges().live_bytes > DISK_BYTES - 16 * MIB
        });
    }
    set_compactions_disabled(world, "false");
}

#[test]
#[ignore = "needs root, to mount a tmpfs"]
fn compaction_does_not_use_disk_reserve() {
    let folder = ScratchDir::new();
    let disk = Tmpfs::mount(&folder).expect("cannot mount a tmpfs: run this test as root");
    let options = StorageOptions {
        wal_bytes: 16 * MIB,
        write_buffer_bytes: 32 << 20,
        reserve_bytes: RESERVE_BYTES,
        ..StorageOptions::default()
    };
    let mut world = World::open(&folder.join("data"), options).unwrap();
    world.storage.as_mut().unwrap().watch_space(Box::new(|_| ())).unwrap();
    let mut rng = Rng::with_seed(1);
    fill(&mut world, &disk, &mut rng);
    let rocks = world.storage().rocks();
    disk.assert_reserve_free_until("the compaction to finish", || {
        rocks.db().live_files().unwrap().iter().any(|file| file.level > 0) && disk.free() > DISK_BYTES / 2
    });
    fill(&mut world, &disk, &mut rng);
    // The disk is now too full for a compaction. RocksDB retries it every second, so this wait covers several retries.
    let deadline = Instant::now() + Duration::from_secs(3);
    disk.assert_reserve_free_until("compaction retries", || Instant::now() > deadline);
    world.persist(0, random_messages(&mut rng)).unwrap();
    world.close().unwrap();
}
