//! The server's own history: one file of a fixed size, in which the time of a point says where it lies.
//!
//! A place holds `u32 crc32 | postcard(format, start, interval, point) | zeros`. Nothing is synced and nothing is cleared: a place that
//! is torn, empty or of another time reads as a gap.

use super::limits::{HISTORY_POINTS, POINT_BYTES, POINT_REASONS, RANGE_STEPS_MAX};
use super::point::{Point, by_frequency};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const FORMAT: u8 = 1;
const FILE_BYTES: u64 = HISTORY_POINTS * POINT_BYTES as u64;

/// Steps of equal length, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub from: u64,
    pub step: u64,
    pub steps: u64,
}

pub(super) struct History {
    path: PathBuf,
    interval: NonZeroU64,
}

impl History {
    pub fn new(data_dir: &Path, interval: NonZeroU64) -> Self {
        Self { path: data_dir.join("history"), interval }
    }

    /// In seconds.
    pub const fn interval(&self) -> u64 {
        self.interval.get()
    }

    /// It ends with the step of the last interval that is over. Steps begin at multiples of their length, so a chart that is drawn
    /// again keeps its shape.
    pub fn range(&self, now: u64, seconds: u64, steps: u64) -> Range {
        let intervals = seconds.div_ceil(self.interval()).clamp(1, HISTORY_POINTS);
        let each = intervals.div_ceil(steps.clamp(1, RANGE_STEPS_MAX));
        let (step, steps) = (each * self.interval(), intervals.div_ceil(each));
        let end = (now.saturating_sub(self.interval()) / step + 1) * step;
        Range { from: end.saturating_sub(step * steps), step, steps }
    }

    fn place(&self, start: u64) -> u64 {
        start / self.interval % HISTORY_POINTS * POINT_BYTES as u64
    }

    /// Stores the point of the interval that began at `start`.
    pub fn write(&self, start: u64, mut point: Point) -> io::Result<()> {
        point.reasons = by_frequency(point.reasons).into_iter().take(POINT_REASONS).collect();
        let mut bytes = [0; POINT_BYTES];
        let (checksum, body) = bytes.split_at_mut(4);
        postcard::to_slice(&(FORMAT, start, self.interval(), point), body)
            .map_err(|e| io::Error::other(e.to_string()))?;
        checksum.copy_from_slice(&crc32fast::hash(body).to_be_bytes());
        let file = File::options().write(true).create(true).truncate(false).open(&self.path)?;
        file.set_len(FILE_BYTES)?;
        file.write_all_at(&bytes, self.place(start))
    }

    fn point(&self, file: &File, start: u64) -> Option<Point> {
        let mut bytes = [0; POINT_BYTES];
        file.read_exact_at(&mut bytes, self.place(start)).ok()?;
        let (checksum, body) = bytes.split_at(4);
        let (head, rest) = postcard::take_from_bytes::<(u8, u64, u64)>(body).ok()?;
        let right = head == (FORMAT, start, self.interval()) && checksum == crc32fast::hash(body).to_be_bytes();
        right.then(|| postcard::from_bytes(rest).ok())?
    }

    /// One point for each step, made of those that began in it. The range may be that of a node with another interval.
    pub fn read(&self, range: Range) -> io::Result<Vec<Option<Point>>> {
        let mut steps: Vec<Option<Point>> = vec![None; range.steps.min(RANGE_STEPS_MAX) as usize];
        let file = match File::open(&self.path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(steps),
            opened => opened?,
        };
        let end = range.from.saturating_add(range.step.saturating_mul(steps.len() as u64)).div_ceil(self.interval());
        // The last step may reach into the future, by less than the file holds.
        let first = range.from.div_ceil(self.interval()).max(end.saturating_sub(2 * HISTORY_POINTS));
        for start in (first..end).map(|number| number * self.interval()) {
            let Some(point) = self.point(&file, start) else { continue };
            match &mut steps[((start - range.from) / range.step) as usize] {
                Some(earlier) => earlier.extend(&point),
                empty => *empty = Some(point),
            }
        }
        Ok(steps)
    }
}

#[cfg(test)]
mod tests {
    use super::super::point::tests::{huge, point};
    use super::*;

    const NOW: u64 = 1_700_000_000;
    const DAY: u64 = 86_400;

    #[test]
    fn what_is_old_torn_or_of_another_interval_is_a_gap() {
        let path = std::env::temp_dir().join(format!("wukongim-history-{}", std::process::id()));
        let every = |seconds| History { path: path.clone(), interval: NonZeroU64::new(seconds).unwrap() };
        let history = every(10);
        let read = |now, steps| history.read(history.range(now, 40, steps)).unwrap();
        let of = |ms, sends| Some(point(ms, sends, 900));
        for (ago, sends) in [(40, 1), (30, 2), (10, 4)] {
            history.write(NOW - ago, point(10_000, sends, 900)).unwrap();
        }
        assert_eq!(read(NOW, 4), [of(10_000, 1), of(10_000, 2), None, of(10_000, 4)]);
        assert_eq!(read(NOW, 2), [of(20_000, 3), of(10_000, 4)]);
        assert_eq!(read(NOW + DAY, 2), [None, None]);
        assert_eq!(every(20).read(history.range(NOW, 40, 2)).unwrap(), [None, None]);

        history.write(NOW + DAY - 40, huge()).unwrap();
        let file = File::options().write(true).open(&path).unwrap();
        file.write_all_at(&[9], history.place(NOW - 30) + 13).unwrap();
        assert_eq!(read(NOW, 4), [None, None, None, of(10_000, 4)]);
        assert_eq!(read(NOW + DAY, 4)[0].as_ref().map(|point| point.reasons.len()), Some(POINT_REASONS));
        assert_eq!(file.metadata().unwrap().len(), FILE_BYTES);
        assert_eq!(history.range(NOW, u64::MAX, u64::MAX).step, 60);
        std::fs::remove_file(&path).unwrap();
    }
}
