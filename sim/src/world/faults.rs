//! Fault episodes as they begin and end.

use super::process::Armed;
use super::shell::Order;
use super::{Event, Phase, World};
use crate::machine::Machine;
use wukong_check::clock::{MS, SEC};
use wukong_check::scenario::fault::{Fields, Kind, Of, Where};
use wukong_check::scenario::line::Span;
use wukong_check::scenario::plan::HOUR_MS;
use wukong_core::Input;
use wukong_core::api::ApiRequest;
use wukong_core::ids::{ChannelKey, SlotId};

/// A graceful stop that takes longer is cut short.
const STOP: u64 = 9 * SEC;

impl<M: Machine> World<M> {
    pub(super) fn fault(&mut self, index: u32, ends: bool) {
        if self.phase != Phase::Active {
            return;
        }
        let Some(fault) = self.sc.faults.get(index as usize).cloned() else { return };
        self.seen.faults += u64::from(!ends);
        // Receivers look for theirs at each call. It is no excuse for anything else.
        if fault.kind == Kind::Hook {
            return;
        }
        if !ends {
            self.history.faults.push((fault.kind, self.now, self.now + fault.fields.span.0));
        }
        let hit = if ends { std::mem::take(&mut self.hit[index as usize]) } else { self.targets(&fault.fields) };
        self.narrate(format_args!("{} {} at nodes {hit:?}", fault.line(), if ends { "ends" } else { "begins" }));
        if let (Kind::Pause | Kind::Isolate, [n], false) = (fault.kind, &hit[..], ends) {
            self.note_still(*n);
        }
        for n in &hit {
            self.fault_of(*n, fault.kind, &fault.fields, ends);
            self.fault_between(*n, fault.kind, &fault.fields, !ends);
        }
        if !ends {
            self.hit[index as usize] = hit;
            self.fault_of_clients(fault.kind, &fault.fields);
        } else if fault.kind == Kind::Freeze {
            self.freeze_some(fault.fields.share, false);
        }
    }

    /// The last fault keeps this node, and no other, from answering.
    fn note_still(&mut self, n: usize) {
        if self.nodes.len() > 1 {
            self.history.cluster.stills.push((self.history.faults.len() - 1, n as u8));
        }
    }

    /// A node has written a RECV, and may have waited for that to stand still.
    pub(super) fn countdown_to_hang(&mut self, n: usize, of_group: bool) {
        match self.nodes[n].hangs.take().filter(|_| self.phase == Phase::Active) {
            Some(hang @ (_, Of::GroupRecvs, _)) if !of_group => self.nodes[n].hangs = Some(hang),
            Some((0, _, span)) => {
                self.narrate(format_args!("fault hang: n{n} stands still"));
                if of_group {
                    self.seen.hit("stood still in a fan-out");
                }
                self.history.faults.push((Kind::Pause, self.now, self.now + span));
                self.note_still(n);
                self.fault_of(n, Kind::Pause, &Fields { span: Span(span), ..Fields::default() }, false);
            }
            Some((left, of, span)) => self.nodes[n].hangs = Some((left - 1, of, span)),
            None => {}
        }
    }

    /// One step of a rolling restart.
    pub(super) fn roll(&mut self, node: usize, rest: u64) {
        if self.phase != Phase::Active {
            return;
        }
        if !self.is_whole() {
            return self.later(100 * MS, Event::Roll { node, rest });
        }
        if node == self.nodes.len() {
            return self.seen.hit("rolling restart completed");
        }
        self.fault_of(node, Kind::Stop, &Fields::default(), false);
        self.later(rest, Event::Roll { node: node + 1, rest });
    }

    /// The nodes that a fault means, as it begins.
    fn targets(&mut self, f: &Fields) -> Vec<usize> {
        match f.node {
            Where::Node(n) => vec![usize::from(n) % self.nodes.len()],
            Where::All => (0..self.nodes.len()).collect(),
            Where::Leader => {
                let slot = SlotId(f.slot);
                vec![self.serving(slot).unwrap_or(usize::from(f.slot) % self.nodes.len())]
            }
        }
    }

