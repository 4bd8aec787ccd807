//! The timeouts and size limits of the client.

use std::time::Duration;

/// The timeout for connecting and logging in, up to the server's response.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between keepalive pings. Servers close connections that are idle for a few minutes.
pub const PING_INTERVAL: Duration = Duration::from_secs(60);
/// The time to wait for any frame after a ping before the connection is considered lost. The timeout is long because,
/// on a slow uplink, the ping may be queued behind a large message.
pub const PONG_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before the second reconnect attempt; the first attempt is immediate. The delay doubles with each further
/// attempt, up to [`BACKOFF_MAX`].
///
/// The delay starts at zero again only after a connection has lasted longer than [`BACKOFF_MAX`].
pub const BACKOFF_MIN: Duration = Duration::from_millis(500);
/// The maximum delay between reconnect attempts, before up to 25% of random jitter is added.
pub const BACKOFF_MAX: Duration = Duration::from_secs(8);

/// The maximum number of messages that a [`Client`](crate::Client) has sent and the server has not acknowledged yet.
/// Further sends wait.
pub const UNACKED_SENDS_MAX: usize = 256;
/// The maximum number of notifications that wait in an [`Inbox`](crate::Inbox). Further notifications are dropped, and
/// the application receives [`Notification::Missed`](crate::Notification::Missed) instead.
pub const INBOX_MAX: usize = 4096;
/// The number of recent message IDs that a client caches to detect duplicate deliveries.
pub const DEDUP_IDS_MAX: usize = 4096;
/// The maximum number of streamed messages whose text a client assembles at the same time.
pub(crate) const STREAMS_MAX: usize = 256;
/// The maximum size in bytes of the assembled text of one stream.
pub(crate) const STREAM_BYTES_MAX: usize = 512 * 1024;

/// The maximum number of bytes per socket read.
pub(crate) const READ_BUFFER_BYTES: usize = 16 * 1024;
/// The maximum size of a received WebSocket message in bytes. One message may contain several protocol frames.
pub(crate) const WEBSOCKET_MESSAGE_MAX: usize = 2 * 1024 * 1024;

/// The maximum time to wait for the headers of an HTTP API response, and for each chunk of its body.
pub const RESPONSE_IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum size of an HTTP API response body in bytes. The largest possible page of messages is smaller.
pub const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;
