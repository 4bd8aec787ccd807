//! What is done to the nodes. A seed decides kinds, order and lengths; what the processes make of it differs from run to run.

use super::NODES;
use super::books::GROUPS;
use super::relay::Flow;
use super::world::{PATIENCE, World};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use std::fs;
use std::ops::Range;
use std::thread::sleep;
use std::time::Duration;
use wukong_tests::support::{Server, wait_for};

/// Milliseconds before a fault and of a fault, in the first round and in later ones. These outlast the end of a silent link, the closing
/// of clients at a node that is cut off, the deadline of a SEND, and the time after which a node gets its slots back.
const FIRST_MS: [Range<u64>; 2] = [100..400, 1_000..2_500];
const LATER_MS: [Range<u64>; 2] = [0..8_000, 100..12_000];
const LATENCY_MS: Range<u64> = 20..400;
/// The exit code of a node whose disk has failed.
const HALTED: i32 = 70;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Kill,
    KillAll,
    Stop,
    Freeze,
    Cut,
    Slow,
    OneWay,
    FullDisk,
    FailedWrite,
}

/// Rounds, in each of which every kind of fault comes once.
pub struct Plan {
    state: u64,
    rounds: u32,
    kinds: Vec<Kind>,
    left: Vec<Kind>,
}

impl Plan {
    /// `only` names the kinds, as a run prints them and with commas between; all if it is empty.
    pub fn new(seed: u64, only: &str) -> Plan {
        use Kind::*;
        let all = [Kill, KillAll, Stop, Freeze, Cut, Slow, OneWay, FullDisk, FailedWrite];
        let named = |name: &str| {
            let kind = all.into_iter().find(|kind| format!("{kind:?}") == name);
            kind.unwrap_or_else(|| panic!("CHAOS_FAULTS={only}: give some of {all:?}"))
        };
        let kinds = if only.is_empty() { all.into() } else { only.split(',').map(named).collect() };
        Plan { state: seed, rounds: 0, kinds, left: Vec::new() }
    }

    pub fn is_in_first_round(&self) -> bool {
        self.rounds == 0
    }

    fn within(&mut self, range: Range<u64>) -> u64 {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        range.start + (self.state >> 33) % (range.end - range.start)
    }

    fn below(&mut self, count: usize) -> usize {
        self.within(0..count as u64) as usize
    }

    pub fn draw(&mut self) -> Fault {
        if self.left.is_empty() {
            self.left.clone_from(&self.kinds);
        }
        let spans = if self.is_in_first_round() { FIRST_MS } else { LATER_MS };
        let [after, lasts] = spans.map(|span| Duration::from_millis(self.within(span)));
        let next = self.below(self.left.len());
        let kind = self.left.swap_remove(next);
        self.rounds += u32::from(self.left.is_empty());
        let latency = Duration::from_millis(self.within(LATENCY_MS));
        Fault {
            kind,
            after,
            lasts,
            latency,
            group: self.below(GROUPS),
            peers: 1 + self.below(NODES - 1),
            coin: self.below(2) == 0,
        }
    }
}

pub struct Fault {
    kind: Kind,
    /// From the recovery before it.
    pub after: Duration,
    lasts: Duration,
    /// It hits the leader of this group, so never a node that has nothing to lose.
    group: usize,
    /// How many of that node's links it hits.
    peers: usize,
    latency: Duration,
    /// Which way a link works, or whether a cut is silent.
    coin: bool,
}

impl Fault {
    /// Returns when the fault is over, except that who has ended is not started again.
    pub fn play(&self, world: &mut World) {
        let leaders = world.leaders();
        let victim = leaders[self.group];
        println!("{:?} at node {} for {:.1?}", self.kind, victim + 1, self.lasts);
        let node = &mut world.cluster.nodes[victim];
        match self.kind {
            Kind::Kill => {
                node.signal(Signal::KILL);
                world.shared.books().leader_died((0..GROUPS).filter(|group| leaders[*group] == victim));
                world.shared.urge.send_replace(());
                let signalled = std::time::Instant::now();
                node.kill9();
                // A process that waits for its disk cannot end, and its links stay open: the others take it for a silent one.
                if signalled.elapsed() > Duration::from_millis(200) {
                    println!("{:11}the process ended only after {:.1?}", "", signalled.elapsed());
                }
                sleep(self.lasts);
                // Two nodes have to do without the third.
                wait_for("acks after a death", PATIENCE, || (!world.shared.books().awaits_failover()).then_some(()));
            }
            Kind::KillAll => {
                world.cluster.nodes.iter_mut().for_each(|node| node.signal(Signal::KILL));
                world.cluster.nodes.iter_mut().for_each(Server::kill9);
                sleep(self.lasts);
            }
            Kind::Stop => {
                world.shared.books().stopping = Some(victim);
                assert_eq!(node.sigterm().code(), Some(0));
                sleep(self.lasts);
                // While it is away, a message id of this node can only be from before its end.
                assert!(world.catches_up(), "two nodes do not serve without the third");
                world.shared.books().stopping = None;
            }
            Kind::Freeze => {
                node.signal(Signal::STOP);
                sleep(self.lasts);
                node.signal(Signal::CONT);
            }
            Kind::Cut => self.at_links(world, victim, [if self.coin { Flow::Held } else { Flow::Broken }; 2]),
            Kind::Slow => self.at_links(world, victim, [Flow::Late(self.latency); 2]),
            Kind::OneWay if self.coin => self.at_links(world, victim, [Flow::Held, Flow::Open]),
            Kind::OneWay => self.at_links(world, victim, [Flow::Open, Flow::Held]),
            Kind::FullDisk => self.fill_disk(node),
            Kind::FailedWrite => {
                // No file can grow any more, as when somebody else has used up the disk.
                let pid = i32::try_from(node.pid()).ok().and_then(Pid::from_raw).expect("a process");
                prlimit(Some(pid), Resource::Fsize, Rlimit { current: Some(0), maximum: Some(0) }).expect("our child");
                world.shared.urge.send_replace(());
                assert_eq!(node.wait_exit().code(), Some(HALTED));
                sleep(self.lasts);
            }
        }
    }

    fn at_links(&self, world: &World, victim: usize, flows: [Flow; 2]) {
        assert!(world.relay.carries_all(), "the nodes are linked past the relay");
        println!("{:11}out and in {flows:?}, at {} of its links", "", self.peers);
        let set = |[outward, inward]: [Flow; 2]| {
            for peer in (1..=self.peers).map(|step| (victim + step) % NODES) {
                world.relay.set(victim, peer, outward);
                world.relay.set(peer, victim, inward);
            }
        };
        set(flows);
        sleep(self.lasts);
        set([Flow::Open; 2]);
    }

    fn fill_disk(&self, node: &Server) {
        let until_low = |low: u8| {
            let line = format!("\nwukongim_storage_space_low {low}\n");
            wait_for("the node to look at its disk", PATIENCE, || {
                node.api().get("/metrics").body.contains(&line).then_some(())
            });
        };
        fs::write(World::free_space_file(node), "1000").expect("written");
        until_low(1);
        sleep(self.lasts);
        fs::remove_file(World::free_space_file(node)).expect("removed");
        until_low(0);
    }
}
