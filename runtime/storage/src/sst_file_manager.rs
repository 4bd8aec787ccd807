//! Room on the disk for merging tables: RocksDB writes them anew before it deletes what it merged. A merge that would take a part of the
//! reserve does not begin, and is looked at again every second.
//!
//! The crate `rocksdb` does not reach this part of the library either (see [`listener`](crate::listener)).

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, Options};
use std::ptr::NonNull;

/// Added to both sides of the comparison. RocksDB takes no write at all once its tables reach the limit, which is thus out of reach.
const LIMIT_OFFSET_BYTES: u64 = 1 << 50;

/// What RocksDB knows of the disk.
pub struct SstFileManager(NonNull<ffi::rocksdb_sst_file_manager_t>);

// SAFETY: the manager guards everything that is called here with a lock of its own.
unsafe impl Send for SstFileManager {}
// SAFETY: as above.
unsafe impl Sync for SstFileManager {}

impl SstFileManager {
    /// For every database that is opened with these options. Nothing is limited before the first [`set`](Self::set).
    pub fn new(options: &mut Options) -> Self {
        // SAFETY: the environment is the process's own and outlives the pointer to it that is freed here; the manager is never null, and the
        // options share it.
        unsafe {
            let env = ffi::rocksdb_create_default_env();
            let manager = ffi::rocksdb_sst_file_manager_create(env);
            ffi::rocksdb_env_destroy(env);
            ffi::rocksdb_options_set_sst_file_manager(options.as_raw_ptr(), manager);
            Self(NonNull::new(manager).expect("it was made"))
        }
    }

    /// So many bytes are free, and so many of them are not for merges; none: merges take what there is. True: not all tables together
    /// could be merged.
    pub fn set_free_space(&self, free: u64, reserve: u64) -> bool {
        let manager = self.0.as_ptr();
        // SAFETY: the manager lives as long as `self`.
        unsafe {
            let sst_bytes = ffi::rocksdb_sst_file_manager_get_total_size(manager);
            let (limit, buffer) = if reserve == 0 {
                (0, 0)
            } else {
                (sst_bytes + free + LIMIT_OFFSET_BYTES, reserve + LIMIT_OFFSET_BYTES)
            };
            ffi::rocksdb_sst_file_manager_set_compaction_buffer_size(manager, buffer);
            ffi::rocksdb_sst_file_manager_set_max_allowed_space_usage(manager, limit);
            reserve > 0 && free < sst_bytes + reserve
        }
    }
}

impl Drop for SstFileManager {
    fn drop(&mut self) {
        // SAFETY: made in `new`, and destroyed once. Databases keep a share of their own.
        unsafe { ffi::rocksdb_sst_file_manager_destroy(self.0.as_ptr()) }
    }
}
