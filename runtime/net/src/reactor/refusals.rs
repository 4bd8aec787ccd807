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

const MINUTE: Duration = Duration::from_secs(60);
/// Addresses that are told apart; what others do is counted together.
const ADDRESSES_MAX: usize = 4_096;
/// Characters of what a stranger chose that a line shows.
const SHOWN_MAX: usize = 64;

/// Why somebody did not get in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    /// A wrong token: perhaps somebody guesses. fail2ban knows this line, and no other, by its level and its words.
    Guess,
    /// Anything else that is wrong with a login.
    Login,
    /// No login was said at all.
    Protocol,
}

impl Cause {
    const fn words(self) -> &'static str {
        match self {
            Cause::Guess => "login refused for",
            Cause::Login => "login impossible for",
            Cause::Protocol => "no login from",
        }
    }
}

fn write((cause, line): &(Cause, String)) {
    match cause {
        Cause::Guess => tracing::warn!("{line}"),
        Cause::Login | Cause::Protocol => tracing::info!("{line}"),
    }
}

/// What an address did lately; shared by all shards.
#[derive(Debug, Default)]
pub struct Refusals {
    table: Mutex<Table>,
    /// No line waits for its minute to end before this.
    due: AtomicU64,
}

impl Refusals {
    /// Somebody at `ip` was turned away. The first line of a minute is written at once.
    pub fn report(&self, now: Instant, cause: Cause, ip: IpAddr, particulars: String) {
        let mut table = lock(&self.table);
        if let Some(line) = table.report(now, cause, ip.to_canonical(), particulars) {
            write(&(cause, line));
        }
        self.due.store(table.due().0, Ordering::Relaxed);
    }

    /// Writes what has waited for a minute. Cheap when there is nothing.
    pub fn tick(&self, now: Instant) {
        let due = self.due.load(Ordering::Relaxed);
        if due == 0 || due > now.0 {
            return;
        }
        let mut table = lock(&self.table);
        table.over(now).iter().for_each(write);
        self.due.store(table.due().0, Ordering::Relaxed);
    }
}

/// Text that a stranger chose, so that it can forge no line: quoted, escaped, and cut.
#[must_use]
pub fn quoted(text: &str) -> String {
    let shown: String = text.chars().take(SHOWN_MAX).collect();
    let cut = if shown.len() < text.len() { "..." } else { "" };
    format!("{shown:?}{cut}")
}

#[derive(Debug, Default)]
struct Table {
    rows: HashMap<(Cause, Network), Row>,
    /// When each row's minute ends, in this order.
    minutes: VecDeque<(Instant, (Cause, Network))>,
    /// Those that found the table full, and when their minute ends.
    others: (u64, Instant),
}

#[derive(Debug)]
struct Row {
    ip: IpAddr,
    particulars: String,
    /// Since the last line.
    times: u64,
}

impl Table {
    fn report(&mut self, now: Instant, cause: Cause, ip: IpAddr, particulars: String) -> Option<String> {
        let key = (cause, Network::of(ip));
        if let Some(row) = self.rows.get_mut(&key) {
            *row = Row { ip, particulars, times: row.times + 1 };
            return None;
        }
        if self.rows.len() >= ADDRESSES_MAX {
            if self.others.0 == 0 {
                self.others.1 = now + MINUTE;
            }
            self.others.0 += 1;
            return None;
        }
        let line = format!("{} {ip} ({particulars})", cause.words());
        self.rows.insert(key, Row { ip, particulars, times: 0 });
        self.minutes.push_back((now + MINUTE, key));
        Some(line)
    }

    /// When the next minute ends; 0 when nothing waits.
    fn due(&self) -> Instant {
        let row = self.minutes.front().map(|(at, _)| *at);
        let others = (self.others.0 > 0).then_some(self.others.1);
        row.into_iter().chain(others).min().unwrap_or(Instant(0))
    }

