//! Class Mail: what the machines of a shard say to any shard of a peer (cluster-and-raft 4.21).
//!
//! Between two shards mail arrives once and in order for as long as a link lives. Nothing is repeated and nothing is skipped: whatever
//! goes wrong ([`ShardLinkFault`]) ends the link. Frames name their link, since a shard may still write for one that was replaced meanwhile.

mod codec;
mod reader;
mod shard_link;

pub use codec::{Batch, decode};
pub use reader::Clocks;

use super::Output;
use crate::shard_msg::{ShardMsg, WorkClass};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::Serialize;
use shard_link::{FrameHeader, ShardLink};
use wukong_base::counters;
use wukong_base::ids::{LinkClass, NodeId, PeerProcess, ShardAddr, ShardId};
use wukong_base::limits;
use wukong_base::time::Instant;

// All credit, the work that uses up the last of it, and all long questions and answers fit the queue: a burst does not end a link.
const _: () = {
    let last_credit_bytes = wukong_proto::hello::SHARDS_MAX as usize * limits::SHARD_LINK_FRAGMENT_BYTES;
    let response = limits::CONVERSATION_NEWEST_BYTES + limits::CONVERSATION_BYTES_MAX;
    assert!(limits::SHARD_LINK_FRAGMENT_BYTES + response < limits::SHARD_LINK_REQUEST_BYTES);
    assert!(
        WorkClass::ALL.len() * (limits::SHARD_LINK_WORK_BYTES + last_credit_bytes) + limits::SHARD_LINK_REQUEST_BYTES
            < limits::SHARD_LINK_QUEUE_MAX
    );
};

/// Why the mail of a link cannot go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardLinkFault {
    /// A frame is missing, or came twice.
    Gap,
    /// More waits, or is being assembled, than may.
    Overflow,
    /// What was sent got no receipt.
    Stall,
    Unreadable,
    /// It can be read, and no sound node would have sent it.
    Invalid,
}

/// A whole bundle, for [`decode`].
#[derive(Clone, Debug)]
pub struct ReceivedBatch {
    pub from: ShardAddr,
    pub clocks: Clocks,
    pub batch: Bytes,
}

#[derive(Clone, Debug)]
struct Peer {
    /// Its first shard.
    process: ShardAddr,
    link_id: u64,
    /// By its shard.
    links: Vec<ShardLink>,
}

impl Peer {
    fn queued_bytes(&self) -> usize {
        self.links.iter().map(|link| link.queued_bytes).sum()
    }

    fn reassembly_bytes(&self) -> usize {
        self.links.iter().map(|link| link.reassembly.len()).sum()
    }
}

/// The mail of one shard to and from all other nodes.
#[derive(Clone, Debug)]
pub struct ShardLinks {
    local: ShardAddr,
    shards: u8,
    fragment_max: usize,
    peers: Vec<Peer>,
    /// Processes whose links the shell has to be told to end.
    failed: Vec<(ShardAddr, ShardLinkFault)>,
    counters: ShardLinkCounters,
}

impl ShardLinks {
    /// Of the shard `me` among `shards`. A frame carries at most `fragment_max` bytes of mail.
    #[must_use]
    pub fn new(local: ShardAddr, shards: u8, fragment_max: usize) -> Self {
        let fragment_max = fragment_max.clamp(1, limits::SHARD_LINK_FRAGMENT_BYTES);
        Self {
            local,
            shards,
            fragment_max,
            peers: Vec::new(),
            failed: Vec::new(),
            counters: ShardLinkCounters::default(),
        }
    }

    #[must_use]
    pub const fn counters(&self) -> &ShardLinkCounters {
        &self.counters
    }

    /// A link is open, in the place of any other to that node.
    pub fn on_link_up(&mut self, peer: PeerProcess) {
        self.on_link_down(peer.node);
        let window = limits::SHARD_LINK_WINDOW / (usize::from(self.shards) * usize::from(peer.shards)).max(1);
        let links = peer.addrs().map(|to| ShardLink::new(self.local, to, peer.link, window)).collect();
        let process = ShardAddr::new(peer.node, peer.incarnation, ShardId(0));
        self.peers.push(Peer { process, link_id: peer.link, links });
    }

    /// The link is over, and what waits is lost.
    pub fn on_link_down(&mut self, node: NodeId) {
        self.peers.retain(|peer| peer.process.node() != node);
        self.failed.retain(|(process, _)| process.node() != node);
    }

    /// Nothing more is sent or taken on the link to this node; [`Self::take_failed`] names it.
    pub fn fail(&mut self, node: NodeId, fault: ShardLinkFault) {
        let Some(at) = self.peers.iter().position(|peer| peer.process.node() == node) else { return };
        self.failed.push((self.peers.remove(at).process, fault));
        *match fault {
            ShardLinkFault::Gap => &mut self.counters.remote_msgs_gaps,
            ShardLinkFault::Overflow => &mut self.counters.remote_msgs_overflows,
            ShardLinkFault::Stall => &mut self.counters.remote_msgs_stalls,
            ShardLinkFault::Unreadable => &mut self.counters.remote_msgs_unreadable,
            ShardLinkFault::Invalid => &mut self.counters.remote_msgs_invalid,
        } += 1;
    }

    /// A process whose link has to be reset.
    pub fn take_failed(&mut self) -> Option<(ShardAddr, ShardLinkFault)> {
        self.failed.pop()
    }

    /// The number of the link on which mail goes to that node.
    #[must_use]
    pub fn link_id(&self, node: NodeId) -> Option<u64> {
        self.peers.iter().find(|peer| peer.process.node() == node).map(|peer| peer.link_id)
    }

