//! Reliable transport of shard messages from one shard to any shard of another node (cluster-and-raft 4.21).
//!
//! Messages are encoded into a [`Batch`], and a batch is split into *fragments* that each fit in one frame.
//!
//! A *link* is the connection to one other node. While a link is open, messages between two shards arrive exactly once
//! and in order. There is no retransmission: any [`ShardLinkFault`] resets the link. Each frame carries the id of its
//! link, so that the receiver can ignore frames that were written for a previous link.
//!
//! Large responses to reads and API calls are an exception to this order. They have their own stream and connection, so
//! that acks, pushes, leases and small responses do not wait for them. The requester matches a response to its request
//! by id, and handles a response that arrives after the leader's resignation like one that the leader sent late.
//! Health reports are the other exception: they overtake the queued messages (see [`ShardMsg::is_urgent`]).
//!
//! A *work message* carries a login or a chat message to its next processing stage, which is its [`WorkClass`]. A shard
//! needs *credit* to send a work message, and has none while too many bytes of that class are queued.

mod codec;
mod reader;
mod shard_link;

pub use codec::{Batch, decode};
pub use reader::Clocks;

use super::Output;
pub use wukong_api::observation::ShardLinkFault;

use crate::limits;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::Serialize;
use shard_link::{FrameHeader, ShardLink};
use wukong_api::shard_msg::{MsgRun, ShardMsg, ShardResponse, WorkClass};
use wukong_base::counters;
use wukong_base::ids::{LinkClass, NodeId, PeerProcess, ShardAddr, ShardId};
use wukong_base::time::Instant;

// A burst must not overflow the send queue, because that would reset the link. The queue must therefore hold the sum
// of:
// - the work messages of each class, up to the byte limit of the class;
// - the overdraft of the pushes;
// - one more run per class and remote shard, because the last run may exceed that limit;
// - requests and responses, up to `SHARD_LINK_REQUEST_BYTES`.
const _: () = {
    let overshoot_bytes =
        wukong_proto::hello::SHARDS_MAX as usize * (limits::MSG_RUN_BYTES + limits::SHARD_LINK_FRAGMENT_BYTES);
    let response = limits::CONVERSATION_NEWEST_BYTES + limits::CONVERSATION_BYTES_MAX;
    // `has_capacity` relies on this: the largest response fits if at most one fragment is queued.
    assert!(limits::SHARD_LINK_FRAGMENT_BYTES + response < limits::SHARD_LINK_REQUEST_BYTES);
    let work_bytes = WorkClass::ALL.len() * (limits::SHARD_LINK_WORK_BYTES + overshoot_bytes);
    assert!(
        work_bytes + limits::SHARD_LINK_OVERDRAFT_BYTES + limits::SHARD_LINK_REQUEST_BYTES
            < limits::SHARD_LINK_QUEUE_MAX
    );
};

/// A complete batch from another node, ready for [`decode`].
#[derive(Clone, Debug)]
pub struct ReceivedBatch {
    /// The sending shard.
    pub from: ShardAddr,
    /// The link class that carried the batch.
    pub class: LinkClass,
    /// The clock readings for converting the batch's timestamps.
    pub clocks: Clocks,
    /// The encoded messages.
    pub batch: Bytes,
}

/// The process of another node to which a link is open.
#[derive(Clone, Debug)]
struct Peer {
    /// The address of the process's shard 0.
    process: ShardAddr,
    link_id: u64,
    /// The streams of the class `ShardMsg` on this link, indexed by remote shard.
    links: Vec<ShardLink>,
    /// The streams of the class `LargeResponse`, indexed by remote shard.
    response_links: Vec<ShardLink>,
}

impl Peer {
    fn all_links(&self) -> impl Iterator<Item = &ShardLink> {
        self.links.iter().chain(&self.response_links)
    }

    fn links_mut(&mut self, class: LinkClass) -> &mut [ShardLink] {
        if class == LinkClass::LargeResponse { &mut self.response_links } else { &mut self.links }
    }

    fn queued_bytes(&self) -> usize {
        self.all_links().map(|link| link.queued_bytes).sum()
    }

    fn reassembly_bytes(&self) -> usize {
        self.all_links().map(|link| link.reassembly.len()).sum()
    }
}

/// Carries the shard messages between one local shard and all shards of other nodes.
#[derive(Clone, Debug)]
pub struct ShardLinks {
    local: ShardAddr,
    shards: u8,
    fragment_max: usize,
    peers: Vec<Peer>,
    feature_level: u16,
    /// The processes whose links the runtime must reset.
    failed: Vec<(ShardAddr, ShardLinkFault)>,
    counters: ShardLinkCounters,
}

impl ShardLinks {
    /// Creates the links of the shard `local`, on a node with `shards` shards. A frame carries at most `fragment_max`
    /// bytes of messages.
    #[must_use]
    pub fn new(local: ShardAddr, shards: u8, fragment_max: usize) -> Self {
        let fragment_max = fragment_max.clamp(1, limits::SHARD_LINK_FRAGMENT_BYTES);
        Self {
            local,
            shards,
            fragment_max,
            peers: Vec::new(),
            feature_level: wukong_store::levels::FIRST_LEVEL,
            failed: Vec::new(),
            counters: ShardLinkCounters::default(),
        }
    }

