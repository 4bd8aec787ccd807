//! The commands for a channel (`cluster mode=inherited`), which takes its epoch, leader and members from a slot.
//!
//! The slot is a second [`World`] on the same nodes, with its own clock, network and disks. `crash`, `restart` and
//! `join` apply to both groups. All other commands apply to the channel, except for these:
//!
//! - `slot COMMAND` runs a command in the slot.
//! - `elect A` makes A campaign in the slot, and expects it to win.
//! - `lead A [generation=1]` tells A to lead the channel. By default, the channel is older than the slot's epoch.
//! - `resign A` ends the leadership of A. `wake A B` makes leader A repair B.
//! - `reload A` drops the replica from memory and loads it again in the same process, unless a write is in flight.
//! - `read A r1` confirms the read through the slot, and serves it if the channel's leader is readable.
//! - `barrier A B,C` gives A the log ends of B and C. If the barrier passes, the slot leaves its joint configuration.

use super::command::{self, Args};
use super::names::{name, names, replica, replicas};
use super::world::World;
use crate::barrier::{Barrier, can_report_log_ends};
use wukong_raft::config::Replica;
use wukong_raft::group::{Input, RaftGroup, Role};

/// Maximum number of timers that `elect` fires before the replica must have campaigned.
const ELECT_TIMERS_MAX: usize = 20;

/// Runs the command if it is one of those above. Returns `false` otherwise.
pub fn run(world: &mut World, line: &str, args: &Args) -> bool {
    match args.at(0) {
        "slot" => {
            for printed in run_in_slot(world, line.trim_start_matches("slot ")) {
                world.out.push(format!("slot: {printed}"));
            }
        }
        "crash" | "restart" | "join" => {
            run_in_slot(world, line);
            return false;
        }
        "elect" => elect(world, replica(args.at(1))),
        "lead" => world.step(replica(args.at(1)), Input::Lead { generation: args.number("generation").unwrap_or(0) }),
        "resign" => world.step(replica(args.at(1)), Input::Resign),
        "wake" => world.step(replica(args.at(1)), Input::WakeForRepair(replica(args.at(2)))),
        "reload" => replicas(args.at(1)).into_iter().for_each(|r| world.reload(r)),
        "read" => read(world, replica(args.at(1)), args.at(2)),
        "barrier" => barrier(world, replica(args.at(1)), &replicas(args.at(2))),
        _ => return false,
    }
    world.drain_io();
    true
}

/// Returns the slot of a channel's world.
pub fn slot(world: &World) -> &World {
    world.slot.as_ref().expect("the group is a channel")
}

fn slot_group(world: &World, r: Replica) -> Option<&RaftGroup> {
    slot(world).node(r).group.as_ref()
}

/// Runs a command in the slot and returns its output.
fn run_in_slot(world: &mut World, line: &str) -> Vec<String> {
    let slot = world.slot.as_mut().expect("the group is a channel");
    command::run(slot, line);
    world.invariants.violations.append(&mut slot.invariants.violations);
    std::mem::take(&mut slot.out)
}

fn elect(world: &mut World, r: Replica) {
    for _ in 0..ELECT_TIMERS_MAX {
        run_in_slot(world, &format!("timeout {}", name(r)));
        if slot_group(world, r).is_none_or(|group| group.role() != Role::Follower) {
            break;
        }
    }
    run_in_slot(world, "stabilize");
    run_in_slot(world, &format!("expect role leader {}", name(r)));
    let epoch = slot_group(world, r).map_or(0, |group| group.epoch().0);
    world.print_line(format!("slot: {} leader e{epoch}", name(r)));
}

fn read(world: &mut World, r: Replica, label: &str) {
    let ctx = world.register_label(label);
    world.invariants.on_read_request(ctx);
    let label = world.label_of(ctx).to_owned();
    run_in_slot(world, &format!("read {} {label}", name(r)));
    run_in_slot(world, "stabilize");
    let is_confirmed = matches!(slot(world).invariants.reads.get(&label), Some(Some(_)));
    world.step(r, Input::Tick);
    let index = world.node(r).group.as_ref().filter(|group| is_confirmed && group.is_readable()).map(RaftGroup::hw);
    let result = index.map_or("not served".to_owned(), |index| format!("served at {index}"));
    world.print_line(format!("{} {label}: {result}", name(r)));
    world.invariants.on_read_result(ctx, &label, index);
}

fn barrier(world: &mut World, leader: Replica, voters: &[Replica]) {
    let Some((group, mut barrier)) = slot_group(world, leader).and_then(|group| Some((group, Barrier::start(group)?)))
    else {
        return world.print_line(format!("{} has no committed joint configuration", name(leader)));
    };
    let round = barrier.round();
    for &voter in voters {
        let disk = &world.node(voter).disk;
        if slot_group(world, voter).is_some_and(|group| can_report_log_ends(group, round)) && !disk.corrupt {
            barrier.record(voter, round, disk.log.end());
        }
    }
    if !barrier.is_passed(group) {
        let lagging: Vec<Replica> = barrier.lagging().collect();
        let awaited = if lagging.is_empty() { "the outgoing voters".to_owned() } else { names(&lagging) };
        return world.print_line(format!("the barrier waits for {awaited}"));
    }
    world.print_line("the barrier is passed");
    run_in_slot(world, &format!("config {} leave-joint", name(leader)));
    run_in_slot(world, "stabilize");
}
