//! A RocksDB `EventListener` that intercepts background errors and tracks running compactions.
//!
//! By default, RocksDB rejects all writes after a compaction reads a corrupt block. One corrupt block in one channel
//! would then stop the node, and stop it again after every restart. The listener therefore clears a compaction error if
//! the node can continue without losing data.
//!
//! The `rocksdb` crate does not expose this API, so the module calls the C API with `unsafe`.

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

/// RocksDB's `BackgroundErrorReason::kCompaction`.
const REASON_COMPACTION: u32 = 1;

/// A callback that receives the message of a compaction error. It runs on the compaction thread.
///
/// If it returns true, the error is cleared and RocksDB retries the compaction after one second. If it returns false,
/// RocksDB rejects all further writes.
pub type OnCompactionError = Box<dyn Fn(&str) -> bool + Send + Sync>;

struct ListenerState {
    on_error: OnCompactionError,
    compactions: Arc<RunningCompactions>,
}

/// Adds a listener to every database that is opened with `options`. The listener passes compaction errors to `on_error`
/// and records running compactions in `compactions`.
pub fn add_event_listener(options: &mut Options, on_error: OnCompactionError, compactions: Arc<RunningCompactions>) {
    let state = Box::into_raw(Box::new(ListenerState { on_error, compactions }));
    // SAFETY: The listener owns `state`. It calls `drop_state` exactly once, after all databases and options that
    // reference the listener have been dropped. `rocksdb_options_add_eventlistener` transfers ownership of the listener
    // to `options`. Every callback has the signature that RocksDB expects. RocksDB calls the callbacks without a null
    // check, so unused events get an empty function instead of a null pointer.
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
    // SAFETY: `state` is the box leaked by `add_event_listener`, and no callback runs after this one.
    drop(unsafe { Box::from_raw(state.cast::<ListenerState>()) });
}

unsafe extern "C" fn on_background_error(state: *mut c_void, reason: u32, status: *mut ffi::rocksdb_status_ptr_t) {
    if reason != REASON_COMPACTION {
        return;
    }
    let mut text: *mut c_char = ptr::null_mut();
    // SAFETY: `status` is valid for the duration of this call. `text` either stays null or receives a C string that
    // this function owns and frees with `rocksdb_free`. `state` points to the live `ListenerState` from
    // `add_event_listener`, which is `Sync` and only accessed by shared reference.
    unsafe {
        ffi::rocksdb_status_ptr_get_error(status, &raw mut text);
        if text.is_null() {
            return;
        }
        let error = CStr::from_ptr(text).to_string_lossy().into_owned();
        ffi::rocksdb_free(text.cast::<c_void>());
        let state = &*state.cast::<ListenerState>();
        // A panic must not unwind through C++ code. It needs no further handling here: the panic hook has already
        // reported it, and the server's panic hook also terminates the process.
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
    // SAFETY: `info` and the file names in it are valid for the duration of this call. `state` points to the live
    // `ListenerState` from `add_event_listener`.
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
    // SAFETY: `info` is valid for the duration of this call. `state` points to the live `ListenerState` from
    // `add_event_listener`.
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
