//! Links between nodes: a connection per pair with a stream per direction and class, each first in first out. A connection that
//! ends takes along what is under way; both ends hear of it, each at its own time, and then of the next one.

use super::shell::Order;
use super::{Event, World};
use crate::machine::Machine;
use bytes::Bytes;
use std::collections::VecDeque;
use wukong_check::clock::MS;
use wukong_core::Input;
use wukong_core::ids::{Incarnation, LinkClass, LinkEnd, PeerProcess};
use wukong_core::limits::{LINK_BULK_WINDOW, LINK_STALL};

/// A frame on its way.
#[derive(Clone, Debug)]
pub struct Parcel {
    pub session: u64,
    pub class: LinkClass,
    pub frame: Bytes,
}

/// The pair `ends[0] < ends[1]`. Side 0 is the first; direction 0 goes from it to the other.
#[derive(Clone, Debug)]
pub struct Wire {
    pub ends: [usize; 2],
    /// Rises with each connection.
    pub session: u64,
    /// There is a connection; whether each side was told of it.
    pub(crate) up: bool,
    pub(crate) told: [bool; 2],
    /// The process at the other end, as each side was told.
    pub(crate) peer: [u64; 2],
    /// Cuts in force, by direction.
    pub(crate) cut: [u32; 2],
    /// The same of class Mail alone, and what waits behind them.
    pub(crate) mail_cut: [u32; 2],
    mail_held: [Vec<Parcel>; 2],
    pub stalled_until: u64,
    pub(crate) last: [[u64; LinkClass::ALL.len()]; 2],
    pub(crate) held: [VecDeque<Parcel>; 2],
    /// Bytes of snapshots on this connection, by direction.
    bulk: [usize; 2],
    /// The last connection whose ends agreed to close it.
    reset: u64,
}

impl Wire {
    #[must_use]
    pub fn new(a: usize, b: usize) -> Self {
        Self {
            ends: [a, b],
            session: 0,
            up: false,
            told: [false; 2],
            peer: [0; 2],
            cut: [0; 2],
            mail_cut: [0; 2],
            mail_held: Default::default(),
            stalled_until: 0,
            last: [[0; LinkClass::ALL.len()]; 2],
            held: [VecDeque::new(), VecDeque::new()],
            bulk: [0; 2],
            reset: 0,
        }
    }

    pub(crate) const fn is_cut(&self) -> bool {
        self.cut[0] + self.cut[1] > 0
    }
}

impl<M: Machine> World<M> {
    /// The wire of two nodes, and which side of it the first is.
    #[must_use]
    pub fn wire(&self, a: usize, b: usize) -> (usize, usize) {
        let ends = [a.min(b), a.max(b)];
        let at = self.wires.iter().position(|w| w.ends == ends).expect("two nodes");
        (at, usize::from(a > b))
    }

    pub(super) fn dial_all(&mut self, n: usize) {
        if self.shell.is_some() {
            return;
        }
        for other in (0..self.nodes.len()).filter(|o| *o != n) {
            let wire = self.wire(n, other).0;
            let after = self.rng.net.below(20 * MS);
            self.later(after, Event::Dial { wire });
        }
    }

    /// A connection, if there can be one.
    pub(super) fn dial(&mut self, wire: usize) {
        let w = &mut self.wires[wire];
        if w.up || w.is_cut() || !w.ends.iter().all(|n| self.nodes[*n].process.up) {
            return;
        }
        w.up = true;
        w.session += 1;
        (w.told, w.bulk) = ([false; 2], [0; 2]);
        w.held.iter_mut().for_each(VecDeque::clear);
        let session = w.session;
        for side in 0..2 {
            let at = self.now + self.rng.net.spread(self.sc.time.wire.0);
            // Nothing arrives before the end knows of the connection.
            self.wires[wire].last[1 - side] = [at; LinkClass::ALL.len()];
            self.heap.add(at, Event::WireUp { wire, session, side });
        }
    }

    pub(super) fn wire_up(&mut self, wire: usize, session: u64, side: usize) {
        let w = &mut self.wires[wire];
        if w.session != session || !w.up {
            return;
        }
        w.told[side] = true;
        let (me, other) = (w.ends[side], w.ends[1 - side]);
        w.peer[side] = self.nodes[other].process.life;
        let r = self.replica(other);
        let peer = PeerProcess {
            node: r.node,
            store: r.store,
            incarnation: Incarnation(self.life(other)),
            shards: self.sc.node.shards,
            wire: wukong_core::link::WIRE,
            link: session,
        };
        self.tell(me, &Input::PeerUp { peer });
    }

    /// An end hears that a connection is over, unless it knows of a newer one.
    pub(super) fn wire_down(&mut self, wire: usize, session: u64, side: usize) {
        let w = &mut self.wires[wire];
        if w.session != session && w.told[side] {
            self.seen.hit("link up without down");
            return;
        }
        let (me, other, life) = (w.ends[side], w.ends[1 - side], w.peer[side]);
        let incarnation = Incarnation(life);
        let end = if w.reset == session { LinkEnd::Reset } else { LinkEnd::Lost };
        self.tell(me, &Input::PeerDown { node: self.replica(other).node, incarnation, end });
    }

    fn tell(&mut self, n: usize, input: &Input) {
        if self.nodes[n].process.up {
            for shard in 0..self.sc.node.shards {
                self.arrive(n, shard, input.clone());
            }
        }
    }

