//! Merging tables on a small file system: it needs as much again as what it merges, and leaves the reserve alone.

use super::{Rng, Scratch, StorageOptions, World};
use crate::check::free_space;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use wukong_api::store::{Family, WriteBatch};

const MIB: u64 = 1 << 20;
const DISK: u64 = 320 * MIB;
const RESERVE: u64 = 64 * MIB;
/// Written twice: so many tables of so many mebibytes. Each time all are to be merged into one; for the second time there is no room.
const TABLES: (u32, u32) = (6, 16);

/// In memory, as small as it says. `None`: this process may not mount.
struct Disk<'a>(&'a Path);

impl<'a> Disk<'a> {
    fn mount(at: &'a Path) -> Option<Self> {
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={DISK}"), "tmpfs"]).arg(at);
        let done = mount.stdout(Stdio::null()).stderr(Stdio::null()).status();
        done.is_ok_and(|status| status.success()).then_some(Self(at))
    }

    fn free(&self) -> u64 {
        free_space(self.0).unwrap().available
    }

    /// The reserve is free until it is `done`. Merges have the lowest priority, so on a busy machine that takes long.
    fn watch(&self, what: &str, done: impl Fn() -> bool) {
        let end = Instant::now() + Duration::from_secs(300);
        while !done() {
            let free = self.free();
            assert!(free >= RESERVE, "{} MiB are left of the reserve while {what}", free / MIB);
            assert!(Instant::now() < end, "waited in vain until {what}");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Drop for Disk<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0).status();
    }
}

/// A mebibyte of messages that cannot be made smaller, anywhere in the log.
fn messages(rng: &mut Rng) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for _ in 0..1024 {
        let value: Vec<u8> = (0..128).flat_map(|_| rng.next().to_be_bytes()).collect();
        batch.put(Family::Log, &rng.next().to_be_bytes(), &value);
    }
    batch
}

/// Merges begin only when all is in tables. What is written beside one may take of the reserve: how that is told is tested in space.rs.
fn fill(world: &mut World, disk: &Disk<'_>, rng: &mut Rng) {
    let hold_merges = |world: &World, hold| {
        let rocks = world.storage().rocks();
        rocks.db().set_options_cf(rocks.family(Family::Log), &[("disable_auto_compactions", hold)]).unwrap();
    };
    hold_merges(world, "true");
    for _ in 0..TABLES.0 {
        (0..TABLES.1).for_each(|_| world.persist(0, messages(rng)).unwrap());
        let rocks = world.storage().rocks();
        Family::ALL.into_iter().for_each(|family| rocks.db().flush_cf(rocks.family(family)).unwrap());
        disk.watch("old files go", || disk.free() + rocks.gauges().live_bytes > DISK - 16 * MIB);
    }
    hold_merges(world, "false");
}

#[test]
#[ignore = "needs root, to mount a tmpfs"]
fn merging_tables_leaves_the_reserve_of_the_disk() {
    let folder = Scratch::new();
    let disk = Disk::mount(&folder).expect("cannot mount a tmpfs: run this test as root");
    let options = StorageOptions {
        wal_bytes: 16 * MIB,
        write_buffer_bytes: 32 << 20,
        reserve_bytes: RESERVE,
        ..StorageOptions::default()
    };
    let mut world = World::open(&folder.join("data"), options).unwrap();
    world.storage.as_mut().unwrap().watch_space(Box::new(|_| ())).unwrap();
    let mut rng = Rng(1);
    fill(&mut world, &disk, &mut rng);
    let rocks = world.storage().rocks();
    disk.watch("tables are merged", || {
        rocks.db().live_files().unwrap().iter().any(|table| table.level > 0) && disk.free() > DISK / 2
    });
    fill(&mut world, &disk, &mut rng);
    // Merges that have no room are tried every second.
    let end = Instant::now() + Duration::from_secs(3);
    disk.watch("merges have no room", || Instant::now() > end);
    world.persist(0, messages(&mut rng)).unwrap();
    world.close().unwrap();
}
