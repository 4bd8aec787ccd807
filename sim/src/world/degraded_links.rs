//! Simulates links that open but do not work: they flap, or they lose large packets.
//!
//! TCP retransmits a lost packet forever, so a frame that is too large stalls its stream, with all later frames. The
//! other streams and the opposite direction continue. The link then ends as it does in the production runtime
//! (`runtime/net/src/peers/`), unless a shard resets it first.

use super::node_links::Packet;
use super::runtime_adapter::RuntimeCommand;
use super::{Event, Phase, World};
use crate::state_machine::SimStateMachine;
use wukong_check::clock::{MS, SEC};
use wukong_check::scenario::fault::{FaultFields, LinkSet};
use wukong_core::ids::LinkClass;

/// Time after which the runtime closes a link whose control stream is silent, in nanoseconds.
const KEEPALIVE_TIMEOUT: u64 = 3 * SEC;
/// Time after which HTTP/2 closes a stalled stream, because its ping gets no response, in nanoseconds.
const HTTP2_TIMEOUT: u64 = 7 * SEC;

/// The loss of large packets in one direction of a link.
#[derive(Clone, Debug, Default)]
pub struct SizeLimit {
    /// The size in bytes of the largest frame that passes, for each active fault.
    limits: Vec<usize>,
    /// The frames of the stalled streams of the current connection, oldest first.
    pub(super) held: Vec<Packet>,
    /// The time at which a stream last stalled, in nanoseconds.
    pub(super) stalled_at: Option<u64>,
}

impl SizeLimit {
    pub(super) fn is_stalled(&self, class: LinkClass) -> bool {
        self.held.iter().any(|packet| packet.class == class)
    }
}

/// A `flap` fault of one link. Times are in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct Flap {
    /// Indexes of the two nodes.
    ends: (usize, usize),
    period: u64,
    down: u64,
    /// The end of the fault.
    until: u64,
    /// Whether the link is down, so that the next step restores it.
    is_down: bool,
}

impl<M: SimStateMachine> World<M> {
    /// Returns the directions, as `(from, to)`, that a link fault at node `n` affects.
    pub(super) fn fault_directions(&self, n: usize, f: &FaultFields) -> Vec<(usize, usize)> {
        let others = (0..self.nodes.len()).filter(|other| *other != n);
        match f.links {
            LinkSet::One => vec![(n, self.other_end(n, f))],
            LinkSet::Out => others.map(|other| (n, other)).collect(),
            LinkSet::In => others.map(|other| (other, n)).collect(),
            LinkSet::All => others.flat_map(|other| [(n, other), (other, n)]).collect(),
        }
    }

    /// Starts a `flap` fault at node `n`.
    pub(super) fn start_flapping(&mut self, n: usize, f: &FaultFields) {
        let mut links: Vec<_> = self.fault_directions(n, f).into_iter().map(|(a, b)| (a.min(b), a.max(b))).collect();
        links.dedup();
        let period = f.period.0.max(f.down.0 + MS);
        let until = self.now + f.duration.0;
        for (index, ends) in (0..).zip(links) {
            let flap = Flap { ends, period, down: f.down.0, until, is_down: false };
            self.schedule(index * f.amount.unsigned_abs() * MS % period, Event::Flap(Box::new(flap)));
        }
    }

    /// Breaks or restores a flapping link, and schedules its next step.
    pub(super) fn flap(&mut self, mut flap: Box<Flap>) {
        flap.is_down = !flap.is_down;
        if flap.is_down && (self.phase != Phase::Active || self.now + flap.down > flap.until) {
            return;
        }
        let (a, b) = flap.ends;
        if flap.is_down && !self.send_to_runtime(RuntimeCommand::ResetLink(a, b)) {
            self.break_link(self.link_between(a, b).0, 5 * MS, false);
        }
        self.set_partition(a, b, flap.is_down);
        self.set_partition(b, a, flap.is_down);
        self.schedule(if flap.is_down { flap.down } else { flap.period - flap.down }, Event::Flap(flap));
    }

    /// Starts (if `on` is `true`) or ends the loss of the frames above `bytes` from node `a` to node `b`.
    pub(super) fn set_size_limit(&mut self, a: usize, b: usize, bytes: usize, on: bool) {
        let (link, side) = self.link_between(a, b);
        let size_limit = &mut self.node_links[link].size_limits[side];
        if on {
            return size_limit.limits.push(bytes);
        }
        if let Some(index) = size_limit.limits.iter().position(|limit| *limit == bytes) {
            size_limit.limits.swap_remove(index);
        }
        for packet in std::mem::take(&mut size_limit.held) {
            self.on_link_frame(link, side, packet);
        }
    }

    /// Holds `packet` back if it is too large or its stream has stalled. Otherwise returns it.
    pub(super) fn pass_size_limit(&mut self, link: usize, side: usize, packet: Packet) -> Option<Packet> {
        let size_limit = &mut self.node_links[link].size_limits[side];
        let session = packet.session;
        let class = packet.class;
        let was_stalled = size_limit.is_stalled(class);
        if !was_stalled && size_limit.limits.iter().all(|limit| packet.frame.len() <= *limit) {
            return Some(packet);
        }
        size_limit.held.push(packet);
        if !was_stalled {
            size_limit.stalled_at = Some(self.now);
            self.coverage.hit("large frame stalled its stream");
            let timeout = if class == LinkClass::Control { KEEPALIVE_TIMEOUT } else { HTTP2_TIMEOUT };
            self.schedule(timeout, Event::StreamTimeout { link, session, side, class });
        }
        None
    }

    /// Ends the connection if the stream is still stalled. The end of a stream of shard messages causes a reset.
    pub(super) fn on_stream_timeout(&mut self, link: usize, session: u64, side: usize, class: LinkClass) {
        let l = &mut self.node_links[link];
        if l.session == session && l.size_limits[side].is_stalled(class) {
            if class.carries_shard_msgs() && l.can_agree_on_reset() {
                l.reset_session = session;
            }
            self.break_link(link, 5 * MS, true);
        }
    }
}