    /// The connection is over; the ends hear of it within `after` ns.
    pub(super) fn break_wire(&mut self, wire: usize, after: u64, again: bool) {
        let w = &mut self.wires[wire];
        if !w.up {
            return;
        }
        w.up = false;
        w.held.iter_mut().for_each(VecDeque::clear);
        let (session, told) = (w.session, w.told);
        for (side, told) in told.into_iter().enumerate() {
            if told {
                let at = self.rng.net.below(after);
                self.later(at, Event::WireDown { wire, session, side });
            }
        }
        if again {
            let at = self.rng.net.spread(after + 20 * MS);
            self.later(at, Event::Dial { wire });
        }
    }

    /// A shard finds its link of no use.
    pub(super) fn peer_reset(&mut self, n: usize, to: usize, incarnation: Incarnation) {
        let (wire, side) = self.wire(n, to);
        if self.wires[wire].told[side] && self.wires[wire].peer[side] == incarnation.0 {
            self.seen.hit("link reset by a shard");
            let since = self.now.saturating_sub(LINK_STALL.as_nanos() as u64);
            let troubled = self.history.faults.iter().any(|(.., over)| *over >= since);
            if self.wires[wire].up && !troubled && self.history.behind_within(since, self.now) == 0 {
                self.violation("LINK", format!("n{n} gave up its link to n{to}, and nothing was wrong"));
            }
            let w = &mut self.wires[wire];
            if w.up && !w.is_cut() {
                w.reset = w.session;
            }
            self.break_wire(wire, MS, true);
        }
    }

    pub(super) fn post(&mut self, n: usize, to: usize, class: LinkClass, frame: Bytes) {
        let (wire, side) = self.wire(n, to);
        if !self.wires[wire].up || !self.wires[wire].told[side] {
            return;
        }
        let latency = self.sc.time.wire.0 * self.slow_net;
        let mut at = self.now + self.rng.net.spread(latency);
        let w = &mut self.wires[wire];
        at = at.max(w.stalled_until).max(w.last[side][class as usize]);
        w.last[side][class as usize] = at;
        if class == LinkClass::Bulk {
            w.bulk[side] += frame.len();
            if w.bulk[side] > LINK_BULK_WINDOW {
                self.seen.hit("snapshots beyond a link's window");
            }
            self.note_snapshot();
        }
        let parcel = Parcel { session: self.wires[wire].session, class, frame };
        self.heap.add(at, Event::Frame { wire, side, parcel });
    }

    pub(super) fn frame(&mut self, wire: usize, side: usize, parcel: Parcel) {
        let w = &mut self.wires[wire];
        if !w.up || w.session != parcel.session {
            return;
        }
        if w.mail_cut[side] > 0 && parcel.class == LinkClass::Mail {
            return w.mail_held[side].push(parcel);
        }
        if w.cut[side] > 0 || !w.held[side].is_empty() {
            return w.held[side].push_back(parcel);
        }
        self.hand_over(wire, side, parcel.frame);
    }

    fn hand_over(&mut self, wire: usize, side: usize, frame: Bytes) {
        let w = &self.wires[wire];
        let (from, to) = (w.ends[side], w.ends[1 - side]);
        let incarnation = Incarnation(w.peer[1 - side]);
        let Some(shard) = wukong_proto::peer::frame_shard(&frame) else {
            return self.violation("LINK", format!("n{from} sent n{to} a frame without a header"));
        };
        if self.nodes[to].process.up {
            self.arrive(to, shard, Input::PeerFrame { node: self.replica(from).node, incarnation, frame });
        }
    }

    /// Nothing passes from `a` to `b` any more, or again.
    pub(super) fn cut_wire(&mut self, a: usize, b: usize, on: bool) {
        let (wire, side) = self.wire(a, b);
        let w = &mut self.wires[wire];
        if on {
            w.cut[side] += 1;
            if self.order(Order::Cut { from: a, to: b, on }) {
                return;
            }
            let w = &self.wires[wire];
            let session = w.session;
            let after = self.rng.net.between(50 * MS, 3_000 * MS);
            return self.later(after, Event::Doubt { wire, session });
        }
        w.cut[side] = w.cut[side].saturating_sub(1);
        if w.cut[side] > 0 || self.order(Order::Cut { from: a, to: b, on }) {
            return;
        }
        let w = &self.wires[wire];
        if w.up {
            self.seen.hit("cut unnoticed");
            while let Some(parcel) = self.wires[wire].held[side].pop_front() {
                self.hand_over(wire, side, parcel.frame);
            }
        } else {
            let after = self.rng.net.below(200 * MS);
            self.later(after, Event::Dial { wire });
        }
    }

    /// No mail passes from `a` to `b` any more, or again. Only the shards can notice that.
    pub(super) fn cut_mail(&mut self, a: usize, b: usize, on: bool) {
        let (wire, side) = self.wire(a, b);
        let w = &mut self.wires[wire];
        w.mail_cut[side] = if on { w.mail_cut[side] + 1 } else { w.mail_cut[side].saturating_sub(1) };
        for parcel in std::mem::take(&mut w.mail_held[side]) {
            self.frame(wire, side, parcel);
        }
    }

    /// Nothing was heard for long: the ends give the connection up.
    pub(super) fn doubt(&mut self, wire: usize, session: u64) {
        if self.wires[wire].session == session && self.wires[wire].is_cut() {
            self.break_wire(wire, 500 * MS, false);
        }
    }

    /// The process `n` is gone.
    pub(super) fn hang_up(&mut self, n: usize) {
        for other in (0..self.nodes.len()).filter(|o| *o != n) {
            let wire = self.wire(n, other).0;
            let after = if self.rng.net.chance(700) { 3 * MS } else { 3_000 * MS };
            self.break_wire(wire, after, false);
        }
    }
}
