//! Class Mail: what the machines of a shard say to any shard of a peer (cluster-and-raft 4.21).
//!
//! Between two shards mail arrives once and in order for as long as a link lives. Nothing is repeated and nothing is skipped: whatever
//! goes wrong ([`MailFault`]) ends the link. Frames name their link, since a shard may still write for one that was replaced meanwhile.

mod circuit;
mod codec;
mod reader;

pub use codec::{Bundle, decode};
pub use reader::Clocks;

use super::Output;
use crate::mail::{Mail, WorkClass};
use alloc::vec::Vec;
use bytes::Bytes;
use circuit::{Circuit, Head};
use serde::Serialize;
use wukong_base::counters;
use wukong_base::ids::{LinkClass, NodeId, PeerProcess, ShardAddr, ShardId};
use wukong_base::limits;
use wukong_base::time::Instant;

// All credit, the work that uses up the last of it, and all long questions and answers fit the queue: a burst does not end a link.
const _: () = {
    let last = wukong_proto::hello::SHARDS_MAX as usize * limits::MAIL_PART_BYTES;
    let answer = limits::CONVERSATION_NEWEST_BYTES + limits::CONVERSATION_BYTES_MAX;
    assert!(limits::MAIL_PART_BYTES + answer < limits::MAIL_ASKED_BYTES);
    assert!(
        WorkClass::ALL.len() * (limits::MAIL_WORK_BYTES + last) + limits::MAIL_ASKED_BYTES < limits::MAIL_QUEUE_MAX
    );
};

/// Why the mail of a link cannot go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MailFault {
    /// A frame is missing, or came twice.
    Gap,
    /// More waits, or is being assembled, than may.
    Overflow,
    /// What was sent got no receipt.
    Stall,
    Unreadable,
    /// It can be read, and no sound node would have sent it.
    Implausible,
}

/// A whole bundle, for [`decode`].
#[derive(Clone, Debug)]
pub struct Arrived {
    pub from: ShardAddr,
    pub clocks: Clocks,
    pub bundle: Bytes,
}

#[derive(Clone, Debug)]
struct Peer {
    /// Its first shard.
    process: ShardAddr,
    link: u64,
    /// By its shard.
    circuits: Vec<Circuit>,
}

impl Peer {
    fn waiting(&self) -> usize {
        self.circuits.iter().map(|circuit| circuit.waiting).sum()
    }

    fn assembling(&self) -> usize {
        self.circuits.iter().map(|circuit| circuit.assembly.len()).sum()
    }
}

/// The mail of one shard to and from all other nodes.
#[derive(Clone, Debug)]
pub struct MailLinks {
    me: ShardAddr,
    shards: u8,
    part_max: usize,
    peers: Vec<Peer>,
    /// Processes whose links the shell has to be told to end.
    failed: Vec<(ShardAddr, MailFault)>,
    counters: MailCounters,
}

impl MailLinks {
    /// Of the shard `me` among `shards`. A frame carries at most `part_max` bytes of mail.
    #[must_use]
    pub fn new(me: ShardAddr, shards: u8, part_max: usize) -> Self {
        let part_max = part_max.clamp(1, limits::MAIL_PART_BYTES);
        Self { me, shards, part_max, peers: Vec::new(), failed: Vec::new(), counters: MailCounters::default() }
    }

    #[must_use]
    pub const fn counters(&self) -> &MailCounters {
        &self.counters
    }

    /// A link is open, in the place of any other to that node.
    pub fn up(&mut self, peer: PeerProcess) {
        self.down(peer.node);
        let window = limits::MAIL_WINDOW / (usize::from(self.shards) * usize::from(peer.shards)).max(1);
        let circuits = peer.addrs().map(|to| Circuit::new(self.me, to, peer.link, window)).collect();
        let process = ShardAddr::new(peer.node, peer.incarnation, ShardId(0));
        self.peers.push(Peer { process, link: peer.link, circuits });
    }

    /// The link is over, and what waits is lost.
    pub fn down(&mut self, node: NodeId) {
        self.peers.retain(|peer| peer.process.node() != node);
        self.failed.retain(|(process, _)| process.node() != node);
    }

    /// Nothing more is sent or taken on the link to this node; [`Self::take_failed`] names it.
    pub fn fail(&mut self, node: NodeId, fault: MailFault) {
        let Some(at) = self.peers.iter().position(|peer| peer.process.node() == node) else { return };
        self.failed.push((self.peers.remove(at).process, fault));
        *match fault {
            MailFault::Gap => &mut self.counters.far_mail_gaps,
            MailFault::Overflow => &mut self.counters.far_mail_overflows,
            MailFault::Stall => &mut self.counters.far_mail_stalls,
            MailFault::Unreadable => &mut self.counters.far_mail_unreadable,
            MailFault::Implausible => &mut self.counters.far_mail_implausible,
        } += 1;
    }

    /// A process whose link has to be reset.
    pub fn take_failed(&mut self) -> Option<(ShardAddr, MailFault)> {
        self.failed.pop()
    }

    /// The number of the link on which mail goes to that node.
    #[must_use]
    pub fn link(&self, node: NodeId) -> Option<u64> {
        self.peers.iter().find(|peer| peer.process.node() == node).map(|peer| peer.link)
    }

