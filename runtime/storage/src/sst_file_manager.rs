//! Uses RocksDB's `SstFileManager` to prevent compactions from using the disk space *reserve*, which is kept free for
//! writes and flushes.
//!
//! A compaction writes its output before it deletes its input. If a compaction would need part of the reserve, RocksDB
//! does not start it, and checks again every second.
//!
//! The `rocksdb` crate does not expose this API, so the module calls the C API with `unsafe`.

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, Options};
use std::ptr::NonNull;

/// A very large offset that is added to two settings of the manager: the space limit, and the compaction buffer size
/// (the space that compactions must leave free).
///
/// RocksDB rejects all writes once its SST files reach the space limit, and the offset makes that limit unreachable.
/// Compactions are still limited: RocksDB starts one only if `output + existing files + buffer <= limit`. The offset is
/// on both sides of this comparison, so it cancels out.
const LIMIT_OFFSET_BYTES: u64 = 1 << 50;

/// An owned reference to a RocksDB `SstFileManager`, which tracks the total size of the SST files.
pub struct SstFileManager(NonNull<ffi::rocksdb_sst_file_manager_t>);

// SAFETY: All manager methods that are called here take the manager's internal mutex, so any thread may call them.
unsafe impl Send for SstFileManager {}
// SAFETY: The manager's internal mutex also makes concurrent calls safe.
unsafe impl Sync for SstFileManager {}

impl SstFileManager {
    /// Creates a manager for every database that is opened with `options`. No limit applies until
    /// [`Self::set_free_space`] is called.
    pub fn new(options: &mut Options) -> Self {
        // SAFETY: The default `Env` lives as long as the process; `rocksdb_env_destroy` only frees the C wrapper. The
        // manager is never null, and `options` keeps its own shared reference to it.
        unsafe {
            let env = ffi::rocksdb_create_default_env();
            let manager = ffi::rocksdb_sst_file_manager_create(env);
            ffi::rocksdb_env_destroy(env);
            ffi::rocksdb_options_set_sst_file_manager(options.as_raw_ptr(), manager);
            Self(NonNull::new(manager).expect("RocksDB never returns a null SstFileManager"))
        }
    }

    /// Limits compactions to `free - reserve` additional bytes. A `reserve` of 0 removes the limit.
    ///
    /// Returns true if the limit is too low to compact all SST files at once.
    pub fn set_free_space(&self, free: u64, reserve: u64) -> bool {
        let manager = self.0.as_ptr();
        // SAFETY: The manager is valid as long as `self` exists.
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
        // SAFETY: The pointer was created in `new` and is destroyed only here. Open databases keep their own shared
        // references.
        unsafe { ffi::rocksdb_sst_file_manager_destroy(self.0.as_ptr()) }
    }
}
