//! The *scrub*: a paced background check of all SST and blob files, which finds corruption before a read needs the data
//! (docs/internals/storage.md).
//!
//! A *pass* reads each file from the disk and compares its CRC-32C with the one that RocksDB recorded when it wrote the
//! file. RocksDB's own `VerifyFileChecksums` does the same, but it cannot be stopped or resumed, and it prevents the
//! deletion of all files until it returns.

use crate::dir::SCRUB_FILE;
use crate::engine::Shared;
use crate::file;
use crate::file_checksums::{LiveFile, live_files};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use wukong_util::clock::wall_ms;

/// Size of one read. It is small, so that a WAL sync does not wait long behind it.
const CHUNK_BYTES: usize = 256 << 10;
/// Alignment of the buffer for direct I/O.
const ALIGNMENT_BYTES: usize = 4096;
/// Interval at which a pass stores its progress. A crash makes the scrub repeat at most this much work.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between checks of whether a pass is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a pass continues after an error that is not corruption, such as the file descriptor limit.
const RETRY_BACKOFF: Duration = Duration::from_secs(60);

/// The position of the scrub, as stored in the file `SCRUB`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Progress {
    /// The start of the current or last pass in Unix milliseconds, or 0 if there was none.
    started_ms: u64,
    /// The number above that of the last file of the pass. The pass is complete when `file` has reached it.
    end_file: u64,
    /// The number of the next file to check.
    file: u64,
    /// The number of bytes of that file that have been read. A multiple of [`CHUNK_BYTES`].
    offset: u64,
    /// The CRC-32C of these bytes.
    crc: u32,
}

impl Progress {
    /// Returns the stored progress. If the file is missing or corrupt, returns a value that makes a pass start at once.
    fn read(dir: &Path) -> Self {
        let text = file::read_checksummed(&dir.join(SCRUB_FILE)).ok().flatten().unwrap_or_default();
        let (started_ms, end_file, file, offset, crc) = serde_json::from_str(&text).unwrap_or_default();
        Self { started_ms, end_file, file, offset, crc }
    }

    fn write(self, dir: &Path) {
        let Self { started_ms, end_file, file, offset, crc } = self;
        let text = file::append_checksum(&format!("[{started_ms},{end_file},{file},{offset},{crc}]\n"));
        if let Err(error) = file::write_atomic(dir, SCRUB_FILE, text.as_bytes()) {
            tracing::warn!(%error, "failed to store the progress of the scrub; a restart will repeat some of its work");
        }
    }

    const fn is_complete(self) -> bool {
        self.file >= self.end_file
    }

    /// Returns whether there is work to do at `now_ms`. If the clock was set back, a pass is due at once.
    fn is_due(self, now_ms: u64, interval: Duration) -> bool {
        !self.is_complete()
            || now_ms.checked_sub(self.started_ms).is_none_or(|ms| Duration::from_millis(ms) >= interval)
    }

    /// Moves to the start of the file with this number.
    const fn seek(&mut self, file: u64) {
        self.file = file;
        self.offset = 0;
        self.crc = 0;
    }
}

/// A handle to the scrub thread.
pub(super) struct Scrubber {
    /// Dropping this sender stops the thread.
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Scrubber {
    pub fn start(shared: Arc<Shared>) -> io::Result<Self> {
        let (stop, stopped) = channel();
        let thread = thread::Builder::new().name("scrub".to_owned()).spawn(move || {
            let progress = Progress::read(shared.dir.path());
            Scrub { shared: &shared, stopped, progress, saved_at: Instant::now(), has_finding: false }.run();
        })?;
        Ok(Self { stop, thread })
    }

    /// Stops the thread, which first stores its progress.
    pub fn shutdown(self) {
        drop(self.stop);
        // A panic in the thread has already been reported.
        let _ = self.thread.join();
    }
}

/// The result of reading one file.
enum FileOutcome {
    Intact,
    /// The file is corrupt or missing, as this text describes.
    Corrupt(String),
    /// The storage is shutting down.
    Stopped,
}

/// The state of the scrub thread.
struct Scrub<'a> {
    shared: &'a Shared,
    stopped: Receiver<()>,
    progress: Progress,
    saved_at: Instant,
    /// Whether this process has found a corrupt file. The stored progress then stays at that file, so that a restart
    /// cannot hide the corruption until the next pass.
    has_finding: bool,
}

