//! The metrics of the presence registry.

crate::counters! {
    /// The counters of the presence registry.
    UserCounters:
    /// Presence registries (the lists of a slot's connections) rebuilt by a new slot leader.
    registries_rebuilt,
    /// Presence resyncs that timed out before every reachable shard had reported its connections.
    presence_resyncs_timed_out,
    /// Connections registered again during a presence resync.
    connections_reregistered,
}