    /// Sets the feature level that all later frames carry.
    pub const fn set_feature_level(&mut self, level: u16) {
        self.feature_level = level;
    }

    /// Returns the counters of all links of this shard.
    #[must_use]
    pub const fn counters(&self) -> &ShardLinkCounters {
        &self.counters
    }

    /// Handles a newly opened link, which replaces any other link to that node.
    pub fn on_link_up(&mut self, peer: PeerProcess) {
        self.on_link_down(peer.node);
        let pairs = (usize::from(self.shards) * usize::from(peer.shards)).max(1);
        let open = |class, window| -> Vec<ShardLink> {
            peer.addrs().map(|to| ShardLink::new(class, self.local, to, peer.link, window)).collect()
        };
        let links = open(LinkClass::ShardMsg, limits::SHARD_LINK_WINDOW / pairs);
        let response_window = (limits::LARGE_RESPONSE_WINDOW / pairs).max(limits::LARGE_RESPONSE_WINDOW_MIN);
        let response_links = open(LinkClass::LargeResponse, response_window);
        let process = ShardAddr::new(peer.node, peer.incarnation, ShardId(0));
        self.peers.push(Peer { process, link_id: peer.link, links, response_links });
    }

    /// Handles a closed link. Queued messages are dropped.
    pub fn on_link_down(&mut self, node: NodeId) {
        self.peers.retain(|peer| peer.process.node() != node);
        self.failed.retain(|(process, _)| process.node() != node);
    }

    /// Stops sending and receiving on the link to `node`. [`Self::take_failed`] then returns the node's process, so
    /// that the caller can reset the link.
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

    /// Removes and returns a process whose link must be reset, together with the reason.
    pub fn take_failed(&mut self) -> Option<(ShardAddr, ShardLinkFault)> {
        self.failed.pop()
    }

    /// Returns the id of the link to `node`, or `None` if no link is open.
    #[must_use]
    pub fn link_id(&self, node: NodeId) -> Option<u64> {
        self.peers.iter().find(|peer| peer.process.node() == node).map(|peer| peer.link_id)
    }

    fn find(&self, to: ShardAddr) -> Option<(&Peer, &ShardLink)> {
        let peer = self.peers.iter().find(|peer| peer.process.is_same_process(to))?;
        Some((peer, peer.links.get(usize::from(to.id().0))?))
    }

    /// Returns whether a frame for the shard `to` is already due, so that another message can share it.
    #[must_use]
    pub fn has_frame_for(&self, to: ShardAddr, now: Instant) -> bool {
        self.find(to).is_some_and(|(_, link)| link.next_frame_at() <= now)
    }

    /// Returns whether the queued work messages of this class for the shard `to` have reached their byte limit.
    #[must_use]
    pub fn is_work_credit_exhausted(&self, to: ShardAddr, class: WorkClass) -> bool {
        self.has_queued_work(to, class, limits::SHARD_LINK_WORK_BYTES)
    }

    /// Returns whether the queued work messages of this class for the shard `to` also fill the overdraft.
    #[must_use]
    pub fn is_work_overdraft_exhausted(&self, to: ShardAddr, class: WorkClass) -> bool {
        self.has_queued_work(to, class, limits::SHARD_LINK_WORK_BYTES + limits::SHARD_LINK_OVERDRAFT_BYTES)
    }

    fn has_queued_work(&self, to: ShardAddr, class: WorkClass, peer_bytes: usize) -> bool {
        self.find(to).is_some_and(|(peer, link)| link.work_bytes[class as usize] >= peer_bytes / peer.links.len())
    }

    /// Returns whether the queue for the shard `to` has capacity for `content`, which is a request or a response.
    ///
    /// Unlike work messages, requests and responses are not limited by credit. Without this check, many large ones
    /// could overflow the queue and reset the link.
    #[must_use]
    pub fn has_capacity(&self, to: ShardAddr, content: &impl Serialize) -> bool {
        let queued_bytes = self.find(to).map_or(0, |(peer, _)| peer.queued_bytes());
        let capacity = limits::SHARD_LINK_REQUEST_BYTES.saturating_sub(queued_bytes).max(limits::SHARD_MSG_SMALL_BYTES);
        // If the queue is nearly empty, any content fits, so the encoded size need not be computed.
        queued_bytes <= limits::SHARD_LINK_FRAGMENT_BYTES || codec::encoded_len(content) <= capacity
    }

    /// Returns the link class that carries `msg`. A response also counts as large if it does not fit in one frame.
    #[must_use]
    pub fn class_of(&self, msg: &ShardMsg) -> LinkClass {
        if let ShardMsg::LeaderResponse(response) = msg
            && let Ok(
                ShardResponse::Read { .. }
                | ShardResponse::Reads { .. }
                | ShardResponse::Call { .. }
                | ShardResponse::Online { .. },
            ) = &response.result
            && codec::encoded_len(&response.result) > limits::LARGE_RESPONSE_BYTES.min(self.fragment_max)
        {
            return LinkClass::LargeResponse;
        }
        LinkClass::ShardMsg
    }

