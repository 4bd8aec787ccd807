//! Adapts RocksDB's compaction options to the free disk space, to corruption and to manual compactions, and runs the
//! compaction of chosen files. The `rocksdb` crate does not expose the latter, so it calls the C API with `unsafe`.

use crate::compaction_options::CompactionControl;
use crate::rocks::Rocks;
use librocksdb_sys as ffi;
use rocksdb::{AsColumnFamilyRef, AsRawPtr, LiveFile};
use std::ffi::{CStr, CString};
use std::ptr::null_mut;
use wukong_api::store::Family;
use wukong_util::sync::lock;

/// The failure of [`Rocks::compact_files`]. Holds RocksDB's message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CompactFilesError(String);

impl CompactFilesError {
    /// Returns whether the `SstFileManager` rejected the compaction for lack of disk space.
    pub fn is_too_large(&self) -> bool {
        self.0.starts_with("Compaction too large")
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
    /// they overlap, down to that level.
    pub fn compact_files(
        &self,
        family: Family,
        files: &[LiveFile],
        level: i32,
        file_bytes: u64,
    ) -> Result<(), CompactFilesError> {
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
            Err(CompactFilesError(message))
        }
    }
}