    /// For a planted bug.
    pub fn discard_fragments(&mut self) {
        self.peers.iter_mut().flat_map(|peer| &mut peer.links).for_each(|link| link.reassembly.clear());
    }

    fn find(&self, to: ShardAddr) -> Option<(&Peer, &ShardLink)> {
        let peer = self.peers.iter().find(|peer| peer.process.is_same_process(to))?;
        Some((peer, peer.links.get(usize::from(to.id().0))?))
    }

    /// Whether a frame will leave for that shard anyway.
    #[must_use]
    pub fn has_frame_for(&self, to: ShardAddr, now: Instant) -> bool {
        self.find(to).is_some_and(|(_, link)| link.next_frame_at() <= now)
    }

    /// Whether work for that shard has used up its credit in bytes.
    #[must_use]
    pub fn is_work_credit_exhausted(&self, to: ShardAddr, class: WorkClass) -> bool {
        self.find(to).is_some_and(|(peer, link)| {
            link.work_bytes[class as usize] >= limits::SHARD_LINK_WORK_BYTES / peer.links.len()
        })
    }

    /// Whether a question or an answer may be queued for that shard. They have no credit, and many long ones would end the link.
    #[must_use]
    pub fn has_capacity(&self, to: ShardAddr, content: &impl Serialize) -> bool {
        let queued_bytes = self.find(to).map_or(0, |(peer, _)| peer.queued_bytes());
        let capacity = limits::SHARD_LINK_REQUEST_BYTES.saturating_sub(queued_bytes).max(limits::SHARD_MSG_SMALL_BYTES);
        queued_bytes <= limits::SHARD_LINK_FRAGMENT_BYTES || codec::encoded_len(content) <= capacity
    }

    /// Queues mail. Without a link to that very process it is dropped.
    pub fn send(&mut self, to: ShardAddr, msg: ShardMsg) {
        let shard = usize::from(to.id().0);
        let Some(peer) = self.peers.iter_mut().find(|p| p.process.is_same_process(to) && shard < p.links.len()) else {
            self.counters.remote_msgs_dropped += 1;
            return;
        };
        self.counters.remote_msgs_out += 1;
        peer.links[shard].put(msg, &mut self.counters);
        if peer.queued_bytes() > limits::SHARD_LINK_QUEUE_MAX {
            self.fail(to.node(), ShardLinkFault::Overflow);
        }
    }

    /// End of a step: what waits leaves, as far as the windows allow.
    pub fn flush(&mut self, now: Instant, out: &mut Vec<Output>) {
        while let Some(peer) = self.peers.iter().find(|p| p.links.iter().any(|link| link.is_stalled(now))) {
            self.fail(peer.process.node(), ShardLinkFault::Stall);
        }
        for peer in &mut self.peers {
            for link in &mut peer.links {
                while let Some(frame) = link.next_frame(now, self.fragment_max, &mut self.counters) {
                    out.push(Output::Frame { to: peer.process.node(), class: LinkClass::ShardMsg, frame });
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
        self.peers.iter().flat_map(|peer| &peer.links).map(ShardLink::deadline).min().unwrap_or(Instant::NEVER)
    }

    /// Bytes that wait to leave, or for their last part.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.peers.iter().map(|peer| peer.queued_bytes() + peer.reassembly_bytes()).sum()
    }

    /// The bundle that a frame of class Mail completes, if any.
    pub fn receive(&mut self, now: Instant, node: NodeId, frame: &Bytes) -> Option<ReceivedBatch> {
        self.read(now, node, frame).unwrap_or_else(|fault| {
            self.fail(node, fault);
            None
        })
    }

    fn read(&mut self, now: Instant, node: NodeId, frame: &Bytes) -> Result<Option<ReceivedBatch>, ShardLinkFault> {
        self.counters.remote_msgs_frames_in += 1;
        let (head, fragment) =
            FrameHeader::parse(frame).filter(|(head, _)| head.from.node() == node).ok_or(ShardLinkFault::Unreadable)?;
        let peer =
            self.peers.iter_mut().find(|peer| peer.process.is_same_process(head.from) && peer.link_id == head.link_id);
        let Some(peer) = peer.filter(|_| head.to == self.local) else {
            self.counters.remote_msgs_frames_stale += 1;
            return Ok(None);
        };
        if peer.reassembly_bytes() + fragment.len() > limits::SHARD_LINK_QUEUE_MAX {
            return Err(ShardLinkFault::Overflow);
        }
        let link = peer.links.get_mut(usize::from(head.from.id().0)).ok_or(ShardLinkFault::Unreadable)?;
        let clocks = Clocks { writer: head.clock, reader: now };
        Ok(link.receive(now, &head, fragment)?.map(|batch| ReceivedBatch { from: head.from, clocks, batch }))
    }
}

counters! {
    /// What became of a shard's mail to and from other nodes since it started.
    ShardLinkCounters:
    remote_msgs_out,
    /// There was no link to the process that it was for.
    remote_msgs_dropped,
    /// Deliveries that were not written again.
    remote_msgs_bodies_shared,
    remote_msgs_frames_out,
    /// Frames whose bundle went on in the next one.
    remote_msgs_fragments_out,
    remote_msgs_bytes_out,
    remote_msgs_frames_in,
    /// Of a link that is over.
    remote_msgs_frames_stale,
    /// Links that were ended, by [`ShardLinkFault`].
    remote_msgs_gaps,
    remote_msgs_overflows,
    remote_msgs_stalls,
    remote_msgs_unreadable,
    remote_msgs_invalid,
}
