//! Simulates the effect of a power loss on a data directory. The input is the sync log, in which the `LD_PRELOAD`
//! library `shim.c` records each `fsync` and `fdatasync` of the server.
//!
//! Each file is truncated to the length that it had when its last sync started. A file that was never synced becomes
//! empty. A file or directory is removed if it did not exist when its parent directory was last synced, as POSIX
//! allows.
//!
//! Two effects are not modeled: deleted files that reappear, and lost in-place overwrites. The server overwrites only
//! two files in place, and neither holds messages: `floor` (the synced sequence number, with checksums) and `history`
//! (samples of metrics).

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::UNIX_EPOCH;

/// Identifies a file by its inode number and its creation time in nanoseconds since the Unix epoch.
type FileId = (u64, u64);

/// Returns the path of the `LD_PRELOAD` library, and compiles it on first use.
///
/// # Panics
/// Panics if there is no C compiler or the compilation fails.
pub fn shim_path() -> &'static Path {
    static SHIM: OnceLock<PathBuf> = OnceLock::new();
    SHIM.get_or_init(compile_shim)
}

fn compile_shim() -> PathBuf {
    let source = wukong_tests::workspace_root().join("tests/e2e/power_loss/shim.c");
    let library = Path::new(env!("CARGO_TARGET_TMPDIR")).join("power_loss.so");
    let temp_path = library.with_extension(format!("{}.so", std::process::id()));
    let compiler = std::env::var("CC").unwrap_or_else(|_| "cc".to_owned());
    let output = Command::new(&compiler)
        .args(["-O2", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o"])
        .arg(&temp_path)
        .arg(&source)
        .output()
        .unwrap_or_else(|e| panic!("failed to run the C compiler '{compiler}': {e}; install gcc or set CC"));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    fs::rename(&temp_path, &library).expect("rename the library");
    library
}

/// The amount of data that a simulated power loss discarded.
#[derive(Clone, Copy, Debug, Default)]
pub struct LossStats {
    /// Number of bytes removed from the truncated files.
    pub bytes: u64,
    pub files_truncated: usize,
    pub files_removed: usize,
}

/// The length of each file and the entries of each directory at its last sync.
#[derive(Debug, Default)]
struct SyncedState {
    lengths: HashMap<FileId, u64>,
    dir_entries: HashMap<FileId, HashSet<String>>,
}

/// Parses the sync log, whose format is described in `shim.c`. The last line for a file or directory wins.
fn parse_sync_log(log: &str) -> SyncedState {
    let mut synced = SyncedState::default();
    for line in log.lines() {
        let mut names = line.split('\t');
        let mut words = names.next().unwrap_or_default().split(' ');
        let kind = words.next();
        let _device = words.next();
        let inode = words.next().and_then(|w| w.parse().ok());
        let created = words.next().and_then(|w| w.replace('.', "").parse().ok());
        let (Some(inode), Some(created)) = (inode, created) else {
            panic!("malformed line in the sync log: {line:?}");
        };
        if kind == Some("D") {
            synced.dir_entries.insert((inode, created), names.map(str::to_owned).collect());
        } else {
            let length = words.next().and_then(|w| w.parse().ok()).expect("parse the file length");
            synced.lengths.insert((inode, created), length);
        }
    }
    synced
}

/// Discards all data under `dir` that was not synced according to `log`. `dir` itself is never removed.
///
/// # Panics
/// Panics on an I/O error, or if the file system does not record creation times.
pub fn discard_unsynced(dir: &Path, log: &Path) -> LossStats {
    let log = fs::read(log).expect("read the sync log");
    let mut stats = LossStats::default();
    discard_unsynced_in_dir(dir, &parse_sync_log(&String::from_utf8_lossy(&log)), &mut stats);
    stats
}

fn discard_unsynced_in_dir(dir: &Path, synced: &SyncedState, stats: &mut LossStats) {
    let dir_entries = synced.dir_entries.get(&file_id(dir));
    for entry in fs::read_dir(dir).expect("list the directory").flatten() {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_dir = entry.file_type().expect("get the file type").is_dir();
        if !dir_entries.is_some_and(|dir_entries| dir_entries.contains(&name)) {
            stats.files_removed += 1;
            let result = if is_dir { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            result.expect("remove an unsynced file");
        } else if is_dir {
            discard_unsynced_in_dir(&path, synced, stats);
        } else {
            let length = entry.metadata().expect("get the file size").len();
            let synced_length = synced.lengths.get(&file_id(&path)).copied().unwrap_or(0);
            if synced_length < length {
                stats.bytes += length - synced_length;
                stats.files_truncated += 1;
                File::options()
                    .write(true)
                    .open(&path)
                    .and_then(|f| f.set_len(synced_length))
                    .expect("truncate the file");
            }
        }
    }
}

fn file_id(path: &Path) -> FileId {
    let meta = fs::metadata(path).expect("get the file metadata");
    let created = meta.created().expect("the file system records creation times");
    let created = created.duration_since(UNIX_EPOCH).expect("the file was created after 1970");
    (meta.ino(), created.as_nanos() as u64)
}

#[test]
fn simulated_power_loss_keeps_only_synced_data() {
    let dir = wukong_tests::support::TempDir::new();
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    fs::create_dir_all(data.join("db")).unwrap();
    for (name, text) in [("whole", "12345"), ("tail", "12345"), ("never", "12345"), ("db/new", "12345")] {
        fs::write(data.join(name), text).unwrap();
    }
    let line = |kind: &str, path: &str, rest: &str| {
        let (inode, created) = file_id(&data.join(path));
        format!("{kind} 254:0 {inode} {}.{:09}{rest}\n", created / 1_000_000_000, created % 1_000_000_000)
    };
    let text = [
        line("F", "tail", " 4"),
        line("F", "whole", " 5"),
        line("F", "db/new", " 5"),
        line("D", "", "\twhole"),
        line("F", "tail", " 3"),
        line("D", "", "\twhole\ttail\tnever\tdb"),
        line("D", "db", ""),
    ];
    fs::write(&log, text.concat()).unwrap();
    let stats = discard_unsynced(&data, &log);
    assert_eq!((stats.bytes, stats.files_truncated, stats.files_removed), (7, 2, 1));
    let read = |name: &str| fs::read_to_string(data.join(name)).unwrap();
    assert_eq!([read("whole"), read("tail"), read("never")], ["12345", "123", ""]);
    assert!(!data.join("db/new").exists() && data.join("db").is_dir());
}
