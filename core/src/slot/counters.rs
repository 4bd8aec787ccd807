//! The metrics of the slots.

crate::counters! {
    /// The counters of the slots.
    SlotCounters:
    /// Entries proposed to the Raft logs of slots.
    slot_entries,
    /// Rounds started to confirm the leadership of one or more slots. Each covers a batch of reads.
    slot_confirmations,
    /// Conversation syncs that found the user's membership rows in memory.
    membership_cache_hits,
    /// Totals of unread messages that found the user's conversations and their last counts in memory.
    unread_cache_hits,
    /// Outbox entries completed. Each means that a change of a channel's member list was written to the membership rows
    /// of all affected users.
    outbox_completed,
    /// Outbox entries that were evicted from memory until the slots of their users work again.
    outbox_evicted,
    /// Requests to write membership rows that failed or timed out, and are retried.
    outbox_requests_failed,
    /// Lease requests ignored because the shard could not confirm that it still leads its slots.
    leases_withheld,
    /// Changes of cached data that waited for leases to expire, because a node did not acknowledge the cache
    /// invalidation.
    lease_expiry_waits,
    /// Slot snapshots that a leader started to send.
    snapshots_started,
    /// Slot snapshots installed.
    snapshots_restored,
    /// Empty slot replicas created on this node, because a slot moves here.
    replicas_created,
    /// Slot replicas deleted on this node, because a slot has moved away.
    replicas_deleted,
    /// Violated Raft invariants in slots and channels, such as a replica that lost entries that it had acknowledged.
    raft_alarms,
}
