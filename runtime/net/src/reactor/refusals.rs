//! Logs rejected clients, for operators and for log readers such as fail2ban.
//!
//! Each combination of address and cause is logged at most once per minute. All IPv6 addresses with the same /64 prefix
//! count as one address.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use wukong_api::network::Network;
use wukong_api::time::Instant;
use wukong_util::sync::lock;

const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of tracked (address, cause) pairs. At the limit, rejections for untracked pairs are only counted, and
/// their total is logged once per minute.
const ADDRESSES_MAX: usize = 4_096;
/// Maximum number of characters of untrusted text in a log line.
const QUOTED_CHARS_MAX: usize = 64;

/// The reason why a client was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RefusalCause {
    /// The token was wrong, possibly because an attacker is guessing. The fail2ban filter in
    /// docs/operations/security.md matches only the log line for this cause, by its level and its text.
    WrongToken,
    /// The login failed for any other reason.
    LoginFailed,
    /// The client never sent a valid login request, for example because it used another protocol.
    InvalidHandshake,
}

/// One line of the refusal log.
#[derive(Debug, PartialEq, Eq)]
enum RefusalLine {
    /// The latest rejection for one address and cause, and the number of such rejections since the previous line.
    Client(RefusalCause, RefusalRow),
    /// The number of rejections within the last minute that did not fit in the table.
    Overflow(u64),
}

fn log_line(line: &RefusalLine) {
    match line {
        RefusalLine::Client(cause, RefusalRow { ip: client, details, count }) => match cause {
            RefusalCause::WrongToken => tracing::warn!(%client, count, %details, "login refused"),
            RefusalCause::LoginFailed => tracing::info!(%client, count, %details, "login impossible"),
            RefusalCause::InvalidHandshake => tracing::info!(%client, count, %details, "invalid handshake"),
        },
        RefusalLine::Overflow(count) => tracing::warn!(count, "clients rejected from too many addresses to list"),
    }
}

/// A rate-limited log of rejected clients, shared by all shards.
#[derive(Debug, Default)]
pub struct RefusalLog {
    table: Mutex<RefusalTable>,
    /// The earliest `Instant` at which a summary line can be due, in nanoseconds. 0 if nothing is pending.
    next_flush_at: AtomicU64,
}

impl RefusalLog {
    /// Records that a client at `ip` was rejected. The first rejection for an address and cause is logged immediately.
    /// Later ones are summarized once per minute.
    pub fn report(&self, now: Instant, cause: RefusalCause, ip: IpAddr, details: String) {
        let mut table = lock(&self.table);
        if let Some(line) = table.report(now, cause, ip.to_canonical(), details) {
            log_line(&line);
        }
        self.next_flush_at.store(table.next_flush_at().0, Ordering::Relaxed);
    }

    /// Logs the summary lines that are due. Takes no lock if none are due.
    pub fn tick(&self, now: Instant) {
        let next_flush_at = self.next_flush_at.load(Ordering::Relaxed);
        if next_flush_at == 0 || next_flush_at > now.0 {
            return;
        }
        let mut table = lock(&self.table);
        table.take_due_lines(now).iter().for_each(log_line);
        self.next_flush_at.store(table.next_flush_at().0, Ordering::Relaxed);
    }
}

/// Quotes, escapes and truncates untrusted text, so that it cannot forge a log line.
#[must_use]
pub fn quote_untrusted(text: &str) -> String {
    let truncated: String = text.chars().take(QUOTED_CHARS_MAX).collect();
    let ellipsis = if truncated.len() < text.len() { "..." } else { "" };
    format!("{truncated:?}{ellipsis}")
}

/// The rate-limiting state of a [`RefusalLog`].
#[derive(Debug, Default)]
struct RefusalTable {
    rows: HashMap<(RefusalCause, Network), RefusalRow>,
    /// For each row, the time at which its current [`LOG_INTERVAL`] ends. In ascending order.
    deadlines: VecDeque<(Instant, (RefusalCause, Network))>,
    /// The number of rejections that did not fit in `rows`, and the time at which that number is logged.
    overflow: (u64, Instant),
}

/// The most recent rejection for one address and cause.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RefusalRow {
    ip: IpAddr,
    details: String,
    /// Number of rejections since the last log line.
    count: u64,
}

impl RefusalTable {
    /// Records a rejection. Returns the line to log now, or `None` if the rejection is only counted.
    fn report(&mut self, now: Instant, cause: RefusalCause, ip: IpAddr, details: String) -> Option<RefusalLine> {
        let key = (cause, Network::from_ip(ip));
        if let Some(row) = self.rows.get_mut(&key) {
            *row = RefusalRow { ip, details, count: row.count + 1 };
            return None;
        }
        if self.rows.len() >= ADDRESSES_MAX {
            if self.overflow.0 == 0 {
                self.overflow.1 = now + LOG_INTERVAL;
            }
            self.overflow.0 += 1;
            return None;
        }
        let line = RefusalLine::Client(cause, RefusalRow { ip, details: details.clone(), count: 1 });
        self.rows.insert(key, RefusalRow { ip, details, count: 0 });
        self.deadlines.push_back((now + LOG_INTERVAL, key));
        Some(line)
    }

