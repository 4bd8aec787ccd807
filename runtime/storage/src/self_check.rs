//! Startup checks of the environment: free disk space and sync latency, each with a warning for the operator, and the
//! file descriptor limit.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

const GIB: u64 = 1 << 30;
/// Warning threshold for free space. A busy node writes this much within hours.
const FREE_BYTES_MIN: u64 = 2 * GIB;
/// Upper warning threshold for sync latency. Every acknowledgement waits for one sync, and users notice a delay above
/// this threshold.
const SYNC_LATENCY_MAX: Duration = Duration::from_millis(20);
/// Lower warning threshold for sync latency. No non-volatile device syncs this fast.
const SYNC_LATENCY_MIN: Duration = Duration::from_micros(5);

/// The free and total space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreeSpace {
    /// Bytes available to an unprivileged user.
    pub available: u64,
    /// Size of the file system in bytes.
    pub total: u64,
}

/// Returns the free and total space of the file system that contains `path`.
///
/// # Errors
/// Fails if `statvfs` fails.
pub fn free_space(path: &Path) -> io::Result<FreeSpace> {
    let s = rustix::fs::statvfs(path)?;
    Ok(FreeSpace { available: s.f_bavail.saturating_mul(s.f_frsize), total: s.f_blocks.saturating_mul(s.f_frsize) })
}

impl FreeSpace {
    /// Returns a warning if the free space is below any of these: `reserve`, 2 GiB, or 5% of the disk.
    ///
    /// `reserve` is the free space in bytes below which the server rejects new messages.
    #[must_use]
    pub fn warning(&self, reserve: u64) -> Option<String> {
        let free = format_size(self.available);
        let total = format_size(self.total);
        let reserve_size = format_size(reserve);
        let lower_reserve_hint = "or set a smaller reserve with storage.reserve (--storage-reserve)";
        if self.total <= reserve {
            return Some(format!(
                "the data directory's disk has only {total} in total, which is below the reserve of {reserve_size}, \
                 so all messages will be rejected. Use a larger disk or volume, {lower_reserve_hint}."
            ));
        }
        if self.available < reserve {
            return Some(format!(
                "{free} of {total} are free on the data directory's disk, which is below the reserve of \
                 {reserve_size}. Messages are rejected until more space is available. Free some space, enlarge the \
                 disk, {lower_reserve_hint}."
            ));
        }
        (self.available < FREE_BYTES_MIN || self.available < self.total / 20).then(|| {
            format!(
                "{free} of {total} are free on the data directory's disk. Messages will be rejected when less than \
                 {reserve_size} are free. Free some space or enlarge the disk."
            )
        })
    }
}

fn format_size(bytes: u64) -> String {
    if bytes < GIB { format!("{} MiB", bytes >> 20) } else { format!("{:.1} GiB", bytes as f64 / GIB as f64) }
}

/// The measured latency of a small write plus `fdatasync`. Each group commit takes at least this long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncLatency {
    /// The median latency.
    pub p50: Duration,
}

/// Measures the latency of 32 synced 4 KiB appends to a temporary file in `dir`. This takes a few milliseconds on an
/// SSD and about half a second on a hard disk.
///
/// # Errors
/// Fails if the file cannot be written or removed.
pub fn measure_sync_latency(dir: &Path) -> io::Result<SyncLatency> {
    let path = dir.join("sync-check.tmp");
    let result = measure(&path);
    let removed = fs::remove_file(&path);
    let latency = result?;
    removed?;
    Ok(latency)
}

fn measure(path: &Path) -> io::Result<SyncLatency> {
    let file = File::create(path)?;
    let page = [0x5a; 4096];
    let mut times = [Duration::ZERO; 32];
    for (index, time) in (0u64..).zip(&mut times) {
        let start = Instant::now();
        file.write_all_at(&page, index * page.len() as u64)?;
        file.sync_data()?;
        *time = start.elapsed();
    }
    times.sort_unstable();
    Ok(SyncLatency { p50: times[times.len() / 2] })
}

impl SyncLatency {
    /// Returns a warning if the median latency is above 20 ms, or so low (below 5 µs) that syncs cannot be durable.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        if self.p50 > SYNC_LATENCY_MAX {
            return Some(format!(
                "a sync on the data directory's disk takes {} ms, and every acknowledgement waits for one. Use a \
                 local SSD.",
                self.p50.as_millis()
            ));
        }
        (self.p50 < SYNC_LATENCY_MIN).then(|| {
            "syncs on the data directory's disk are too fast to be durable (tmpfs, or a disk that ignores syncs). \
             Acknowledged messages may be lost on power loss."
                .to_owned()
        })
    }
}

/// Returns the soft limit on the open files of this process (`RLIMIT_NOFILE`). `u64::MAX` means unlimited.
#[must_use]
pub fn file_limit() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX)
}
