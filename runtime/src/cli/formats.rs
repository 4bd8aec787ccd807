//! The formats of setting values, with their parsers (webhooks-and-config 4).

use anyhow::{Context as _, Error, Result, anyhow, bail, ensure};
use std::fmt::Display;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use tracing_subscriber::filter::{LevelFilter, Targets};
use wukong_api::ids::FeedKind;
use wukong_api::ids::channel::check_uid;
use wukong_api::limits::DRAIN_TIME_MAX;
use wukong_hooks::plugins::{check_plugin_no, check_socket_path};
use wukong_hooks::webhook::{Address, Secret};
use wukong_http::jwt::RequiredClaim;
use wukong_services::monitor::limits::{HISTORY_INTERVAL_MAX, TIMELINE_BYTES_MAX};
use wukong_util::access::Host;

/// Each unit of a duration with its length in nanoseconds.
const UNITS: [(&str, f64); 8] =
    [("ns", 1.0), ("us", 1e3), ("µs", 1e3), ("ms", 1e6), ("s", 1e9), ("m", 60e9), ("h", 3_600e9), ("d", 86_400e9)];
/// The accepted durations. The minimum is the resolution of the timers. The maximum, ten years, prevents overflow when
/// deadlines are computed.
const DURATIONS: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_secs(3_650 * 86_400);
/// The minimum of `limits.maxChannelMemory`. Every shard keeps a few channels in memory regardless of the limit, so a
/// node with many shards could not comply with a lower one.
const CHANNEL_MEMORY_MIN: u64 = 2 << 20;
/// The minimum size of the block cache and of the memtables. With less, filter blocks would not stay in the cache, and
/// flushes would write many tiny files.
const STORAGE_MEMORY_MIN: u64 = 32 << 20;
/// The maximum of `httpThreads`, `cluster.threads` and `storage.readers`.
const THREADS_MAX: u8 = 64;

