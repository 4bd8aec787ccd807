//! The events that the simulator records during a run.
//!
//! An *intent* is a message that a client or a backend intended to send, including all its retries. The *core* is the
//! server logic under test, which runs in shards.

use super::{ChannelIx, ConnIx, History, IntentIx, ViolationFlags};
use wukong_api::error::CloseReason;

/// An event that the simulator observed during a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The server wrote a CONNACK.
    Connack {
        /// The client connection.
        conn: ConnIx,
        /// The reason code. 1 means success.
        reason: u8,
    },
    /// Disk space started or stopped counting as low. It counts as low only while all shards know that it is low.
    DiskSpace {
        /// Whether disk space is low.
        low: bool,
    },
    /// The server processed the last byte of a SEND.
    SendIn {
        /// The sender's connection.
        conn: ConnIx,
        /// The message in the SEND.
        intent: IntentIx,
    },
    /// The server wrote a SENDACK.
    AckOut {
        /// The sender's connection.
        conn: ConnIx,
        /// The message that the SENDACK responds to.
        intent: IntentIx,
        /// The message ID in the SENDACK.
        id: i64,
        /// The message seq in the SENDACK. 0 if the message was not stored.
        seq: u64,
        /// The reason code. 1 means success.
        reason: u8,
        /// The checks that failed when the frame was written.
        violations: ViolationFlags,
    },
    /// The server wrote a RECV.
    RecvOut {
        /// The recipient's connection.
        conn: ConnIx,
        /// The channel of the message.
        channel: ChannelIx,
        /// The message seq. 0 for a message that is not stored.
        seq: u64,
        /// The message ID.
        id: i64,
        /// The intent that produced the message.
        intent: IntentIx,
        /// Whether the frame has the DUP flag, which marks a redelivery.
        dup: bool,
        /// The checks that failed when the frame was written.
        violations: ViolationFlags,
    },
    /// A shard read messages from the log and sent them to connections that had missed them. This happened in the
    /// shard's turn (event loop iteration) that just ended.
    CaughtUp {
        /// The shard, encoded like [`ConnInfo::shard`](super::ConnInfo::shard).
        shard: u8,
        /// Number of such RECVs.
        messages: u64,
    },
    /// The server wrote an EVENT frame.
    EventOut {
        /// The recipient's connection.
        conn: ConnIx,
        /// Index in [`History::calls`] of the first call that submitted the event.
        call: u32,
    },
    /// The server processed the last byte of a RECVACK.
    RecvAckIn {
        /// The recipient's connection.
        conn: ConnIx,
        /// The acknowledged message ID.
        id: i64,
    },
    /// The server processed a PING.
    PingIn {
        /// The client connection.
        conn: ConnIx,
    },
    /// The server wrote a PONG.
    PongOut {
        /// The client connection.
        conn: ConnIx,
    },
    /// The core asked the runtime to close a connection.
    CloseOut {
        /// The client connection.
        conn: ConnIx,
        /// The core's reason for closing it.
        reason: CloseReason,
    },
    /// The client or the network ended a connection.
    ConnBroken {
        /// The client connection.
        conn: ConnIx,
    },
    /// A client stopped or resumed reading from its connection.
    Frozen {
        /// The client connection.
        conn: ConnIx,
        /// `true` if the client stopped reading, `false` if it resumed.
        on: bool,
    },
    /// The server wrote a DISCONNECT.
    Disconnect {
        /// The client connection.
        conn: ConnIx,
        /// The reason code in the frame.
        reason: u8,
    },
    /// The core closed a connection as idle, or left one open for longer than the idle timeout.
    ConnIdle {
        /// The client connection.
        conn: ConnIx,
        /// Time without input from the client, in nanoseconds.
        duration: u64,
        /// `true` if the core closed the connection, `false` if it should have but did not.
        closed: bool,
    },
    /// The core wrote data that violates the wire protocol.
    ProtocolViolation {
        /// The client connection.
        conn: ConnIx,
        /// A description of the invalid data.
        reason: &'static str,
    },
    /// A row of a channel's log was written. The row is not durable yet.
    Stored {
        /// The channel of the log.
        channel: ChannelIx,
        /// The seq of the row.
        seq: u64,
        /// The intent that produced the message.
        intent: IntentIx,
        /// The message ID.
        id: i64,
        /// Index of the node that wrote the row first.
        node: u8,
    },
    /// A log row was written that cannot be decoded or that matches no valid SEND.
    PhantomRow {
        /// Number of the write batch that contains the row.
        batch: u64,
        /// A description of the invalid row.
        reason: &'static str,
    },
    /// A channel's `distributed` watermark was written too early: it covers a message whose push is still in flight.
    /// The watermark is the seq up to which messages count as pushed to their recipients. It is stored in the channel's
    /// head row, which summarizes the log.
    EarlyDistributed {
        /// The channel of the head row.
        channel: ChannelIx,
        /// The `distributed` seq in the head row.
        distributed: u64,
        /// The lowest seq whose push has not arrived.
        in_flight: u64,
    },
    /// A process exited for any reason, including a graceful shutdown.
    Crash {
        /// Index of the node.
        node: u8,
        /// Number of the last write batch that remains on disk. Later batches are lost.
        last_surviving_batch: u64,
    },
    /// A process started.
    Boot {
        /// The new process, encoded like [`ConnInfo::incarnation`](super::ConnInfo::incarnation).
        incarnation: u64,
    },
    /// A graceful shutdown has completed all pending work, so the server has nothing to redeliver after the restart.
    Drained,
    /// All shards of all running nodes are now ready. Before this, a ready shard may have to reject requests that need
    /// the other shards.
    Ready,
    /// A process was told to drain its clients before a shutdown.
    Draining {
        /// Index of the node.
        node: u8,
    },
    /// A process was told to shut down.
    Stopping {
        /// Index of the node.
        node: u8,
    },
    /// A process is exiting because its graceful shutdown completed or timed out.
    Stopped {
        /// Index of the node.
        node: u8,
    },
    /// A shard was notified that a write failed.
    WriteFailed {
        /// The shard, encoded like [`ConnInfo::shard`](super::ConnInfo::shard).
        shard: u8,
    },
    /// A shard halted after a storage failure, so its process will exit.
    Halted {
        /// The shard, encoded like [`ConnInfo::shard`](super::ConnInfo::shard).
        shard: u8,
    },
    /// The recovery phase started: all faults have ended and clients behave correctly from now on.
    RecoveryStarted,
    /// A node of a cluster gained or lost the leadership of a slot.
    Leadership {
        /// The slot number.
        slot: u16,
        /// Index of the node.
        node: u8,
        /// `true` if the node started to serve the slot, `false` if it stopped.
        on: bool,
    },
}

impl Event {
    /// Returns whether the in-memory state of `slot` starts empty after this event of the run `h`, because the slot got
    /// a new leader or a standalone node started.
    #[must_use]
    pub const fn resets_slot_state(&self, h: &History, slot: u16) -> bool {
        match self {
            Self::Boot { .. } => !h.is_cluster(),
            Self::Leadership { slot: changed, on: true, .. } => *changed == slot,
            _ => false,
        }
    }
}
