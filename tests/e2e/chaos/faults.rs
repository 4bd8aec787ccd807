//! Generates and injects faults. The seed determines the kinds, order and durations of the faults, but the timing of
//! the server processes still differs between runs. The node that a fault targets is called the *victim*.

use super::NODES;
use super::expected_state::GROUPS;
use super::relay::LinkMode;
use super::world::{RECOVERY_TIMEOUT, World};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;
use wukong_tests::support::{Server, wait_for};

/// Two ranges in milliseconds for the faults of the first round: the delay before a fault, and the duration of the
/// fault.
const FIRST_ROUND_MS: [Range<u64>; 2] = [100..400, 1_000..2_500];
/// Like `FIRST_ROUND_MS`, but for later rounds. These times can be long enough for slower mechanisms to take effect: a
/// link times out, a partitioned node disconnects its clients, a SEND reaches its deadline, and a recovered node
/// becomes the leader of its slots again.
const LATER_ROUNDS_MS: [Range<u64>; 2] = [0..8_000, 100..12_000];
/// Range for the latency that a `Delay` fault adds, in milliseconds.
const LATENCY_MS: Range<u64> = 20..400;
/// Exit code of a node after a disk failure.
const EXIT_CODE_HALTED: i32 = 70;

#[derive(Clone, Copy, Debug)]
enum FaultKind {
    Kill,
    KillAll,
    Shutdown,
    Freeze,
    Partition,
    Delay,
    OneWayPartition,
    CutLink,
    HungDisk,
    FullDisk,
    FailedWrite,
}

/// Generates faults in rounds. Each round contains every selected kind of fault once, in random order.
pub struct FaultPlan {
    rng: fastrand::Rng,
    /// Number of completed rounds.
    rounds: u32,
    kinds: Vec<FaultKind>,
    /// The kinds that the current round has not used yet.
    remaining: Vec<FaultKind>,
}

impl FaultPlan {
    /// Creates a plan. `kind_names` is a comma-separated list of `FaultKind` names, or empty for all kinds.
    pub fn new(seed: u64, kind_names: &str) -> FaultPlan {
        use FaultKind::*;
        let all = [
            Kill,
            KillAll,
            Shutdown,
            Freeze,
            Partition,
            Delay,
            OneWayPartition,
            CutLink,
            HungDisk,
            FullDisk,
            FailedWrite,
        ];
        let parse_kind = |name: &str| {
            let kind = all.into_iter().find(|kind| format!("{kind:?}") == name);
            kind.unwrap_or_else(|| panic!("CHAOS_FAULTS={kind_names}: expected a comma-separated list of {all:?}"))
        };
        let kinds = if kind_names.is_empty() { all.into() } else { kind_names.split(',').map(parse_kind).collect() };
        FaultPlan { rng: fastrand::Rng::with_seed(seed), rounds: 0, kinds, remaining: Vec::new() }
    }

    pub fn is_in_first_round(&self) -> bool {
        self.rounds == 0
    }

    pub fn next_fault(&mut self) -> Fault {
        if self.remaining.is_empty() {
            self.remaining.clone_from(&self.kinds);
        }
        let ranges = if self.is_in_first_round() { FIRST_ROUND_MS } else { LATER_ROUNDS_MS };
        let [start_delay, duration] = ranges.map(|range| Duration::from_millis(self.rng.u64(range)));
        let index = self.rng.usize(..self.remaining.len());
        let kind = self.remaining.swap_remove(index);
        self.rounds += u32::from(self.remaining.is_empty());
        let latency = Duration::from_millis(self.rng.u64(LATENCY_MS));
        Fault {
            kind,
            start_delay,
            duration,
            latency,
            group: self.rng.usize(..GROUPS),
            peer_count: 1 + self.rng.usize(..NODES - 1),
            random_flag: self.rng.usize(..2) == 0,
        }
    }
}

pub struct Fault {
    kind: FaultKind,
    /// Time between the recovery from the previous fault and the start of this one.
    pub start_delay: Duration,
    duration: Duration,
    /// The fault targets the leader of this group, so the victim always has work in progress.
    group: usize,
    /// Number of the victim's links that a network fault affects. For `CutLink`, selects the other end of the link.
    peer_count: usize,
    latency: Duration,
    /// Selects the direction of a `OneWayPartition`, or whether a cut link stalls or closes its connections.
    random_flag: bool,
}

