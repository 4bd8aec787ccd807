//! Observations for logs and metrics. Dropping one changes no behaviour.

use crate::link::mail::MailFault;
use wukong_base::error::{CloseReason, LoginFault, StoreFault};
use wukong_base::ids::{ConnId, Feed, Receiver, ShardAddr, SlotId};
use wukong_proto::{Text, Violation};
use wukong_store::hooks::Cause;

/// Something worth telling an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// Hydration ended: slots lead and calls are served.
    Ready,
    /// At once, also when the answer waits.
    ConnectRefused {
        conn: ConnId,
        uid: Text,
        fault: LoginFault,
    },
    /// A connection begins with what is no login; it is closed. `what` it said, for a log.
    NoLogin {
        conn: ConnId,
        what: &'static str,
    },
    Connected {
        conn: ConnId,
        uid: Text,
    },
    Broken {
        conn: ConnId,
        violation: Violation,
    },
    Closed {
        conn: ConnId,
        reason: CloseReason,
    },
    StoreFailed {
        fault: StoreFault,
    },
    /// The shard ends: a write failed, and what it promised can no longer be kept.
    Halted {
        fault: StoreFault,
    },
    /// A replica noticed what must not happen: an operator has to look at the disks of the slot's members.
    RaftAlarm {
        slot: SlotId,
        alarm: wukong_raft::group::Alarm,
    },
    /// A peer sent what cannot be read; its link is reset.
    PeerBroken {
        node: wukong_base::ids::NodeId,
        error: crate::link::FrameError,
    },
    /// These two only with `ShardConfig::mail_traced`.
    /// The mail itself comes with it, encoded.
    MailSent(MailTrace, bytes::Bytes),
    MailArrived(MailTrace),
    /// Mail to or from a peer cannot go on: the link is reset.
    MailFailed {
        node: wukong_base::ids::NodeId,
        fault: MailFault,
    },
    /// A slot took a snapshot of its leader; this is what it has applied now.
    SlotRestored {
        slot: SlotId,
        applied: u64,
        /// The process before this one had begun with it.
        at_boot: bool,
    },
    /// What a channel needs cannot be read: it refuses everything until it is read again, on demand.
    ChannelStopped {
        channel: wukong_base::ids::ChannelKey,
        fault: StoreFault,
    },
    /// Calls of a feed begin to fail, and why; or, with an empty text, to succeed again.
    FeedTurned {
        feed: Feed,
        error: Text,
    },
    /// The same of somebody who is asked.
    CheckerTurned {
        receiver: Receiver,
        error: Text,
    },
    /// So many items became a dead letter.
    DeadLetter {
        feed: Feed,
        cause: Cause,
        items: u64,
    },
    SlotStopped {
        slot: SlotId,
        why: &'static str,
    },
}

/// A mail between nodes, as one end saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MailTrace {
    pub from: ShardAddr,
    pub to: ShardAddr,
    /// The link that this end has to the other node.
    pub link: u64,
    pub checksum: u32,
}
