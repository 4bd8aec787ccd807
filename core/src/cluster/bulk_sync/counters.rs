//! The metrics of bulk sync.

crate::counters! {
    /// The counters of bulk sync. The leader of a slot counts the work for all replicas of that slot.
    BulkSyncCounters:
    /// Bulk sync passes that found a slot replica to be in sync, or brought it into sync.
    sync_passes_completed,
    /// Bulk sync passes that must be repeated, because the replica missed more than single channels during the pass.
    sync_passes_failed,
    /// Channels whose replicas bulk sync has compared.
    sync_channels_compared,
    /// Idle channels that bulk sync has copied to a replica that missed messages.
    sync_channels_copied,
    /// Bytes of channel logs that bulk sync has copied.
    sync_bytes_copied,
    /// Channels that bulk sync has woken because only their Raft group can repair them.
    sync_channels_woken,
    /// Barriers that have verified that the new voters of a moving slot have all its messages.
    sync_barriers_passed,
    /// Verifications that have read all rows of a slot from the remaining replicas, before another one is given up.
    sync_slots_verified,
}
