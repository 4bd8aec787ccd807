//! The counters that belong to no single module.
//!
//! Each module declares its counters in its own `counters.rs`, and `keys.rs` combines them. The runtime exports a field
//! as the Prometheus counter `wukongim_<field>_total`, so field names are public and must stay stable.

crate::counters! {
    /// The counters of storage operations.
    StoreCounters:
    /// Write batches submitted to storage.
    persists,
    /// Bytes in the write batches submitted to storage.
    persisted_bytes,
    /// Read batches submitted to storage.
    loads,
    /// Storage completions ignored because they matched no operation in flight.
    late_completions,
}

crate::counters! {
    /// The counters of rejections that several modules make when a resource is exhausted.
    OverloadCounters:
    /// Messages rejected or delayed because an internal queue was full or their channel could not be activated.
    queue_refusals,
    /// Messages and API calls rejected because disk space was low.
    space_refusals,
    /// Messages and API calls rejected or delayed because the storage write queue was full.
    disk_refusals,
}
