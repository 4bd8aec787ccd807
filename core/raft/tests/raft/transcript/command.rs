//! Parses and runs the commands of a transcript (a test script with recorded output).
//!
//! `A,B` is a list of replicas, `A>B` is the link from A to B, `Kind` is a message type such as `VoteReq`, and `[..]`
//! marks optional arguments.
//!
//! Setup:
//!
//! - `cluster voters=A,B,C [learners=D] [mode=inherited] [preferred=A] [seed=1]` creates a new cluster.
//!   `tail=`, `fetch=`, `uncommitted=`, `unsynced=`, `reads=` and `catch-up=` override its size limits (`Bounds`).
//!   With `mode=inherited`, the group is a channel. `channel.rs` lists the additional commands.
//! - `join E` adds a replica with an empty disk. `recreate A` deletes the replica of a slot and creates a new one.
//! - `node A log=1x2,3x1 [epoch=5] [vote=B] [hw=1] [corrupt]` restarts A from the given state. In this example, the log
//!   has two entries of epoch 1 and one of epoch 3.
//! - `alarms X` allows replicas to raise the `Alarm` X. Any other alarm is an invariant violation.
//!
//! Time (with `msgs`, each delivered message is printed):
//!
//! - `time 250ms [msgs]` advances the time, fires deadlines in order and delivers all messages.
//! - `stabilize [msgs]` delivers all messages without advancing the time.
//! - `timeout A` fires the next deadline of A, even if other replicas have earlier ones.
//!
//! Network:
//!
//! - `deliver|drop|dup [A>B] [Kind] [n] [last]` delivers, drops or duplicates the matching messages in flight: all of
//!   them, the oldest n or, with `last`, the newest n. `queue` prints all messages in flight.
//! - `partition LINKS [Kind]` drops messages, and `hold LINKS [Kind]` delays them, until `heal [LINKS]`. `LINKS` is `A`
//!   (all links of A), `A-B` (both directions) or `A>B`.
//! - `send A>B Kind e=1 ..` injects a forged message with epoch 1.
//!
//! Disks and processes:
//!
//! - `disk A hold` keeps the writes of A in flight until `disk A ok`. `disk A complete [n]` completes the oldest n of
//!   them (default: all), and `disk A fail` fails the oldest one.
//! - `disk A fail-reads n` fails the next n log reads. `disk A corrupt-snapshots n` corrupts the next n snapshots that
//!   A receives.
//! - `disk A corrupt keep=3` removes the entries after index 3 while A is down.
//! - `crash A [keep=n]` crashes A. The first n writes in flight reach the disk.
//! - `restart A`, `pause A`, `resume A`.
//!
//! Requests:
//!
//! - `propose A x [y ..]` proposes one batch.
//! - `read A r1` starts a read with the label `r1`, and `transfer A B` transfers leadership from A to B.
//! - `snapshot A [size=] [keep=]` takes a snapshot, and `compact A upto=3` compacts the log without one.
//! - `peer-up A B` tells A that B is reachable again.
//! - `config A add-learner|remove-learner D`, `config A replace B,C,D` and `config A leave-joint` change the members.
//!
//! Inspection:
//!
//! - `state [A]` and `log A` print the state and the log.
//! - `expect ..` asserts a condition (see `expect.rs`).

use super::names::{name, parse_duration, replica, replicas};
use super::world::{LinkRule, World};
use super::{channel, expect, forge, print};
use std::sync::Arc;
use wukong_base::ids::{Epoch, Position};
use wukong_raft::config::{ConfChange, Config, Replica};
use wukong_raft::group::{Input, StoredState};
use wukong_raft::message::{Body, Entry, Envelope, Item, Snapshot};

/// The whitespace-separated words of a command. Word 0 is the command name.
#[derive(Clone, Debug)]
pub struct Args(Vec<String>);

impl Args {
    /// Returns the `n`th positional word. `key=value` words are skipped.
    pub fn get(&self, n: usize) -> Option<&str> {
        self.0.iter().filter(|w| !w.contains('=')).nth(n).map(String::as_str)
    }

    pub fn at(&self, n: usize) -> &str {
        self.get(n).unwrap_or_else(|| panic!("too few arguments: {:?}", self.0))
    }

    pub fn starting_at(&self, n: usize) -> Vec<&str> {
        self.0.iter().filter(|w| !w.contains('=')).skip(n).map(String::as_str).collect()
    }

    pub fn has(&self, word: &str) -> bool {
        self.0.iter().any(|w| w == word)
    }

