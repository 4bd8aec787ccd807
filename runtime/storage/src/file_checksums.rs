//! Makes RocksDB record the CRC-32C of each SST and blob file in the `MANIFEST`, and lists these checksums.
//!
//! The `rocksdb` crate does not expose this API, so the module calls the C API with `unsafe`.

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, DB, Options};
use std::ffi::{CStr, c_char, c_void};
use std::io;
use std::ptr;

/// RocksDB's name for the function that [`enable`] selects. Its checksums have four bytes, in big-endian order.
const CRC32C_NAME: &CStr = c"FileChecksumCrc32c";

/// An SST or blob file that belongs to the database.
#[derive(Clone, Debug)]
pub struct LiveFile {
    /// RocksDB's file number. A newer file has a higher number.
    pub number: u64,
    /// The file name in the database directory.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    /// The CRC-32C of the whole file.
    pub checksum: u32,
}

/// Makes a database that is opened with `options` record the checksum of each file that it writes or ingests.
pub fn enable(options: &mut Options) {
    // SAFETY: The factory is never null. `options` keeps its own shared reference to it, so destroying the C wrapper
    // does not free the factory.
    unsafe {
        let factory = ffi::rocksdb_file_checksum_gen_crc32c_factory_create();
        ffi::rocksdb_options_set_file_checksum_gen_factory(options.as_raw_ptr(), factory);
        ffi::rocksdb_file_checksum_gen_factory_destroy(factory);
    }
}

/// Returns the SST and blob files of `db` in ascending order of their numbers. Neither flushes nor syncs.
pub fn live_files(db: &DB) -> io::Result<Vec<LiveFile>> {
    let mut error: *mut c_char = ptr::null_mut();
    // SAFETY: `db` is open for the duration of this call. RocksDB either returns a list, or returns null and stores a C
    // string in `error`. This function owns and frees the options, the list and that string. Each index is below the
    // length of the list.
    let mut files = unsafe {
        let options = ffi::rocksdb_livefiles_storage_info_options_create();
        ffi::rocksdb_livefiles_storage_info_options_set_include_checksum_info(options, 1);
        // With any other value, RocksDB may flush the memtables first.
        ffi::rocksdb_livefiles_storage_info_options_set_wal_size_for_flush(options, u64::MAX);
        let list = ffi::rocksdb_get_livefiles_storage_info(db.as_raw_ptr(), options, &raw mut error);
        ffi::rocksdb_livefiles_storage_info_options_destroy(options);
        if list.is_null() {
            let text = CStr::from_ptr(error).to_string_lossy().into_owned();
            ffi::rocksdb_free(error.cast::<c_void>());
            return Err(io::Error::other(text));
        }
        let files =
            Vec::from_iter((0..ffi::rocksdb_livefiles_storage_info_count(list)).filter_map(|n| file_at(list, n)));
        ffi::rocksdb_livefiles_storage_info_destroy(list);
        files
    };
    files.retain(|file| [".sst", ".blob"].iter().any(|extension| file.name.ends_with(extension)));
    files.sort_by_key(|file| file.number);
    Ok(files)
}

/// Copies one element of `list`. Returns `None` for a file without a checksum, such as a WAL file.
///
/// # Safety
/// `list` must be a live result of `rocksdb_get_livefiles_storage_info`, and `index` must be below its length.
unsafe fn file_at(list: *const ffi::rocksdb_livefiles_storage_info_t, index: usize) -> Option<LiveFile> {
    // SAFETY: The strings belong to `list`. The checksum may contain zero bytes, so it is not read as a C string. It
    // has four bytes if the function is CRC-32C.
    unsafe {
        let name = CStr::from_ptr(ffi::rocksdb_livefiles_storage_info_relative_filename(list, index));
        let function = CStr::from_ptr(ffi::rocksdb_livefiles_storage_info_file_checksum_func_name(list, index));
        let checksum = ffi::rocksdb_livefiles_storage_info_file_checksum(list, index).cast::<[u8; 4]>();
        (function == CRC32C_NAME).then(|| LiveFile {
            number: ffi::rocksdb_livefiles_storage_info_file_number(list, index),
            name: name.to_string_lossy().trim_start_matches('/').to_owned(),
            bytes: ffi::rocksdb_livefiles_storage_info_size(list, index),
            checksum: u32::from_be_bytes(checksum.read()),
        })
    }
}