impl Fault {
    /// Injects the fault and returns when the fault is over. The caller must restart the nodes that have exited.
    pub fn inject(&self, world: &mut World) {
        let leaders = world.group_leaders();
        let victim = leaders[self.group];
        println!("{:?} at node {} for {:.1?}", self.kind, victim + 1, self.duration);
        let node = &mut world.cluster.nodes[victim];
        match self.kind {
            FaultKind::Kill => {
                node.signal(Signal::KILL);
                world.shared.expected().on_leader_died((0..GROUPS).filter(|group| leaders[*group] == victim));
                world.shared.write_trigger.send_replace(());
                let killed_at = std::time::Instant::now();
                node.kill9();
                // A killed process cannot exit while it is blocked on disk I/O. Its links stay open, so the other nodes
                // see it as unresponsive instead of dead. Print this case, because it explains a slow failover.
                if killed_at.elapsed() > Duration::from_millis(200) {
                    println!("{:11}the process took {:.1?} to exit", "", killed_at.elapsed());
                }
                sleep(self.duration);
                // The two remaining nodes must fail over before the victim restarts.
                wait_for("acks after the leader was killed", RECOVERY_TIMEOUT, || {
                    (!world.shared.expected().is_failover_pending()).then_some(())
                });
            }
            FaultKind::KillAll => {
                world.cluster.nodes.iter_mut().for_each(|node| node.signal(Signal::KILL));
                world.cluster.nodes.iter_mut().for_each(Server::kill9);
                sleep(self.duration);
            }
            FaultKind::Shutdown => {
                world.shared.expected().stopping_node = Some(victim);
                assert_eq!(node.sigterm().code(), Some(0));
                sleep(self.duration);
                // Wait for the acks of resent messages before the victim restarts. While the victim is down, it cannot
                // assign message IDs. An ack with the victim's node ID therefore proves that the victim accepted the
                // message before it exited.
                assert!(world.wait_until_caught_up(), "the two remaining nodes did not catch up");
                world.shared.expected().stopping_node = None;
            }
            FaultKind::Freeze => {
                node.signal(Signal::STOP);
                sleep(self.duration);
                node.signal(Signal::CONT);
            }
            FaultKind::Partition => self.disrupt_links(
                world,
                victim,
                [if self.random_flag { LinkMode::Stalled } else { LinkMode::Broken }; 2],
            ),
            FaultKind::Delay => self.disrupt_links(world, victim, [LinkMode::Delayed(self.latency); 2]),
            FaultKind::OneWayPartition if self.random_flag => {
                self.disrupt_links(world, victim, [LinkMode::Stalled, LinkMode::Open])
            }
            FaultKind::OneWayPartition => self.disrupt_links(world, victim, [LinkMode::Open, LinkMode::Stalled]),
            FaultKind::CutLink => self.cut_link(world, victim),
            FaultKind::HungDisk => self.impair_disk(world, victim, World::stall_file),
            FaultKind::FullDisk => self.impair_disk(world, victim, World::free_space_file),
            FaultKind::FailedWrite => {
                // A file size limit of 0 makes writes fail, as if another process had filled the disk.
                let pid = i32::try_from(node.pid()).ok().and_then(Pid::from_raw).expect("valid PID");
                prlimit(Some(pid), Resource::Fsize, Rlimit { current: Some(0), maximum: Some(0) })
                    .expect("set the file size limit");
                world.shared.write_trigger.send_replace(());
                assert_eq!(node.wait_exit().code(), Some(EXIT_CODE_HALTED));
                sleep(self.duration);
            }
        }
    }

    /// Applies `modes` (outbound, inbound) to the victim's links for the duration of the fault.
    fn disrupt_links(&self, world: &World, victim: usize, modes: [LinkMode; 2]) {
        assert!(world.relay.relays_all_links(), "a link bypasses the relay");
        println!("{:11}outbound and inbound {modes:?} on {} of its links", "", self.peer_count);
        let set_modes = |[outbound, inbound]: [LinkMode; 2]| {
            for peer in (1..=self.peer_count).map(|offset| (victim + offset) % NODES) {
                world.relay.set(victim, peer, outbound);
                world.relay.set(peer, victim, inbound);
            }
        };
        set_modes(modes);
        sleep(self.duration);
        set_modes([LinkMode::Open; 2]);
    }

    /// Cuts one link of the victim until the service is back, and then for the duration of the fault.
    fn cut_link(&self, world: &World, victim: usize) {
        assert!(world.relay.relays_all_links(), "a link bypasses the relay");
        let peer = (victim + self.peer_count) % NODES;
        let set_mode = |mode| [(victim, peer), (peer, victim)].map(|(from, to)| world.relay.set(from, to, mode));
        set_mode(if self.random_flag { LinkMode::Stalled } else { LinkMode::Broken });
        world.check_takeover(&[victim, peer]);
        sleep(self.duration);
        set_mode(LinkMode::Open);
    }

    /// Creates the file that `fault_file` names, which impairs the victim's disk. The file exists until the service is
    /// back, and then for the duration of the fault.
    fn impair_disk(&self, world: &World, victim: usize, fault_file: fn(&Server) -> PathBuf) {
        let path = fault_file(&world.cluster.nodes[victim]);
        // The free space file holds the number of free bytes. The content of the stall file is ignored.
        fs::write(&path, "1000").expect("write the fault file");
        world.check_takeover(&[victim]);
        sleep(self.duration);
        fs::remove_file(&path).expect("remove the fault file");
    }
}
