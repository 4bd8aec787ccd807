//! The events from which the simulator checks that waiters are served in order.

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

/// A change in the use of a [`Resource`]. `W` identifies a waiter.
#[derive(Clone, Copy, Debug)]
pub enum WaitEvent<W> {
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
