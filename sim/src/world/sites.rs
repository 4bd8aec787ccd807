//! Where clients and back ends go, who know nothing of leaders; and how the cluster stands, which only faults and oracles know.

use super::World;
use crate::machine::Machine;
use bytes::Bytes;
use wukong_check::history::cluster::Forward;
use wukong_check::history::payloads::tag;
use wukong_check::history::{Event as Happened, LinkIx};
use wukong_core::Input;
use wukong_core::ids::{NodeId, SlotId, StoreId, shard_of};
use wukong_core::link::mail::{Clocks, decode};
use wukong_core::mail::{Answer, Mail, Notice, SendOutcome, Work};
use wukong_core::note::MailTrace;
use wukong_core::raft::config::Replica;

/// Id of the first node.
const FIRST: u16 = 7;

/// The node of an id.
#[must_use]
pub fn node_of(id: NodeId) -> usize {
    usize::from(id.0 - FIRST)
}

impl<M: Machine> World<M> {
    /// The replica that a node is.
    #[must_use]
    pub fn replica(&self, n: usize) -> Replica {
        Replica { node: NodeId(FIRST + n as u16), store: StoreId(u128::from(self.sc.seed) | (n as u128 + 1) << 64) }
    }

    /// Who serves a slot. A deposed leader may not know yet; then one of those who say so.
    pub(crate) fn serving(&mut self, slot: SlotId) -> Option<usize> {
        if self.nodes.len() == 1 {
            return Some(0);
        }
        let all: Vec<usize> = (0..self.nodes.len()).filter(|n| self.nodes[*n].serves(slot)).collect();
        (!all.is_empty()).then(|| *self.rng.clients.pick(&all))
    }

    /// Says which slots a node begins to serve, or does no more.
    pub(super) fn note_offices(&mut self, n: usize) {
        if self.nodes.len() == 1 {
            return;
        }
        for slot in (0..self.sc.node.slots).map(SlotId) {
            let (serves, known) = (self.nodes[n].serves(slot), self.nodes[n].offices.contains(&slot));
            if serves == known {
                continue;
            }
            self.nodes[n].offices.retain(|s| *s != slot);
            self.nodes[n].offices.extend(serves.then_some(slot));
            self.seen.hit(if serves { "began to serve" } else { "ceased to serve" });
            self.history.offices.push((self.now, slot.0, n as u8, serves));
            self.happened(Happened::Office { slot: slot.0, node: n as u8, on: serves });
            self.survey();
        }
    }

    /// The nodes that have a replica of a slot.
    pub(crate) fn hosts(&self, slot: SlotId) -> Vec<usize> {
        let shard = shard_of(slot, self.sc.node.shards).0;
        (0..self.nodes.len()).filter(|n| self.shard_config(*n, shard).hosts(slot)).collect()
    }

    /// A shard is about to read this. What it says of links is known from now on.
    pub(super) fn note_links(&mut self, n: usize, shard: u8, input: &Input) {
        let (other, life, up) = match input {
            Input::PeerUp { peer } => (node_of(peer.node), peer.incarnation.0, true),
            Input::PeerDown { node, incarnation, .. } => (node_of(*node), incarnation.0, false),
            _ => return,
        };
        self.narrate(format_args!(
            "n{n} shard {shard}: link to n{other}, process {life}, is {}",
            if up { "up" } else { "down" }
        ));
        if self.nodes[n].process.seats[usize::from(shard)].linked.contains(&(other, life)) && self.lives(other, life) {
            self.history.cluster.unlinks.push((self.now, n as u8, other as u8));
        }
        // A new link ends the one before it, of whose end the shard may not have heard.
        self.nodes[n].process.seats[usize::from(shard)]
            .linked
            .retain(|known| known.0 != other || (!up && known.1 != life));
        self.survey();
        if up {
            self.nodes[n].process.seats[usize::from(shard)].linked.push((other, life));
            self.survey();
        }
    }