    pub fn key(&self, key: &str) -> Option<&str> {
        self.0.iter().find_map(|w| w.strip_prefix(key)?.strip_prefix('='))
    }

    pub fn number(&self, key: &str) -> Option<u64> {
        self.key(key).map(|v| v.parse().unwrap_or_else(|_| panic!("{key} is not a number: {v}")))
    }
}

/// Runs one command and appends its output to `world.out`.
pub fn run(world: &mut World, line: &str) {
    let args = Args(line.split_whitespace().map(str::to_owned).collect());
    let verb = args.at(0).to_owned();
    world.show_messages = args.has("msgs") || verb == "deliver";
    if world.slot.is_some() && channel::run(world, line, &args) {
        return;
    }
    match verb.as_str() {
        "cluster" => cmd_cluster(world, &args),
        "recreate" => cmd_recreate(world, replica(args.at(1))),
        "node" => cmd_node(world, &args),
        "join" => replicas(args.at(1)).into_iter().for_each(|r| world.add(r)),
        "alarms" => world.invariants.allowed_alarms.extend(args.starting_at(1).into_iter().map(str::to_owned)),
        "time" => {
            world.show_timestamps = true;
            world.advance_time(parse_duration(args.at(1)));
            world.show_timestamps = false;
        }
        "stabilize" => world.run_until_idle(),
        "timeout" => replicas(args.at(1)).into_iter().for_each(|r| world.fire_timer(r)),
        "deliver" | "drop" | "dup" => cmd_messages(world, &verb, &args),
        "queue" => {
            let lines: Vec<String> = world.net.iter().map(print::envelope).collect();
            lines.into_iter().for_each(|line| world.print_line(line));
        }
        "partition" | "hold" | "heal" => cmd_links(world, &verb, &args),
        "disk" => cmd_disk(world, &args),
        "crash" => {
            let keep = args.number("keep").unwrap_or(0) as usize;
            replicas(args.at(1)).into_iter().for_each(|r| world.crash(r, keep));
        }
        "restart" => {
            for r in replicas(args.at(1)) {
                world.crash(r, 0);
                world.start(r);
            }
            world.drain_io();
        }
        "pause" | "resume" => replicas(args.at(1)).into_iter().for_each(|r| world.node_mut(r).paused = verb == "pause"),
        "state" => {
            let shown = args.get(1).map(replicas);
            let nodes = world.nodes.iter().filter(|n| shown.as_ref().is_none_or(|s| s.contains(&n.me)));
            let lines: Vec<String> = nodes.map(print::state).collect();
            lines.into_iter().for_each(|line| world.print_line(line));
        }
        "log" => {
            for r in replicas(args.at(1)) {
                let node = world.node(r);
                let line = node.group.as_ref().map_or(format!("{} down", name(r)), |group| print::log(group, node));
                world.print_line(line);
            }
        }
        "send" => forge::send(world, &args),
        "expect" => expect::run(world, &args),
        _ => cmd_request(world, &verb, &args),
    }
}

fn cmd_cluster(world: &mut World, args: &Args) {
    let list = |key| args.key(key).map(replicas).unwrap_or_default();
    let out = std::mem::take(&mut world.out);
    *world = World::default();
    world.out = out;
    if args.key("mode") == Some("inherited") {
        let slot_args = Args(args.0.iter().filter(|word| !word.starts_with("mode=")).cloned().collect());
        cmd_cluster(world.slot.insert(Box::default()), &slot_args);
    }
    let s = &mut world.settings;
    s.seed = args.number("seed").unwrap_or(1);
    s.preferred = list("preferred");
    let bounds = &mut s.bounds;
    let sizes = [
        ("fetch", &mut bounds.fetch_bytes),
        ("uncommitted", &mut bounds.uncommitted_bytes),
        ("tail", &mut bounds.tail_bytes),
        ("unsynced", &mut bounds.unsynced_bytes),
        ("reads", &mut bounds.pending_reads),
    ];
    for (key, bound) in sizes {
        *bound = args.number(key).map_or(*bound, |n| n as usize);
    }
    bounds.catch_up_entries = args.number("catch-up").unwrap_or(bounds.catch_up_entries);
    let config = Config { learners: list("learners"), ..Config::with_voters(list("voters")) };
    let members = config.members();
    s.config = Arc::new(config);
    members.into_iter().for_each(|r| world.add(r));
}

/// Replaces a replica by a new one on the same store.
fn cmd_recreate(world: &mut World, r: Replica) {
    let config = Arc::clone(&world.settings.config);
    let StoredState { epoch, corrupt, .. } =
        StoredState::for_new_replica(world.node(r).disk.epoch, Arc::clone(&config));
    world.node_mut(r).disk = super::disk::Disk { epoch, corrupt, ..super::disk::Disk::empty(config) };
    world.start(r);
}

