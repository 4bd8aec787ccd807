//! Locates corrupt records in RocksDB blob files, which store large values.
//!
//! RocksDB detects a corrupt blob, but its error does not give the file or the offset. This module scans the files to
//! find them.
//!
//! A blob file has a 30-byte header, a sequence of records, and a 32-byte footer. Each record has this little-endian
//! layout:
//!
//! ```text
//! key length u64 | value length u64 | expiration u64 | header crc u32 | key and value crc u32 | key | value
//! ```

use crate::wal::unmask_crc;
use crc32c::crc32c;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const FILE_HEADER_BYTES: u64 = 30;
const RECORD_HEADER_BYTES: usize = 32;
const FOOTER_BYTES: u64 = 32;
/// Maximum valid key length. Only the `log` column family uses blob files, and all of its keys are shorter than this.
const KEY_BYTES_MAX: u64 = 1 << 10;
/// Maximum number of records to scan, which limits the search to a few seconds.
const SCANNED_RECORDS_MAX: usize = 1 << 20;

/// Scans the blob files in the database directory `db`. Returns the file and offset of the first corrupt record whose
/// key is in `[from, to)`, or `None` if none is found.
///
/// A record with a corrupt header matches any range, because its key is unknown.
pub fn find_corrupt_record(db: &Path, from: &[u8], to: &[u8]) -> io::Result<Option<(PathBuf, u64)>> {
    let mut scanned = 0;
    for entry in fs::read_dir(db)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "blob")
            && let Some(offset) = find_corrupt_record_in_file(&File::open(&path)?, from, to, &mut scanned)?
        {
            return Ok(Some((path, offset)));
        }
    }
    Ok(None)
}

fn find_corrupt_record_in_file(file: &File, from: &[u8], to: &[u8], scanned: &mut usize) -> io::Result<Option<u64>> {
    let end = file.metadata()?.len().saturating_sub(FOOTER_BYTES);
    let mut offset = FILE_HEADER_BYTES;
    while offset + RECORD_HEADER_BYTES as u64 <= end && *scanned < SCANNED_RECORDS_MAX {
        *scanned += 1;
        let mut header = [0; RECORD_HEADER_BYTES];
        file.read_exact_at(&mut header, offset)?;
        let read_u64 = |n: usize| u64::from_le_bytes(std::array::from_fn(|i| header[n + i]));
        let read_crc = |n: usize| unmask_crc(u32::from_le_bytes(std::array::from_fn(|i| header[n + i])));
        let key_len = read_u64(0);
        let value_len = read_u64(8);
        let next = offset.saturating_add(RECORD_HEADER_BYTES as u64).saturating_add(key_len).saturating_add(value_len);
        // The header checksum is at offset 24 and covers the bytes before it. The checksum of the key and value is at
        // offset 28.
        if crc32c(&header[..24]) != read_crc(24) || key_len > KEY_BYTES_MAX || next > end {
            return Ok(Some(offset));
        }
        let mut record = vec![0; key_len as usize];
        file.read_exact_at(&mut record, offset + RECORD_HEADER_BYTES as u64)?;
        if record.as_slice() >= from && record.as_slice() < to {
            record.resize((key_len + value_len) as usize, 0);
            file.read_exact_at(&mut record, offset + RECORD_HEADER_BYTES as u64)?;
            if crc32c(&record) != read_crc(28) {
                return Ok(Some(offset));
            }
        }
        offset = next;
    }
    Ok(None)
}
