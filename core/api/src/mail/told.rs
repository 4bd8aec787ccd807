//! The pair of mails in which a question travels to the leader of a slot, and what is particular to each kind of question
//! (cluster-and-raft 4.24). A new kind needs a line in `back_mut`, `refused` and `Answer::fits`; if it only reads, in `repeat` and
//! `reads_slot`, too.

use super::{Answer, PairFacts, Question, ReadAnswer};
use crate::api::{ApiAnswer, Repeat};
use crate::route::Route;
use alloc::boxed::Box;
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_base::ids::{Epoch, ShardAddr, SlotId};
use wukong_base::time::Instant;
use wukong_store::tables::user::UserCommand;
use wukong_store::tables::{Command, Outcome};

/// The asker's number of a question, and how often it has sent it: only the answer to the last attempt counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    pub number: u64,
    pub attempt: u32,
}

/// A question to the leader of a slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ask {
    pub ticket: Ticket,
    pub slot: SlotId,
    /// It is taken in this epoch only. Otherwise a leader that is elected anew would take what was sent behind one that it declined.
    pub epoch: Epoch,
    /// It is not begun after this.
    pub deadline: Instant,
    pub question: Question,
}

/// What became of an [`Ask`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Told {
    pub ticket: Ticket,
    pub result: Result<Answer, Declined>,
}

/// Why a question has no answer. Unless it is `Unknown`, nothing was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Declined {
    /// The slot is served there, in a later epoch.
    Moved(Route),
    /// It is not served here, and no later leader is known.
    NoLeader,
    /// Too much is under way, or no majority confirmed the leader.
    Busy,
    /// It was begun, and did not end in time.
    Unknown,
}

impl Question {
    /// Where the answer goes. None: it is no question to the leader of a slot.
    pub fn back_mut(&mut self) -> Option<&mut ShardAddr> {
        Some(match self {
            Self::Membership { back, .. } => &mut back.shard,
            Self::Memberships(due) => &mut due.back.shard,
            Self::SendBan { back, .. } => &mut back.shard,
            Self::Pair(ask) => &mut ask.back.shard,
            Self::Read(job) => &mut job.back.shard,
            Self::Event(job) => &mut job.back.shard,
            Self::Online { back, .. } | Self::Propose { back, .. } | Self::Delete { back, .. } => &mut back.shard,
            Self::Call { back, .. } => &mut back.shard,
            _ => return None,
        })
    }

    /// The answer of its kind that says no. [`Refusal::Timeout`]: it may have been done.
    pub fn refused(self, why: Refusal) -> Option<Answer> {
        Some(match self {
            Self::Membership { back, uid, .. } => Answer::Membership { channel: back.who, uid, recorded: false },
            Self::Memberships(due) => Answer::Memberships { owed: due.back.who, recorded: false },
            Self::SendBan { back, .. } => Answer::SendBan { conn: back.who, banned: None },
            Self::Pair(ask) => {
                let pair = PairFacts { later: true, ..PairFacts::default() };
                Answer::Pair { channel: ask.back.who, sender: ask.sender, pair }
            }
            Self::Read(job) => Answer::Read { reader: job.back.who, answer: Box::new(ReadAnswer::empty(Err(why))) },
            Self::Event(job) => Answer::Event { call: job.back.who, result: Box::new(Err(why)) },
            Self::Online { back, .. } => Answer::Online { call: back.who, devices: Err(why) },
            Self::Propose { back, .. } => {
                let outcome = if why == Refusal::Timeout { Outcome::Unknown } else { Outcome::Stale };
                Answer::Proposed { call: back.who, outcome: Box::new(outcome) }
            }
            Self::Delete { back, .. } => Answer::Deleted { call: back.who, result: Err(why) },
            Self::Call { back, .. } => Answer::Call { call: back.who, answer: Box::new(ApiAnswer::Refused(why)) },
            _ => return None,
        })
    }

    pub fn repeat(&self) -> Repeat {
        match self {
            Self::SendBan { .. } | Self::Pair(_) | Self::Read(_) | Self::Online { .. } => Repeat::Freely,
            // The rows have versions.
            Self::Membership { .. } | Self::Memberships(_) => Repeat::Freely,
            // A cursor of commands only rises.
            Self::Propose { command, .. }
                if matches!(**command, Command::User(UserCommand::Taken { handed: false, .. })) =>
            {
                Repeat::Freely
            }
            Self::Call { request, .. } => request.repeat(),
            _ => Repeat::Never,
        }
    }

    /// Whether it is answered by the slot's tables or registry, so that the leader is confirmed first. Channels confirm their own reads.
    pub fn reads_slot(&self) -> bool {
        match self {
            Self::SendBan { .. } | Self::Pair(_) | Self::Online { .. } => true,
            Self::Call { request, .. } => request.reads_slot(),
            _ => false,
        }
    }

    pub const fn is_call(&self) -> bool {
        matches!(self, Self::Call { .. })
    }
}
