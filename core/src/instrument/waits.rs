//! The events from which the simulator checks that waiters are served in order.

use crate::ctx::RunKey;
use crate::ids::{NodeId, ShardAddr};
use crate::shard_msg::WorkClass;

/// A scarce resource for which the state machines of one shard wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// The credit for one class of work to this shard.
    Credit(ShardAddr, WorkClass),
    /// The capacity of the link to this node for the entries of channels.
    Link(NodeId),
}

/// Identifies a waiting state machine within its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Waiter(pub(crate) RunKey);

/// A change in the use of a [`Resource`]. The simulator's tests substitute another type for `W`.
#[derive(Clone, Copy, Debug)]
pub enum WaitEvent<W = Waiter> {
    /// The waiter needs the resource and has not got it. This may be reported repeatedly.
    Wait(W),
    /// The waiter runs. The uses up to the next `Resume` or `Pause` are its own.
    Resume(W),
    /// The resumed waiter has finished running.
    Pause,
    /// The resource was available, and has been used once.
    Use,
    /// The resource was not available, but has been used once.
    Overdraft,
    /// The resource and its waiters are gone, because a link went down.
    Close,
}
