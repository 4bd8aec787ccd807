//! The text format of plans (`raft scenario v1`).
//!
//! Each setting and episode is one line, so that a saved failure is easy to read and edit.

use super::plan::{Episode, FaultKind, Plan, TRIGGERS};
use anyhow::{Context, Result, anyhow};
use std::fmt::Write;

impl Plan {
    /// Formats the plan as text that [`Self::parse`] reads back.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut out = String::from("raft scenario v1\n");
        let mut write_line = |name: &str, v: u64| writeln!(out, "{name} {v}").expect("writing to a String cannot fail");
        write_line("seed", self.seed);
        write_line("nodes", self.nodes as u64);
        write_line("voters", self.voters as u64);
        write_line("channels", self.channels as u64);
        write_line("clients", self.clients as u64);
        write_line("think", self.think_ms);
        write_line("reads", u64::from(self.read_share));
        write_line("slot-load", u64::from(self.has_slot_load));
        write_line("notify-peer-down", u64::from(self.notify_peer_down));
        write_line("batch", self.batch);
        write_line("pipeline", self.pipeline);
        write_line("latency", self.latency_us);
        write_line("sync", self.sync_us);
        write_line("io", self.io_us);
        write_line("drift", self.drift_ppm);
        write_line("quiesce-after", self.quiesce_after_ms);
        write_line("fetch", self.fetch_bytes as u64);
        write_line("tail", self.tail_bytes as u64);
        write_line("unsynced", self.unsynced_bytes as u64);
        write_line("duration", self.duration_ms);
        for e in &self.episodes {
            let trigger = e.trigger.map_or(String::new(), |name| format!(" on {name}"));
            writeln!(out, "at {} for {} {}{trigger}", e.at_ms, e.duration_ms, format_fault(e.kind))
                .expect("writing to a String cannot fail");
        }
        out
    }

    /// Parses a plan from text. A `#` starts a comment. An omitted setting has its default value.
    ///
    /// # Errors
    /// Returns an error if the header is missing, a line is invalid, the cluster size is out of range, or a fault
    /// refers to a node or channel that does not exist.
    pub fn parse(text: &str) -> Result<Self> {
        let mut lines = text.lines().map(|l| l.split('#').next().unwrap_or("").trim()).enumerate();
        let first = lines.by_ref().find(|(_, l)| !l.is_empty());
        if first.is_none_or(|(_, l)| l != "raft scenario v1") {
            return Err(anyhow!("the first line must be `raft scenario v1`"));
        }
        let mut plan = Self::default();
        for (n, line) in lines.filter(|(_, l)| !l.is_empty() && !l.starts_with("expect ")) {
            plan.parse_line(line).map_err(|error| anyhow!("line {}: `{line}`: {error}", n + 1))?;
        }
        if plan.voters == 0 || plan.voters > plan.nodes || plan.nodes > 9 || plan.channels > 64 {
            return Err(anyhow!(
                "a plan must have 1 to 9 nodes, at least 1 voter, no more voters than nodes, and at most 64 channels"
            ));
        }
        let in_range = |e: &Episode| {
            fault_args(e.kind).iter().zip(arg_types(e.kind)).all(|(v, arg_type)| match arg_type {
                'n' if e.trigger.is_some() => *v < 2,
                'n' | 's' => *v < plan.nodes as u64,
                'm' => (1..1 << plan.nodes).contains(v),
                'c' => (1..=plan.channels as u64).contains(v),
                _ => true,
            })
        };
        match plan.episodes.iter().find(|e| !in_range(e)) {
            Some(e) => Err(anyhow!("`{}` refers to a node or channel that does not exist", format_fault(e.kind))),
            None => Ok(plan),
        }
    }

    fn parse_line(&mut self, line: &str) -> Result<()> {
        let (line, trigger) = line.split_once(" on ").map_or((line, None), |(line, name)| (line, Some(name)));
        let words: Vec<&str> = line.split_whitespace().collect();
        let number =
            |at: usize| -> Result<u64> { words.get(at).context("missing number")?.parse().context("invalid number") };
        let v = number(1)?;
        match words[0] {
            "seed" => self.seed = v,
            "nodes" => self.nodes = v as usize,
            "voters" => self.voters = v as usize,
            "channels" => self.channels = v as usize,
            "clients" => self.clients = v as usize,
            "think" => self.think_ms = v.max(1),
            "reads" => self.read_share = v as u32,
            "slot-load" => self.has_slot_load = v != 0,
            "notify-peer-down" => self.notify_peer_down = v != 0,
            "batch" => self.batch = v.max(1),
            "pipeline" => self.pipeline = v.max(1),
            "latency" => self.latency_us = v.max(1),
            "sync" => self.sync_us = v.max(1),
            "io" => self.io_us = v,
            "drift" => self.drift_ppm = v.min(50_000),
            "quiesce-after" => self.quiesce_after_ms = v.max(1),
            "fetch" => self.fetch_bytes = v as usize,
            "tail" => self.tail_bytes = v as usize,
            "unsynced" => self.unsynced_bytes = v as usize,
            "duration" => self.duration_ms = v,
            "at" => {
                let kind = words.get(4).context("missing fault name")?;
                let x = number(5).unwrap_or(0);
                let y = number(6).unwrap_or(0);
                let kind = parse_fault(kind, x, y).context("unknown fault")?;
                if words.len() != 5 + fault_args(kind).len() {
                    return Err(anyhow!("expected `at MS for MS {}`", format_fault(kind)));
                }
                let find = |name| TRIGGERS.into_iter().find(|known| *known == name).context("unknown trigger");
                let trigger = trigger.map(find).transpose()?;
                self.episodes.push(Episode { at_ms: v, duration_ms: number(3)?, kind, trigger });
            }
            _ => return Err(anyhow!("unknown keyword")),
        }
        Ok(())
    }
}