    /// For a planted bug.
    pub fn forget_parts(&mut self) {
        self.peers.iter_mut().flat_map(|peer| &mut peer.circuits).for_each(|circuit| circuit.assembly.clear());
    }

    fn find(&self, to: ShardAddr) -> Option<(&Peer, &Circuit)> {
        let peer = self.peers.iter().find(|peer| peer.process.is_beside(to))?;
        Some((peer, peer.circuits.get(usize::from(to.id().0))?))
    }

    /// Whether a frame will leave for that shard anyway.
    #[must_use]
    pub fn has_frame_for(&self, to: ShardAddr, now: Instant) -> bool {
        self.find(to).is_some_and(|(_, circuit)| circuit.due() <= now)
    }

    /// Whether work for that shard has used up its credit in bytes.
    #[must_use]
    pub fn is_full_of_work(&self, to: ShardAddr, class: WorkClass) -> bool {
        self.find(to).is_some_and(|(peer, circuit)| {
            circuit.work[class as usize] >= limits::MAIL_WORK_BYTES / peer.circuits.len()
        })
    }

    /// Whether a question or an answer may be queued for that shard. They have no credit, and many long ones would end the link.
    #[must_use]
    pub fn has_room(&self, to: ShardAddr, content: &impl Serialize) -> bool {
        let waiting = self.find(to).map_or(0, |(peer, _)| peer.waiting());
        let room = limits::MAIL_ASKED_BYTES.saturating_sub(waiting).max(limits::MAIL_SHORT_BYTES);
        waiting <= limits::MAIL_PART_BYTES || codec::length(content) <= room
    }

    /// Queues mail. Without a link to that very process it is dropped.
    pub fn send(&mut self, to: ShardAddr, mail: Mail) {
        let shard = usize::from(to.id().0);
        let Some(peer) = self.peers.iter_mut().find(|p| p.process.is_beside(to) && shard < p.circuits.len()) else {
            self.counters.far_mail_dropped += 1;
            return;
        };
        self.counters.far_mail_out += 1;
        peer.circuits[shard].put(mail, &mut self.counters);
        if peer.waiting() > limits::MAIL_QUEUE_MAX {
            self.fail(to.node(), MailFault::Overflow);
        }
    }

    /// End of a step: what waits leaves, as far as the windows allow.
    pub fn flush(&mut self, now: Instant, out: &mut Vec<Output>) {
        while let Some(peer) = self.peers.iter().find(|p| p.circuits.iter().any(|circuit| circuit.is_stalled(now))) {
            self.fail(peer.process.node(), MailFault::Stall);
        }
        for peer in &mut self.peers {
            for circuit in &mut peer.circuits {
                while let Some(frame) = circuit.frame(now, self.part_max, &mut self.counters) {
                    out.push(Output::Frame { to: peer.process.node(), class: LinkClass::Mail, frame });
                }
            }
        }
    }

    /// When there is something to flush or to reset though nothing happened; `Instant(0)`: at once.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if !self.failed.is_empty() {
            return Instant(0);
        }
        self.peers.iter().flat_map(|peer| &peer.circuits).map(Circuit::deadline).min().unwrap_or(Instant::NEVER)
    }

    /// Bytes that wait to leave, or for their last part.
    #[must_use]
    pub fn bytes_held(&self) -> usize {
        self.peers.iter().map(|peer| peer.waiting() + peer.assembling()).sum()
    }

    /// The bundle that a frame of class Mail completes, if any.
    pub fn receive(&mut self, now: Instant, node: NodeId, frame: &Bytes) -> Option<Arrived> {
        self.read(now, node, frame).unwrap_or_else(|fault| {
            self.fail(node, fault);
            None
        })
    }

    fn read(&mut self, now: Instant, node: NodeId, frame: &Bytes) -> Result<Option<Arrived>, MailFault> {
        self.counters.far_mail_frames_in += 1;
        let (head, part) = Head::of(frame).filter(|(head, _)| head.from.node() == node).ok_or(MailFault::Unreadable)?;
        let peer = self.peers.iter_mut().find(|peer| peer.process.is_beside(head.from) && peer.link == head.link);
        let Some(peer) = peer.filter(|_| head.to == self.me) else {
            self.counters.far_mail_frames_stale += 1;
            return Ok(None);
        };
        if peer.assembling() + part.len() > limits::MAIL_QUEUE_MAX {
            return Err(MailFault::Overflow);
        }
        let circuit = peer.circuits.get_mut(usize::from(head.from.id().0)).ok_or(MailFault::Unreadable)?;
        let clocks = Clocks { writer: head.clock, reader: now };
        Ok(circuit.receive(now, &head, part)?.map(|bundle| Arrived { from: head.from, clocks, bundle }))
    }
}

counters! {
    /// What became of a shard's mail to and from other nodes since it started.
    MailCounters:
    far_mail_out,
    /// There was no link to the process that it was for.
    far_mail_dropped,
    /// Deliveries that were not written again.
    far_mail_bodies_shared,
    far_mail_frames_out,
    /// Frames whose bundle went on in the next one.
    far_mail_parts_out,
    far_mail_bytes_out,
    far_mail_frames_in,
    /// Of a link that is over.
    far_mail_frames_stale,
    /// Links that were ended, by [`MailFault`].
    far_mail_gaps,
    far_mail_overflows,
    far_mail_stalls,
    far_mail_unreadable,
    far_mail_implausible,
}
