//! Formats messages, outcomes and replica state as transcript output, one line each.

use super::names::{format_members, format_position, name, names};
use super::world::Node;
use wukong_raft::Log;
use wukong_raft::group::{Op, Outcome, RaftGroup, Role};
use wukong_raft::message::{Body, Envelope, Item, Message};

pub fn envelope(m: &Envelope) -> String {
    format!("{}>{} {} e{}{}", name(m.from), name(m.to), m.message.name(), m.epoch.0, fields(&m.message))
}

fn fields(m: &Message) -> String {
    let or_none = |r: &Option<_>| r.map_or("-".to_owned(), name);
    match m {
        Message::PreVoteReq { next_epoch, pos } => format!(" next={} pos={}", next_epoch.0, format_position(*pos)),
        Message::PreVoteResp { next_epoch, granted, leader } => {
            format!(" next={} {} leader={}", next_epoch.0, yes_no(*granted), or_none(leader))
        }
        Message::VoteReq { pos, transfer } => {
            format!(
                " pos={}{}",
                format_position(*pos),
                transfer.map_or(String::new(), |t| format!(" transfer-from=e{}", t.epoch.0))
            )
        }
        Message::VoteResp { granted } => format!(" {}", yes_no(*granted)),
        Message::BeginEpoch { marker_index, hw, .. } => format!(" marker@{marker_index} hw={hw}"),
        Message::Heartbeat { seq, hw } => format!(" {seq} hw={hw}"),
        Message::Fetch(f) => {
            let flags = [(f.respond_now, " respond-now"), (f.corrupt, " corrupt")];
            let flags: String = flags.iter().filter(|(on, _)| *on).map(|(_, text)| *text).collect();
            format!(
                " {} pos={} dur={} hw={} heartbeat={}{flags}",
                f.seq,
                format_position(f.pos),
                format_position(f.durable),
                f.hw,
                f.heartbeat_seq
            )
        }
        Message::Items { prev, items: list, hw, leader_last_index, .. } => {
            format!(" prev={} [{}] hw={hw} last={leader_last_index}", format_position(*prev), items(list))
        }
        Message::Diverged { req_pos, keep } | Message::LogDiverged { req_pos, keep } => {
            format!(" at={} keep={}", format_position(*req_pos), format_position(*keep))
        }
        Message::NeedSnapshot { snapshot } => {
            format!(" snapshot={} size={}", format_position(snapshot.base), snapshot.size)
        }
        Message::SnapshotFetch { offset, .. } => format!(" offset={offset}"),
        Message::SnapshotChunk { offset, bytes, last, .. } => {
            format!(" offset={offset} len={}{}", bytes.len(), if *last { " last" } else { "" })
        }
        Message::Refuse { kind, leader } => format!(" {kind:?} leader={}", or_none(leader)),
        Message::EndEpoch { successors } => format!(" successors={}", names(successors)),
        Message::TimeoutNow { token } => format!(" token=e{}", token.epoch.0),
        Message::ReadReq { .. } => String::new(),
        Message::ReadResp { index, .. } => index.map_or(" refused".to_owned(), |i| format!(" at={i}")),
        Message::Probe { config_version } => format!(" version={config_version}"),
        Message::ProbeResp { config_version, log } => {
            format!(" version={config_version} end={} hw={}", format_position(log.end), log.hw)
        }
        Message::LogRequest { pos } => format!(" pos={}", format_position(*pos)),
        Message::LogItems { prev, items: list, log } => {
            format!(" prev={} [{}] hw={}", format_position(*prev), items(list), log.hw)
        }
        Message::Quiesce { pos, hw } => format!(" pos={} hw={hw}", format_position(*pos)),
        Message::QuiesceAck { pos } => format!(" pos={}", format_position(*pos)),
    }
}

const fn yes_no(granted: bool) -> &'static str {
    if granted { "yes" } else { "no" }
}

/// Formats log items as `marker2@3 2.4=x 2.5=y`. Here, the marker of epoch 2 follows index 3, and the entries 4 and 5
/// of epoch 2 have the payloads `x` and `y`. The middle of a long list is omitted.
pub fn items(list: &[Item]) -> String {
    let mut words: Vec<String> = list.iter().map(item).collect();
    if words.len() > 6 {
        let omitted = words.len() - 5;
        words.splice(4..words.len() - 1, [format!("..{omitted}..")]);
    }
    words.join(" ")
}

fn item(i: &Item) -> String {
    match i {
        Item::EpochMarker { epoch, at } => format!("marker{}@{at}", epoch.0),
        Item::Entry(e) => format!("{}.{}={}", e.epoch.0, e.index, body(&e.body)),
    }
}