/// The format of a value: its placeholder in the help and in error messages, and its parser.
pub struct Format<T>(pub &'static str, pub fn(&str) -> Result<T>);

// The formats that several settings share, or that have a parser in this module.
pub const BOOL: Format<bool> = Format("BOOL", parse_bool);
pub const NUMBER: Format<u32> = Format("NUMBER", parse);
pub const CHANNEL_TYPE: Format<u8> = Format("TYPE", parse);
pub const BYTES: Format<u64> = Format("BYTES", parse_bytes);
pub const TIME: Format<Duration> = Format("TIME", parse_duration);
pub const DRAIN_TIME: Format<Duration> = Format("TIME", parse_drain_time);
pub const FILE: Format<PathBuf> = Format("FILE", parse_path);
pub const DIR: Format<PathBuf> = Format("DIR", parse_path);
pub const SECRET: Format<String> = text("SECRET");
pub const UID: Format<String> = Format("UID", parse_uid);
pub const DEMO_USER: Format<(String, String)> = Format("UID=NAME", |text| {
    let (uid, name) = text.split_once('=').context("the = is missing")?;
    Ok((parse_uid(uid)?, name.to_owned()))
});
pub const LOG_FILTER: Format<String> = Format("FILTER", |text| log_filter(text).map(|_| text.to_owned()));
pub const LISTEN: Format<SocketAddr> = Format("HOST:PORT", parse_address);
pub const LISTEN_WSS: Format<SocketAddr> = Format("HOST:PORT", |text| parse_address(text.trim_start_matches("wss://")));
pub const API_URL: Format<String> = Format("URL", parse_api_url);
pub const HTTP_URL: Format<Address> = Format("URL", |text| Ok(Address::http(text)?));
pub const CONTACT_URL: Format<String> = Format("URL", |text| {
    ensure!(
        text.starts_with("mailto:") || text.starts_with("https://"),
        "expected a URL like mailto:admin@example.com"
    );
    Ok(text.to_owned())
});
pub const GRPC_ADDR: Format<Address> = Format("HOST:PORT", |text| Ok(Address::grpc(text)?));
pub const OTLP_URL: Format<Address> = Format("URL", |text| {
    Address::http(text).ok().context("expected an OTLP/HTTP URL, such as http://collector:4318/v1/traces")
});
pub const WEBHOOK_SECRET: Format<Secret> = Format("SECRET", |text| Ok(Secret::new(text)?));
pub const REQUIRED_CLAIM: Format<RequiredClaim> = Format("NAME=VALUE", parse);
pub const EVENT: Format<FeedKind> = Format("EVENT", parse_event);
pub const PLUGIN_NO: Format<String> = Format("NUMBER", parse_plugin_no);
pub const PLUGIN_SOCKET: Format<PathBuf> = Format("FILE", |text| Ok(check_socket_path(Path::new(text))?));
pub const CHANNEL_MEMORY: Format<u64> = Format("BYTES", parse_channel_memory);
pub const STORAGE_MEMORY: Format<u64> = Format("BYTES", parse_storage_memory);
pub const THREADS: Format<u8> = Format("1..64", |text| in_range(text, 1..=THREADS_MAX));
pub const TIMELINE_SIZE: Format<usize> = Format("BYTES", parse_timeline_size);
pub const HISTORY_INTERVAL: Format<NonZeroU64> = Format("TIME", parse_history_interval);

/// Returns the format that accepts any text.
pub const fn text(value_name: &'static str) -> Format<String> {
    Format(value_name, parse)
}

/// Parses a value with its `FromStr` implementation.
pub fn parse<T: FromStr<Err: Into<Error>>>(text: &str) -> Result<T> {
    text.parse().map_err(Into::into)
}

/// Parses a number that must be in `range`.
pub fn in_range<T: FromStr + PartialOrd + Display>(text: &str, range: RangeInclusive<T>) -> Result<T> {
    let number = text.parse().ok().filter(|number: &T| range.contains(number));
    number.with_context(|| format!("expected a number from {} to {}", range.start(), range.end()))
}

/// Parses the name of an enum variant.
pub fn choice<T: clap::ValueEnum>(text: &str) -> Result<T> {
    T::from_str(text, false).ok().context("unknown value")
}

fn parse_bool(text: &str) -> Result<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Ok(false),
        _ => bail!("expected true or false"),
    }
}

fn parse_path(text: &str) -> Result<PathBuf> {
    ensure!(!text.is_empty(), "the path is empty");
    Ok(text.into())
}

/// Parses a byte count with an optional unit. All units are binary: `1k`, `1KB` and `1KiB` are 1,024 bytes.
fn parse_bytes(text: &str) -> Result<u64> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let shift = match text[digits.len()..].to_ascii_lowercase().trim_end_matches("ib").trim_end_matches('b') {
        "" => 0,
        "k" => 10,
        "m" => 20,
        "g" => 30,
        "t" => 40,
        unit => bail!("unknown unit {unit}; use a number of bytes, or a number with KiB, MiB or GiB"),
    };
    let number = digits.trim().parse::<u64>().map_err(|e| anyhow!("{e}; expected a size such as 512MiB"))?;
    number.checked_mul(1 << shift).context("the size is too large")
}

/// Parses a duration in Go syntax, extended with `d` for days: `500ms`, `1.5s`, `2h45m`, `7d`. A number without a unit
/// means nanoseconds, as in upstream WuKongIM.
pub fn parse_duration(text: &str) -> Result<Duration> {
    let time = text.parse().ok().or_else(|| parse_nanos(text)).map(Duration::from_nanos);
    time.filter(|time| DURATIONS.contains(time))
        .context("expected a duration from 1ms to 3650d with a unit, such as 500ms, 10s, 2h45m or 1d")
}

/// Parses a sequence of numbers with units, and returns their sum in nanoseconds. Returns `None` on invalid syntax.
///
/// The parser of `jiff` is not used because it rejects valid values, such as `1.5d`, `.5s`, `1.5h30m` and `30m1h`.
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

