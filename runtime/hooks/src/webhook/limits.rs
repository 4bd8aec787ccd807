//! Limits and timeouts for calls to backends.

use std::time::Duration;

/// Timeout for establishing a connection, including the TLS handshake.
///
/// The effective value is at most half of the call timeout. A call to an unreachable backend therefore ends with a
/// connect error instead of a call timeout. Only a connect error proves that the backend did not receive the call.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which an idle HTTP connection is closed. Common HTTP servers keep an idle connection open for at least
/// two seconds. Closing it earlier avoids sending a call on a connection that the backend is just closing.
pub const HTTP_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which an idle gRPC connection is closed. It can be long, because gRPC servers announce a close in
/// advance.
pub const GRPC_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The keepalive `(interval, timeout)` of a gRPC connection with in-flight calls. If no data arrives during the
/// interval, the client sends a ping. If the ping times out, the client closes the connection.
pub const GRPC_KEEPALIVE: (Duration, Duration) = (Duration::from_secs(20), Duration::from_secs(5));
/// Maximum number of in-flight calls to one receiver. Further calls wait.
pub const CONCURRENT_CALLS_MAX: usize = 512;
/// Number of file descriptors reserved for each in-flight HTTP call: one for the connection in use and one for a
/// connection that is being established. A gRPC receiver needs this number only once, because its calls share a
/// connection.
pub const FILE_DESCRIPTORS_PER_CALL: usize = 2;
/// Maximum size of a response body in bytes. This is enough for the largest message payload in base64, and for the
/// longest list of system accounts.
pub const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// Timeout for reading a response body that does not affect the result of the call. Such a body is read so that the
/// connection can be reused, and so that error messages can quote the body.
pub const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum number of characters of a response body that are quoted in an error message.
pub const EXCERPT_CHARS_MAX: usize = 200;
/// Upper bound for the configured number of messages in one `msg.notify` call.
pub const BATCH_SIZE_MAX: u32 = 5_000;
/// Maximum number of in-flight `msg.notify` calls per shard.
///
/// A shard handles a response only in the next iteration of its event loop. With one call at a time, a busy shard would
/// produce messages faster than it can notify the webhook. Sending several calls together also costs less than sending
/// them one by one.
pub const NOTIFY_CONCURRENCY: u32 = 4;
/// Timeout for a request to the data source.
pub const DATASOURCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time by which the first request to the data source delays the start of the node.
pub const DATASOURCE_START_WAIT: Duration = Duration::from_secs(2);
/// Backoff after the first failed request to the data source. It doubles after each further failure, up to
/// `datasource.interval`.
pub const DATASOURCE_BACKOFF_MIN: Duration = Duration::from_millis(250);
