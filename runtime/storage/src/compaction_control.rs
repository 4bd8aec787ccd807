//! Adapts RocksDB's compaction options to the free disk space, to corruption and to manual compactions, and runs the
//! compaction of chosen files. The `rocksdb` crate does not expose the latter, so it calls the C API with `unsafe`.

use crate::rocks::{Rocks, SIZE_AMPLIFICATION_PERCENT};
use librocksdb_sys as ffi;
use rocksdb::{AsColumnFamilyRef, AsRawPtr, LiveFile};
use std::ffi::{CStr, CString};
use std::ptr::null_mut;
use wukong_api::store::Family;
use wukong_util::sync::lock;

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
    fn options(&self, family: Family) -> Vec<(&'static str, String)> {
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

impl Rocks {
    /// Changes the conditions, and passes the resulting space limit and options to RocksDB.
    pub fn control_compactions(&self, change: impl FnOnce(&mut CompactionControl)) -> Result<(), rocksdb::Error> {
        let mut control = lock(&self.control);
        let before = control.clone();
        change(&mut control);
        if control.may_use_reserve {
            self.sst_file_manager.set_free_space(control.free, 0);
        } else {
            control.low_on_space = self.sst_file_manager.set_free_space(control.free, control.reserve);
        }
        let mut result = Ok(());
        for family in Family::ALL {
            let options = control.options(family);
            if options != before.options(family) {
                let options = Vec::from_iter(options.iter().map(|(name, value)| (*name, value.as_str())));
                result = result.and(self.db().set_options_cf(self.cf_handle(family), &options));
            }
        }
        result
    }

    /// Returns the SST files of `family`.
    pub fn sst_files(&self, family: Family) -> impl Iterator<Item = LiveFile> {
        self.db().live_files().into_iter().flatten().filter(move |file| file.column_family_name == family.name())
    }

    /// Compacts `files` into files of about `file_bytes` in `level`, on the calling thread. RocksDB adds the files that
    /// they overlap, down to that level. The error is RocksDB's message.
    pub fn compact_files(&self, family: Family, files: &[LiveFile], level: i32, file_bytes: u64) -> Result<(), String> {
        let names = Vec::from_iter(files.iter().filter_map(|file| CString::new(file.name.as_str()).ok()));
        let pointers = Vec::from_iter(names.iter().map(|name| name.as_ptr()));
        let mut error = null_mut();
        // SAFETY: The database, the column family and the names outlive the call. The three optional results may be
        // null. `options` and `error` are owned by this function, and each is freed once.
        unsafe {
            let options = ffi::rocksdb_compaction_options_create();
            ffi::rocksdb_compaction_options_set_output_file_size_limit(options, file_bytes);
            ffi::rocksdb_compact_files_cf(
                self.db().as_raw_ptr(),
                self.cf_handle(family).inner(),
                options,
                pointers.as_ptr(),
                pointers.len(),
                level,
                0,
                null_mut(),
                null_mut(),
                null_mut(),
                &raw mut error,
            );
            ffi::rocksdb_compaction_options_destroy(options);
            if error.is_null() {
                return Ok(());
            }
            let message = CStr::from_ptr(error).to_string_lossy().into_owned();
            ffi::rocksdb_free(error.cast());
            Err(message)
        }
    }
}