/// Parses `drainTime`, which may be 0.
fn parse_drain_time(text: &str) -> Result<Duration> {
    if text == "0" || (!text.is_empty() && parse_nanos(text) == Some(0)) {
        return Ok(Duration::ZERO);
    }
    let time = parse_duration(text).ok().filter(|time| *time <= DRAIN_TIME_MAX);
    time.context("expected a duration of at most 30m with a unit, such as 30s or 5m, or 0 to disable the drain")
}

/// Parses the timeout of a call for which a client waits.
pub fn client_timeout(text: &str, max: Duration) -> Result<Duration> {
    let time = parse_duration(text)?;
    ensure!(time <= max, "the maximum is {max:?}, because the client waits for this call");
    Ok(time)
}

/// Parses `host:port` or `:port`, optionally prefixed with a URL scheme as in upstream's configuration.
fn parse_address(text: &str) -> Result<SocketAddr> {
    let bare = ["tcp://", "ws://", "http://"].iter().find_map(|scheme| text.strip_prefix(scheme)).unwrap_or(text);
    if let Some(port) = bare.strip_prefix(':').and_then(|port| port.parse::<u16>().ok()) {
        return Ok((Ipv4Addr::UNSPECIFIED, port).into());
    }
    let addrs = bare.to_socket_addrs().map_err(|e| anyhow!("{e}; expected a host and a port, such as 0.0.0.0:5100"))?;
    // A name can resolve to several addresses. Prefer IPv4, which is what users expect of `localhost`.
    addrs.min_by_key(SocketAddr::is_ipv6).context("the host name does not resolve to an address")
}

/// Parses a log filter such as `info,wukong_http=debug`. Adds default levels for the `h2` crate and for the results of
/// configuration reloads.
pub fn log_filter(text: &str) -> Result<Targets> {
    // `Targets` would treat a misspelled level as a module name. It would then enable logging only for that nonexistent
    // module, and nothing would be logged. It would treat an empty directive as the level `error`.
    let is_level = |word: &str| !word.is_empty() && word.parse::<LevelFilter>().is_ok();
    if let Some(word) = text.split(',').find(|part| !part.contains('=') && !is_level(part)) {
        bail!("{word:?} is not a log level (error, warn, info, debug, trace, off) or MODULE=LEVEL");
    }
    // `h2` logs a warning for each malformed frame, so a client of the peer port could flood the log. A directive for
    // `h2` in `text` overrides this default. The same holds for the targets that ignore the general level.
    parse(&format!("h2=error,{}=info,{}=info,{text}", super::reload::LOG_TARGET, wukong_http::api::AUDIT_LOG_TARGET))
}

/// Parses a uid, applying the same rules as for the uid of a client.
fn parse_uid(text: &str) -> Result<String> {
    ensure!(check_uid(text).is_ok(), "a uid must not be empty or too long, and must not contain @, # or &");
    Ok(text.to_owned())
}

/// Parses the URL of the client API. Every visitor of the chat page receives it, so it must not contain a password.
fn parse_api_url(text: &str) -> Result<String> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
    if !matches!(scheme, "http" | "https") || Host::from_address(rest).is_none() || rest.contains(['?', '#']) {
        bail!("expected a URL without a password or query, such as https://im.example.com/api");
    }
    Ok(format!("{scheme}://{}", rest.trim_end_matches('/')))
}

fn parse_event(name: &str) -> Result<FeedKind> {
    let known = FeedKind::ALL.into_iter().find(|kind| kind.event() == name);
    known.with_context(|| format!("unknown event; expected one of {}", FeedKind::ALL.map(FeedKind::event).join(", ")))
}

/// Parses a plugin number, which is the text ID of a plugin. Rejects booleans, because `failOpen: true` would otherwise
/// silently refer to a plugin named `true`.
fn parse_plugin_no(text: &str) -> Result<String> {
    let is_boolean = ["true", "false", "yes", "no", "on", "off"].iter().any(|word| text.eq_ignore_ascii_case(word));
    ensure!(!is_boolean, "expected plugin numbers such as wk.plugin.filter, not a boolean");
    check_plugin_no(text)?;
    Ok(text.to_owned())
}