    /// Mail leaves for another node.
    pub(super) fn note_far_mail(&mut self, trace: &MailTrace, bundle: &Bytes) {
        let (from, to) = (node_of(trace.from.node()), node_of(trace.to.node()));
        for mail in decode(bundle, Clocks::default()).unwrap_or_default() {
            self.narrate(format_args!("mail n{from}/{} > n{to}/{}: {mail:?}", trace.from.id(), trace.to.id()));
            let (at, cluster) = (self.now, &mut self.history.cluster);
            match mail {
                Mail::Work(Work::ChannelSend(send)) => cluster.forwards.extend(send.forward.map(|f| {
                    let (round, owner) = ((send.conn.shard.0, f.series, f.round), node_of(send.conn.shard.node()));
                    Forward {
                        at,
                        id: send.message_id,
                        intent: tag(&send.payload),
                        round,
                        place: f.place,
                        owner,
                        from,
                        to,
                    }
                })),
                Mail::Answer(Answer::Forwarded { series, round, place, outcome })
                    if !matches!(outcome, SendOutcome::Taken { .. }) =>
                {
                    cluster.not_taken.insert(((trace.to.0, series, round), place), outcome);
                }
                Mail::Notice(Notice::Kick { conn, .. }) => {
                    cluster.kicks.entry(conn.who.0 as LinkIx).or_default().push(at)
                }
                _ => {}
            }
        }
    }

    /// A part of a snapshot travels. While a node is down, its slot may have no majority until the last part has arrived.
    pub(super) fn note_snapshot(&mut self) {
        if self.nodes.len() == 2 || self.nodes.iter().any(|node| !node.process.up) {
            self.history.cluster.apart.set(self.now, true);
            self.survey();
        }
    }

    /// Records how the cluster stands, after anything that may have changed it.
    pub(super) fn survey(&mut self) {
        let count = self.nodes.len();
        if count == 1 {
            return;
        }
        let (apart, changing) = (self.is_apart(), self.is_changing());
        let cluster = &mut self.history.cluster;
        cluster.minority.resize_with(count, Default::default);
        for (periods, node) in cluster.minority.iter_mut().zip(&self.nodes) {
            let few = node.process.seats.iter().all(|seat| seat.linked.len() < count / 2);
            periods.set(self.now, node.process.up && few);
        }
        if cluster.apart.set(self.now, apart) | cluster.changing.set(self.now, changing) {
            self.narrate(format_args!("cluster: apart {apart}, changing {changing}"));
        }
    }

    fn is_apart(&self) -> bool {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|n| self.is_up(*n)).collect();
        let knows = |a: usize, b: usize| {
            a == b || self.nodes[a].process.seats.iter().all(|s| s.linked.contains(&(b, self.life(b))))
        };
        let lacks = |hosts: &Vec<usize>| hosts.iter().filter(|n| up.contains(n)).count() <= hosts.len() / 2;
        up.len() <= self.nodes.len() / 2
            || self.placement.iter().any(lacks)
            || !up.iter().all(|a| up.iter().all(|b| knows(*a, *b)))
    }

    fn is_changing(&self) -> bool {
        let mut seats = self.nodes.iter().flat_map(|node| &node.process.seats);
        let leaders = |slot| self.nodes.iter().filter(|node| node.offices.contains(&SlotId(slot))).count();
        self.nodes.iter().any(|node| node.process.up && node.process.stopping)
            || seats.any(|s| !s.ready || s.linked.iter().any(|(n, life)| !self.lives(*n, *life)))
            || (0..self.sc.node.slots).any(|slot| leaders(slot) != 1)
    }

    /// All nodes run, and in a cluster they are linked and ready, and every slot has its leader.
    pub(super) fn is_whole(&self) -> bool {
        let runs = self.nodes.iter().all(|node| node.process.up && !node.process.stopping);
        runs && (self.nodes.len() == 1 || !(self.is_apart() || self.is_changing()))
    }

    /// Where a device connects: to any node, unless its script names one.
    pub(super) fn node_for(&mut self, device: u32) -> Option<usize> {
        let named = self.sc.devices.get(device as usize).map(|line| line.fields.node).filter(|n| *n != 255);
        named.map(|n| usize::from(n) % self.nodes.len()).or_else(|| self.any_node())
    }

    /// Whoever finds a port closed tries the next node. One that stands still or is cut off looks like any other.
    pub(crate) fn any_node(&mut self) -> Option<usize> {
        if self.nodes.len() == 1 {
            return Some(0);
        }
        let open: Vec<usize> =
            (0..self.nodes.len()).filter(|n| self.is_up(*n) && !self.nodes[*n].process.stopping).collect();
        (!open.is_empty()).then(|| *self.rng.clients.pick(&open))
    }

    /// Everybody pauses.
    #[must_use]
    pub(crate) const fn is_idle(&self) -> bool {
        self.idle > 0
    }

    /// The earliest and the latest of all calendars: any node may be the one that judges a lifetime.
    pub(crate) fn calendars(&self) -> (u64, u64) {
        (0..self.nodes.len())
            .map(|n| self.wall_ms(n))
            .fold((u64::MAX, 0), |(low, high), at| (low.min(at), high.max(at)))
    }
}
