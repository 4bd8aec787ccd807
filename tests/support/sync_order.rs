//! Parses the output of strace, and checks that a sync of the write-ahead log lies between each SEND and its SENDACK.

use std::collections::HashMap;

/// The end of the name of a database's log, as strace writes it with `-xx`.
const WAL_SUFFIX: &str = r"\x2e\x6c\x6f\x67>";

/// A system call that strace saw, in two moments: when it began and when it was done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TraceEvent {
    /// A client's SEND was read: its first byte is of that type.
    ReadSend,
    SyncStarted(u32),
    SyncDone(u32),
    /// A SENDACK is about to be written.
    WriteAck,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct OrderReport {
    pub acks: usize,
    pub synced: usize,
    pub early: Vec<usize>,
}

/// The calls of one line: name, the text behind it, and whether it begins, ends, or both.
struct TraceLine<'a> {
    pid: u32,
    name: &'a str,
    rest: &'a str,
    starts: bool,
    ends: bool,
}

fn parse_line(line: &str) -> Option<TraceLine<'_>> {
    let (pid, rest) = line.trim_start().split_once(char::is_whitespace)?;
    let pid = pid.parse().ok()?;
    let rest = rest.trim_start();
    if let Some(resumed) = rest.strip_prefix("<... ") {
        let (name, rest) = resumed.split_once(" resumed>")?;
        return Some(TraceLine { pid, name, rest, starts: false, ends: true });
    }
    let (name, rest) = rest.split_once('(')?;
    Some(TraceLine { pid, name, rest, starts: true, ends: !rest.ends_with("<unfinished ...>") })
}

/// What matters of a trace (`strace -f -yy -xx`), in the order in which it happened. `tcp` is the server's address as it
/// stands in the names of its sockets; only databases' logs count as synced.
pub fn parse_events(trace: &str, tcp: &str) -> Vec<TraceEvent> {
    let mut events = Vec::new();
    // A call that another thread's line interrupted; what was known when it began.
    let mut unfinished: HashMap<u32, String> = HashMap::new();
    for line in trace.lines().filter_map(parse_line) {
        let head = if line.starts { line.rest.to_owned() } else { unfinished.remove(&line.pid).unwrap_or_default() };
        let whole = if line.starts { head.clone() } else { format!("{head}{}", line.rest) };
        if !line.ends {
            unfinished.insert(line.pid, head.replace("<unfinished ...>", ""));
        }
        let socket = head.contains(tcp);
        let first = |text: &str| text.split("\"\\x").nth(1).and_then(|t| t.chars().next());
        match line.name {
            "fsync" | "fdatasync" if head.contains(WAL_SUFFIX) => {
                if line.starts {
                    events.push(TraceEvent::SyncStarted(line.pid));
                }
                if line.ends && line.rest.trim_end().ends_with("= 0") {
                    events.push(TraceEvent::SyncDone(line.pid));
                }
            }
            "read" | "readv" | "recvfrom" | "recvmsg" if socket && line.ends && first(&whole) == Some('3') => {
                events.push(TraceEvent::ReadSend);
            }
            "write" | "writev" | "sendto" | "sendmsg" if socket && line.starts && first(&head) == Some('4') => {
                events.push(TraceEvent::WriteAck);
            }
            _ => {}
        }
    }
    events
}

/// Messages go one by one, so each SENDACK belongs to the SEND read last.
pub fn check_order(events: &[TraceEvent]) -> OrderReport {
    let (mut order, mut running, mut safe) = (OrderReport::default(), Vec::new(), false);
    for event in events {
        match event {
            TraceEvent::ReadSend => (running, safe) = (Vec::new(), false),
            // One that ran already when the SEND was read may not hold it.
            TraceEvent::SyncStarted(pid) => running.push(*pid),
            TraceEvent::SyncDone(pid) if running.contains(pid) => {
                safe = true;
                order.synced += 1;
            }
            TraceEvent::SyncDone(_) => {}
            TraceEvent::WriteAck => {
                order.acks += 1;
                if !safe {
                    order.early.push(order.acks);
                }
            }
        }
    }
    order
}

#[test]
fn ack_before_sync_is_detected() {
    let line = |text: &str| text.replace("SOCK", "7<TCP:[127.0.0.1:5100->127.0.0.1:4000]>").replace("LOG", WAL_SUFFIX);
    let good = [
        r#"11 recvfrom(SOCK, "\x32\x20\x00"..., 100, 0, NULL, NULL) = 34"#,
        r"12 fdatasync(9<LOG <unfinished ...>",
        r"11 epoll_wait(3 <unfinished ...>",
        r"12 <... fdatasync resumed>)        = 0",
        r#"11 writev(SOCK, [{iov_base="\x42\x11", iov_len=19}], 1) = 19"#,
    ];
    let check_lines = |lines: &[&str]| check_order(&parse_events(&line(&lines.join("\n")), "127.0.0.1:5100->"));
    assert_eq!(check_lines(&good), OrderReport { acks: 1, synced: 1, early: vec![] });
    let early = [good[0], good[1], good[4], good[3]];
    assert_eq!(check_lines(&early).early, [1]);
    let stale = [good[1], good[0], good[3], good[4]];
    assert_eq!(check_lines(&stale).early, [1], "a sync that began before the SEND was read proves nothing");
    let other = [good[0], r"12 fdatasync(9</d/floor>) = 0", good[4]];
    assert_eq!(check_lines(&other).early, [1], "the wrong file");
    let failed = [good[0], r"12 fdatasync(9<LOG) = -1 EIO (Input/output error)", good[4]];
    assert_eq!(check_lines(&failed).early, [1]);
}