    /// A process starts: one shard of it later than the others, or on a disk that is not warm yet.
    pub(super) fn begin_badly(&mut self, n: usize) {
        let (late, cold, shards) = (self.sc.node.late.0, self.sc.node.cold.0, self.shards_up(n));
        if self.phase > Phase::Active {
            return;
        }
        // The production shell starts all shards at once.
        if late > 0 && shards > 1 && self.shell.is_none() {
            let shard = (self.life(n) % u64::from(shards)) as u8;
            self.seen.late_starts += 1;
            self.history.faults.push((Kind::Pause, self.now, self.now + late));
            self.pause(n, shard, self.now + late);
        }
        if cold > 0 {
            self.history.faults.push((Kind::Slow, self.now, self.now + SEC));
            self.nodes[n].storage.slow_until = self.now + SEC;
            self.nodes[n].storage.slow_by = cold;
        }
    }

    /// What happens to clients, whatever node they are connected to.
    fn fault_of_clients(&mut self, kind: Kind, f: &Fields) {
        match kind {
            Kind::Delete if !self.history.channels.is_empty() => {
                let channel = f.after as usize % self.history.channels.len();
                let ChannelKey { id, kind } =
                    self.history.channels[self.history.origin(channel as u32) as usize].key.clone();
                self.until_done(ApiRequest::DeleteChannel { channel_id: id, channel_type: kind }, Vec::new(), 0);
            }
            Kind::Freeze => self.freeze_some(f.share, true),
            Kind::Roll => self.roll(0, f.span.0),
            Kind::Flood => self.flood(f.after, f.by.unsigned_abs() as u32),
            Kind::Storm => {
                for link in 0..self.links.len() as u32 {
                    if self.links[link as usize].client_open && self.rng.fault.chance(f.share) {
                        let heard = self.rng.fault.chance(800);
                        self.cut(link, heard);
                    }
                }
            }
            _ => {}
        }
    }

    fn fault_of(&mut self, n: usize, kind: Kind, f: &Fields, ends: bool) {
        let until = self.now + f.span.0;
        match kind {
            Kind::Low => {
                let storage = &mut self.nodes[n].storage;
                storage.low_until = storage.low_until.max(if ends { 0 } else { until });
                self.tell_space(n);
            }
            _ if ends => {}
            Kind::Hang => self.nodes[n].hangs = Some((f.after, f.of, f.span.0)),
            Kind::Crash => self.arm_crash(n, f),
            Kind::Stop if self.is_up(n) && !self.nodes[n].process.stopping => {
                self.stop_all(n);
                let life = self.life(n);
                self.later(STOP, Event::Exit { node: n, life });
            }
            Kind::Stall => {
                self.history.stall_max += f.span.0;
                let storage = &mut self.nodes[n].storage;
                storage.stall_until = storage.stall_until.max(until);
            }
            Kind::Slow => {
                self.nodes[n].storage.slow_until = until;
                self.nodes[n].storage.slow_by = f.by.unsigned_abs() * MS;
            }
            Kind::Full => self.nodes[n].storage.full_until = until,
            Kind::Io => self.nodes[n].storage.io_until = until,
            Kind::Read => self.nodes[n].storage.read_until = until,
            Kind::Miss => self.nodes[n].storage.misses.push((f.rows, f.after)),
            Kind::Jump => {
                self.nodes[n].clock.jump(f.by);
                self.seen.clock_back += u64::from(f.by < 0);
                self.seen.clock_hour_back += u64::from(f.by == -HOUR_MS);
                self.seen.clock_hour_ahead += u64::from(f.by == HOUR_MS);
            }
            Kind::Pause => {
                // Pauses may overlap and follow each other: their sum is the safe bound.
                self.history.pause_max += f.span.0;
                let shards = self.shards_up(n);
                // The production shell stands still as a whole.
                if self.order(Order::Pause(n, until)) {
                    return;
                }
                for shard in (0..shards).filter(|s| f.shard == 255 || *s == f.shard) {
                    self.pause(n, shard, until);
                }
            }
            _ => {}
        }
    }

