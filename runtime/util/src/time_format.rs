//! Formatting of timestamps and durations for output that operators read.

use jiff::Timestamp;
use std::time::Duration;

/// Formats milliseconds since the Unix epoch as an RFC 3339 timestamp in UTC, such as `2023-11-14T22:13:20.000Z`.
/// RFC 3339 ends with the year 9999, so a later time is reduced to the end of that year.
#[must_use]
pub fn rfc3339(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", time.unwrap_or(Timestamp::MAX))
}

/// Formats a duration in whole seconds, such as `1d2h3m4s`, starting with the largest nonzero unit.
///
/// The HTTP API must keep the smaller units that are zero, as in `1h0m0s`. The printer of `jiff` omits them.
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
        assert!(rfc3339(u64::MAX).starts_with("9999-12-"));
    }

    #[test]
    fn duration_starts_with_largest_nonzero_unit() {
        let text = |seconds| format_duration(Duration::from_secs(seconds));
        assert_eq!([0, 59, 60, 3_600].map(text), ["0s", "59s", "1m0s", "1h0m0s"]);
        assert_eq!(text(86_400 + 2 * 3_600 + 3 * 60 + 4), "1d2h3m4s");
    }
}
