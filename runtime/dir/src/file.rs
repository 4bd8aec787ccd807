//! Helpers for small metadata files: atomic replacement and checksums.
//!
//! After a power loss, a replaced file has either its old or its new contents.

use crate::error::OpenError;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

/// Syncs the directory `path`, which makes file creations, renames and deletions in it durable.
///
/// # Errors
/// Fails if the directory cannot be opened or synced.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Atomically and durably replaces the file `name` in `dir`. Writes `content` to the temporary file `<name>.tmp`, and
/// then renames that file.
///
/// # Errors
/// Returns [`OpenError::Io`] if a write, sync or rename fails.
pub fn write_atomic(dir: &Path, name: &str, content: &[u8]) -> Result<(), OpenError> {
    let write = || {
        let tmp_path = dir.join(format!("{name}.tmp"));
        let mut file = File::create(&tmp_path)?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&tmp_path, dir.join(name))?;
        sync_dir(dir)
    };
    write().map_err(OpenError::io(format!("write {}", dir.join(name).display())))
}

/// Returns `body` followed by a line with its CRC-32, such as `crc 0a1b2c3d`. Used for human-readable files.
pub fn append_checksum(body: &str) -> String {
    format!("{body}crc {:08x}\n", crc32fast::hash(body.as_bytes()))
}

/// Reads a file that was written with [`append_checksum`] and returns the text without the checksum line. Returns
/// `None` if the file does not exist.
///
/// # Errors
/// Returns [`OpenError::BadFile`] if the file is not UTF-8 or its checksum is missing or wrong, and [`OpenError::Io`]
/// if the read fails.
pub fn read_checksummed(path: &Path) -> Result<Option<String>, OpenError> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(OpenError::io(format!("read {}", path.display()))(e)),
    };
    let bad_file = |reason: &str| OpenError::BadFile { path: path.to_path_buf(), reason: reason.to_owned() };
    let text = String::from_utf8(bytes).map_err(|_| bad_file("it is not valid UTF-8"))?;
    let checksum_start = text.rfind("crc ").ok_or_else(|| bad_file("it has no checksum"))?;
    if append_checksum(&text[..checksum_start]) != text {
        return Err(bad_file("its checksum does not match its content"));
    }
    Ok(Some(text[..checksum_start].to_owned()))
}
