//! A real file system fills up while the server runs.

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use wukong_tests::support::full_disk::fills_up_and_recovers;
use wukong_tests::support::process::require;
use wukong_tests::support::{Options, Server, TempDir};

const MIB: u64 = 1 << 20;

/// A file system of its own in memory.
struct Mount(PathBuf);

impl Mount {
    fn new(at: &Path, size: u64) -> Mount {
        let (size, path) = (format!("size={size}"), at.to_str().expect("a UTF-8 path"));
        require(&["mount", "-t", "tmpfs", "-o", &size, "tmpfs", path], "run this test as root, with CAP_SYS_ADMIN");
        Mount(at.to_owned())
    }

    fn free(&self) -> u64 {
        let now = statvfs(&self.0).expect("it tells");
        now.f_bavail * now.f_frsize
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Lazily: what still runs there keeps it until it ends.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
#[ignore = "needs root, to mount a tmpfs"]
fn a_small_file_system_that_another_program_fills() {
    let folder = TempDir::new();
    let mount = Mount::new(folder.path(), 384 * MIB);
    // More than the log takes beforehand, which is free again for a moment after a crash.
    let reserve = 160 * MIB;
    let options = Options::default()
        .arg("--storage-reserve")
        .arg(reserve.to_string())
        .env("WK_DATADIR", folder.path().join("data"));
    let mut server = Server::start(options);
    let other = folder.path().join("other");
    let fill = || {
        let file = File::create(&other).expect("a file");
        let size = mount.free() - reserve / 2;
        fallocate(&file, FallocateFlags::empty(), 0, size).expect("space for it");
    };
    fills_up_and_recovers(&mut server, &fill, &|| fs::remove_file(&other).expect("removed"));
    drop(server);
}