impl Scrub<'_> {
    fn run(mut self) {
        loop {
            let mut delay = POLL_INTERVAL;
            if self.progress.is_due(wall_ms(), self.shared.options.scrub_interval) {
                if let Err(error) = self.run_pass() {
                    tracing::warn!(%error, "the scrub failed to read the database and will try again");
                    delay = RETRY_BACKOFF;
                }
                self.save();
            }
            if !self.sleep(delay) {
                return;
            }
        }
    }

    /// Waits for `duration`. Returns `false` at once if the storage is shutting down.
    fn sleep(&self, duration: Duration) -> bool {
        self.stopped.recv_timeout(duration) == Err(RecvTimeoutError::Timeout)
    }

    fn save(&mut self) {
        self.saved_at = Instant::now();
        if !self.has_finding {
            self.progress.write(self.shared.dir.path());
        }
    }

    /// Continues the current pass, or starts one if the last one is complete. Returns early at shutdown.
    fn run_pass(&mut self) -> io::Result<()> {
        let shared = self.shared;
        let stats = &self.shared.stats;
        let mut files = live_files(shared.rocks.db())?;
        if self.progress.is_complete() {
            // Files that are written during the pass are left to the next one, so that the pass ends.
            let end_file = files.last().map_or(0, |file| file.number + 1);
            self.progress = Progress { started_ms: wall_ms(), end_file, ..Progress::default() };
        }
        loop {
            let range = self.progress.file..self.progress.end_file;
            let mut pending = files.iter().filter(|file| range.contains(&file.number));
            let Some(file) = pending.next().cloned() else { break };
            stats.scrub_pending_bytes.set(file.bytes + pending.map(|file| file.bytes).sum::<u64>());
            if file.number != self.progress.file {
                self.progress.seek(file.number);
            }
            match self.check_file(&file)? {
                FileOutcome::Intact => {}
                // A compaction may have replaced the file. On a network file system, that can also fail a running read.
                FileOutcome::Corrupt(reason) => {
                    files = live_files(shared.rocks.db())?;
                    if files.iter().any(|live| live.number == file.number) {
                        self.report(&file, &reason);
                    }
                }
                FileOutcome::Stopped => return Ok(()),
            }
            self.progress.seek(file.number + 1);
        }
        self.progress.seek(self.progress.end_file);
        stats.scrub_pending_bytes.set(0);
        stats.scrub_passes.add(1);
        Ok(())
    }

    fn check_file(&mut self, file: &LiveFile) -> io::Result<FileOutcome> {
        let is_resumed = self.progress.offset > 0;
        match self.read_rest(file)? {
            // The operator may have restored the file since an earlier process read its first part.
            FileOutcome::Corrupt(_) if is_resumed => {
                self.progress.seek(file.number);
                self.read_rest(file)
            }
            outcome => Ok(outcome),
        }
    }

    /// Reads `file` from the current position to its end, at the configured rate, and compares the checksums.
    fn read_rest(&mut self, file: &LiveFile) -> io::Result<FileOutcome> {
        let shared = self.shared;
        let stats = &self.shared.stats;
        let path = shared.dir.db_path().join(&file.name);
        let mut buffer = vec![0_u8; CHUNK_BYTES + ALIGNMENT_BYTES];
        let start = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT_BYTES;
        let chunk = &mut buffer[start..start + CHUNK_BYTES];
        loop {
            let offset = self.progress.offset;
            // Not all file systems support direct I/O.
            let read = match read_chunk(&path, wukong_util::platform::DIRECT_IO, offset, chunk) {
                Err(Errno::INVAL) => read_chunk(&path, OFlags::empty(), offset, chunk),
                read => read,
            };
            let len = match read {
                Ok(len) => len,
                Err(Errno::INTR) => continue,
                Err(Errno::NOENT) => return Ok(FileOutcome::Corrupt("is missing".to_owned())),
                Err(error @ (Errno::IO | Errno::BADMSG)) => {
                    return Ok(FileOutcome::Corrupt(format!("is unreadable after byte {offset}: {error}")));
                }
                Err(error) => return Err(error.into()),
            };
            stats.scrub_bytes.add(len as u64);
            stats.scrub_pending_bytes.set(stats.scrub_pending_bytes.get().saturating_sub(len as u64));
            let crc = crc32c::crc32c_append(self.progress.crc, &chunk[..len]);
            let is_last = len < CHUNK_BYTES;
            if is_last && crc != file.checksum {
                return Ok(FileOutcome::Corrupt("does not match its checksum".to_owned()));
            } else if is_last {
                self.progress.seek(file.number + 1);
            } else {
                self.progress.offset = offset + len as u64;
                self.progress.crc = crc;
            }
            if self.saved_at.elapsed() >= SAVE_INTERVAL {
                self.save();
            }
            if !self.sleep(Duration::from_secs_f64(len as f64 / shared.options.scrub_rate as f64)) {
                return Ok(FileOutcome::Stopped);
            } else if is_last {
                return Ok(FileOutcome::Intact);
            }
        }
    }

    fn report(&mut self, file: &LiveFile, reason: &str) {
        self.progress.seek(file.number);
        self.save();
        self.has_finding = true;
        let path = self.shared.dir.db_path().join(&file.name);
        self.shared.corruption.report_scrub_error(&format!("{} {reason}", path.display()));
    }
}

/// Reads the file at `path` from `offset` into `chunk`. Returns the number of bytes read, which is less than the size
/// of `chunk` only at the end of the file.
///
/// With direct I/O, the read checks the disk instead of the page cache, and evicts nothing from that cache. The
/// file is opened for each read, because an open file would keep using disk space after a compaction has deleted it.
fn read_chunk(path: &Path, flags: OFlags, offset: u64, chunk: &mut [u8]) -> rustix::io::Result<usize> {
    let file = rustix::fs::open(path, flags | OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    let size = u64::try_from(rustix::fs::fstat(&file)?.st_size).unwrap_or(0);
    let mut len = 0;
    while len < chunk.len() && offset + (len as u64) < size {
        match rustix::io::pread(&file, &mut chunk[len..], offset + len as u64)? {
            0 => break,
            read => len += read,
        }
    }
    Ok(len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pass_is_due_after_the_interval_or_if_unfinished_or_if_the_clock_was_set_back() {
        let complete = Progress { started_ms: 5_000, end_file: 9, file: 9, ..Progress::default() };
        let interval = Duration::from_secs(2);
        assert_eq!([4_999, 5_000, 6_999, 7_000].map(|now| complete.is_due(now, interval)), [true, false, false, true]);
        assert!(Progress { file: 8, ..complete }.is_due(5_000, interval));
    }
}
