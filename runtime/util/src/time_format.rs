//! Formatting of timestamps and durations for output that operators read.

use std::time::Duration;

/// Formats milliseconds since the Unix epoch as an RFC 3339 timestamp in UTC, such as `2023-11-14T22:13:20.000Z`.
#[must_use]
pub fn rfc3339(ms: u64) -> String {
    let (seconds, ms) = (ms / 1_000, ms % 1_000);
    let (days, second_of_day) = (seconds / 86_400, seconds % 86_400);
    let (year, month, day) = civil_from_days(days);
    let (hour, minute, second) = (second_of_day / 3_600, second_of_day / 60 % 60, second_of_day % 60);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z")
}

/// Converts days since 1970-01-01 to `(year, month, day)`, using Howard Hinnant's `civil_from_days` algorithm.
///
/// The algorithm starts each year in March, so that the leap day is the last day of the year. It counts days from
/// 0000-03-01, which is 719,468 days before 1970-01-01. An era is a 400-year cycle of 146,097 days.
fn civil_from_days(days: u64) -> (u64, u64, u64) {
    let days = days + 719_468;
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    (era * 400 + year_of_era + u64::from(month <= 2), month, day)
}

/// Formats a duration in whole seconds, such as `1d2h3m4s`, starting with the largest nonzero unit.
#[must_use]
pub fn format_duration(time: Duration) -> String {
    let seconds = time.as_secs();
    let parts = [(seconds / 86_400, 'd'), (seconds / 3_600 % 24, 'h'), (seconds / 60 % 60, 'm'), (seconds % 60, 's')];
    let first = parts.iter().position(|(n, _)| *n > 0).unwrap_or(3);
    parts[first..].iter().map(|(n, unit)| format!("{n}{unit}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3339_formats_calendar_dates() {
        let seconds = [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400, "2000-02-29T00:00:00.000Z"),
            (1_700_000_000, "2023-11-14T22:13:20.000Z"),
            (4_107_542_399, "2100-02-28T23:59:59.000Z"),
            (4_107_542_400, "2100-03-01T00:00:00.000Z"),
        ];
        for (at, text) in seconds {
            assert_eq!(rfc3339(at * 1_000), text);
        }
        assert_eq!(rfc3339(7), "1970-01-01T00:00:00.007Z");
    }

    #[test]
    fn duration_starts_with_largest_nonzero_unit() {
        let text = |seconds| format_duration(Duration::from_secs(seconds));
        assert_eq!([0, 59, 60, 3_600].map(text), ["0s", "59s", "1m0s", "1h0m0s"]);
        assert_eq!(text(86_400 + 2 * 3_600 + 3 * 60 + 4), "1d2h3m4s");
    }
}