/// Restarts a replica from the stored state that the arguments describe.
fn cmd_node(world: &mut World, args: &Args) {
    let r = replica(args.at(1));
    let mut stored = super::disk::Disk::empty(Arc::clone(&world.settings.config));
    let mut items = Vec::new();
    let mut index = 0;
    for run in args.key("log").unwrap_or("-").split(',').filter(|r| *r != "-") {
        let (epoch, count) = run.split_once('x').expect("log runs have the form EPOCHxCOUNT");
        let epoch = Epoch(epoch.parse().expect("an epoch"));
        items.push(Item::EpochMarker { epoch, at: index });
        for _ in 0..count.parse().expect("a count") {
            index += 1;
            let body = Body::Data(format!("old{}.{index}", epoch.0).into());
            items.push(Item::Entry(Entry { index, epoch, body }));
        }
    }
    let op = wukong_raft::group::Op::Append(items.into());
    world.invariants.on_write(r, &op);
    stored.apply(&op);
    stored.epoch = Epoch(args.number("epoch").unwrap_or(stored.log.end().epoch.0));
    stored.voted_for = args.key("vote").map(replica);
    stored.hw = args.number("hw").unwrap_or(0);
    stored.corrupt = args.has("corrupt");
    world.node_mut(r).disk = stored;
    world.start(r);
}

/// Delivers, drops or duplicates messages in flight. The optional arguments select the messages by link (`A>B`), kind
/// and count. With `last`, the count selects the newest matching messages instead of the oldest.
fn cmd_messages(world: &mut World, verb: &str, args: &Args) {
    let link = args.get(1).filter(|w| w.contains('>')).and_then(|w| w.split_once('>'));
    let kind = args
        .starting_at(1)
        .into_iter()
        .find(|w| w.len() > 1 && w.starts_with(|c: char| c.is_ascii_uppercase()) && !w.contains('>'));
    let count = args.starting_at(1).iter().find_map(|w| w.parse::<usize>().ok()).unwrap_or(usize::MAX);
    let last = args.has("last");
    let is_match = |m: &Envelope| {
        link.is_none_or(|(a, b)| (a == "*" || replica(a) == m.from) && (b == "*" || replica(b) == m.to))
            && kind.is_none_or(|k| k == m.message.name())
    };
    let matching = world.net.iter().filter(|m| is_match(m)).count();
    if matching == 0 {
        return world.print_line("nothing matches");
    }
    let take = count.min(matching);
    let skip = if last { matching - take } else { 0 };
    let (mut matched, mut chosen, mut rest) = (0, Vec::new(), std::collections::VecDeque::new());
    for m in std::mem::take(&mut world.net) {
        let selected = is_match(&m) && matched >= skip && matched < skip + take;
        matched += usize::from(is_match(&m));
        if selected && verb == "dup" {
            rest.push_back(m.clone());
        }
        if selected && verb != "dup" { chosen.push(m) } else { rest.push_back(m) }
    }
    world.net = rest;
    for m in chosen {
        if verb == "deliver" && !world.is_lost(&m) {
            world.deliver(m);
        } else {
            world.print_line(format!("lost: {}", print::envelope(&m)));
        }
    }
}

/// Adds or removes the rules that drop or delay messages on a link. `A` selects all links of A, `A-B` both directions,
/// and `A>B` one direction. An optional message kind restricts the rule to those messages.
fn cmd_links(world: &mut World, verb: &str, args: &Args) {
    if verb == "heal" && args.get(1).is_none() {
        return world.rules.clear();
    }
    let kind = args.get(2).map(str::to_owned);
    let all: Vec<Replica> = world.nodes.iter().map(|n| n.me).collect();
    let mut pairs = Vec::new();
    for spec in args.at(1).split(',') {
        if let Some((a, b)) = spec.split_once('>') {
            pairs.push((replica(a), replica(b)));
        } else if let Some((a, b)) = spec.split_once('-') {
            pairs.extend([(replica(a), replica(b)), (replica(b), replica(a))]);
        } else {
            let a = replica(spec);
            pairs.extend(all.iter().filter(|b| **b != a).flat_map(|b| [(a, *b), (*b, a)]));
        }
    }
    for (from, to) in pairs {
        world.rules.retain(|r| (r.from, r.to) != (from, to) || (verb != "heal" && r.kind != kind));
        if verb != "heal" {
            world.rules.push(LinkRule { from, to, kind: kind.clone(), lost: verb == "partition" });
        }
    }
}