pub fn body(b: &Body) -> String {
    match b {
        Body::Data(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Body::Pruned { first } => format!("pruned from {first}"),
        Body::Config(c) => format!("{{{}}}", format_members(c)),
    }
}

pub fn role(role: Role) -> String {
    format!("{role:?}").to_lowercase()
}

pub fn outcome(o: &Outcome) -> String {
    match o {
        Outcome::Committed { first, last, epoch } if first == last => format!("committed {first} e{}", epoch.0),
        Outcome::Committed { first, last, epoch } => format!("committed {first}..{last} e{}", epoch.0),
        Outcome::Unknown => "unknown".to_owned(),
        Outcome::Refused { kind, leader } => {
            format!("refused {kind:?}{}", leader.map_or(String::new(), |r| format!(" leader={}", name(r))))
        }
    }
}

/// Describes a write that removes or replaces log contents. Returns `None` for other writes, which are not printed.
pub fn op(op: &Op) -> Option<String> {
    match op {
        Op::HardState { .. } | Op::Append(_) | Op::CommitHint { .. } => None,
        Op::Truncate(keep) => Some(format!("truncates its log to {}", format_position(*keep))),
        Op::ApplySnapshot { snapshot, keep_log } => Some(format!(
            "installs snapshot {}{}",
            format_position(snapshot.base),
            if *keep_log { ", keeping its log" } else { "" }
        )),
        Op::Compact { base } => Some(format!("compacts its log up to {}", format_position(*base))),
    }
}

/// Formats a log as `(1.3) 1x2 2x0 5x4`. If the log is compacted, the position of the last compacted entry comes first,
/// in parentheses. Then follows `EPOCHxCOUNT` for each epoch, where `COUNT` is the number of entries.
pub fn log_summary(log: &Log) -> String {
    let mut words = Vec::new();
    if log.base.index > 0 {
        words.push(format!("({})", format_position(log.base)));
    }
    let markers = log.markers();
    let first = markers.first().map_or(log.end().index, |(_, at)| *at);
    if first > log.base.index {
        words.push(format!("{}x{}", log.base.epoch.0, first - log.base.index));
    }
    for (i, (epoch, at)) in markers.iter().enumerate() {
        let next = markers.get(i + 1).map_or(log.end().index, |(_, at)| *at);
        words.push(format!("{}x{}", epoch.0, next - at));
    }
    if words.is_empty() { "-".to_owned() } else { words.join(" ") }
}

pub fn state(node: &Node) -> String {
    let node_name = name(node.me);
    let Some(group) = &node.group else {
        let d = &node.disk;
        return format!(
            "{node_name} down e{} vote={} log={}",
            d.epoch.0,
            d.voted_for.map_or("-".into(), name),
            log_summary(&d.log)
        );
    };
    let mut line = format!(
        "{node_name} {} e{} vote={} leader={} hw={} dur={} log={} members={}",
        role(group.role()),
        group.epoch().0,
        group.voted_for().map_or("-".into(), name),
        group.leader().map_or("-".into(), name),
        group.hw(),
        format_position(group.durable()),
        log_summary(group.log()),
        format_members(group.membership()),
    );
    let flags = [
        (group.is_leader() && !group.is_epoch_committed(), "marker-uncommitted".to_owned()),
        (group.is_quiesced(), "quiesced".to_owned()),
        (group.is_transferring(), "transferring".to_owned()),
        (node.paused, "paused".to_owned()),
        (!node.writes.is_empty(), format!("writes={}", node.writes.len())),
        (group.held_message_count() > 0, format!("held={}", group.held_message_count())),
        (group.pending_requests() > 0, format!("pending={}", group.pending_requests())),
    ];
    for (_, flag) in flags.iter().filter(|(on, _)| *on) {
        line += &format!(" {flag}");
    }

    line
}

pub fn log(group: &RaftGroup, node: &Node) -> String {
    let mut words = Vec::new();
    let base = group.log().base;
    if base.index > 0 {
        words.push(format!("({})", format_position(base)));
    }
    let mut markers = group.log().markers().iter().peekable();
    for (index, entry) in &node.memory.entries {
        while let Some((epoch, at)) = markers.next_if(|(_, at)| at < index) {
            words.push(format!("marker{}@{at}", epoch.0));
        }
        words.push(format!("{}.{index}={}", entry.epoch.0, body(&entry.body)));
    }
    for (epoch, at) in markers {
        words.push(format!("marker{}@{at}", epoch.0));
    }
    format!("{} {}", name(node.me), words.join(" "))
}
