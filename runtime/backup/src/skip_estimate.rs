//! Estimates how many seqs a channel can have used since its backup (docs/operations/backup.md).
//!
//! The estimate grows with the backup's age faster than the channel uses seqs. A second restore of the same backup
//! therefore starts above the seqs of the first restored server, although it knows nothing of that server.
//!
//! All replicas must skip equally, so the only inputs are the restored rows and the restore epoch. The seqs that
//! clients report are not used: they can be forged, and can arrive after a seq has been reused.

use crate::{Error, Result};
use serde::{Deserialize, Serialize};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
/// The age in days above which a backup needs an explicit skip. A wrong clock must not use up the seqs of all channels.
const AGE_DAYS_MAX: u64 = 30;
/// The time by which the clock may be behind that of the backed-up server.
const CLOCK_SKEW_MAX_MS: u64 = 5 * MINUTE_MS;
/// The number of messages in the smallest window of a log whose rate is measured. [`base_skip`] covers fewer messages.
const WINDOW_MESSAGES_MIN: u64 = 64;
/// The minimum duration of a window, so that a short burst does not count as a lasting rate.
const WINDOW_MIN_MS: u64 = 15 * MINUTE_MS;
/// The factor by which a channel may exceed its highest measured rate.
const RATE_MARGIN: u64 = 4;
/// The maximum number of seqs that a channel skips because its rate is unknown.
const UNKNOWN_RATE_SKIP_MAX: u64 = 250_000;
/// The highest seqs that SDKs support. The iOS SDK stores seq × 1000 in 32 bits, and others use a signed integer.
const SDK_SEQ_LIMITS: [u64; 2] = [u32::MAX as u64 / 1_000, i32::MAX as u64];

/// The properties of a backup from which skips are estimated. Each `now_ms` below is a time in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkipEstimate {
    /// The time of the backup in Unix milliseconds.
    pub taken_ms: u64,
    /// Whether the backup may lack messages from before `taken_ms`. It then counts as one day older.
    pub is_incomplete: bool,
}

/// Returns the skip of a quiet channel: 1,000, plus 10 per second for five minutes, plus 15 per minute.
///
/// A higher rate would cost storage on phones, because the iOS SDK stores a placeholder for each skipped seq.
fn base_skip(age_ms: u64) -> u64 {
    1_000 + age_ms.min(5 * MINUTE_MS) / 100 + age_ms / 4_000
}

impl SkipEstimate {
    /// Fails if the backup is too old for an estimate, or is from the future.
    pub fn check_age(self, now_ms: u64) -> Result<()> {
        let problem = if self.taken_ms.saturating_sub(now_ms) > CLOCK_SKEW_MAX_MS {
            "from the future".to_owned()
        } else if now_ms.saturating_sub(self.taken_ms) > AGE_DAYS_MAX * DAY_MS {
            format!("more than {AGE_DAYS_MAX} days old")
        } else {
            return Ok(());
        };
        Err(Error::Usage(format!(
            "by this host's clock, the backup is {problem}. Correct the clock, or add --seq-skip N on every node, with \
             N above the number of seqs that any channel has used since the backup"
        )))
    }

    fn age_ms(self, now_ms: u64) -> u64 {
        // The first start can be later than `check_age`.
        now_ms.saturating_sub(self.taken_ms).min(2 * AGE_DAYS_MAX * DAY_MS) + u64::from(self.is_incomplete) * DAY_MS
    }

    /// Returns the skip of a channel that has no log in the backup, which allows for one more message per second.
    pub fn for_new_channel(self, now_ms: u64) -> u64 {
        let age_ms = self.age_ms(now_ms);
        base_skip(age_ms) + (age_ms / 1_000).min(UNKNOWN_RATE_SKIP_MAX)
    }

    /// Returns the skip of a log that ends at `last_seq`. `nth_newest_ms` returns the timestamp of its n-th newest
    /// message, or `None` if it has fewer messages.
    ///
    /// The rate is measured in windows that end at the backup and double in size, so that a quiet night does not hide a
    /// busy day, and a long log takes few reads.
    pub fn for_log(
        self,
        now_ms: u64,
        last_seq: u64,
        mut nth_newest_ms: impl FnMut(u64) -> Result<Option<u64>>,
    ) -> Result<u64> {
        let age_ms = self.age_ms(now_ms);
        let headroom = SDK_SEQ_LIMITS.iter().find_map(|limit| limit.checked_sub(last_seq)).unwrap_or(u64::MAX);
        let mut skip = 0;
        for count in std::iter::successors(Some(WINDOW_MESSAGES_MIN), |count| count.checked_mul(2)) {
            let Some(start_ms) = nth_newest_ms(count)? else { break };
            let window_ms = self.taken_ms.saturating_sub(start_ms).max(WINDOW_MIN_MS);
            let messages_in = |duration_ms: u64| count.saturating_mul(duration_ms) / window_ms;
            // Only traffic that has really occurred may take a channel past the limit of an SDK.
            let extrapolated = messages_in(RATE_MARGIN * age_ms).min(headroom / 2);
            let observed = messages_in(2 * age_ms.min(window_ms));
            skip = extrapolated.max(observed).max(skip);
        }
        Ok(base_skip(age_ms) + skip)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAKEN_MS: u64 = 1_000 * DAY_MS;
    const BACKUP: SkipEstimate = SkipEstimate { taken_ms: TAKEN_MS, is_incomplete: false };

    /// Returns the skip of a log that got `messages` at intervals of `interval_ms`, and then none for `quiet_ms`.
    fn skip(age_ms: u64, messages: u64, interval_ms: u64, quiet_ms: u64) -> u64 {
        let nth_newest_ms = |n: u64| Ok((n <= messages).then(|| TAKEN_MS - quiet_ms - n * interval_ms));
        BACKUP.for_log(TAKEN_MS + age_ms, messages, nth_newest_ms).unwrap()
    }

    #[test]
    fn each_restore_starts_above_the_seqs_of_all_earlier_servers() {
        for interval_ms in [2, 100, 1_000, MINUTE_MS] {
            let (mut previous_age_ms, mut previous_skip) = (0, 0);
            for age_ms in [MINUTE_MS, DAY_MS, DAY_MS + MINUTE_MS, 3 * DAY_MS] {
                let used = previous_skip + (age_ms - previous_age_ms) / interval_ms;
                let next = skip(age_ms, 7 * DAY_MS / interval_ms, interval_ms, DAY_MS / 3);
                assert!(next > used, "interval {interval_ms}, age {age_ms}: {next} <= {used}");
                (previous_age_ms, previous_skip) = (age_ms, next);
            }
        }
    }

    #[test]
    fn burst_or_wrong_clock_leaves_seqs_for_ios() {
        assert_eq!(skip(DAY_MS, 10, 1, 0), 25_600);
        assert!(skip(DAY_MS, 200_000, 1, 0) < 2_100_000);
        assert!(BACKUP.for_new_channel(u64::MAX) < 1_600_000);
        let times = [TAKEN_MS - DAY_MS, TAKEN_MS - 1, TAKEN_MS + 30 * DAY_MS, TAKEN_MS + 31 * DAY_MS];
        assert_eq!(times.map(|now_ms| BACKUP.check_age(now_ms).is_ok()), [false, true, true, false]);
    }

    #[test]
    fn incomplete_backup_counts_as_one_day_older() {
        assert_eq!(BACKUP.for_new_channel(TAKEN_MS + DAY_MS), 112_000);
        assert_eq!(SkipEstimate { is_incomplete: true, ..BACKUP }.for_new_channel(TAKEN_MS), 112_000);
    }
}