fn cmd_disk(world: &mut World, args: &Args) {
    for r in replicas(args.at(1)) {
        match args.at(2) {
            "hold" => world.node_mut(r).hold_writes = true,
            "ok" => {
                world.node_mut(r).hold_writes = false;
                world.drain_io();
            }
            "complete" => {
                let count = args.get(3).map_or(usize::MAX, |n| n.parse().expect("a count"));
                for _ in 0..count.min(world.node(r).writes.len()) {
                    world.complete_write(r);
                }
            }
            "fail" => {
                // The writes queued after the failed one are discarded too.
                let failed = world.node_mut(r).writes.drain(..).next();
                if let Some((token, _)) = failed {
                    world.step(r, Input::PersistFailed(token));
                }
            }
            "fail-reads" => world.node_mut(r).failing_reads = args.at(3).parse().expect("a count"),
            "corrupt-snapshots" => world.node_mut(r).corrupt_snapshots = args.at(3).parse().expect("a count"),
            // Removes the entries after index `keep` from the disk of a crashed replica. The replica detects the loss
            // at startup, unless the command has the argument `undetected`.
            "corrupt" => {
                let node = world.node_mut(r);
                assert!(node.group.is_none(), "`disk corrupt` requires a crashed replica");
                let index = args.number("keep").expect("`disk corrupt` requires keep=N");
                let epoch = node.disk.log.epoch_of(index);
                node.disk.truncate(Position { epoch, index });
                node.disk.corrupt = !args.has("undetected");
            }
            other => panic!("unknown disk command {other}"),
        }
    }
}

fn cmd_request(world: &mut World, verb: &str, args: &Args) {
    let targets = replicas(args.at(1));
    for r in targets {
        let input = parse_input(world, r, verb, args);
        world.step(r, input);
        world.drain_io();
    }
}

fn parse_input(world: &mut World, r: Replica, verb: &str, args: &Args) -> Input {
    match verb {
        "propose" => {
            let batch: Vec<String> = args.starting_at(2).into_iter().map(str::to_owned).collect();
            let batch = batch.into_iter().filter(|w| w != "msgs").collect::<Vec<_>>();
            let ctx = world.register_label(&batch.join("+"));
            world.invariants.on_propose(ctx, batch.clone());
            Input::Propose {
                ctx,
                batch: batch.into_iter().map(|w| w.repeat(args.number("times").unwrap_or(1) as usize).into()).collect(),
            }
        }
        "read" => {
            let ctx = world.register_label(args.at(2));
            world.invariants.on_read_request(ctx);
            Input::Read { ctx }
        }
        "transfer" => {
            let ctx = world.register_label(&format!("transfer-{}", args.at(2)));
            Input::Transfer { ctx, target: replica(args.at(2)) }
        }
        "config" => {
            let ctx = world.register_label(&args.starting_at(2).join("-"));
            let targets = args.get(3).map(replicas).unwrap_or_default();
            let change = match args.at(2) {
                "add-learner" => ConfChange::AddLearner(targets[0]),
                "remove-learner" => ConfChange::RemoveLearner(targets[0]),
                "replace" => ConfChange::ReplaceVoters(targets),
                "leave-joint" => ConfChange::LeaveJoint,
                other => panic!("unknown change {other}"),
            };
            Input::ProposeConfig { ctx, change }
        }
        "snapshot" => {
            let group = world.node(r).group.as_ref().expect("`snapshot` requires a running replica");
            let index = args.number("at").unwrap_or(group.hw());
            let base = Position { epoch: group.log().epoch_of(index), index };
            let configs = &world.node(r).memory.configs;
            let (config_index, config) = configs.iter().rev().find(|(i, _)| *i <= index).unwrap_or(&configs[0]).clone();
            let size = args.number("size").unwrap_or(10);
            let id = args.number("id").unwrap_or(base.epoch.0 * 1000 + base.index);
            let snapshot = Arc::new(Snapshot { id, base, config, config_index, size });
            let node = world.node_mut(r);
            node.snapshots = vec![Arc::clone(&snapshot)];
            node.disk.snapshot = Some(Arc::clone(&snapshot));
            Input::SnapshotTaken { snapshot, keep: args.number("keep").unwrap_or(0) }
        }
        "compact" => Input::Compact { upto: args.number("upto").expect("`compact` requires upto=N"), keep: 0 },
        "peer-up" => Input::PeerUp(replica(args.at(2))),
        other => panic!("unknown command {other}"),
    }
}
