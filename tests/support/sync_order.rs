//! Parses strace output, and checks that the write-ahead log (WAL) is synced between each SEND and its SENDACK.

use std::collections::HashMap;

/// The end of a WAL file's path (`.log>`), as `strace -yy -xx` prints it.
const WAL_SUFFIX: &str = r"\x2e\x6c\x6f\x67>";

/// The start or the end of a relevant system call in a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TraceEvent {
    /// A read from a client socket returned data that starts with a SEND frame.
    ReadSend,
    /// The thread with this id started a sync of the WAL.
    SyncStarted(u32),
    /// The thread with this id successfully completed a sync of the WAL.
    SyncDone(u32),
    /// A write of a SENDACK to a client socket started.
    WriteAck,
}

/// The result of [`check_order`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OrderReport {
    /// Number of SENDACKs in the trace.
    pub acks: usize,
    /// Total number of WAL syncs that both started and completed between the read of one SEND and the read of the next.
    pub synced: usize,
    /// The SENDACKs that were written before their SEND was synced. Each is identified by its position among all
    /// SENDACKs, counted from 1.
    pub early: Vec<usize>,
}

/// One line of a trace. It contains the start of a system call, its end, or both.
struct TraceLine<'a> {
    pid: u32,
    name: &'a str,
    /// The text after the name of the system call.
    rest: &'a str,
    /// Whether the line contains the start of the system call.
    starts: bool,
    /// Whether the line contains the end of the system call.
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

/// Extracts the events from the output of `strace -f -yy -xx`, in order.
///
/// `tcp` is the server's address as it appears in the names of its sockets. Syncs of files other than the WAL are
/// ignored.
pub fn parse_events(trace: &str, tcp: &str) -> Vec<TraceEvent> {
    let mut events = Vec::new();
    // strace splits a system call into two lines if another thread makes a call in the meantime. This map holds the
    // first line of each thread's unfinished call.
    let mut unfinished: HashMap<u32, String> = HashMap::new();
    for line in trace.lines().filter_map(parse_line) {
        let head = if line.starts { line.rest.to_owned() } else { unfinished.remove(&line.pid).unwrap_or_default() };
        let whole = if line.starts { head.clone() } else { format!("{head}{}", line.rest) };
        if !line.ends {
            unfinished.insert(line.pid, head.replace("<unfinished ...>", ""));
        }
        let is_client_socket = head.contains(tcp);
        // The first hex digit of the data is the frame type: 3 is SEND and 4 is SENDACK.
        let first_hex_digit = |text: &str| text.split("\"\\x").nth(1).and_then(|t| t.chars().next());
        match line.name {
            "fsync" | "fdatasync" if head.contains(WAL_SUFFIX) => {
                if line.starts {
                    events.push(TraceEvent::SyncStarted(line.pid));
                }
                if line.ends && line.rest.trim_end().ends_with("= 0") {
                    events.push(TraceEvent::SyncDone(line.pid));
                }
            }
            "read" | "readv" | "recvfrom" | "recvmsg"
                if is_client_socket && line.ends && first_hex_digit(&whole) == Some('3') =>
            {
                events.push(TraceEvent::ReadSend);
            }
            "write" | "writev" | "sendto" | "sendmsg"
                if is_client_socket && line.starts && first_hex_digit(&head) == Some('4') =>
            {
                events.push(TraceEvent::WriteAck);
            }
            _ => {}
        }
    }
    events
}

/// Finds the SENDACKs that were written before their SEND was synced.
///
/// The client must send one message at a time, so that each SENDACK belongs to the most recent SEND.
pub fn check_order(events: &[TraceEvent]) -> OrderReport {
    let (mut order, mut syncing_threads, mut is_synced) = (OrderReport::default(), Vec::new(), false);
    for event in events {
        match event {
            TraceEvent::ReadSend => (syncing_threads, is_synced) = (Vec::new(), false),
            // Count only syncs that start after the SEND was read. An earlier sync may not include the message.
            TraceEvent::SyncStarted(pid) => syncing_threads.push(*pid),
            TraceEvent::SyncDone(pid) if syncing_threads.contains(pid) => {
                is_synced = true;
                order.synced += 1;
            }
            // This sync started before the most recent SEND was read, so it does not count.
            TraceEvent::SyncDone(_) => {}
            TraceEvent::WriteAck => {
                order.acks += 1;
                if !is_synced {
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
    assert_eq!(check_lines(&stale).early, [1], "a sync that started before the SEND was read must not count");
    let other = [good[0], r"12 fdatasync(9</d/floor>) = 0", good[4]];
    assert_eq!(check_lines(&other).early, [1], "a sync of another file must not count");
    let failed = [good[0], r"12 fdatasync(9<LOG) = -1 EIO (Input/output error)", good[4]];
    assert_eq!(check_lines(&failed).early, [1]);
}