const fn keyword(kind: FaultKind) -> &'static str {
    match kind {
        FaultKind::Partition(..) => "partition",
        FaultKind::OneWay(..) => "one-way",
        FaultKind::Isolate(_) => "isolate",
        FaultKind::Split(_) => "split",
        FaultKind::Stall(..) => "stall",
        FaultKind::Reset(_) => "reset",
        FaultKind::SlowNet(_) => "slow-net",
        FaultKind::LossyNet(_) => "lossy-net",
        FaultKind::LateMessages(_) => "late-messages",
        FaultKind::Crash(_) => "crash",
        FaultKind::CrashAll => "crash-all",
        FaultKind::Pause(_) => "pause",
        FaultKind::SlowDisk(..) => "slow-disk",
        FaultKind::FailSync(_) => "fail-sync",
        FaultKind::ReadFaults(..) => "read-faults",
        FaultKind::Wipe(_) => "wipe",
        FaultKind::Corrupt(_) => "corrupt",
        FaultKind::Transfer(_) => "transfer",
        FaultKind::SlotVotersWithout(_) => "slot-voters-without",
        FaultKind::SlotVoters(_) => "slot-voters",
        FaultKind::Evict(_) => "evict",
        FaultKind::BlockChannels(_) => "block-channels",
        FaultKind::StepDown(_) => "step-down",
        FaultKind::Recreate(_) => "recreate",
        FaultKind::Compact => "compact",
        FaultKind::Burst => "burst",
        FaultKind::Idle => "idle",
    }
}

fn fault_args(kind: FaultKind) -> Vec<u64> {
    match kind {
        FaultKind::Partition(a, b) | FaultKind::OneWay(a, b) | FaultKind::Stall(a, b) => vec![a as u64, b as u64],
        FaultKind::SlowDisk(a, ms) => vec![a as u64, ms],
        FaultKind::ReadFaults(a, per_mille) => vec![a as u64, u64::from(per_mille)],
        FaultKind::Isolate(a)
        | FaultKind::Split(a)
        | FaultKind::Reset(a)
        | FaultKind::Crash(a)
        | FaultKind::Pause(a)
        | FaultKind::FailSync(a)
        | FaultKind::Wipe(a)
        | FaultKind::Corrupt(a)
        | FaultKind::Transfer(a)
        | FaultKind::SlotVotersWithout(a)
        | FaultKind::Evict(a)
        | FaultKind::BlockChannels(a)
        | FaultKind::StepDown(a)
        | FaultKind::Recreate(a) => vec![a as u64],
        FaultKind::SlowNet(x) | FaultKind::SlotVoters(x) => vec![x],
        FaultKind::LossyNet(x) | FaultKind::LateMessages(x) => vec![u64::from(x)],
        FaultKind::CrashAll | FaultKind::Compact | FaultKind::Burst | FaultKind::Idle => Vec::new(),
    }
}

