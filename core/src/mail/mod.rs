//! Mail between machines, on the same shard or another (docs/architecture.md, "Rules that hold everywhere").

mod answer;
mod ask;
mod notice;
mod work;

pub use answer::{Absences, Answer, ConnectVerdict, PairFacts};
pub use ask::{
    AskPair, CheckJob, EventJob, Forgotten, MembershipsDue, OwedPart, Question, ReadAnswer, ReadJob, Reader, Want,
};
pub use notice::{Notice, RollCall, RollEntry};
pub use work::{ConnectEvent, Deliveries, Delivery, Push, SendEvent, Work, WorkClass};

/// Mail from one shard to another.
#[derive(Clone, Debug)]
pub enum Mail {
    /// A step of a message on its way.
    Work(Work),
    /// Wants an answer.
    Question(Question),
    Answer(Answer),
    /// Wants none.
    Notice(Notice),
    /// Returns credits for work dealt with.
    Credit {
        class: WorkClass,
        count: u32,
    },
}

/// A channel in memory at its authority, for as long as it stays there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChannelRef {
    pub index: u32,
    pub activation: u64,
}
