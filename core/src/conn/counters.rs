//! The metrics of client connections and their frames.
//!
//! The byte counts cover binary and JSON frames, and exclude WebSocket and TLS overhead.

use wukong_proto::Frame;

crate::counters! {
    /// The counters of client connections and their frames.
    ConnCounters:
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
    /// CONNECT frames sent again to a new slot leader, or after a check without a result.
    connects_retried,
    /// Presence resyncs started, in which a shard reports its connections to a slot leader.
    presence_resyncs,
    /// Connections closed because a slot leader had rebuilt its presence registry without them. Their clients may have
    /// missed messages.
    connections_missed_by_registry,
    /// Connections closed because their node could not reach a quorum or the leader of the user's slot.
    connections_partitioned,
    /// Connections closed so that their clients move from this impaired or retired node to another node.
    connections_shed,
    /// Connections closed gradually because this node is about to stop or is leaving its cluster.
    connections_drained,
    /// Connections closed because the shard reached its limit of total or unauthenticated connections.
    connections_too_many,
    /// Connections closed because their IP address exceeded the connection rate limit.
    connections_over_address_rate,
    /// Unauthenticated connections closed because their IP address had too many unauthenticated connections.
    connections_over_address_unauthenticated,
    /// Failed logins whose response was delayed because their IP address had too many failures.
    logins_delayed,
    /// Connections closed because their IP address had caused too many unsuccessful token checks.
    logins_over_token_check_rate,
    /// Connections closed because they sent too many bytes before logging in.
    logins_too_large,
    /// Logins of visitors that were rejected because of the limits of anonymous visitors.
    anonymous_logins_refused,
    /// Messages that were rejected because of the limits of anonymous visitors.
    anonymous_sends_refused,
    /// SEND frames received from clients.
    sends,
    /// Requests to the user's slot leader to check again whether a connected user is banned from sending.
    send_ban_lookups,
    /// Commands and system messages of users that were rejected because they are not on the allow list.
    content_refusals,
    /// Messages and edits that were rejected because their sender has exceeded `limits.dailyBytesPerUser`.
    storage_quota_refusals,
    /// SENDACK frames that reported success.
    sendacks_success,
    /// SENDACK frames that reported an error.
    sendacks_refused,
    /// SEND frames that got an error SENDACK because they timed out.
    sendacks_timed_out,
    /// RECV frames sent to clients, including retries.
    recvs,
    /// RECV frames sent again because the client did not acknowledge them.
    recv_retries,
    /// Message events (EVENT frames) sent to clients.
    events_sent,
    /// Hints about edits and read positions sent to connections, as events or as commands.
    hints_sent,
    /// Requests on connections that have marked a conversation as read.
    reads_marked,
    /// SUB frames received from clients, to subscribe or to unsubscribe.
    subs,
    /// SUBACK frames that rejected a SUB or ended a subscription.
    subacks_refused,
    /// Messages and events passed to subscribed connections.
    subscription_deliveries,
    /// Times that a shard had to catch up on a followed channel from its log, after a leader change or an overload.
    subscription_resyncs,
    /// RECVACK frames received from clients.
    recvacks,
    /// PING frames received from clients.
    pings,
    /// Frames from clients that were ignored, plus outgoing frames that could not be encoded in the client's protocol
    /// version.
    frames_ignored,
    /// Protocol violations by clients.
    violations,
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
    /// Bytes of CONNECT frames received from clients.
    connect_bytes,
    /// Bytes of CONNACK frames sent to clients.
    connack_bytes,
    /// Bytes of SEND frames received from clients.
    send_bytes,
    /// Bytes of SENDACK frames sent to clients.
    sendack_bytes,
    /// Bytes of RECV frames sent to clients.
    recv_bytes,
    /// Bytes of RECVACK frames received from clients.
    recvack_bytes,
    /// Bytes of PING frames received from clients.
    ping_bytes,
    /// Bytes of PONG frames sent to clients.
    pong_bytes,
}

impl ConnCounters {
    /// Adds `bytes` to the counter for the type of an inbound `frame`. Frame types without a counter are ignored.
    pub const fn record_received(&mut self, frame: &Frame, bytes: u64) {
        match frame {
            Frame::Connect(_) => self.connect_bytes += bytes,
            Frame::Send(_) => self.send_bytes += bytes,
            Frame::RecvAck(_) => self.recvack_bytes += bytes,
            Frame::Ping => self.ping_bytes += bytes,
            _ => {}
        }
    }
}
