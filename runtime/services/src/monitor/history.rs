//! The node's metric history: a fixed-size file that is used as a ring buffer. The file holds one [`Sample`] of the
//! metrics per sampling interval. The start time of a sample determines its offset in the file.
//!
//! Each sample is stored as a record of the form `u32 crc32 | postcard(format, start, interval, sample) | zeros`.
//! Records are never synced to disk or cleared. A record that is torn, empty or left over from an earlier pass through
//! the ring is read as a gap: an interval without a sample.

use super::limits::{HISTORY_SAMPLES, RANGE_STEPS_MAX, SAMPLE_BYTES, SAMPLE_REASONS_MAX};
use super::sample::{Sample, sort_by_frequency};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The version of the record format. Records with another version are read as gaps.
const FORMAT: u8 = 1;
const FILE_BYTES: u64 = HISTORY_SAMPLES * SAMPLE_BYTES as u64;

/// A time range that is divided into steps of equal length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeRange {
    /// The start of the first step, in Unix seconds.
    pub from: u64,
    /// The length of each step in seconds.
    pub step: u64,
    /// The number of steps.
    pub steps: u64,
}

/// The file `history` in the data directory.
pub(super) struct HistoryFile {
    path: PathBuf,
    interval: NonZeroU64,
}

impl HistoryFile {
    pub fn new(data_dir: &Path, interval: NonZeroU64) -> Self {
        Self { path: data_dir.join("history"), interval }
    }

    /// Returns the sampling interval in seconds.
    pub const fn interval(&self) -> u64 {
        self.interval.get()
    }

    /// Returns a range that covers about the last `seconds` seconds before `now` (in Unix seconds), in at most `steps`
    /// steps.
    ///
    /// The last step contains the most recent completed sampling interval. Steps start at multiples of their length, so
    /// that a chart keeps its shape when it is refreshed.
    pub fn range(&self, now: u64, seconds: u64, steps: u64) -> TimeRange {
        let intervals = seconds.div_ceil(self.interval()).clamp(1, HISTORY_SAMPLES);
        let intervals_per_step = intervals.div_ceil(steps.clamp(1, RANGE_STEPS_MAX));
        let step = intervals_per_step * self.interval();
        let steps = intervals.div_ceil(intervals_per_step);
        let end = (now.saturating_sub(self.interval()) / step + 1) * step;
        TimeRange { from: end.saturating_sub(step * steps), step, steps }
    }

    fn offset(&self, start: u64) -> u64 {
        start / self.interval % HISTORY_SAMPLES * SAMPLE_BYTES as u64
    }

    /// Writes the sample of the interval that began at `start`, in Unix seconds.
    pub fn write(&self, start: u64, mut sample: Sample) -> io::Result<()> {
        sample.refusal_reasons =
            sort_by_frequency(sample.refusal_reasons).into_iter().take(SAMPLE_REASONS_MAX).collect();
        let mut bytes = [0; SAMPLE_BYTES];
        let (checksum, body) = bytes.split_at_mut(4);
        postcard::to_slice(&(FORMAT, start, self.interval(), sample), body)
            .map_err(|e| io::Error::other(e.to_string()))?;
        checksum.copy_from_slice(&crc32fast::hash(body).to_be_bytes());
        let file = File::options().write(true).create(true).truncate(false).open(&self.path)?;
        file.set_len(FILE_BYTES)?;
        file.write_all_at(&bytes, self.offset(start))
    }

    fn read_sample(&self, file: &File, start: u64) -> Option<Sample> {
        let mut bytes = [0; SAMPLE_BYTES];
        file.read_exact_at(&mut bytes, self.offset(start)).ok()?;
        let (checksum, body) = bytes.split_at(4);
        let (header, rest) = postcard::take_from_bytes::<(u8, u64, u64)>(body).ok()?;
        let is_valid = header == (FORMAT, start, self.interval()) && checksum == crc32fast::hash(body).to_be_bytes();
        is_valid.then(|| postcard::from_bytes(rest).ok())?
    }

    /// Returns one entry per step of `range`: the merged samples that began in the step, or `None` if there are none.
    /// The range may come from a node that uses another sampling interval.
    pub fn read(&self, range: TimeRange) -> io::Result<Vec<Option<Sample>>> {
        let mut steps: Vec<Option<Sample>> = vec![None; range.steps.min(RANGE_STEPS_MAX) as usize];
        let file = match File::open(&self.path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(steps),
            result => result?,
        };
        let end = range.from.saturating_add(range.step.saturating_mul(steps.len() as u64)).div_ceil(self.interval());
        // The file holds only `HISTORY_SAMPLES` samples, so skip the part of a long range that is too old to be in the
        // file. `end` may lie in the future, by less than the time span of the file. The reads therefore start up to
        // twice that span before `end`.
        let first = range.from.div_ceil(self.interval()).max(end.saturating_sub(2 * HISTORY_SAMPLES));
        for start in (first..end).map(|index| index * self.interval()) {
            let Some(sample) = self.read_sample(&file, start) else { continue };
            match &mut steps[((start - range.from) / range.step) as usize] {
                Some(earlier) => earlier.extend(&sample),
                empty => *empty = Some(sample),
            }
        }
        Ok(steps)
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::tests::{huge_sample, sample};
    use super::*;

    const NOW: u64 = 1_700_000_000;
    const DAY: u64 = 86_400;

    #[test]
    fn stale_torn_or_other_interval_samples_read_as_gaps() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history");
        let with_interval = |seconds| HistoryFile { path: path.clone(), interval: NonZeroU64::new(seconds).unwrap() };
        let history = with_interval(10);
        let read = |now, steps| history.read(history.range(now, 40, steps)).unwrap();
        let some_sample = |ms, sends| Some(sample(ms, sends, 900));
        for (ago, sends) in [(40, 1), (30, 2), (10, 4)] {
            history.write(NOW - ago, sample(10_000, sends, 900)).unwrap();
        }
        assert_eq!(read(NOW, 4), [some_sample(10_000, 1), some_sample(10_000, 2), None, some_sample(10_000, 4)]);
        assert_eq!(read(NOW, 2), [some_sample(20_000, 3), some_sample(10_000, 4)]);
        assert_eq!(read(NOW + DAY, 2), [None, None]);
        assert_eq!(with_interval(20).read(history.range(NOW, 40, 2)).unwrap(), [None, None]);

        // One day later, the ring has wrapped around, so this write replaces the sample of `NOW - 40`.
        history.write(NOW + DAY - 40, huge_sample()).unwrap();
        let file = File::options().write(true).open(&path).unwrap();
        // Corrupt one byte of the sample of `NOW - 30`.
        file.write_all_at(&[9], history.offset(NOW - 30) + 13).unwrap();
        assert_eq!(read(NOW, 4), [None, None, None, some_sample(10_000, 4)]);
        assert_eq!(read(NOW + DAY, 4)[0].as_ref().map(|sample| sample.refusal_reasons.len()), Some(SAMPLE_REASONS_MAX));
        assert_eq!(file.metadata().unwrap().len(), FILE_BYTES);
        assert_eq!(history.range(NOW, u64::MAX, u64::MAX).step, 60);
    }
}
