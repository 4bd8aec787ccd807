//! Small files that are replaced as a whole: after a power cut there is the old one or the new one.

use crate::error::OpenError;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

/// Makes creations and renames in a directory durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Writes `name` in `dir`, durably and in one step.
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

/// The text below its checksum line, for files that people read.
pub fn append_checksum(body: &str) -> String {
    format!("{body}crc {:08x}\n", crc32fast::hash(body.as_bytes()))
}

/// Reads a sealed text; `None` when there is no such file.
pub fn read_checksummed(path: &Path) -> Result<Option<String>, OpenError> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(OpenError::io(format!("read {}", path.display()))(e)),
    };
    let bad_file = |reason: &str| OpenError::BadFile { path: path.to_path_buf(), reason: reason.to_owned() };
    let text = String::from_utf8(bytes).map_err(|_| bad_file("it is not text"))?;
    let at = text.rfind("crc ").ok_or_else(|| bad_file("it has no checksum"))?;
    if append_checksum(&text[..at]) != text {
        return Err(bad_file("its checksum does not match its content"));
    }
    Ok(Some(text[..at].to_owned()))
}
