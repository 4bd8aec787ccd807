//! Per-shard event counters.
//!
//! The runtime exports each field of [`Counters`] as the Prometheus counter `wukongim_<field>_total`, so the field
//! names are public and must stay stable.
//!
//! The descriptions use the following terms. docs/reference/glossary.md defines the others.
//!
//! - A *shard message* is an internal message between two shards, not a chat message.
//! - A *work message* is a shard message that carries a login or a chat message. Sending it uses one *credit*, which is
//!   the unit of backpressure between shards.
//! - A *leader request* is a shard message that asks the leader of a slot for a response.
//! - A channel *quiesces* when it is idle: its Raft group stops all timers and messages.
//! - A connection is *lagging* if its client reads more slowly than messages arrive.

/// Declares a struct of `u64` counters, with an `iter` method that yields the name and value of each counter.
#[macro_export]
macro_rules! counters {
    ($(#[$struct_doc:meta])* $counters:ident: $($(#[$doc:meta])* $name:ident,)*) => {
        $(#[$struct_doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $counters { $($(#[$doc])* pub $name: u64,)* }

        impl $counters {
            /// Returns the name and value of each counter, in declaration order.
            pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }
        }
    };
}

counters! {
    /// Monotonic event counts of one shard since it started.
    Counters:
    /// Inputs handled by the shard, such as socket reads, timers, storage completions and shard messages.
    inputs,
    /// Client connections opened.
    connections_opened,
    /// Client connections closed, for any reason.
    connections_closed,
    /// CONNECT frames accepted (successful logins).
    connects_accepted,
    /// CONNECT frames rejected (failed logins).
    connects_refused,
    /// CONNECT frames forwarded to a slot leader on another node.
    connects_forwarded,
    /// CONNECT frames sent again to a new slot leader.
    connects_retried,
    /// Presence resyncs started, in which a shard reports its connections to a slot leader.
    presence_resyncs,
    /// Presence registries (the lists of a slot's connections) rebuilt by a new slot leader.
    registries_rebuilt,
    /// Presence resyncs that timed out before every reachable shard had reported its connections.
    presence_resyncs_timed_out,
    /// Connections registered again during a presence resync.
    connections_reregistered,
    /// Connections closed because a slot leader had rebuilt its presence registry without them. Their clients may have
    /// missed messages.
    connections_missed_by_registry,
    /// Connections closed because their node could not reach a quorum or the leader of the user's slot.
    connections_partitioned,
    /// Connections closed because the shard reached its limit of total or unauthenticated connections.
    connections_too_many,
    /// Connections closed because their IP address exceeded the connection rate limit.
    connections_over_address_rate,
    /// Unauthenticated connections closed because their IP address had too many unauthenticated connections.
    connections_over_address_unauthenticated,
    /// Failed logins whose response was delayed because their IP address had too many failures.
    logins_delayed,
    /// Connections closed because they sent too many bytes before logging in.
    logins_too_large,
    /// SEND frames received from clients.
    sends,
    /// Requests to the user's slot leader to check again whether a connected user is banned from sending.
    send_ban_lookups,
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
    /// SENDACK frames that reported success.
    sendacks_success,
    /// SENDACK frames that reported an error.
    sendacks_refused,
    /// SEND frames that got an error SENDACK because they timed out.
    sendacks_timed_out,
    /// Resent messages recognized as duplicates by their client_msg_no.
    dedup_hits,
    /// Deduplication keys looked up in storage after a cache miss.
    dedup_loads,
    /// RECV frames sent to clients, including retries.
    recvs,
    /// RECV frames sent again because the client did not acknowledge them.
    recv_retries,
    /// Message events (EVENT frames) sent to clients.
    events_sent,
    /// Message events dropped without being pushed, because their channel was overloaded or this shard did not lead it.
    events_dropped,
    /// RECVACK frames received from clients.
    recvacks,
    /// Pushes (batches of messages for the recipients' slots) sent to another node (cluster only).
    pushes_remote,
    /// Pushes that could not be sent to every recipient slot immediately (cluster only).
    pushes_deferred,
    /// Pushes scheduled to be sent to a slot again (cluster only).
    pushes_retried,
    /// Reads of the channel log to reload the messages of a pending push (cluster only).
    pushes_from_log,
    /// Abandoned pushes of transient (not stored) messages. Some recipients may have missed these messages (cluster
    /// only).
    pushes_abandoned,
    /// Pushes that this shard did not accept because slot leadership had moved (cluster only).
    pushes_refused,
    /// PING frames received from clients.
    pings,
    /// Write batches submitted to storage.
    persists,
    /// Bytes in the write batches submitted to storage.
    persisted_bytes,
    /// Batches of messages appended to channel logs by their leaders.
    appends,
    /// Messages appended to channel logs by their leaders.
    appended_entries,
    /// Read batches submitted to storage.
    loads,
    /// Storage completions ignored because they matched no operation in flight.
    late_completions,
    /// Shard messages sent to other shards of the same node.
    shard_msgs_out,
    /// Times that a sender of work messages had to wait for credit from the target shard.
    shard_msgs_credit_waits,
    /// Requests to slot leaders, excluding retries (cluster only).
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
    /// Leader requests that failed with a busy error and had no effect.
    leader_requests_busy,
    /// Leader requests that were abandoned with an unknown outcome.
    leader_requests_outcome_unknown,
    /// Messages rejected because an internal queue was full or their channel could not be activated.
    queue_refusals,
    /// Messages and API calls rejected because disk space was low.
    space_refusals,
    /// Messages and API calls rejected because the storage write queue was full.
    disk_refusals,
    /// Batches of replicated entries dropped because of low disk space or a full write queue; the leader resends them.
    entries_deferred,
    /// Frames from clients that were ignored, plus outgoing frames that could not be encoded in the client's protocol
    /// version.
    frames_ignored,
    /// Protocol violations by clients.
    violations,
    /// Channels loaded into memory.
    channels_activated,
    /// Times that an idle channel quiesced its Raft group.
    channels_quiesced,
    /// Idle channels evicted from memory.
    channels_evicted,
    /// Reads of a quiesced channel served from storage without waking its Raft group (cluster only).
    reads_quiesced,
    /// Requests that ask other voters where their logs of quiesced channels end. The responses confirm reads of these
    /// channels.
    head_requests,
    /// Reads of a quiesced channel that no quorum confirmed, and that therefore fell back to a Raft read.
    reads_unconfirmed,
    /// Local channel logs marked as obsolete because their channel was deleted.
    generations_ended,
    /// Deleted messages whose rows were removed from storage.
    messages_pruned,
    /// Tombstones (empty log entries) sent to followers in place of pruned messages.
    tombstones_sent,
    /// Entries proposed to the Raft logs of slots.
    slot_entries,
    /// Heartbeat rounds started to confirm slot leadership; each round covers a batch of reads.
    slot_confirmations,
    /// Slot leadership transfers completed, for shutdown, for rebalancing or at an operator's request.
    slots_transferred,
    /// Slot leadership transfers that failed or were abandoned.
    slot_transfers_failed,
    /// Times that a slot's leadership transfer proceeded although API calls, SENDs or leader requests were still in
    /// flight.
    slot_drains_timed_out,
    /// Outbox entries completed. Each means that a change of a channel's member list was written to the membership rows
    /// of all affected users.
    outbox_completed,
    /// Times that the shard requested or renewed a lease. A lease allows the shard to use the data that it has cached
    /// from the slots of one node.
    lease_renewals,
    /// Times that an operation had to wait for a lease.
    lease_waits,
    /// Lease requests ignored because the shard could not confirm that it still leads its slots.
    leases_withheld,
    /// Changes of cached data that waited for leases to expire, because a node did not acknowledge the cache
    /// invalidation.
    lease_expiry_waits,
    /// Slot snapshots that a leader started to send.
    snapshots_started,
    /// Slot snapshots installed.
    snapshots_restored,
    /// Anti-entropy scans started; each compares the quiesced channels of one slot across its replicas.
    anti_entropy_scans,
    /// Replicas whose checksums differed from the leader's in an anti-entropy scan.
    anti_entropy_mismatches,
    /// Channels woken for repair by anti-entropy.
    anti_entropy_channels_woken,
    /// RECV frames that were sent but will not be retried, because the connection had too many unacknowledged messages.
    untracked_recvs,
    /// Times that a connection started lagging because its output buffer was over the threshold.
    connections_lagged,
    /// Times that a connection caught up on all messages that it had missed, after lagging or after a burst.
    connections_caught_up,
    /// Lagging connections closed because they missed messages in too many channels.
    lagging_too_many_channels,
    /// Lagging connections closed because they missed too many messages.
    lagging_too_many_messages,
    /// Lagging connections closed because their missed messages could not be read.
    lagging_unreadable,
    /// Connections on another node closed because the push queue for that node was full.
    lagging_owner_queue_full,
    /// Connections closed because they had the largest output buffer when the total of all output buffers was over the
    /// limit.
    connections_over_output_buffer,
    /// Times that reading from a connection was paused because its user exceeded a rate limit.
    connections_paused,
    /// Stored messages withheld from lagging connections, to be delivered later.
    recvs_missed,
    /// Withheld messages delivered to connections during catch-up.
    recvs_caught_up,
    /// Transient (not stored) messages dropped because the connection was lagging.
    recvs_dropped,
}
