//! Tests that the server recovers when a real file system runs out of space.

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use wukong_tests::support::full_disk::assert_recovers_from_full_disk;
use wukong_tests::support::process::require;
use wukong_tests::support::{Options, Server, TempDir};

const MIB: u64 = 1 << 20;

/// A mounted tmpfs, which is unmounted on drop.
struct TmpfsMount(PathBuf);

impl TmpfsMount {
    fn new(mount_point: &Path, size: u64) -> TmpfsMount {
        let (size, path) = (format!("size={size}"), mount_point.to_str().expect("a UTF-8 path"));
        require(&["mount", "-t", "tmpfs", "-o", &size, "tmpfs", path], "run this test as root, with CAP_SYS_ADMIN");
        TmpfsMount(mount_point.to_owned())
    }

    fn free_bytes(&self) -> u64 {
        let stats = statvfs(&self.0).expect("statvfs failed");
        stats.f_bavail * stats.f_frsize
    }
}

impl Drop for TmpfsMount {
    fn drop(&mut self) {
        // Unmount lazily, because a process may still have files open on the file system.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
#[ignore = "needs root, to mount a tmpfs"]
fn server_recovers_from_real_full_file_system() {
    let dir = TempDir::new();
    let mount = TmpfsMount::new(dir.path(), 384 * MIB);
    // The server rejects writes while fewer than `reserve` bytes are free. The test crashes the server, and the restart
    // temporarily frees the space that the WAL has preallocated. The reserve must be so large that the disk still
    // counts as full at that moment.
    let reserve = 160 * MIB;
    let options =
        Options::default().arg("--storage-reserve").arg(reserve.to_string()).env("WK_DATADIR", dir.path().join("data"));
    let mut server = Server::start(options);
    let filler_file = dir.path().join("other");
    let fill = || {
        let file = File::create(&filler_file).expect("failed to create the filler file");
        let size = mount.free_bytes() - reserve / 2;
        fallocate(&file, FallocateFlags::empty(), 0, size).expect("failed to allocate the filler file");
    };
    assert_recovers_from_full_disk(&mut server, &fill, &|| {
        fs::remove_file(&filler_file).expect("failed to remove the filler file")
    });
    drop(server);
}
