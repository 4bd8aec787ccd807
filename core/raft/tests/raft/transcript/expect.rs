//! The `expect` command of transcripts (test scripts with recorded output). Its assertions do not depend on the
//! recorded output, so rewriting that output with `UPDATE=1` cannot hide a failure.

use super::command::Args;
use super::names::{format_members, name, replica, replicas};
use super::print;
use super::world::{Node, World};
use wukong_raft::group::{RaftGroup, Role};

pub fn run(world: &mut World, args: &Args) {
    if let Err(text) = check(world, args) {
        world.invariants.violations.push(format!("expected {}: {text}", args.starting_at(1).join(" ")));
        // Print the state of all replicas for the first violation only.
        if world.invariants.violations.len() == 1 {
            let lines: Vec<String> = world.nodes.iter().map(print::state).collect();
            lines.into_iter().for_each(|line| world.print_line(line));
        }
    }
}

fn running_nodes(world: &World) -> impl Iterator<Item = (&Node, &RaftGroup)> {
    world.nodes.iter().filter_map(|n| n.group.as_ref().map(|c| (n, c)))
}

/// Returns the running replicas listed in argument `n`, or all running replicas if there is no such argument.
fn named_nodes<'w>(world: &'w World, args: &Args, n: usize) -> Vec<(&'w Node, &'w RaftGroup)> {
    let list = args.get(n).map(replicas);
    running_nodes(world).filter(|(node, _)| list.as_ref().is_none_or(|l| l.contains(&node.me))).collect()
}

fn check_all(nodes: Vec<(&Node, &RaftGroup)>, predicate: impl Fn(&RaftGroup) -> bool) -> Result<(), String> {
    let mismatches: String = nodes.iter().filter(|(_, c)| !predicate(c)).map(|(n, _)| name(n.me)).collect();
    if mismatches.is_empty() { Ok(()) } else { Err(format!("does not hold on {mismatches}")) }
}

fn check(world: &World, args: &Args) -> Result<(), String> {
    let number = |n: usize| args.at(n).parse::<u64>().expect("a number");
    let leaders: String = running_nodes(world).filter(|(_, c)| c.is_leader()).map(|(n, _)| name(n.me)).collect();
    match args.at(1) {
        "one-leader" if leaders.chars().filter(char::is_ascii_uppercase).count() == 1 => Ok(()),
        "no-leader" if leaders.is_empty() => Ok(()),
        "leader" if leaders == args.at(2) => Ok(()),
        "one-leader" | "no-leader" | "leader" => Err(format!("leaders are {leaders}")),
        // The replicas must have the same log and commit index.
        "equal" => {
            let nodes = named_nodes(world, args, 2);
            let Some((first, group)) = nodes.first().copied() else { return Err("no replica is running".to_owned()) };
            let same = |a: &Node| {
                let tail = |n: &Node, from| n.memory.entries.range(from..).map(|(_, e)| e.clone()).collect::<Vec<_>>();
                let base = a.memory.log.base.index.max(first.memory.log.base.index) + 1;
                let epoch = a.memory.log.base.epoch.max(first.memory.log.base.epoch);
                let markers = |n: &Node| n.memory.log.markers_after(epoch).collect::<Vec<_>>();
                tail(a, base) == tail(first, base) && markers(a) == markers(first)
            };
            let differing: String = nodes
                .iter()
                .filter(|(n, c)| !same(n) || c.hw() != group.hw() || c.log().end() != group.log().end())
                .map(|(n, _)| name(n.me))
                .collect();
            if differing.is_empty() { Ok(()) } else { Err(format!("{differing} differ from {}", name(first.me))) }
        }
        "hw" => check_all(named_nodes(world, args, 3), |c| c.hw() == number(2)),
        "epoch" => check_all(named_nodes(world, args, 3), |c| c.epoch().0 == number(2)),
        "epoch-above" => check_all(named_nodes(world, args, 3), |c| c.epoch().0 > number(2)),
        "role" => check_all(named_nodes(world, args, 3), |c| print::role(c.role()) == args.at(2)),
        "follows" => check_all(named_nodes(world, args, 3), |c| {
            c.leader() == Some(replica(args.at(2))) && matches!(c.role(), Role::Follower | Role::Corrupt)
        }),
        "members" => check_all(named_nodes(world, args, 3), |c| format_members(c.membership()) == args.at(2)),
        "marker-uncommitted" => check_all(named_nodes(world, args, 2), |c| c.is_leader() && !c.is_epoch_committed()),
        "quiesced" => check_all(named_nodes(world, args, 2), RaftGroup::is_quiesced),
        "awake" => check_all(named_nodes(world, args, 2), |c| !c.is_quiesced()),
        "transferring" => check_all(named_nodes(world, args, 2), RaftGroup::is_transferring),
        "log" => {
            check_all(named_nodes(world, args, 3), |c| print::log_summary(c.log()).replace(' ', ",") == args.at(2))
        }
        // The arguments are request labels, such as `x` in `propose A x`. Each request must have the named outcome.
        "committed" | "unknown" | "refused" | "pending" => {
            let mismatches: Vec<String> = args
                .starting_at(2)
                .into_iter()
                .map(|l| {
                    (
                        l,
                        world
                            .invariants
                            .outcomes
                            .get(l)
                            .map_or(if world.has_label(l) { "pending" } else { "not requested" }, |o| o),
                    )
                })
                .filter(|(_, actual)| *actual != args.at(1))
                .map(|(l, actual)| format!("{l} is {actual}"))
                .collect();
            if mismatches.is_empty() { Ok(()) } else { Err(mismatches.join(", ")) }
        }
        // The arguments are read labels, such as `r1` in `read A r1`. `unserved` means that the read was rejected.
        "served" | "unserved" | "waiting" => {
            let kind = |l: &str| match world.invariants.reads.get(l) {
                None if world.has_label(l) => "waiting",
                None => "not requested",
                Some(None) => "unserved",
                Some(Some(_)) => "served",
            };
            let mismatches: Vec<&str> = args.starting_at(2).into_iter().filter(|l| kind(l) != args.at(1)).collect();
            if mismatches.is_empty() {
                Ok(())
            } else {
                Err(mismatches.iter().map(|l| format!("{l} is {} ", kind(l))).collect())
            }
        }
        // Each payload must appear exactly once in the log of every running replica.
        "once" => {
            let mismatches: Vec<String> = args
                .starting_at(2)
                .into_iter()
                .flat_map(|text| running_nodes(world).map(move |(n, _)| (text, n)))
                .filter(|(text, n)| n.memory.entries.values().filter(|e| print::body(&e.body) == *text).count() != 1)
                .map(|(text, n)| format!("{text} on {}", name(n.me)))
                .collect();
            if mismatches.is_empty() { Ok(()) } else { Err(mismatches.join(", ")) }
        }
        "alarm" if world.invariants.alarms.iter().any(|a| a == args.at(2)) => Ok(()),
        "alarm" => Err(format!("alarms: {:?}", world.invariants.alarms)),
        "no-messages" if world.net.is_empty() => Ok(()),
        "no-messages" => Err(format!("{} messages are in flight", world.net.len())),
        "no-timers" => check_all(named_nodes(world, args, 2), |c| c.deadline() == wukong_base::time::Instant::NEVER),
        other => panic!("unknown expectation {other}"),
    }
}
