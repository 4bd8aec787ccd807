//! The fault `stray-frames` and its check (`STRAY-FRAME`): a shard takes no message from a frame that is malformed, or
//! that belongs to another cluster, node or process.

use super::World;
use crate::state_machine::SimStateMachine;
use bytes::{Bytes, BytesMut};
use wukong_check::history::cluster::FaultSite;
use wukong_check::scenario::fault::FaultKind;
use wukong_core::Input;
use wukong_core::ids::LinkClass;
use wukong_core::shard_msg::store_check::CheckFrame;
use wukong_proto::peer::{FRAME_HEADER_BYTES, FrameHead, decode_frame, frame_class, start_frame};

/// The state of the fault in one process.
#[derive(Debug, Default)]
pub(super) struct StrayFrames {
    /// The number of frames that are still to be copied.
    pub due: u32,
    /// The number of malformed frames that the process has received, and has not yet reported.
    pub unreported: u32,
}

/// Changes the head of a frame.
type Defect = fn(&mut FrameHead);

/// The link counter that a malformed frame increments.
const MALFORMED: &str = "frames_refused";

/// The defects of a stray frame, each with the link counter for its kind.
const DEFECTS: [(&str, Defect); 5] = [
    ("frames_other_cluster", |head| head.cluster_low += 1),
    ("frames_misrouted", |head| head.to += 1),
    ("frames_misrouted", |head| head.to_incarnation += 1),
    ("frames_old_sender", |head| head.from_incarnation += 1),
    (MALFORMED, |head| head.from_shard = 200),
];

/// Returns a copy of `frame` with `defect`, or `None` if it has no such copy. A frame of shard messages can only be
/// malformed, by a missing head.
fn with_defect(frame: &Bytes, (counter, defect): (&str, Defect)) -> Option<Bytes> {
    let class = frame_class(frame).and_then(LinkClass::from_u8).filter(|_| !CheckFrame::matches(frame))?;
    if class.carries_shard_msgs() {
        return (counter == MALFORMED).then(|| frame.slice(..FRAME_HEADER_BYTES));
    }
    let mut head = decode_frame(frame).ok()?.head;
    defect(&mut head);
    let mut encoded = BytesMut::new();
    start_frame(&mut encoded, 0, 0, &head);
    // If a protobuf field occurs twice, the later value counts.
    Some([frame, &encoded[FRAME_HEADER_BYTES..]].concat().into())
}

impl<M: SimStateMachine> World<M> {
    /// Passes a stray copy of `input` to the shard, if it is a frame of another node and the fault is active.
    pub(super) fn handle_stray_frame(&mut self, n: usize, shard: u8, input: &Input) {
        let (1.., Input::PeerFrame { node, incarnation, frame }) = (self.nodes[n].process.stray_frames.due, input)
        else {
            return;
        };
        let (counter, defect) = *self.rng.fault.pick(&DEFECTS);
        let Some(frame) = with_defect(frame, (counter, defect)) else { return };
        let state = &mut self.nodes[n].process.stray_frames;
        state.due -= 1;
        state.unreported += u32::from(counter == MALFORMED);
        // The shard resets the link on which a malformed frame has arrived.
        if let Some(peer) = self.peer_host(n, *node).filter(|_| counter == MALFORMED) {
            self.history.faults.push((FaultKind::Reset, self.now, self.now));
            self.history.set_fault_site(FaultSite::Link(n as u8, peer as u8));
        }
        let before = self.link_counters(n, shard, ["frames_in", "messages_in"]);
        self.handle_input(n, shard, Input::PeerFrame { node: *node, incarnation: *incarnation, frame });
        let Some(([frames, messages], [frames_after, messages_after])) =
            before.zip(self.link_counters(n, shard, ["frames_in", "messages_in"]))
        else {
            return;
        };
        if messages_after > messages {
            self.report_violation("STRAY-FRAME", format!("n{n} accepts a frame that must count as {counter}"));
        } else if frames_after > frames {
            self.coverage.hit("stray frame ignored");
        }
    }

    /// Returns the link counters `names` of a shard, or `None` if it does not report them yet.
    fn link_counters(&self, n: usize, shard: u8, names: [&str; 2]) -> Option<[u64; 2]> {
        let counters = self.nodes[n].process.shards[usize::from(shard)].machine.as_shard()?.view().metrics().links;
        let [first, second] = names.map(|name| counters.iter().find(|counter| counter.name == name));
        Some([first?.value, second?.value])
    }
}
