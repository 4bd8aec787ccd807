//! Integrity checks that run before RocksDB opens the database. They never modify the database.
//!
//! `wukongim run` and `wukongim check-data` share these checks, so both commands always detect the same problems.
//!
//! The checks use the *synced sequence number*: the highest RocksDB sequence number that is known to be durable. It is
//! stored in a separate file (see `synced_seq.rs`). A database that ends below it has lost acknowledged writes.

use crate::OpenError;
use crate::corruption::{self, RAISE_FD_LIMIT_HINT, classify_error_text};
use crate::family_options::Filters;
use crate::options::StorageOptions;
use crate::rocks::Rocks;
use crate::synced_seq::{self, SyncedSeqFile};
use crate::wal::{self, TornTail};
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use wukong_api::error::StoreFault;

/// The results of the checks that run before RocksDB opens the database.
#[derive(Debug)]
pub struct PrecheckReport {
    /// The synced sequence number, or `None` if its file does not exist.
    pub synced_seq: Option<u64>,
    pub wal: wal::WalReport,
}

/// Checks the WAL and the `CURRENT` file for corruption that RocksDB does not detect or does not handle correctly.
/// `scratch` is as in [`open_read_only`].
pub fn check_before_open(db: &Path, synced_seq_path: &Path, scratch: &Path) -> Result<PrecheckReport, OpenError> {
    let synced_seq = SyncedSeqFile::peek(synced_seq_path)?;
    let min_seq = synced_seq.unwrap_or(0);
    let seq_without = |torn: &TornTail| match open_read_only(db, Some(torn), scratch, Filters::Off) {
        Err(OpenError::Corrupt { reason, .. })
            if reason.contains("Size mismatch: WAL") || reason.contains("Missing WAL") =>
        {
            Ok(u64::MAX)
        }
        opened => Ok(opened?.latest_seq()),
    };
    let wal = wal::check(db, synced_seq_path, min_seq, seq_without)?;
    check_current_file(db, synced_seq_path, min_seq)?;
    Ok(PrecheckReport { synced_seq, wal })
}

/// Checks that `CURRENT` names an existing `MANIFEST` file, which in turn lists all SST files.
///
/// Without `CURRENT`, RocksDB would create an empty database and delete the existing SST files as unreferenced.
fn check_current_file(db: &Path, synced_seq_path: &Path, synced_seq: u64) -> Result<(), OpenError> {
    let list = || -> io::Result<Vec<String>> {
        fs::read_dir(db)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    };
    let names = match list() {
        Ok(names) => names,
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            return synced_seq::check_no_data_loss(db, synced_seq_path, synced_seq, 0);
        }
        Err(e) => return Err(OpenError::io(format!("list {}", db.display()))(e)),
    };
    let path = db.join("CURRENT");
    let reason = match fs::read_to_string(&path) {
        Ok(text) if text.strip_suffix('\n').is_some_and(|name| names.iter().any(|n| n == name)) => return Ok(()),
        Ok(_) => "it does not name an existing file",
        Err(e) if e.kind() == io::ErrorKind::NotFound => "it is missing",
        Err(e) if e.kind() == io::ErrorKind::InvalidData => "it is not valid UTF-8",
        Err(e) => return Err(OpenError::io(format!("read {}", path.display()))(e)),
    };
    let has_data_files =
        names.iter().any(|name| [".sst", ".blob", ".log"].iter().any(|extension| name.ends_with(extension)));
    if !has_data_files && reason == "it is missing" {
        // Either the first start was interrupted, or all files were lost. A synced sequence number above 0 means that
        // files were lost.
        return synced_seq::check_no_data_loss(db, synced_seq_path, synced_seq, 0);
    }
    let newest = names.iter().filter(|name| name.starts_with("MANIFEST-")).max();
    Err(OpenError::Corrupt {
        path: db.to_path_buf(),
        reason: format!("{} cannot be used: {reason}", path.display()),
        repair_hint: newest.map(|name| {
            format!("write the name of the newest MANIFEST file into CURRENT: echo {name} > {}", path.display())
        }),
        accept_loss_hint: None,
    })
}

/// Opens the database read-only, in the state that the next server start would recover.
///
/// `torn` is the torn tail of the WAL, if there is one. In that case, RocksDB reads a temporary copy of
/// the WAL without that tail. The copy is created in the directory `scratch`.
pub fn open_read_only(
    db: &Path,
    torn: Option<&TornTail>,
    scratch: &Path,
    filters: Filters,
) -> Result<Rocks, OpenError> {
    let open = |wal_dir| {
        Rocks::open_read_only(db, &StorageOptions::offline(), wal_dir, filters).map_err(|e| to_open_error(db, &e))
    };
    let Some(torn) = torn else { return open(None) };
    let operation = || format!("copy the WAL to a temporary directory in {}", scratch.display());
    let mut builder = tempfile::Builder::new();
    // The WAL contains private messages, so only the owner gets access.
    builder.prefix("wukongim-check-").permissions(fs::Permissions::from_mode(0o700));
    let tmp_dir = builder.tempdir_in(scratch).map_err(OpenError::io(operation()))?;
    torn.copy_valid_wal(tmp_dir.path()).map_err(OpenError::io(operation()))?;
    // Opening the database replays the WAL into memtables, so the copy can be deleted afterwards.
    open(Some(tmp_dir.path()))
}

/// Converts an error from opening RocksDB into an `OpenError` with a suitable remedy.
pub fn to_open_error(db: &Path, error: &rocksdb::Error) -> OpenError {
    let text = error.to_string();
    match classify_error_text(&text) {
        StoreFault::Full => {
            let error = io::Error::new(io::ErrorKind::StorageFull, text);
            OpenError::io(format!("open the database in {}", db.display()))(error)
        }
        StoreFault::ResourceLimit => {
            OpenError::Rocks { path: db.to_path_buf(), reason: text, remedy: RAISE_FD_LIMIT_HINT }
        }
        StoreFault::Io if !is_not_found_error(&text) => OpenError::Rocks {
            path: db.to_path_buf(),
            reason: text,
            remedy: "Check the system log for disk errors, and check that this user can read and write all files in \
                     that directory.",
        },
        StoreFault::Io | StoreFault::Corrupt => {
            let repair_hint = corruption::error_file(&text).map(|file| {
                format!(
                    "restore {file} from any copy of the data directory that has it with its original size (SST and \
                     blob files are immutable)"
                )
            });
            OpenError::Corrupt { path: db.to_path_buf(), reason: text, repair_hint, accept_loss_hint: None }
        }
    }
}

/// Returns whether a RocksDB error message reports a missing file or column family.
fn is_not_found_error(error: &str) -> bool {
    ["No such file", "NotFound", "Not found", "not found", "Invalid argument: Column famil"]
        .iter()
        .any(|text| error.contains(text))
}
