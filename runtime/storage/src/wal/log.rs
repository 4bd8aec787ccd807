//! RocksDB's log format: blocks of 32 KiB with records of `crc u32 | length u16 | type u8 | content`, little endian. A batch
//! is one record, or is split into a first, middle ones and a last one; it begins with `sequence u64 | count u32`.

use super::crc32c::crc32c;

pub const BLOCK_BYTES: usize = 32 * 1024;
const HEADER_BYTES: usize = 7;
const BATCH_HEADER_BYTES: usize = 12;

const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;
/// Record types with this bit may be skipped by readers that do not know them.
const IGNORABLE: u8 = 0x80;

/// How the scan of one file ended.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum ScanOutcome {
    /// Every byte belongs to a good record.
    #[default]
    Clean,
    /// Something is wrong.
    Corrupt(BadRecord),
    /// Record types that our options do not produce: RocksDB has to judge.
    UnknownRecordType,
}

/// The first thing wrong in a file.
#[derive(Debug, PartialEq, Eq)]
pub struct BadRecord {
    /// Where the batch begins that is not whole.
    pub offset: u64,
    pub reason: &'static str,
    /// Where another batch begins behind it that is good.
    pub next_valid_offset: Option<u64>,
}

/// Scan of one file, fed block by block.
#[derive(Debug, Default)]
pub struct WalScanner {
    pub bytes: u64,
    pub last_seq: Option<u64>,
    pub outcome: ScanOutcome,
    /// Sequence number that the next batch must have.
    expected_seq: Option<u64>,
    partial: Option<PartialBatch>,
}

/// A batch of which the last part has not come yet.
#[derive(Debug)]
struct PartialBatch {
    offset: u64,
    header: Vec<u8>,
}

/// One physical record.
enum PhysicalRecord<'a> {
    Valid { kind: u8, content: &'a [u8] },
    Invalid { reason: &'static str },
}

impl WalScanner {
    /// Nothing further can change the outcome.
    pub const fn is_done(&self) -> bool {
        matches!(
            self.outcome,
            ScanOutcome::UnknownRecordType | ScanOutcome::Corrupt(BadRecord { next_valid_offset: Some(_), .. })
        )
    }

    /// Takes the next block; only the last one of a file may be short.
    pub fn feed_block(&mut self, feed_block: &[u8]) {
        let start = self.bytes;
        self.bytes += feed_block.len() as u64;
        let mut position = 0;
        while position < feed_block.len() && !self.is_done() {
            let rest = &feed_block[position..];
            let record_offset = start + position as u64;
            if rest.len() < HEADER_BYTES {
                // Too little room for a header: filled with zeros, unless the file ends here.
                if feed_block.len() < BLOCK_BYTES {
                    self.mark_corrupt(record_offset, "an unfinished record");
                }
                return;
            }
            let length = usize::from(u16::from_le_bytes([rest[4], rest[5]]));
            match parse_record(rest, length) {
                PhysicalRecord::Valid { kind, content } => self.on_record(record_offset, kind, content),
                PhysicalRecord::Invalid { reason } => self.mark_corrupt(record_offset, reason),
            }
            // Behind a bad record its length may be wrong; then nothing valid is found before the next block.
            position += HEADER_BYTES + length;
        }
    }

    pub fn finish(&mut self) {
        if let Some(partial) = self.partial.take() {
            self.mark_corrupt(partial.offset, "an unfinished record");
        }
    }

    fn on_record(&mut self, record_offset: u64, kind: u8, content: &[u8]) {
        match kind {
            _ if kind & IGNORABLE != 0 => {}
            FULL | FIRST if self.partial.is_some() => {
                self.mark_corrupt(record_offset, "a record that is not finished before the next one")
            }
            FULL => self.on_batch(record_offset, content),
            FIRST => {
                self.partial = Some(PartialBatch {
                    offset: record_offset,
                    header: content[..content.len().min(BATCH_HEADER_BYTES)].to_vec(),
                })
            }
            MIDDLE | LAST => {
                let Some(mut partial) = self.partial.take() else {
                    return self.mark_corrupt(record_offset, "the end of a record without its beginning");
                };
                let missing = BATCH_HEADER_BYTES.saturating_sub(partial.header.len());
                partial.header.extend_from_slice(&content[..content.len().min(missing)]);
                if kind == LAST { self.on_batch(partial.offset, &partial.header) } else { self.partial = Some(partial) }
            }
            _ => self.outcome = ScanOutcome::UnknownRecordType,
        }
        if let ScanOutcome::Corrupt(bad_record) = &mut self.outcome
            && matches!(kind, FULL | FIRST)
            && record_offset > bad_record.offset
        {
            bad_record.next_valid_offset = Some(record_offset);
        }
    }

    /// A whole batch, good in itself.
    fn on_batch(&mut self, offset: u64, content: &[u8]) {
        let Some(header) = content.first_chunk::<BATCH_HEADER_BYTES>() else {
            return self.mark_corrupt(offset, "a record without a sequence number");
        };
        let [s @ .., c0, c1, c2, c3] = *header;
        let (seq, count) = (u64::from_le_bytes(s), u32::from_le_bytes([c0, c1, c2, c3]));
        if self.outcome != ScanOutcome::Clean {
            return;
        }
        if self.expected_seq.is_some_and(|expected_seq| expected_seq != seq) {
            self.outcome = ScanOutcome::Corrupt(BadRecord {
                offset,
                reason: "a gap: records are missing",
                next_valid_offset: Some(offset),
            });
            return;
        }
        if count > 0 {
            self.last_seq = Some(seq + u64::from(count) - 1);
        }
        self.expected_seq = Some(seq + u64::from(count));
    }

    /// Something is wrong at `place`; the batch that it belongs to begins where the open one does.
    fn mark_corrupt(&mut self, record_offset: u64, reason: &'static str) {
        let offset = self.partial.take().map_or(record_offset, |partial| partial.offset);
        if self.outcome == ScanOutcome::Clean {
            self.outcome = ScanOutcome::Corrupt(BadRecord { offset, reason, next_valid_offset: None });
        }
    }
}

/// The checksum that RocksDB stored in this form.
pub const fn unmask_crc(stored: u32) -> u32 {
    stored.wrapping_sub(0xa282_ead8).rotate_left(15)
}

fn parse_record(rest: &[u8], length: usize) -> PhysicalRecord<'_> {
    let kind = rest[6];
    if kind == 0 && length == 0 {
        return PhysicalRecord::Invalid { reason: "zeros instead of a record" };
    }
    let Some(crc_input) = rest.get(6..HEADER_BYTES + length) else {
        return PhysicalRecord::Invalid { reason: "a record that is longer than its place" };
    };
    let masked = u32::from_le_bytes([rest[0], rest[1], rest[2], rest[3]]);
    if unmask_crc(masked) != crc32c(crc_input) {
        return PhysicalRecord::Invalid { reason: "a record with a wrong checksum" };
    }
    PhysicalRecord::Valid { kind, content: &crc_input[1..] }
}
