//! A scanner for RocksDB's WAL file format.
//!
//! A file consists of 32 KiB blocks, which contain little-endian records of the form
//! `crc u32 | length u16 | type u8 | content`. A write batch is stored as one `FULL` record, or is fragmented into a
//! `FIRST` record, any number of `MIDDLE` records and a `LAST` record. Each batch starts with the header
//! `sequence u64 | count u32`: its first sequence number, and how many sequence numbers it uses. A sync marker may
//! follow, as RocksDB's *log data*, which a replay skips.

use crc32c::crc32c;

pub const BLOCK_BYTES: usize = 32 * 1024;
const HEADER_BYTES: usize = 7;
const BATCH_HEADER_BYTES: usize = 12;
/// The tag of log data, and the length of a sync marker.
const MARKER_PREFIX: [u8; 2] = [3, 8];
/// The size of a batch header with its sync marker.
const MARKED_HEADER_BYTES: usize = BATCH_HEADER_BYTES + MARKER_PREFIX.len() + size_of::<u64>();

const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;
/// A flag in the record type. Readers may skip unknown record types that have it set.
const IGNORABLE: u8 = 0x80;

/// The result of scanning one WAL file.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum ScanOutcome {
    /// All records are valid.
    #[default]
    Clean,
    /// The file contains an invalid record or a gap in the sequence numbers.
    Corrupt(BadRecord),
    /// The file contains a record type that this server's RocksDB options never produce. Validation is left to RocksDB.
    UnknownRecordType,
}

/// The first invalid record in a WAL file.
#[derive(Debug, PartialEq, Eq)]
pub struct BadRecord {
    /// The byte offset of the batch that the record belongs to.
    pub offset: u64,
    /// A noun phrase that describes the problem, for error messages.
    pub reason: &'static str,
    /// The byte offset of the next valid record that starts a batch without a sync marker, if there is one. Such a
    /// record shows that the invalid record was synced.
    pub next_valid_offset: Option<u64>,
}

/// Validates one WAL file, block by block.
#[derive(Debug, Default)]
pub struct WalScanner {
    /// The number of bytes fed so far.
    pub bytes: u64,
    /// The last sequence number of the batches before the first invalid record. `None` if no valid write was found
    /// there.
    pub last_seq: Option<u64>,
    pub outcome: ScanOutcome,
    /// The highest sync marker, including those after an invalid record. 0 if there is none.
    pub sync_marker: u64,
    /// The sequence number of the batch at the start of the file, if that batch has a sync marker.
    pub first_marked_seq: Option<u64>,
    /// Whether any batch has no sync marker.
    pub has_unmarked_batch: bool,
    /// The sequence number at which the next batch must start. `None` before the first batch.
    expected_seq: Option<u64>,
    partial: Option<PartialBatch>,
}

/// A fragmented batch whose `LAST` record has not been read yet.
#[derive(Debug)]
struct PartialBatch {
    offset: u64,
    /// The bytes of the batch header and the sync marker that have been read so far. They may be split across records.
    header: Vec<u8>,
}

impl WalScanner {
    /// Returns whether further blocks can no longer change the outcome.
    pub const fn is_done(&self) -> bool {
        matches!(
            self.outcome,
            ScanOutcome::UnknownRecordType | ScanOutcome::Corrupt(BadRecord { next_valid_offset: Some(_), .. })
        )
    }

    /// Scans the next block. Only the last block of a file may be shorter than `BLOCK_BYTES`.
    pub fn feed_block(&mut self, block: &[u8]) {
        let start = self.bytes;
        self.bytes += block.len() as u64;
        let mut position = 0;
        while position < block.len() && !self.is_done() {
            let rest = &block[position..];
            let record_offset = start + position as u64;
            if rest.len() < HEADER_BYTES {
                // Too few bytes remain for a header. In a full block, they are padding. In the short last block of a
                // file, they are a truncated header.
                if block.len() < BLOCK_BYTES {
                    self.mark_corrupt(record_offset, "an incomplete record");
                }
                return;
            }
            let length = usize::from(u16::from_le_bytes([rest[4], rest[5]]));
            match parse_record(rest, length) {
                Ok((kind, content)) => self.on_record(record_offset, kind, content),
                Err(reason) => self.mark_corrupt(record_offset, reason),
            }
            // If the record is invalid, its length may be wrong, and the scan may misread the rest of this block. The
            // scan recovers at the next block, because every block starts with a record header.
            position += HEADER_BYTES + length;
        }
    }

