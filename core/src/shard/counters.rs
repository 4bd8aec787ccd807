//! The metrics of inputs and slot leadership transfers.

crate::counters! {
    /// The counters of inputs and slot leadership transfers.
    ShardCounters:
    /// Inputs handled by the shard, such as socket reads, timers, storage completions and shard messages.
    inputs,
    /// Batches of replicated entries dropped because of low disk space or a full write queue; the leader resends them.
    entries_deferred,
    /// Slot leadership transfers completed, for shutdown, impairment, rebalancing or at an operator's request.
    slots_transferred,
    /// Slot leadership transfers that failed or were abandoned.
    slot_transfers_failed,
    /// Times that a slot's leadership transfer proceeded although API calls, SENDs or leader requests were still in
    /// flight.
    slot_drains_timed_out,
    /// Times that the node left its work to the other nodes because it was impaired.
    withdrawals,
    /// API calls that failed because they received the result of an operation that they had not started.
    unexpected_call_results,
}