fn parse_timeline_size(text: &str) -> Result<usize> {
    let size = usize::try_from(parse_bytes(text)?).ok().filter(|size| *size <= TIMELINE_BYTES_MAX);
    let max_mib = TIMELINE_BYTES_MAX >> 20;
    size.with_context(|| format!("the maximum is {max_mib}MiB, because every query scans the timeline"))
}

/// Parses the size of the block cache or of the memtables.
fn parse_storage_memory(text: &str) -> Result<u64> {
    let size = parse_bytes(text)?;
    ensure!(size >= STORAGE_MEMORY_MIN, "the minimum is {}MiB", STORAGE_MEMORY_MIN >> 20);
    Ok(size)
}

/// Parses the memory limit for loaded channels.
fn parse_channel_memory(text: &str) -> Result<u64> {
    let size = parse_bytes(text)?;
    let min_mib = CHANNEL_MEMORY_MIN >> 20;
    ensure!(
        size >= CHANNEL_MEMORY_MIN,
        "the minimum is {min_mib}MiB; to relax the limit, set a large size such as 8GiB"
    );
    Ok(size)
}

/// Parses the sampling interval of the metrics history and returns it in seconds.
fn parse_history_interval(text: &str) -> Result<NonZeroU64> {
    let time = parse_duration(text)?;
    let seconds = NonZeroU64::new(time.as_secs()).filter(|_| time.subsec_nanos() == 0 && time <= HISTORY_INTERVAL_MAX);
    seconds.with_context(|| format!("expected whole seconds from 1s to {}s", HISTORY_INTERVAL_MAX.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channel_memory_has_a_minimum() {
        assert_eq!(["0", "1MiB", "2MiB"].map(|text| parse_channel_memory(text).ok()), [None, None, Some(2 << 20)]);
    }

    #[test]
    fn addresses_accept_upstream_url_schemes() {
        let parse = |text: &str| parse_address(text).unwrap().to_string();
        assert_eq!(parse("tcp://0.0.0.0:5100"), "0.0.0.0:5100");
        assert_eq!(parse("ws://[::1]:5200"), "[::1]:5200");
        assert_eq!(parse(":7"), "0.0.0.0:7");
        assert_eq!(parse("localhost:80"), "127.0.0.1:80");
        for bad in ["", "5100", "1.2.3.4", "1.2.3.4:70000", "tcp://"] {
            assert!(parse_address(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn log_filter_rejects_directives_that_would_hide_the_log() {
        assert!(log_filter("info,wukong_http=debug").is_ok());
        for bad in ["", "info,", ",info", "inof"] {
            assert!(log_filter(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn byte_sizes_parse_with_units() {
        let cases = [("0", 0), ("4096", 4096), ("1KiB", 1024), ("2 mb", 2 << 20), ("3G", 3 << 30), ("1tib", 1 << 40)];
        for (text, expected) in cases {
            assert_eq!(parse_bytes(text).unwrap(), expected, "{text}");
        }
        for bad in ["", "GiB", "1XB", "-1", "99999999TiB"] {
            assert!(parse_bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn durations_parse_with_units() {
        let common = [("500ms", 500), ("1.5s", 1_500), ("2h45m", 9_900_000), ("1d", 86_400_000), ("2000000", 2)];
        let unusual = [("1.5d", 129_600_000), (".5s", 500), ("1.5h30m", 7_200_000), ("30m1h", 5_400_000)];
        for (text, ms) in common.into_iter().chain(unusual) {
            assert_eq!(parse_duration(text).unwrap(), Duration::from_millis(ms), "{text}");
        }
        for bad in ["", "s", "10", "0s", "-1s", "1m30", "1 s", "1w", "1..2s", "99999999999999999999d"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }
}
