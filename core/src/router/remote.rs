//! Passes shard messages between this shard and the links to other nodes, and validates received messages.
//!
//! A link encodes shard messages in *batches*. A large batch is split into several frames.

use super::Router;
use crate::ids::{LinkClass, NodeId, ShardAddr};
use crate::link::shard_msg::{Batch, Clocks, ReceivedBatch, ShardLinkFault, decode};
use crate::observation::{Observation, ShardMsgTrace};
use crate::output::Output;
use crate::shard_msg::ShardMsg;
use alloc::vec::Vec;
use bytes::Bytes;

impl Router {
    /// Reports to the simulator that `msg` is the next message that `to` must receive.
    pub(super) fn trace_sent(&mut self, to: ShardAddr, msg: &ShardMsg) {
        if self.ctx.config.trace_shard_msgs
            && let Some((trace, batch)) = self.trace_msg(self.ctx.me(), to, self.shard_links.class_of(msg), msg)
        {
            self.ctx.observe(Observation::ShardMsgSent(trace, batch.into()));
        }
    }

    pub(super) fn send_on_link(&mut self, to: ShardAddr, msg: ShardMsg) {
        self.shard_links.send(to, msg);
    }

    /// Handles a shard message frame from `node`, and returns the sending shard and the decoded messages.
    ///
    /// Returns `None` if the frame does not complete a batch. If the batch is unreadable or invalid, marks the link as
    /// failed and also returns `None`.
    pub fn receive_remote(&mut self, node: NodeId, frame: &Bytes) -> Option<(ShardAddr, Vec<ShardMsg>)> {
        let ReceivedBatch { from, class, clocks, batch } = self.shard_links.receive(self.ctx.now.mono, node, frame)?;
        let mut msgs =
            decode(&batch, clocks).inspect_err(|_| self.shard_links.fail(node, ShardLinkFault::Unreadable)).ok()?;
        let is_valid = msgs.iter_mut().all(|msg| {
            msg.is_valid(from, self.ctx.me())
                && self.shared_uids.restore(from, msg)
                && self.count_remote_work(from, msg)
        });
        if !is_valid {
            self.shard_links.fail(node, ShardLinkFault::Invalid);
            return None;
        }
        if self.ctx.config.trace_shard_msgs {
            // The first decoding converted the times in the messages to this node's clock. Decode again without that
            // conversion, because the sender computed the checksum over its own times.
            let me = self.ctx.me();
            let items = |msg: ShardMsg| if let ShardMsg::Run(run) = msg { run.into_msgs(me) } else { alloc::vec![msg] };
            for msg in decode(&batch, Clocks::default()).unwrap_or_default().into_iter().flat_map(items) {
                if let Some((trace, _)) = self.trace_msg(from, me, class, &msg) {
                    self.ctx.observe(Observation::ShardMsgReceived(trace));
                }
            }
        }
        Some((from, msgs))
    }

    /// Returns the trace record for `msg`, and the encoded bytes that its checksum covers (a batch that contains only
    /// `msg`). Returns `None` if there is no link, or if `msg` is exempt from the order that the trace verifies.
    fn trace_msg(
        &self,
        from: ShardAddr,
        to: ShardAddr,
        class: LinkClass,
        msg: &ShardMsg,
    ) -> Option<(ShardMsgTrace, Vec<u8>)> {
        if msg.is_urgent() {
            return None;
        }
        let link = self.shard_links.link_id(if from == self.ctx.me() { to.node() } else { from.node() })?;
        let batch = Batch::from_msg(msg.clone()).into_bytes();
        Some((ShardMsgTrace { from, to, link, class, checksum: crc32fast::hash(&batch) }, batch))
    }

    /// Tests the codec: replaces every n-th local message with the result of encoding and decoding it, where n is
    /// `ShardConfig::shard_msg_encode_every`.
    #[cold]
    pub(super) fn sample_codec_round_trip(&mut self, msg: &mut ShardMsg) {
        self.msgs_since_codec_check = (self.msgs_since_codec_check + 1) % self.ctx.config.shard_msg_encode_every;
        if self.msgs_since_codec_check == 0 {
            let decoded = decode(Batch::from_msg(msg.clone()).bytes(), Clocks::default());
            *msg = decoded.ok().and_then(|mut msgs| msgs.pop()).expect("shard message must decode after encoding");
        }
    }

    /// Asks the driver (the runtime or the simulator) to reset the failed links. The driver then notifies all shards on
    /// both nodes.
    pub(super) fn reset_failed_links(&mut self) {
        while let Some((process, fault)) = self.shard_links.take_failed() {
            self.ctx.observe(Observation::ShardLinkFailed { node: process.node(), fault });
            self.ctx.push_output(Output::PeerReset { to: process.node(), incarnation: process.incarnation() });
        }
    }
}