/// Returns the type of each argument of a fault: `n` for a node, `m` for a mask of nodes, `c` for a channel, `s`
/// for a number of nodes, and `x` for a plain number.
fn arg_types(kind: FaultKind) -> std::str::Chars<'static> {
    match kind {
        FaultKind::Partition(..) | FaultKind::OneWay(..) | FaultKind::Stall(..) => "nn",
        FaultKind::SlotVoters(_) => "m",
        FaultKind::SlowDisk(..) | FaultKind::ReadFaults(..) => "nx",
        FaultKind::Recreate(_) => "c",
        FaultKind::SlowNet(_) | FaultKind::LossyNet(_) | FaultKind::LateMessages(_) => "x",
        FaultKind::Split(_) => "s",
        _ => "n",
    }
    .chars()
}

/// Returns the nodes that a fault names in its arguments. Returns `None` if it names no node.
#[must_use]
pub fn affected_nodes(kind: FaultKind) -> Option<Vec<usize>> {
    let node_args = fault_args(kind).into_iter().zip(arg_types(kind)).filter(|(_, arg_type)| *arg_type == 'n');
    let nodes: Vec<usize> = node_args.map(|(n, _)| n as usize).collect();
    (!nodes.is_empty()).then_some(nodes)
}

/// Returns `kind` with each node argument `n` replaced by `nodes[n]`.
#[must_use]
pub fn with_nodes(kind: FaultKind, nodes: [usize; 2]) -> FaultKind {
    let mut args = [0; 2];
    for ((arg, value), arg_type) in args.iter_mut().zip(fault_args(kind)).zip(arg_types(kind)) {
        *arg = if arg_type == 'n' { nodes[value as usize] as u64 } else { value };
    }
    parse_fault(keyword(kind), args[0], args[1]).unwrap_or(kind)
}

/// Formats a fault as its keyword and arguments, such as `partition 0 2`.
#[must_use]
pub fn format_fault(kind: FaultKind) -> String {
    fault_args(kind).iter().fold(keyword(kind).to_owned(), |mut text, n| {
        write!(text, " {n}").expect("writing to a String cannot fail");
        text
    })
}

/// Returns the fault with the keyword `word` and the arguments `x` and `y`, or `None` if the keyword is unknown.
/// Arguments that the fault does not take are ignored.
fn parse_fault(word: &str, x: u64, y: u64) -> Option<FaultKind> {
    let a = x as usize;
    let b = y as usize;
    let all = [
        FaultKind::Partition(a, b),
        FaultKind::OneWay(a, b),
        FaultKind::Isolate(a),
        FaultKind::Split(a),
        FaultKind::Stall(a, b),
        FaultKind::Reset(a),
        FaultKind::SlowNet(x),
        FaultKind::LossyNet(x as u32),
        FaultKind::LateMessages(x as u32),
        FaultKind::Crash(a),
        FaultKind::CrashAll,
        FaultKind::Pause(a),
        FaultKind::SlowDisk(a, y),
        FaultKind::FailSync(a),
        FaultKind::ReadFaults(a, y as u32),
        FaultKind::Wipe(a),
        FaultKind::Corrupt(a),
        FaultKind::Transfer(a),
        FaultKind::SlotVotersWithout(a),
        FaultKind::SlotVoters(x),
        FaultKind::Evict(a),
        FaultKind::BlockChannels(a),
        FaultKind::StepDown(a),
        FaultKind::Recreate(a),
        FaultKind::Compact,
        FaultKind::Burst,
        FaultKind::Idle,
    ];
    all.into_iter().find(|k| keyword(*k) == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_round_trips_through_text() {
        for seed in 0..50 {
            let plan = Plan::generate(seed, 20_000);
            assert_eq!(Plan::parse(&plan.to_text()).ok(), Some(plan));
        }
        assert!(
            Plan::parse("raft scenario v1\nat 5 for 3 crash 99").unwrap_err().to_string().contains("does not exist")
        );
        assert!(Plan::parse("raft scenario v1\nat 5 for 3 fly 1").unwrap_err().to_string().contains("line 2"));
    }
}
