//! The metrics of pushes.

crate::counters! {
    /// The counters of pushes.
    PusherCounters:
    /// Abandoned pushes of transient (not stored) messages. Some recipients may have missed these messages.
    pushes_abandoned,
    /// Pushes that this shard did not accept because slot leadership had moved.
    pushes_refused,
    /// Users checked to find the online members of cached large member lists.
    member_presence_checks,
    /// Connections on another node closed because the push queue for that node was full.
    lagging_owner_queue_full,
}
