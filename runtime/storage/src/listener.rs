//! What RocksDB's own threads run into, told to us before it decides what follows from it.
//!
//! A compaction that meets a damaged block makes RocksDB refuse every write from then on: one block of one channel would end the
//! node, and again after each start. So the error is taken from it here where nothing is lost by going on. The crate `rocksdb`
//! does not reach this part of the library; these few calls are all the `unsafe` of the server.

use crate::compactions::RunningCompactions;
use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, Options};
use std::ffi::{CStr, OsStr, c_char, c_void};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::slice;
use std::sync::Arc;

/// RocksDB's number for what a thread was doing.
const REASON_COMPACTION: u32 = 1;

/// Told what went wrong in a compaction, on the thread that did it. True: RocksDB forgets it and tries again in a second; false: it
/// takes no write any more.
pub type OnCompactionError = Box<dyn Fn(&str) -> bool + Send + Sync>;

struct ListenerState {
    on_error: OnCompactionError,
    compactions: Arc<RunningCompactions>,
}

/// Tells `on_error` of the errors of every database that is opened with these options, and `merges` of its merges.
pub fn add_event_listener(options: &mut Options, on_error: OnCompactionError, compactions: Arc<RunningCompactions>) {
    let state = Box::into_raw(Box::new(ListenerState { on_error, compactions }));
    // SAFETY: the listener owns `state` until `drop_state`, which it calls once, when the last database and the last options that
    // know it are gone. The options own the listener from the second call on. Each callback has the signature that it is called
    // with, and all of them are given: the library calls them without looking.
    unsafe {
        let listener = ffi::rocksdb_eventlistener_create(
            state.cast::<c_void>(),
            Some(drop_state),
            Some(on_flush),
            Some(on_flush),
            Some(on_compaction_begin),
            Some(on_compaction_completed),
            Some(on_subcompaction),
            Some(on_subcompaction),
            Some(on_ingested),
            Some(on_background_error),
            Some(on_stall),
            Some(on_memtable),
        );
        ffi::rocksdb_options_add_eventlistener(options.as_raw_ptr(), listener);
    }
}

unsafe extern "C" fn drop_state(state: *mut c_void) {
    // SAFETY: it is what `listen` made, and nobody calls back after this.
    drop(unsafe { Box::from_raw(state.cast::<ListenerState>()) });
}

unsafe extern "C" fn on_background_error(state: *mut c_void, reason: u32, status: *mut ffi::rocksdb_status_ptr_t) {
    if reason != REASON_COMPACTION {
        return;
    }
    let mut text: *mut c_char = ptr::null_mut();
    // SAFETY: `status` is RocksDB's for as long as this call lasts. `text` stays null or becomes a C string of ours, freed by the
    // library that made it. `state` is what `listen` made; it is only read, and may be shared between threads.
    unsafe {
        ffi::rocksdb_status_ptr_get_error(status, &raw mut text);
        if text.is_null() {
            return;
        }
        let error = CStr::from_ptr(text).to_string_lossy().into_owned();
        ffi::rocksdb_free(text.cast::<c_void>());
        let state = &*state.cast::<ListenerState>();
        // A panic must not run through C++; the hook has told it, and in the server it has ended the process.
        if catch_unwind(AssertUnwindSafe(|| (state.on_error)(&error))).unwrap_or(false) {
            ffi::rocksdb_reset_status(status);
        }
    }
}

unsafe extern "C" fn on_flush(_: *mut c_void, _: *mut ffi::rocksdb_t, _: *const ffi::rocksdb_flushjobinfo_t) {}

unsafe extern "C" fn on_compaction_begin(
    state: *mut c_void,
    _: *mut ffi::rocksdb_t,
    info: *const ffi::rocksdb_compactionjobinfo_t,
) {
    // SAFETY: `info` is RocksDB's for as long as this call lasts, and so are the names in it. `state` as above.
    unsafe {
        let input_file_bytes = |n| {
            let mut size = 0;
            let name = ffi::rocksdb_compactionjobinfo_input_file_at(info, n, &raw mut size);
            let name = OsStr::from_bytes(slice::from_raw_parts(name.cast::<u8>(), size));
            fs::metadata(name).map_or(0, |file| file.len())
        };
        let bytes = (0..ffi::rocksdb_compactionjobinfo_input_files_count(info)).map(input_file_bytes).sum();
        (*state.cast::<ListenerState>()).compactions.on_begin(ffi::rocksdb_compactionjobinfo_job_id(info), bytes);
    }
}

unsafe extern "C" fn on_compaction_completed(
    state: *mut c_void,
    _: *mut ffi::rocksdb_t,
    info: *const ffi::rocksdb_compactionjobinfo_t,
) {
    // SAFETY: as above.
    unsafe { (*state.cast::<ListenerState>()).compactions.on_completed(ffi::rocksdb_compactionjobinfo_job_id(info)) };
}

unsafe extern "C" fn on_subcompaction(_: *mut c_void, _: *const ffi::rocksdb_subcompactionjobinfo_t) {}

unsafe extern "C" fn on_ingested(
    _: *mut c_void,
    _: *mut ffi::rocksdb_t,
    _: *const ffi::rocksdb_externalfileingestioninfo_t,
) {
}

unsafe extern "C" fn on_stall(_: *mut c_void, _: *const ffi::rocksdb_writestallinfo_t) {}

unsafe extern "C" fn on_memtable(_: *mut c_void, _: *const ffi::rocksdb_memtableinfo_t) {}
