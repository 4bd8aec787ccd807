//! Counters for a reactor (the event loop of a shard) and its client sockets.
//!
//! The doc comment of each counter is also its Prometheus help text, and must fit on one line.

macro_rules! stats {
    ($($(#[doc = $doc:literal])? $name:ident,)*) => {
        /// Monotonic counters since the reactor started. The field names are stable because they are used as metric
        /// names.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct ReactorStats { $($(#[doc = $doc])? pub $name: u64,)* }

        impl ReactorStats {
            /// Returns the name and value of each counter, in declaration order.
            pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }

            /// Returns the help text of the counter `name`, or `None` if the counter is unknown or has no doc comment.
            #[must_use]
            pub fn help(name: &str) -> Option<&'static str> {
                match name {
                    $($(stringify!($name) => Some($doc.trim_start()),)?)*
                    _ => None,
                }
            }
        }
    };
}

stats! {
    /// Iterations of the shard's event loop.
    reactor_turns,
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
