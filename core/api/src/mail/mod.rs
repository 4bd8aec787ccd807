//! Mail between machines, on the same shard or another (docs/architecture.md, "Rules that hold everywhere").
//!
//! All of it may go to another node, so its types derive `Serialize` and `Deserialize`. An `Instant` needs nothing more: wherever it
//! stands, it arrives as what remained of it, on the receiver's clock. A field with an `Arc` takes `#[serde(with = "wukong_base::shared")]`.
//! Fields and variants are known by their order: a change of a released one is a new version of the wire (`link::WIRE`).
//! What may come from another node is listed in `plausible.rs`.

mod answer;
mod ask;
mod forward;
mod notice;
mod plausible;
mod push;
mod told;
mod work;

pub use answer::{Absences, Answer, ConnectVerdict, PairFacts, SettledEnd};
pub use ask::{
    AskPair, CheckJob, EventJob, Forgotten, MembershipsDue, OwedPart, Question, ReadAnswer, ReadJob, Reader, Want,
};
pub use forward::{Forward, SendOutcome};
pub use notice::{Notice, RollCall, RollEntry};
pub use push::{PushId, PushOutcome, Receipt, Share, SlotPush};
pub use told::{Ask, Declined, Ticket, Told};
pub use work::{ConnectEvent, Deliveries, Delivery, Push, SendEvent, Work, WorkClass};

use alloc::boxed::Box;
use alloc::sync::Arc;
use serde::{Deserialize, Serialize};

/// Mail from one shard to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Mail {
    /// A step of a message on its way.
    Work(Work),
    /// Wants an answer.
    Question(Question),
    Answer(Answer),
    /// A question to the leader of a slot in a cluster, and what became of it.
    Ask(Box<Ask>),
    Told(Box<Told>),
    /// Wants none.
    Notice(Notice),
    /// Returns credits for work dealt with.
    Credit {
        class: WorkClass,
        count: u32,
    },
}

impl Mail {
    /// Those that other mail for the same shard may hold too: on a link they travel once.
    pub(crate) fn deliveries_mut(&mut self) -> &mut [Arc<Delivery>] {
        match self {
            Self::Work(Work::Push(push)) => &mut push.deliveries,
            Self::Work(Work::SlotPush(push)) => &mut push.deliveries,
            Self::Work(Work::Deliver { delivery, .. }) => core::slice::from_mut(delivery),
            _ => &mut [],
        }
    }
}

/// A channel in memory at its authority, for as long as it stays there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelRef {
    pub index: u32,
    pub activation: u64,
}