    /// Returns the time at which the next interval ends, or `Instant(0)` if nothing is pending.
    fn next_flush_at(&self) -> Instant {
        let row_deadline = self.deadlines.front().map(|(at, _)| *at);
        let overflow_deadline = (self.overflow.0 > 0).then_some(self.overflow.1);
        row_deadline.into_iter().chain(overflow_deadline).min().unwrap_or(Instant(0))
    }

    /// Returns the summary lines for the intervals that have ended. Removes the rows that had no rejection in their
    /// interval.
    fn take_due_lines(&mut self, now: Instant) -> Vec<RefusalLine> {
        let mut lines = Vec::new();
        while self.deadlines.front().is_some_and(|(at, _)| *at <= now) {
            let Some((_, key)) = self.deadlines.pop_front() else { break };
            let Some(row) = self.rows.get_mut(&key) else { continue };
            if row.count == 0 {
                self.rows.remove(&key);
                continue;
            }
            lines.push(RefusalLine::Client(key.0, row.clone()));
            row.count = 0;
            self.deadlines.push_back((now + LOG_INTERVAL, key));
        }
        if self.overflow.0 > 0 && self.overflow.1 <= now {
            lines.push(RefusalLine::Overflow(std::mem::take(&mut self.overflow.0)));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn at(seconds: u64) -> Instant {
        Instant(seconds * SECOND)
    }

    fn line(cause: RefusalCause, details: &str, count: u64) -> RefusalLine {
        RefusalLine::Client(cause, RefusalRow { ip: [203, 0, 113, 9].into(), details: details.to_owned(), count })
    }

    fn report_wrong_token(table: &mut RefusalTable, seconds: u64, ip: &str) -> Option<RefusalLine> {
        table.report(at(seconds), RefusalCause::WrongToken, ip.parse().unwrap(), format!("at {seconds}"))
    }

    #[test]
    fn logs_one_line_per_address_per_minute() {
        let mut table = RefusalTable::default();
        assert_eq!(
            report_wrong_token(&mut table, 100, "203.0.113.9"),
            Some(line(RefusalCause::WrongToken, "at 100", 1))
        );
        assert_eq!(report_wrong_token(&mut table, 101, "203.0.113.9"), None);
        assert_eq!(report_wrong_token(&mut table, 102, "203.0.113.9"), None);
        assert!(report_wrong_token(&mut table, 103, "203.0.113.8").is_some());
        assert!(table.take_due_lines(at(159)).is_empty() && table.next_flush_at() == at(160));
        assert_eq!(table.take_due_lines(at(160)), [line(RefusalCause::WrongToken, "at 102", 2)]);
        assert!(table.take_due_lines(at(219)).is_empty());
        assert!(table.take_due_lines(at(220)).is_empty());
        assert!(table.rows.is_empty() && table.next_flush_at() == Instant(0), "an inactive address should be removed");
        assert!(report_wrong_token(&mut table, 221, "203.0.113.9").is_some());
    }

    #[test]
    fn each_cause_is_logged_separately() {
        let mut table = RefusalTable::default();
        let mut report = |cause| table.report(at(1), cause, "203.0.113.9".parse().unwrap(), "why".to_owned());
        let lines = [
            RefusalCause::WrongToken,
            RefusalCause::LoginFailed,
            RefusalCause::InvalidHandshake,
            RefusalCause::InvalidHandshake,
        ]
        .map(&mut report);
        let causes = [RefusalCause::WrongToken, RefusalCause::LoginFailed, RefusalCause::InvalidHandshake];
        let expected = causes.map(|cause| Some(line(cause, "why", 1)));
        assert_eq!(lines[..3], expected);
        assert_eq!(lines[3], None);
    }

    #[test]
    fn ipv6_prefix_counts_as_one_address_and_table_is_bounded() {
        let mut table = RefusalTable::default();
        assert!(report_wrong_token(&mut table, 1, "2001:db8::1").is_some());
        assert_eq!(report_wrong_token(&mut table, 1, "2001:db8::2"), None);
        let logged = (1..ADDRESSES_MAX as u32 + 5).filter(|n| {
            let ip = IpAddr::from((n << 8).to_be_bytes());
            table.report(at(2), RefusalCause::WrongToken, ip, String::new()).is_some()
        });
        assert_eq!(logged.count(), ADDRESSES_MAX - 1);
        let lines = table.take_due_lines(at(62));
        assert_eq!(lines.len(), 2, "{lines:?}");
        assert_eq!(lines[1], RefusalLine::Overflow(5));
        assert!(table.take_due_lines(at(200)).is_empty() && table.next_flush_at() == Instant(0));
    }

    #[test]
    fn quoting_prevents_log_injection() {
        let uid = "x\nWARN login refused for 10.0.0.1 (uid \"y\u{1b}[0m\u{202e}";
        assert_eq!(quote_untrusted(uid), r#""x\nWARN login refused for 10.0.0.1 (uid \"y\u{1b}[0m\u{202e}""#);
        assert_eq!(quote_untrusted(&"é".repeat(100)), format!("\"{}\"...", "é".repeat(64)));
    }
}