    /// Queues a message for the shard `to`. The message is dropped if no link is open to the process (node and
    /// incarnation) in that address.
    pub fn send(&mut self, to: ShardAddr, msg: ShardMsg) {
        let class = self.class_of(&msg);
        let shard = usize::from(to.id().0);
        let Some(peer) = self.peers.iter_mut().find(|p| p.process.is_same_process(to) && shard < p.links.len()) else {
            self.counters.remote_msgs_dropped += 1;
            return;
        };
        self.counters.remote_msgs_out += 1;
        if let ShardMsg::Run(MsgRun::Deliveries { bodies, targets }) = &msg {
            self.counters.remote_msgs_bodies_shared += targets.len().saturating_sub(bodies.len()) as u64;
        }
        peer.links_mut(class)[shard].put(msg, &mut self.counters);
        if peer.queued_bytes() > limits::SHARD_LINK_QUEUE_MAX {
            self.fail(to.node(), ShardLinkFault::Overflow);
        }
    }

    /// Marks stalled links as failed, and appends to `out` the frames that can be sent now. Data that exceeds the flow
    /// control window stays queued. The shard calls this after it has processed its inputs.
    pub fn flush(&mut self, now: Instant, out: &mut Vec<Output>) {
        while let Some(peer) = self.peers.iter().find(|p| p.all_links().any(|link| link.is_stalled(now))) {
            self.fail(peer.process.node(), ShardLinkFault::Stall);
        }
        for peer in &mut self.peers {
            for link in peer.links.iter_mut().chain(&mut peer.response_links) {
                while let Some(mut frame) = link.next_frame(now, self.fragment_max, &mut self.counters) {
                    wukong_proto::peer::set_frame_level(&mut frame, self.feature_level);
                    out.push(Output::Frame { to: peer.process.node(), class: link.class, frame: frame.into() });
                }
            }
        }
    }

    /// Returns the time at which a flush or reset is due even without new input. `Instant(0)` means immediately.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if !self.failed.is_empty() {
            return Instant(0);
        }
        self.peers.iter().flat_map(Peer::all_links).map(ShardLink::deadline).min().unwrap_or(Instant::NEVER)
    }

    /// Returns the total bytes in the send queues and reassembly buffers.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.peers.iter().map(|peer| peer.queued_bytes() + peer.reassembly_bytes()).sum()
    }

    /// Processes a frame of shard messages. Returns the batch that the frame completes, if any.
    ///
    /// An invalid frame marks the link as failed (see [`Self::take_failed`]).
    pub fn receive(&mut self, now: Instant, node: NodeId, frame: &Bytes) -> Option<ReceivedBatch> {
        self.read(now, node, frame).unwrap_or_else(|fault| {
            self.fail(node, fault);
            None
        })
    }

    fn read(&mut self, now: Instant, node: NodeId, frame: &Bytes) -> Result<Option<ReceivedBatch>, ShardLinkFault> {
        self.counters.remote_msgs_frames_in += 1;
        let class = wukong_proto::peer::frame_class(frame).and_then(LinkClass::from_u8);
        let class = class.filter(|class| class.carries_shard_msgs()).ok_or(ShardLinkFault::Unreadable)?;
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
        let link = peer.links_mut(class).get_mut(usize::from(head.from.id().0)).ok_or(ShardLinkFault::Unreadable)?;
        let clocks = Clocks { sent_at: head.clock, received_at: now };
        Ok(link.receive(now, &head, fragment)?.map(|batch| ReceivedBatch { from: head.from, class, clocks, batch }))
    }
}

counters! {
    /// Counters for the shard messages that a shard has exchanged with other nodes since it started.
    ShardLinkCounters:
    /// Shard messages queued for other nodes.
    remote_msgs_out,
    /// Shard messages dropped because no link to the target process was open.
    remote_msgs_dropped,
    /// Chat messages that were not encoded again, because their batch already contained them for other recipients.
    remote_msgs_bodies_shared,
    /// Frames of shard messages sent to other nodes.
    remote_msgs_frames_out,
    /// Frames sent whose batch continued in the next frame.
    remote_msgs_fragments_out,
    /// Bytes of frames of shard messages sent to other nodes.
    remote_msgs_bytes_out,
    /// Frames of shard messages received from other nodes.
    remote_msgs_frames_in,
    /// Frames dropped because they belonged to a closed link.
    remote_msgs_frames_stale,
    /// Links reset because a frame was lost or duplicated.
    remote_msgs_gaps,
    /// Links reset because a send queue or reassembly buffer exceeded its limit.
    remote_msgs_overflows,
    /// Links reset because the peer did not acknowledge data in time.
    remote_msgs_stalls,
    /// Links reset because a frame or batch could not be decoded.
    remote_msgs_unreadable,
    /// Links reset because a message failed validation.
    remote_msgs_invalid,
}
