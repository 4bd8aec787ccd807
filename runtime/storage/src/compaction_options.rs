//! Derives the compaction options that change while the database is open.

use wukong_api::store::Family;

/// `max_size_amplification_percent` of the `log` column family. All of its SST files are compacted together when the
/// newer files reach this percentage of the size of the oldest file.
pub const SIZE_AMPLIFICATION_PERCENT: u32 = 100;
/// RocksDB's default share of the blob files, oldest first, whose values a compaction moves to new files.
const BLOB_CUTOFF: f64 = 0.25;

/// The conditions from which the changeable compaction options follow. Several threads change them.
#[derive(Clone, Default)]
pub struct CompactionControl {
    /// The free disk space at the last measurement, in bytes.
    pub free: u64,
    /// The disk space in bytes that automatic compactions leave free. 0 means no limit.
    pub reserve: u64,
    /// Whether compactions may use the reserve. All column families must then be `paused`.
    pub may_use_reserve: bool,
    /// Whether the free space outside the reserve is too small for a second copy of all files.
    pub low_on_space: bool,
    /// The column families whose automatic compactions wait for a manual one.
    pub paused: Vec<Family>,
    /// The column families whose automatic compactions are disabled until the next start.
    pub corrupt: Vec<Family>,
    /// The value that a manual compaction needs instead of [`BLOB_CUTOFF`], if any.
    pub blob_cutoff: Option<f64>,
    /// The column family in which a tiny file size limit ends an output file after each key, instead of each block.
    pub splits_by_key: Option<Family>,
}

impl CompactionControl {
    /// Returns the names and values of the changeable RocksDB options of `family`.
    pub fn options(&self, family: Family) -> Vec<(&'static str, String)> {
        let is_disabled = self.paused.contains(&family) || self.corrupt.contains(&family);
        let mut options = vec![
            ("disable_auto_compactions", is_disabled.to_string()),
            ("target_file_size_is_upper_bound", (self.splits_by_key == Some(family)).to_string()),
        ];
        if family == Family::Log {
            // A compaction of all files would not fit, and RocksDB's space check does not count moved blobs.
            let (percent, cutoff) =
                if self.low_on_space { (u32::MAX, 0.0) } else { (SIZE_AMPLIFICATION_PERCENT, BLOB_CUTOFF) };
            options.push(("compaction_options_universal", format!("{{max_size_amplification_percent={percent};}}")));
            options.push(("blob_garbage_collection_age_cutoff", self.blob_cutoff.unwrap_or(cutoff).to_string()));
        }
        options
    }
}
