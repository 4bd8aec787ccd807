//! Who was turned away, and why, for operators and for what reads their logs (fail2ban): one line for each address and minute, whatever
//! comes.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use wukong_api::network::Network;
use wukong_api::time::Instant;
use wukong_util::sync::lock;

const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Addresses that are told apart; what others do is counted together.
const ADDRESSES_MAX: usize = 4_096;
/// Characters of what a stranger chose that a line shows.
const QUOTED_CHARS_MAX: usize = 64;

/// Why somebody did not get in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RefusalCause {
    /// A wrong token: perhaps somebody guesses. fail2ban knows this line, and no other, by its level and its words.
    WrongToken,
    /// Anything else that is wrong with a login.
    LoginFailed,
    /// No login was said at all.
    InvalidHandshake,
}

impl RefusalCause {
    const fn log_prefix(self) -> &'static str {
        match self {
            RefusalCause::WrongToken => "login refused for",
            RefusalCause::LoginFailed => "login impossible for",
            RefusalCause::InvalidHandshake => "no login from",
        }
    }
}

fn log_line((cause, line): &(RefusalCause, String)) {
    match cause {
        RefusalCause::WrongToken => tracing::warn!("{line}"),
        RefusalCause::LoginFailed | RefusalCause::InvalidHandshake => tracing::info!("{line}"),
    }
}

/// What an address did lately; shared by all shards.
#[derive(Debug, Default)]
pub struct RefusalLog {
    table: Mutex<RefusalTable>,
    /// No line waits for its minute to end before this.
    next_flush_at: AtomicU64,
}

impl RefusalLog {
    /// Somebody at `ip` was turned away. The first line of a minute is written at once.
    pub fn report(&self, now: Instant, cause: RefusalCause, ip: IpAddr, details: String) {
        let mut table = lock(&self.table);
        if let Some(line) = table.report(now, cause, ip.to_canonical(), details) {
            log_line(&(cause, line));
        }
        self.next_flush_at.store(table.next_flush_at().0, Ordering::Relaxed);
    }

    /// Writes what has waited for a minute. Cheap when there is nothing.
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

/// Text that a stranger chose, so that it can forge no line: quoted, escaped, and cut.
#[must_use]
pub fn quote_untrusted(text: &str) -> String {
    let truncated: String = text.chars().take(QUOTED_CHARS_MAX).collect();
    let ellipsis = if truncated.len() < text.len() { "..." } else { "" };
    format!("{truncated:?}{ellipsis}")
}

#[derive(Debug, Default)]
struct RefusalTable {
    rows: HashMap<(RefusalCause, Network), RefusalRow>,
    /// When each row's minute ends, in this order.
    deadlines: VecDeque<(Instant, (RefusalCause, Network))>,
    /// Those that found the table full, and when their minute ends.
    overflow: (u64, Instant),
}

#[derive(Debug)]
struct RefusalRow {
    ip: IpAddr,
    details: String,
    /// Since the last line.
    count: u64,
}

impl RefusalTable {
    fn report(&mut self, now: Instant, cause: RefusalCause, ip: IpAddr, details: String) -> Option<String> {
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
        let line = format!("{} {ip} ({details})", cause.log_prefix());
        self.rows.insert(key, RefusalRow { ip, details, count: 0 });
        self.deadlines.push_back((now + LOG_INTERVAL, key));
        Some(line)
    }

    /// When the next minute ends; 0 when nothing waits.
    fn next_flush_at(&self) -> Instant {
        let row_deadline = self.deadlines.front().map(|(at, _)| *at);
        let overflow_deadline = (self.overflow.0 > 0).then_some(self.overflow.1);
        row_deadline.into_iter().chain(overflow_deadline).min().unwrap_or(Instant(0))
    }

    /// The lines of minutes that are over. An address that did nothing in its minute is forgotten.
    fn take_due_lines(&mut self, now: Instant) -> Vec<(RefusalCause, String)> {
        let mut lines = Vec::new();
        while self.deadlines.front().is_some_and(|(at, _)| *at <= now) {
            let Some((_, key)) = self.deadlines.pop_front() else { break };
            let Some(row) = self.rows.get_mut(&key) else { continue };
            if row.count == 0 {
                self.rows.remove(&key);
                continue;
            }
            let RefusalRow { ip, details, count } = row;
            let prefix = key.0.log_prefix();
            lines.push((key.0, format!("{prefix} {ip} ({details}), {count} times within the last minute")));
            row.count = 0;
            self.deadlines.push_back((now + LOG_INTERVAL, key));
        }
        if self.overflow.0 > 0 && self.overflow.1 <= now {
            let count = std::mem::take(&mut self.overflow.0);
            let line = format!("{count} more were turned away within the last minute, from too many addresses to name");
            lines.push((RefusalCause::WrongToken, line));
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

    fn report_wrong_token(table: &mut RefusalTable, seconds: u64, ip: &str) -> Option<String> {
        table.report(at(seconds), RefusalCause::WrongToken, ip.parse().unwrap(), format!("at {seconds}"))
    }

    #[test]
    fn logs_one_line_per_address_per_minute() {
        let mut table = RefusalTable::default();
        assert_eq!(
            report_wrong_token(&mut table, 100, "203.0.113.9").as_deref(),
            Some("login refused for 203.0.113.9 (at 100)")
        );
        assert_eq!(report_wrong_token(&mut table, 101, "203.0.113.9"), None);
        assert_eq!(report_wrong_token(&mut table, 102, "203.0.113.9"), None);
        assert!(report_wrong_token(&mut table, 103, "203.0.113.8").is_some());
        assert!(table.take_due_lines(at(159)).is_empty() && table.next_flush_at() == at(160));
        let summary = "login refused for 203.0.113.9 (at 102), 2 times within the last minute";
        assert_eq!(table.take_due_lines(at(160)), [(RefusalCause::WrongToken, summary.to_owned())]);
        assert!(table.take_due_lines(at(219)).is_empty());
        assert!(table.take_due_lines(at(220)).is_empty());
        assert!(table.rows.is_empty() && table.next_flush_at() == Instant(0), "who stopped is forgotten");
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
        let prefixes = ["login refused for", "login impossible for", "no login from"];
        let expected = prefixes.map(|prefix| Some(format!("{prefix} 203.0.113.9 (why)")));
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
        assert!(lines[1].1.starts_with("5 more were turned away"), "{lines:?}");
        assert!(table.take_due_lines(at(200)).is_empty() && table.next_flush_at() == Instant(0));
    }

    #[test]
    fn quoting_prevents_log_injection() {
        let uid = "x\nWARN login refused for 10.0.0.1 (uid \"y\u{1b}[0m\u{202e}";
        assert_eq!(quote_untrusted(uid), r#""x\nWARN login refused for 10.0.0.1 (uid \"y\u{1b}[0m\u{202e}""#);
        assert_eq!(quote_untrusted(&"é".repeat(100)), format!("\"{}\"...", "é".repeat(64)));
    }
}
