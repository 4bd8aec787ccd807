//! Whether the data of a directory may be served: one judgement for `wukongim run` and `wukongim check-data`, so that neither finds
//! what the other one does not. Nothing is written here.

use crate::damage::{self, RAISE, fault_in};
use crate::error::OpenError;
use crate::floor::{self, Floor};
use crate::options::StorageOptions;
use crate::rocks::Rocks;
use crate::wal::{self, Torn};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use wukong_api::error::StoreFault;

/// What is known before RocksDB looks at its files.
#[derive(Debug)]
pub struct Judged {
    /// None: there is no floor file.
    pub floor: Option<u64>,
    pub wal: wal::Report,
}

/// Judges all that RocksDB itself does not, or does wrongly.
pub fn before_opening(db: &Path, floor_file: &Path) -> Result<Judged, OpenError> {
    let floor = Floor::peek(floor_file)?;
    let known = floor.unwrap_or(0);
    let wal = wal::check(db, floor_file, known)?;
    current(db, floor_file, known)?;
    Ok(Judged { floor, wal })
}

/// `CURRENT` names the manifest, which names all tables. Without it RocksDB would begin an empty database in this place, and remove
/// the tables that it does not know.
fn current(db: &Path, floor_file: &Path, floor: u64) -> Result<(), OpenError> {
    let list = || -> io::Result<Vec<String>> {
        fs::read_dir(db)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    };
    let names = match list() {
        Ok(names) => names,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return floor::check(db, floor_file, floor, 0),
        Err(e) => return Err(OpenError::io(format!("list {}", db.display()))(e)),
    };
    let path = db.join("CURRENT");
    let why = match fs::read_to_string(&path) {
        Ok(text) if text.strip_suffix('\n').is_some_and(|name| names.iter().any(|n| n == name)) => return Ok(()),
        Ok(_) => "it does not name a file that is there",
        Err(e) if e.kind() == io::ErrorKind::NotFound => "it is missing",
        Err(e) if e.kind() == io::ErrorKind::InvalidData => "it is not text",
        Err(e) => return Err(OpenError::io(format!("read {}", path.display()))(e)),
    };
    let used = names.iter().any(|name| [".sst", ".blob", ".log"].iter().any(|end| name.ends_with(end)));
    if !used && why == "it is missing" {
        // A first start that was interrupted; or everything is gone.
        return floor::check(db, floor_file, floor, 0);
    }
    let newest = names.iter().filter(|name| name.starts_with("MANIFEST-")).max();
    Err(OpenError::Damaged {
        path: db.to_path_buf(),
        why: format!("{} cannot be used: {why}", path.display()),
        mend: newest
            .map(|name| format!("write the name of the newest manifest into it: echo {name} > {}", path.display())),
        accept: None,
    })
}

/// Opens the database to be read, as the next start finds it: without the record that this cuts off. For that a copy of a part of the
/// log may have to lie below `scratch` for a moment.
pub fn look(db: &Path, torn: Option<&Torn>, scratch: &Path) -> Result<Rocks, OpenError> {
    let open = |log| Rocks::open_to_read(db, &StorageOptions::default(), log).map_err(|e| refused(db, &e));
    let Some(torn) = torn else { return open(None) };
    let doing = || format!("copy the log to a folder in {}", scratch.display());
    let aside = Aside::new(scratch).map_err(OpenError::io(doing()))?;
    torn.spare(&aside.0).map_err(OpenError::io(doing()))?;
    // What it holds is in memory then.
    open(Some(&aside.0))
}

/// A folder that goes with its owner.
struct Aside(PathBuf);

impl Aside {
    fn new(parent: &Path) -> io::Result<Self> {
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(|e| io::Error::other(e.to_string()))?;
        let path = parent.join(format!("wukongim-check-{:016x}", u64::from_be_bytes(random)));
        // Messages are private.
        DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self(path))
    }
}

impl Drop for Aside {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// RocksDB does not open.
pub fn refused(db: &Path, error: &rocksdb::Error) -> OpenError {
    let text = error.to_string();
    match fault_in(&text) {
        StoreFault::Full => {
            let error = io::Error::new(io::ErrorKind::StorageFull, text);
            OpenError::io(format!("open the database in {}", db.display()))(error)
        }
        StoreFault::Limit => OpenError::Rocks { path: db.to_path_buf(), why: text, remedy: RAISE },
        StoreFault::Io if !is_missing(&text) => OpenError::Rocks {
            path: db.to_path_buf(),
            why: text,
            remedy: "Look at the system log for errors of the disk, and whether this user may read and write all files there.",
        },
        StoreFault::Io | StoreFault::Corrupt => {
            let mend = damage::file(&text).map(|file| {
                format!(
                    "put {file} back from any copy of the folder that holds it in the size it had: tables never change"
                )
            });
            OpenError::Damaged { path: db.to_path_buf(), why: text, mend, accept: None }
        }
    }
}

fn is_missing(error: &str) -> bool {
    ["No such file", "NotFound", "Not found", "not found", "Invalid argument: Column famil"]
        .iter()
        .any(|text| error.contains(text))
}
