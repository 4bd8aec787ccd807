//! Counts of what a reactor did with the world.

macro_rules! stats {
    ($($(#[doc = $doc:literal])? $name:ident,)*) => {
        /// Monotonic counts since the reactor started, each with a stable name.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct ReactorStats { $($(#[doc = $doc])? pub $name: u64,)* }

        impl ReactorStats {
            /// Names and values, in declaration order.
            pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }

            /// What is counted under this name, where the name does not say it all.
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
    /// Times the shard's loop ran.
    reactor_turns,
    accepted_tcp,
    accepted_websocket,
    /// Connections, by TCP or WebSocket, that came to a port with TLS.
    accepted_tls,
    /// Connections that ended because their TLS was wrong, or because the client refused ours.
    tls_failures,
    /// Failed accepts, most often for want of file descriptors.
    accept_errors,
    /// Connections closed at once because the process may not have more files open.
    refused_too_many_connections,
    /// Connections that had not logged in, and made room for new ones when no more files could be open.
    unauthenticated_evicted,
    /// TCP connections from where proxies are that said nothing in time.
    proxy_headers_timed_out,
    /// Connections that began as the PROXY protocol does and went on otherwise.
    proxy_headers_refused,
    websocket_handshakes_refused,
    websocket_handshakes_timed_out,
    websocket_violations,
    /// Pings to clients to which nothing else was to be said.
    websocket_pings,
    socket_reads,
    socket_read_bytes,
    socket_writes,
    socket_written_bytes,
    /// Connections closed with bytes unwritten, because their peer took longer than the close may take.
    closed_with_unsent_output,
}
