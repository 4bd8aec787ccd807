//! Fits the sizes of files and flushes to the disk space reserve (docs/internals/storage.md, "Low disk space").
//!
//! On a full disk, the reserve must hold a flush of all column families, the preallocated part of the WAL, and a
//! compaction step, which writes a few files. All of these shrink in proportion to a reserve below the default.

const MIB: u64 = 1 << 20;

/// The smallest reserve in bytes, apart from 0. It fits the smallest flush, which takes 21 MiB, and a step together.
pub const RESERVE_BYTES_MIN: u64 = 64 * MIB;
/// The multiple of [`RESERVE_BYTES_MIN`] from which files and flushes have their full size.
pub const RESERVE_UNITS_MAX: u64 = 8;
/// Number of files that fit into the reserve. A step may use half of it, to merge a file with those that it overlaps.
const FILES_PER_RESERVE: u64 = 8;

/// Returns the multiple of [`RESERVE_BYTES_MIN`] that `reserve` bytes hold, from 1 to [`RESERVE_UNITS_MAX`]. A disabled
/// reserve limits nothing.
#[must_use]
pub fn reserve_units(reserve: u64) -> u64 {
    if reserve == 0 { RESERVE_UNITS_MAX } else { (reserve / RESERVE_BYTES_MIN).clamp(1, RESERVE_UNITS_MAX) }
}

/// Returns the size in bytes of the SST and blob files that a compaction writes, from 8 to 64 MiB.
pub fn file_bytes(reserve: u64) -> u64 {
    reserve_units(reserve) * RESERVE_BYTES_MIN / FILES_PER_RESERVE
}