    /// The lines of minutes that are over. An address that did nothing in its minute is forgotten.
    fn over(&mut self, now: Instant) -> Vec<(Cause, String)> {
        let mut lines = Vec::new();
        while self.minutes.front().is_some_and(|(at, _)| *at <= now) {
            let Some((_, key)) = self.minutes.pop_front() else { break };
            let Some(row) = self.rows.get_mut(&key) else { continue };
            if row.times == 0 {
                self.rows.remove(&key);
                continue;
            }
            let Row { ip, particulars, times } = row;
            let words = key.0.words();
            lines.push((key.0, format!("{words} {ip} ({particulars}), {times} times within the last minute")));
            row.times = 0;
            self.minutes.push_back((now + MINUTE, key));
        }
        if self.others.0 > 0 && self.others.1 <= now {
            let times = std::mem::take(&mut self.others.0);
            let line = format!("{times} more were turned away within the last minute, from too many addresses to name");
            lines.push((Cause::Guess, line));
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

    fn wrong(table: &mut Table, seconds: u64, ip: &str) -> Option<String> {
        table.report(at(seconds), Cause::Guess, ip.parse().unwrap(), format!("at {seconds}"))
    }

    #[test]
    fn one_line_for_each_address_and_minute() {
        let mut t = Table::default();
        assert_eq!(wrong(&mut t, 100, "203.0.113.9").as_deref(), Some("login refused for 203.0.113.9 (at 100)"));
        assert_eq!(wrong(&mut t, 101, "203.0.113.9"), None);
        assert_eq!(wrong(&mut t, 102, "203.0.113.9"), None);
        assert!(wrong(&mut t, 103, "203.0.113.8").is_some());
        assert!(t.over(at(159)).is_empty() && t.due() == at(160));
        let twice = "login refused for 203.0.113.9 (at 102), 2 times within the last minute";
        assert_eq!(t.over(at(160)), [(Cause::Guess, twice.to_owned())]);
        assert!(t.over(at(219)).is_empty());
        assert!(t.over(at(220)).is_empty());
        assert!(t.rows.is_empty() && t.due() == Instant(0), "who stopped is forgotten");
        assert!(wrong(&mut t, 221, "203.0.113.9").is_some());
    }

    #[test]
    fn each_cause_has_a_line_of_its_own() {
        let mut t = Table::default();
        let mut told = |cause| t.report(at(1), cause, "203.0.113.9".parse().unwrap(), "why".to_owned());
        let lines = [Cause::Guess, Cause::Login, Cause::Protocol, Cause::Protocol].map(&mut told);
        let words = ["login refused for", "login impossible for", "no login from"];
        let expected = words.map(|words| Some(format!("{words} 203.0.113.9 (why)")));
        assert_eq!(lines[..3], expected);
        assert_eq!(lines[3], None);
    }

    #[test]
    fn a_host_on_ipv6_is_one_address_and_the_table_is_bounded() {
        let mut t = Table::default();
        assert!(wrong(&mut t, 1, "2001:db8::1").is_some());
        assert_eq!(wrong(&mut t, 1, "2001:db8::2"), None);
        let more = (1..ADDRESSES_MAX as u32 + 5).filter(|n| {
            let ip = IpAddr::from((n << 8).to_be_bytes());
            t.report(at(2), Cause::Guess, ip, String::new()).is_some()
        });
        assert_eq!(more.count(), ADDRESSES_MAX - 1);
        let lines = t.over(at(62));
        assert_eq!(lines.len(), 2, "{lines:?}");
        assert!(lines[1].1.starts_with("5 more were turned away"), "{lines:?}");
        assert!(t.over(at(200)).is_empty() && t.due() == Instant(0));
    }

    #[test]
    fn nobody_forges_a_line() {
        let uid = "x\nWARN login refused for 10.0.0.1 (uid \"y\u{1b}[0m\u{202e}";
        assert_eq!(quoted(uid), r#""x\nWARN login refused for 10.0.0.1 (uid \"y\u{1b}[0m\u{202e}""#);
        assert_eq!(quoted(&"é".repeat(100)), format!("\"{}\"...", "é".repeat(64)));
    }
}