    /// Ends the scan. A batch without its `LAST` record counts as invalid.
    pub fn finish(&mut self) {
        if let Some(partial) = self.partial.take() {
            self.mark_corrupt(partial.offset, "an incomplete record");
        }
    }

    fn on_record(&mut self, record_offset: u64, kind: u8, content: &[u8]) {
        let mut partial = match kind {
            _ if kind & IGNORABLE != 0 => return,
            FULL | FIRST => {
                if self.partial.is_some() {
                    self.mark_corrupt(record_offset, "a fragmented record without its last fragment");
                }
                PartialBatch { offset: record_offset, header: Vec::new() }
            }
            MIDDLE | LAST => match self.partial.take() {
                Some(partial) => partial,
                None => return self.mark_corrupt(record_offset, "a record fragment without a first fragment"),
            },
            _ => return self.outcome = ScanOutcome::UnknownRecordType,
        };
        let is_complete = matches!(kind, FULL | LAST);
        let missing = MARKED_HEADER_BYTES - partial.header.len();
        partial.header.extend_from_slice(&content[..content.len().min(missing)]);
        if missing > 0 && (is_complete || content.len() >= missing) {
            self.on_header(&partial);
        }
        if is_complete { self.on_batch(partial.offset, &partial.header) } else { self.partial = Some(partial) }
    }

    /// Records what the start of a batch proves about earlier syncs. The rest of the batch may be invalid.
    fn on_header(&mut self, PartialBatch { offset, header }: &PartialBatch) {
        let marker = header.get(BATCH_HEADER_BYTES..).and_then(|rest| rest.strip_prefix(&MARKER_PREFIX)?.first_chunk());
        if let Some(marker) = marker {
            self.sync_marker = self.sync_marker.max(u64::from_le_bytes(*marker));
            if *offset == 0 {
                self.first_marked_seq = header.first_chunk().copied().map(u64::from_le_bytes);
            }
            return;
        }
        self.has_unmarked_batch = true;
        if let ScanOutcome::Corrupt(bad_record) = &mut self.outcome {
            bad_record.next_valid_offset = Some(*offset);
        }
    }

    /// Checks that a complete batch continues the sequence numbers of the previous batch.
    fn on_batch(&mut self, offset: u64, content: &[u8]) {
        let Some(header) = content.first_chunk::<BATCH_HEADER_BYTES>() else {
            return self.mark_corrupt(offset, "a record without a sequence number");
        };
        let [s @ .., c0, c1, c2, c3] = *header;
        let seq = u64::from_le_bytes(s);
        let count = u32::from_le_bytes([c0, c1, c2, c3]);
        if self.outcome != ScanOutcome::Clean {
            return;
        }
        if self.expected_seq.is_some_and(|expected_seq| expected_seq != seq) {
            self.outcome = ScanOutcome::Corrupt(BadRecord {
                offset,
                reason: "a gap in the sequence numbers",
                next_valid_offset: Some(offset),
            });
            return;
        }
        if count > 0 {
            self.last_seq = Some(seq + u64::from(count) - 1);
        }
        self.expected_seq = Some(seq + u64::from(count));
    }

    /// Marks the file as corrupt at `record_offset`, unless an earlier invalid record was found. If a fragmented batch
    /// is in progress, the start of that batch is used as the offset.
    fn mark_corrupt(&mut self, record_offset: u64, reason: &'static str) {
        let offset = self.partial.take().map_or(record_offset, |partial| partial.offset);
        if self.outcome == ScanOutcome::Clean {
            self.outcome = ScanOutcome::Corrupt(BadRecord { offset, reason, next_valid_offset: None });
        }
    }
}

/// Reverses the masking that RocksDB applies to stored CRCs (`crc32c::Unmask`).
pub const fn unmask_crc(stored: u32) -> u32 {
    stored.wrapping_sub(0xa282_ead8).rotate_left(15)
}

/// Parses the record at the start of `rest`, which must contain a complete header. `length` is the content length from
/// that header. Returns the type and the content of the record, or the reason why the record is invalid.
fn parse_record(rest: &[u8], length: usize) -> Result<(u8, &[u8]), &'static str> {
    let kind = rest[6];
    if kind == 0 && length == 0 {
        return Err("zeros instead of a record");
    }
    let Some(crc_input) = rest.get(6..HEADER_BYTES + length) else {
        return Err("a record that extends past the end of its block");
    };
    let masked = u32::from_le_bytes([rest[0], rest[1], rest[2], rest[3]]);
    if unmask_crc(masked) != crc32c(crc_input) {
        return Err("a record with a wrong checksum");
    }
    Ok((kind, &crc_input[1..]))
}
