//! Limits and timeouts for calls to backends.

use std::time::Duration;

/// Timeout for establishing a connection, including the TLS handshake.
///
/// It is capped at half of the call timeout. An unreachable backend thus causes a connect error, which proves that the
/// backend did not receive the call.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which an idle HTTP connection is closed. Common servers wait at least 2 s, so a call does not race with a
/// close by the server.
pub const HTTP_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which an idle gRPC connection is closed. It can be long, because gRPC servers announce a close in
/// advance.
pub const GRPC_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The keepalive interval and timeout of a gRPC connection with in-flight calls. The client sends a ping after the
/// interval without incoming data, and closes the connection if the ping times out.
pub const GRPC_KEEPALIVE: (Duration, Duration) = (Duration::from_secs(20), Duration::from_secs(5));
/// Maximum number of in-flight calls to one receiver. Further calls wait.
pub const CONCURRENT_CALLS_MAX: usize = 512;
/// File descriptors per in-flight HTTP call, or per gRPC receiver: one connection in use and one being established.
pub const FILE_DESCRIPTORS_PER_CALL: usize = 2;
/// Maximum size of a response body in bytes. It fits the largest payload in base64 and the longest list of system
/// accounts.
pub const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// Timeout for reading a response body that does not affect the result. The body is read to reuse the connection and to
/// quote it in errors.
pub const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum number of characters of a response body that are quoted in an error message.
pub const EXCERPT_CHARS_MAX: usize = 200;
/// Upper bound for the configured number of messages in one `msg.notify` call.
pub const BATCH_SIZE_MAX: u32 = 5_000;
/// Maximum number of in-flight `msg.notify` calls per shard.
///
/// A shard only handles a response in its next turn, so a busy shard would fall behind with one call at a time. Calls
/// that are sent together are also cheaper than separate calls.
pub const NOTIFY_CONCURRENCY: u32 = 4;
/// Timeout for a request to the data source.
pub const DATASOURCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff after the first failed request to the data source. It doubles after each further failure, up to
/// `datasource.interval`.
pub const DATASOURCE_BACKOFF_MIN: Duration = Duration::from_millis(250);
