//! The metrics of shard messages, routed SENDs, leader requests and leases.

crate::counters! {
    /// The counters of shard messages, routed SENDs, leader requests and leases.
    RouterCounters:
    /// Messages from clients and API calls routed to their channel, excluding retries.
    sends_routed,
    /// Attempts to route a message to its channel after the first attempt.
    sends_retried,
    /// Routing attempts, including retries, that went to another node.
    sends_forwarded,
    /// Routing attempts rejected because the target shard no longer served the channel.
    sends_moved,
    /// Routing attempts rejected because an earlier message of the same sender had not been accepted.
    sends_after_gap,
    /// Routed messages whose outcome remained unknown.
    sends_outcome_unknown,
    /// Messages rejected because too many messages were buffered for the target slot, or because there was no credit to
    /// send them to the slot's leader.
    forwards_refused,
    /// Reads of channels, and lookups of unchanged channels, that shared a leader request with others.
    reads_batched,
    /// Shard messages sent to other shards of the same node.
    shard_msgs_out,
    /// SENDs, pushes, deliveries and responses to them that shared a shard message to another node with an earlier one.
    remote_msgs_merged,
    /// Times that a sender of logins or chat messages had to wait for credit (flow control) from the target
    /// shard.
    shard_msgs_credit_waits,
    /// Requests to slot leaders, excluding retries.
    leader_requests,
    /// Attempts of leader requests that were sent to another node.
    leader_requests_forwarded,
    /// Attempts of API calls that were sent to a slot leader on another node.
    calls_forwarded,
    /// Retries of leader requests.
    leader_requests_retried,
    /// Attempts of leader requests rejected because the slot has a different leader.
    leader_requests_moved,
    /// Attempts of leader requests rejected by a shard that knew no leader for the slot.
    leader_requests_without_leader,
    /// Attempts of leader requests that met corrupt data and then waited for the slot's next leader.
    leader_requests_corrupt,
    /// Leader requests that failed with a busy error and had no effect.
    leader_requests_busy,
    /// Leader requests that were abandoned with an unknown outcome.
    leader_requests_outcome_unknown,
    /// Times that the shard requested or renewed a lease. A lease allows the shard to use the data that it has cached
    /// from the slots of one node.
    lease_renewals,
    /// Times that an operation had to wait for a lease.
    lease_waits,
}
