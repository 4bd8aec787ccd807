//! Replays the flight recordings that a real server writes with `wukongim run --record DIR`.
//!
//! A flight recording contains the inputs of one shard and hashes of its outputs. The replay gives the same inputs to a
//! new shard and checks that the outputs are the same.

use anyhow::{Result, anyhow};
use bytes::Bytes;
use std::path::Path;
use wukong_flight::{RecorderKey, Recording, ReplayEvent, replay};

/// The magic bytes at the start of a recording file.
pub const MAGIC: &[u8] = b"WKFLIGHT";
/// Name of the file that holds the key that encrypts the secrets in the recordings, as 64 hexadecimal digits. The file
/// is in the recording directory.
const KEY_FILE: &str = "recorder.key";

/// Replays the recordings of all shards of one run. Returns `true` if the replay matches the recordings.
///
/// `path` is the recording directory or any file in it. `print_range` is the inclusive range of input numbers to print.
#[must_use]
pub fn replay_run(path: &Path, print_range: Option<(u64, u64)>) -> bool {
    let folder = if path.is_dir() { path } else { path.parent().unwrap_or(Path::new(".")) };
    match load_recordings(folder) {
        Ok(recordings) => replay_all(recordings, print_range),
        Err(e) => {
            eprintln!("{e}");
            false
        }
    }
}

fn replay_all(recordings: Vec<Recording>, print_range: Option<(u64, u64)>) -> bool {
    let mut n = 0;
    let result = replay(recordings, &mut |shard, now, event| {
        n += u64::from(matches!(event, ReplayEvent::Input(_)));
        if print_range.is_some_and(|(from, to)| (from..=to).contains(&n)) {
            match event {
                ReplayEvent::Input(i) => println!("{n} {} shard {shard} <- {i:?}", now.mono.0),
                ReplayEvent::Output(o) => println!("{n} {} shard {shard} -> {o:?}", now.mono.0),
            }
        }
    });
    match result {
        Ok(s) => {
            println!("ok  {} shards  {} inputs  {} outputs  {} drains", s.shards, s.inputs, s.outputs, s.drains);
            true
        }
        Err(difference) => {
            println!("replay DIFFERS from the recording after {n} inputs: {difference}");
            false
        }
    }
}

fn load_recordings(folder: &Path) -> Result<Vec<Recording>> {
    let key_file = folder.join(KEY_FILE);
    let hex = std::fs::read_to_string(&key_file).map_err(|e| anyhow!("{}: {e}", key_file.display()))?;
    let key = RecorderKey::from_hex(&hex)
        .ok_or_else(|| anyhow!("{}: invalid key, expected 64 hexadecimal digits", key_file.display()))?;
    let entries = std::fs::read_dir(folder).map_err(|e| anyhow!("{}: {e}", folder.display()))?;
    let mut files: Vec<_> = entries.filter_map(|e| e.ok().map(|e| e.path())).collect();
    files.retain(|f| f.extension().is_some_and(|e| e == "rec"));
    files.sort();
    let open = |file: &std::path::PathBuf| {
        let bytes = std::fs::read(file).map_err(|e| anyhow!("{}: {e}", file.display()))?;
        Recording::open(Bytes::from(bytes), &key).map_err(|error| anyhow!("{}: {error}", file.display()))
    };
    files.iter().map(open).collect()
}
