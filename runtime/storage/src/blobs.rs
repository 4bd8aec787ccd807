//! Blob files, in which large values lie. RocksDB notices a damaged one and does not say where it is; this finds it.
//!
//! A file is a header of 30 bytes, then records of `key length u64 | value length u64 | u64 | crc u32 of these | crc u32 of both | key |
//! value`, little endian, and a footer of 32 bytes.

use crate::wal::{crc32c, unmasked};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const FILE_HEADER: u64 = 30;
const HEADER: usize = 32;
const FOOTER: u64 = 32;
/// Keys of a message's log are shorter.
const KEY_MAX: u64 = 1 << 10;
/// Records that are passed before it is given up: some seconds.
const PASSED_MAX: usize = 1 << 20;

/// The first damaged value whose key is in `[from, to)`: its file, and where it begins. A record whose own header is damaged may be
/// anybody's.
pub fn damaged(db: &Path, from: &[u8], to: &[u8]) -> io::Result<Option<(PathBuf, u64)>> {
    let mut passed = 0;
    for entry in fs::read_dir(db)? {
        let path = entry?.path();
        if path.extension().is_some_and(|end| end == "blob")
            && let Some(at) = damaged_in(&File::open(&path)?, from, to, &mut passed)?
        {
            return Ok(Some((path, at)));
        }
    }
    Ok(None)
}

fn damaged_in(file: &File, from: &[u8], to: &[u8], passed: &mut usize) -> io::Result<Option<u64>> {
    let end = file.metadata()?.len().saturating_sub(FOOTER);
    let mut at = FILE_HEADER;
    while at + HEADER as u64 <= end && *passed < PASSED_MAX {
        *passed += 1;
        let mut header = [0; HEADER];
        file.read_exact_at(&mut header, at)?;
        let long = |n: usize| u64::from_le_bytes(std::array::from_fn(|i| header[n + i]));
        let crc = |n: usize| unmasked(u32::from_le_bytes(std::array::from_fn(|i| header[n + i])));
        let (key_len, value_len) = (long(0), long(8));
        let next = at.saturating_add(HEADER as u64).saturating_add(key_len).saturating_add(value_len);
        if crc32c(&header[..24]) != crc(24) || key_len > KEY_MAX || next > end {
            return Ok(Some(at));
        }
        let mut record = vec![0; key_len as usize];
        file.read_exact_at(&mut record, at + HEADER as u64)?;
        if record.as_slice() >= from && record.as_slice() < to {
            record.resize((key_len + value_len) as usize, 0);
            file.read_exact_at(&mut record, at + HEADER as u64)?;
            if crc32c(&record) != crc(28) {
                return Ok(Some(at));
            }
        }
        at = next;
    }
    Ok(None)
}
