//! Parsers for duration settings (webhooks-and-config 4).

use std::time::Duration;

/// Each unit suffix with its length in nanoseconds.
const UNITS: [(&str, f64); 8] =
    [("ns", 1.0), ("us", 1e3), ("µs", 1e3), ("ms", 1e6), ("s", 1e9), ("m", 60e9), ("h", 3_600e9), ("d", 86_400e9)];
/// The shortest accepted duration, which is the resolution of the timers.
const DURATION_MIN: Duration = Duration::from_millis(1);
/// The longest accepted duration, ten years. The limit prevents overflow when deadlines are computed.
const DURATION_MAX: Duration = Duration::from_secs(3_650 * 86_400);

/// Parses a duration in Go syntax, extended with `d` for days: `500ms`, `1.5s`, `2h45m`, `7d`. A number without a unit
/// means nanoseconds, as in upstream WuKongIM.
///
/// # Errors
/// Fails if the syntax is invalid or the duration is not between one millisecond and ten years.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let time = text.parse().ok().or_else(|| parse_nanos(text)).map(Duration::from_nanos);
    time.filter(|time| (DURATION_MIN..=DURATION_MAX).contains(time))
        .ok_or_else(|| "expected a duration from 1ms to 3650d with a unit, such as 500ms, 10s, 2h45m or 1d".to_owned())
}

/// Parses `NAME=TIME`.
///
/// # Errors
/// Fails if the `=` is missing or [`parse_duration`] rejects the time.
pub fn parse_named_duration(text: &str) -> Result<(String, Duration), String> {
    let (name, time) = text.split_once('=').ok_or("expected NAME=TIME, such as send=2s")?;
    Ok((name.to_owned(), parse_duration(time)?))
}

/// Parses a sequence of numbers with units, such as `2h45m`, and returns their sum in nanoseconds. Returns `None` on
/// invalid syntax.
fn parse_nanos(mut rest: &str) -> Option<u64> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut sum = 0.0;
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        sum += number.parse::<f64>().ok()? * UNITS.iter().find(|(name, _)| *name == unit)?.1;
        rest = tail;
    }
    Some(sum.round() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_with_units() {
        for (text, ms) in [("500ms", 500), ("1.5s", 1_500), ("2h45m", 9_900_000), ("1d", 86_400_000), ("2000000", 2)] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for bad in ["", "s", "10", "0s", "-1s", "1m30", "1 s", "1w", "1..2s", "99999999999999999999d"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }
}
