//! Counts of what a shard did, each with a stable name.

/// Declares a struct of `u64` counters, with an `iter` method that yields the name and value of each.
#[macro_export]
macro_rules! counters {
    ($(#[$struct_doc:meta])* $counters:ident: $($(#[$doc:meta])* $name:ident,)*) => {
        $(#[$struct_doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $counters { $($(#[$doc])* pub $name: u64,)* }

        impl $counters {
            /// Names and values, in declaration order.
            pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }
        }
    };
}

counters! {
    /// Monotonic counts since the shard started.
    Counters:
    inputs,
    connections_opened,
    connections_closed,
    connects_accepted,
    connects_refused,
    /// CONNECTs that went to another node; that went to a second leader.
    connects_forwarded,
    connects_retried,
    /// Roll calls that were made; registries that were rebuilt from them, those without some linked shard, and their connections.
    presence_resyncs,
    registries_rebuilt,
    presence_resyncs_timed_out,
    connections_reregistered,
    /// Connections that were closed because a registry had gone on without them; because no leader or majority was reached.
    connections_missed_by_registry,
    connections_partitioned,
    /// Connections closed for want of a place: the shard has enough; their address opened too many in too short a time; too many of it
    /// have not logged in. Where some have not logged in, the one of them that has waited longest goes.
    connections_too_many,
    connections_over_address_rate,
    connections_over_address_unauthenticated,
    /// Wrong logins whose answer waited; connections that were closed because they sent too much before their login.
    logins_delayed,
    logins_too_large,
    sends,
    /// How often a connection had to ask for its user's send ban again.
    send_ban_lookups,
    /// Messages of clients and calls that set out for their channels; further attempts; attempts that went to another node, which are
    /// never more than those two together.
    sends_routed,
    sends_retried,
    sends_forwarded,
    /// Attempts that came back because the channel was not served there; because one before them was not taken.
    sends_moved,
    sends_after_gap,
    /// SENDs whose outcome stayed unknown; that were refused because too much was kept for their slot.
    sends_outcome_unknown,
    forwards_refused,
    sendacks_success,
    sendacks_refused,
    /// Owed acks that the owner's deadline answered.
    sendacks_timed_out,
    dedup_hits,
    dedup_loads,
    recvs,
    recv_retries,
    /// Events of messages that were written to connections; and those that nobody was told of, because too much waited.
    events_sent,
    events_dropped,
    recvacks,
    /// In a cluster. Pushes to other nodes; those that some slot could not be sent at once; that a slot was to be sent once more; that
    /// were read from the log; that were not stored and may be lost to somebody; that this shard did not accept, since a slot had moved.
    pushes_remote,
    pushes_deferred,
    pushes_retried,
    pushes_from_log,
    pushes_abandoned,
    pushes_refused,
    pings,
    persists,
    persisted_bytes,
    appends,
    appended_entries,
    loads,
    late_completions,
    shard_msgs_out,
    shard_msgs_credit_waits,
    /// Questions to the leaders of slots in a cluster; attempts that went to another node; calls among these; attempts after the first.
    leader_requests,
    leader_requests_forwarded,
    calls_forwarded,
    leader_requests_retried,
    /// Attempts that were declined by a shard that named another leader; that knew none.
    leader_requests_moved,
    leader_requests_without_leader,
    /// Questions that were given up: nothing was done; the outcome is unknown.
    leader_requests_busy,
    leader_requests_outcome_unknown,
    queue_refusals,
    /// SENDs and calls that were refused because space was low; because too much waited for the disk.
    space_refusals,
    disk_refusals,
    /// Answers of leaders with entries that were not taken for one of these reasons. They are sent again.
    entries_deferred,
    frames_ignored,
    violations,
    channels_activated,
    channels_quiesced,
    channels_evicted,
    /// Reads in a cluster that rows alone answered; mails that asked other voters for head rows; reads for which these proved nothing.
    reads_quiesced,
    head_requests,
    reads_unconfirmed,
    /// Logs of deleted generations that were here.
    generations_ended,
    /// Deleted messages whose rows went; tombstones that followers were given in the place of such messages.
    messages_pruned,
    tombstones_sent,
    slot_entries,
    /// Rounds in which the leader of a slot had a majority confirm it, for all reads of a drain.
    slot_confirmations,
    /// Slots that were given to another node: at a stop, for the balance, or by an operator.
    slots_transferred,
    /// Attempts at that which were given up.
    slot_transfers_failed,
    /// Times that a transfer went on although calls, SENDs or questions of its slot were still under way.
    slot_drains_timed_out,
    /// Changes of lists whose membership rows are all recorded.
    outbox_completed,
    /// Leases that were asked for; machines that had to wait for one; questions that a leader in doubt left unanswered.
    lease_renewals,
    lease_waits,
    leases_withheld,
    /// Changes that were answered when the leases were out, because some node did not say that it forgot.
    lease_expiry_waits,
    /// Snapshots of slots that began to be sent.
    snapshots_started,
    /// Snapshots of slots that were put in place.
    snapshots_restored,
    /// Comparisons of a slot's settled channels; members that differed; channels that were woken for it.
    anti_entropy_scans,
    anti_entropy_mismatches,
    anti_entropy_channels_woken,
    untracked_recvs,
    /// Connections to which too much waited to be written; how often one was given all that it had missed, for this reason or because
    /// too much came at once.
    connections_lagged,
    connections_caught_up,
    /// Those that were closed instead: they missed messages of too many channels; too many messages; or these could not be read.
    lagging_too_many_channels,
    lagging_too_many_messages,
    lagging_unreadable,
    /// Connections at another node that were closed because too much waited for that node.
    lagging_owner_queue_full,
    /// Connections that were closed because too much waited to be written to all of them, and most to them.
    connections_over_output_buffer,
    /// Pauses of connections whose users were beyond their limits.
    connections_paused,
    /// Messages that lagging connections were not given at once; that they were given later; that were not stored, and are lost to them.
    recvs_missed,
    recvs_caught_up,
    recvs_dropped,
}