    fn fault_between(&mut self, n: usize, kind: Kind, f: &Fields, on: bool) {
        let count = self.nodes.len();
        // Whoever is hit, the other end is somebody else.
        let other = if usize::from(f.to) % count == n { (n + 1) % count } else { usize::from(f.to) % count };
        if kind == Kind::Idle {
            self.idle = if on { self.idle + 1 } else { self.idle.saturating_sub(1) };
        }
        if n == other {
            return;
        }
        match kind {
            Kind::Cut => {
                self.cut_wire(n, other, on);
                self.cut_wire(other, n, on);
            }
            Kind::MailCut if self.shell.is_none() => self.cut_mail(n, other, on),
            // The network under the production shell cannot tell streams apart.
            Kind::OneWay | Kind::MailCut => self.cut_wire(n, other, on),
            Kind::Isolate => {
                for other in (0..count).filter(|o| *o != n) {
                    self.cut_wire(n, other, on);
                    self.cut_wire(other, n, on);
                }
            }
            Kind::SlowNet => {
                self.slow_net = if on { f.by.unsigned_abs().max(1) } else { 1 };
                self.order(Order::Latency(self.slow_net));
            }
            // A real stream that is stopped delivers later.
            Kind::Late if self.shell.is_some() => {
                self.cut_wire(n, other, on);
                self.cut_wire(other, n, on);
            }
            Kind::Late if on => {
                let wire = self.wire(n, other).0;
                self.wires[wire].stalled_until = self.now + f.span.0;
            }
            Kind::Reset if on && self.order(Order::Reset(n, other)) => {}
            Kind::Reset if on => {
                let wire = self.wire(n, other).0;
                self.break_wire(wire, 5 * MS, true);
            }
            _ => {}
        }
    }

    /// Something has to be undone when a fault of this kind is over.
    pub(super) const fn has_end(&self, kind: Kind) -> bool {
        kind.ends() || (self.shell.is_some() && matches!(kind, Kind::Late))
    }

    /// All that is between nodes is over.
    pub(super) fn mend_wires(&mut self) {
        (self.idle, self.slow_net) = (0, 1);
        for index in 0..self.hit.len() {
            let (kind, f) = (self.sc.faults[index].kind, self.sc.faults[index].fields.clone());
            for n in std::mem::take(&mut self.hit[index]) {
                if self.has_end(kind) {
                    self.fault_between(n, kind, &f, false);
                }
            }
        }
    }

    /// Tells every shard of a node how much space there is.
    pub(super) fn tell_space(&mut self, n: usize) {
        let low = self.now < self.nodes[n].storage.low_until;
        for shard in 0..self.shards_up(n) {
            self.arrive(n, shard, Input::Space { low });
        }
    }

    fn arm_crash(&mut self, n: usize, f: &Fields) {
        if !self.is_up(n) {
            return;
        }
        self.arms += 1;
        let armed = Armed { id: self.arms, of: f.of, left: f.after, keep: f.keep, down: f.down.0 };
        self.nodes[n].armed = Some(armed);
        if f.after == 0 && f.of == Of::Outputs {
            self.crash_armed(n);
            return;
        }
        // A quiet moment must not delay it for ever.
        self.later(5 * SEC, Event::CrashNow { node: n, arm: armed.id });
    }

    pub(super) fn crash_now(&mut self, n: usize, arm: u64) {
        if self.nodes[n].armed.is_some_and(|a| a.id == arm) && self.phase == Phase::Active {
            self.crash_armed(n);
        }
    }

    fn freeze_some(&mut self, share: u32, on: bool) {
        for link in 0..self.links.len() as u32 {
            let l = &self.links[link as usize];
            if l.client_open && (!on || self.rng.fault.chance(share)) {
                self.freeze(link, on);
            }
        }
    }
}
