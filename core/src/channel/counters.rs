//! The metrics of the channels.

crate::counters! {
    /// The counters of the channels.
    ChannelCounters:
    /// Resent messages recognized as duplicates by their client_msg_no.
    dedup_hits,
    /// Deduplication keys looked up in storage after a cache miss.
    dedup_loads,
    /// Message events dropped without being pushed, because their channel was overloaded or this shard did not lead it.
    events_dropped,
    /// Pushes (batches of messages for the recipients' slots) sent to another node.
    pushes_remote,
    /// Pushes that could not be sent to every recipient slot immediately.
    pushes_deferred,
    /// Pushes scheduled to be sent to a slot again.
    pushes_retried,
    /// Reads of the channel log to reload the messages of a pending push.
    pushes_from_log,
    /// Pages of member lists read to find the recipients of pushes.
    member_pages_read,
    /// Batches of messages appended to channel logs by their leaders.
    appends,
    /// Messages appended to channel logs by their leaders.
    appended_entries,
    /// Inputs that the Raft groups of channels handled with a direct update, as is normal for a busy channel.
    steady_steps,
    /// Inputs that the Raft groups of channels handled with the general algorithm.
    general_steps,
    /// Channels loaded into memory.
    channels_activated,
    /// Times that an idle channel quiesced its Raft group.
    channels_quiesced,
    /// Idle channels evicted from memory.
    channels_evicted,
    /// Channels evicted before their idle timeout, because the memory for channels was nearly full.
    channels_evicted_early,
    /// Messages rejected because their channel was not in memory and could not be loaded in time.
    activation_refusals,
    /// Reads of a quiesced channel served from storage without waking its Raft group.
    reads_quiesced,
    /// Reads of conversations that the summary of their channel served without reading messages from storage.
    reads_from_summaries,
    /// Requests that ask other voters where their logs of quiesced channels end. The responses confirm reads of these
    /// channels.
    head_requests,
    /// Reads of a quiesced channel that no quorum confirmed, and that therefore fell back to a Raft read.
    reads_unconfirmed,
    /// Deleted messages whose rows were removed from storage.
    messages_pruned,
    /// Edits of messages that this shard has committed.
    messages_edited,
    /// Recalls of messages that this shard has committed.
    messages_recalled,
    /// Reads of a channel's update feed whose cursor was no longer valid, so that the device must reload its messages.
    update_feed_resets,
    /// Tombstones (empty log entries) sent to followers, each in place of a range of pruned messages.
    tombstones_sent,
}
