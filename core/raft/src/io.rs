//! What a replica and its owner say to each other.

use super::config::{Config, Replica};
use super::group::Role;
use super::journal::WriteToken;
use super::message::{Entry, Envelope, Item, RefuseKind, Snapshot};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use smallvec::SmallVec;
use wukong_base::ids::{Epoch, Position};
use wukong_base::replica::Assignment;

/// What enters a group.
#[derive(Clone, Debug)]
pub enum Input {
    Message(Envelope),
    /// `deadline` has passed. An early one does nothing.
    Tick,
    /// This write is durable, and all before it: a sync that took several is reported once.
    Persisted(WriteToken),
    PersistFailed(WriteToken),
    /// Answer to [`Output::ReadLog`]; None: the disk could not.
    LogRead {
        request: u64,
        entries: Option<Vec<Entry>>,
    },
    Propose {
        ctx: u64,
        batch: Batch,
    },
    ProposeConfig {
        ctx: u64,
        change: super::config::ConfChange,
    },
    Transfer {
        ctx: u64,
        target: Replica,
    },
    /// A linearizable read.
    Read {
        ctx: u64,
    },
    /// A read by lease; elected leaders only.
    LeaseRead {
        ctx: u64,
    },
    /// The owner made a snapshot; what is before it may be dropped from the log, except `keep` entries.
    SnapshotTaken {
        snapshot: Arc<Snapshot>,
        keep: u64,
    },
    /// The owner needs no entry up to here, and drops them. Of those that a member may lack the last `keep` stay: who lacks more
    /// begins at a snapshot. For who has taken one, more stay (`limits::SNAPSHOT_CATCH_UP_FACTOR`).
    Compact {
        upto: u64,
        keep: u64,
    },
    /// Answer to [`Output::ReadSnapshot`]; None: there is no such snapshot any more.
    SnapshotRead {
        to: Replica,
        id: u64,
        offset: u64,
        chunk: Option<(Bytes, bool)>,
    },
    /// A chunk was written (`Ok(false)`), the whole snapshot is there and whole (`Ok(true)`), or it is not (`Err`).
    SnapshotWritten {
        id: u64,
        outcome: Result<bool, ()>,
    },
    /// The state machine now stands at the snapshot's base.
    Restored,
    /// Assigned mode: what the slot says.
    Assign(Arc<Assignment>),
    /// Assigned mode: this process leads the assignment's epoch, settled, forgot the replica, and goes on (4.19).
    Resume(Arc<Assignment>),
    /// Assigned mode: give the leadership to `target` (4.18, Handover).
    Handover {
        target: Replica,
    },
    /// A peer is reachable again.
    PeerUp(Replica),
    /// The link to a peer broke. Elected mode: if that one leads or nobody does, followers stand at once, in this order. Assigned mode:
    /// a handover to it is given up.
    PeerDown {
        peer: Replica,
        order: super::fast_election::CampaignOrder,
    },
    /// Assigned mode: a peer was found to lack something that this leader may not know of (4.19).
    WakeForRepair(Replica),
}

/// Entries of one proposal.
pub type Batch = SmallVec<[Bytes; 1]>;

/// What one write holds, in this order.
pub type Ops = SmallVec<[Op; 1]>;

/// What one append adds to a log.
pub type Items = SmallVec<[Item; 1]>;

/// A part of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    HardState {
        epoch: Epoch,
        voted_for: Option<Replica>,
    },
    Append(Items),
    /// Keep the log up to here.
    Truncate(Position),
    /// The log begins after the snapshot; everything else is gone, unless it continues it (`keep_log`).
    ApplySnapshot {
        snapshot: Arc<Snapshot>,
        keep_log: bool,
    },
    /// Drop the log up to here; it is part of the snapshot.
    Compact {
        base: Position,
        config: Arc<Config>,
        config_index: u64,
    },
    CommitHint {
        hw: u64,
    },
}

/// What became of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Committed {
        first: u64,
        last: u64,
        epoch: Epoch,
    },
    /// It may have been stored or not: retry with the same key.
    Unknown,
    /// Never appended.
    Refused {
        kind: RefuseKind,
        leader: Option<Replica>,
    },
}

/// Something that must not happen, or that an operator has to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Alarm {
    /// A follower claims more of this epoch than its leader has.
    FollowerAhead,
    /// A store acknowledged items and lost them.
    AckedEntriesLost,
    /// A leader's answer would cut what is committed.
    TruncateBelowCommit,
    TwoLeaders,
    InvalidItems,
}

/// What an assigned leader tells the slot leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// The epoch's mark is committed.
    Ready {
        epoch: Epoch,
    },
    JointStable {
        epoch: Epoch,
        config_version: u64,
    },
    /// A learner lacks little enough to become a voter.
    CaughtUp {
        epoch: Epoch,
        learner: Replica,
    },
    /// Fenced itself at this end; the target holds all of it.
    HandoverReady {
        epoch: Epoch,
        end: Position,
        target: Replica,
    },
    /// Fenced itself, and nothing came of it.
    NeedElect {
        epoch: Epoch,
    },
}

/// What leaves a group. FIFO.
#[derive(Clone, Debug)]
pub enum Output {
    Send(Envelope),
    Persist {
        token: WriteToken,
        ops: Ops,
    },
    ReadLog {
        request: u64,
        from: u64,
        to: u64,
        max_bytes: usize,
    },
    /// Everything up to here is committed: apply it, as far as it is durable here.
    Committed {
        hw: u64,
    },
    Outcome {
        ctx: u64,
        outcome: Outcome,
    },
    /// A read may be served once everything up to `index` is applied.
    ReadReady {
        ctx: u64,
        index: Result<u64, RefuseKind>,
    },
    Role {
        epoch: Epoch,
        role: Role,
        leader: Option<Replica>,
    },
    /// A follower must begin at a snapshot, and there is none.
    SnapshotNeeded {
        to: Replica,
    },
    ReadSnapshot {
        to: Replica,
        id: u64,
        offset: u64,
    },
    WriteSnapshot {
        snapshot: Arc<Snapshot>,
        offset: u64,
        bytes: Bytes,
        last: bool,
    },
    /// The log was based on this snapshot, durably: bring the state machine there.
    Restore {
        snapshot: Arc<Snapshot>,
    },
    Report(Report),
    /// Nothing is outstanding; the owner may forget this replica after writing the head row. `lagging` voters lack something.
    Quiesced {
        lagging: Vec<Replica>,
    },
    Alarm(Alarm),
}
