//! Counters for a reactor (the event loop of a shard) and its client sockets.

wukong_api::counters! {
    /// Monotonic counters since the reactor started.
    ReactorStats:
    /// Iterations of the shard's event loop.
    reactor_turns,
    /// Times that a message from another shard woke the shard's thread.
    wakes_by_other_shards,
    /// Connections accepted on the TCP client ports, with or without TLS.
    accepted_tcp,
    /// Connections accepted on the WebSocket ports, with or without TLS.
    accepted_websocket,
    /// TCP and WebSocket connections accepted on a TLS port.
    accepted_tls,
    /// Connections closed because of a TLS error, including clients that rejected the server's certificate.
    tls_failures,
    /// Failed accepts, most often caused by a lack of file descriptors.
    accept_errors,
    /// New connections closed immediately because the shard was at its file descriptor limit.
    refused_too_many_connections,
    /// Unauthenticated connections closed to free a file descriptor for a new connection.
    unauthenticated_evicted,
    /// TCP connections from trusted proxy addresses that sent neither a PROXY header nor client data in time.
    proxy_headers_timed_out,
    /// Connections closed because of an invalid PROXY protocol header.
    proxy_headers_refused,
    /// WebSocket upgrade requests that were rejected.
    websocket_handshakes_refused,
    /// Connections closed because they did not complete the WebSocket upgrade in time.
    websocket_handshakes_timed_out,
    /// Connections closed because the client violated the WebSocket protocol.
    websocket_violations,
    /// Keepalive pings sent on idle WebSocket connections.
    websocket_pings,
    /// Reads from client sockets that returned data.
    socket_reads,
    /// Bytes read from client sockets.
    socket_read_bytes,
    /// Successful writes to client sockets.
    socket_writes,
    /// Bytes written to client sockets.
    socket_written_bytes,
    /// Connections closed with unsent output because the client did not read it in time.
    closed_with_unsent_output,
}

wukong_api::counters! {
    /// The gauges of a reactor and its inbox.
    ReactorGauges:
    /// Open client sockets, including those that are still in a handshake or are closing.
    sockets,
    /// Messages from other shards that wait in the shard's inbox.
    shard_msgs_waiting,
    /// API calls that wait in the shard's inbox.
    calls_waiting,
    /// Bytes of frames from other nodes that wait in the shard's inbox.
    peer_bytes_waiting,
}
