//! Every size, count and time of the client.

use std::time::Duration;

/// How long a login may take, from the first packet to the server's answer.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a connection says that it lives; servers drop the silent ones after minutes.
pub const PING_INTERVAL: Duration = Duration::from_secs(60);
/// A server that says nothing for so long after a ping is taken for gone. A large message on a slow uplink goes before the ping.
pub const PONG_TIMEOUT: Duration = Duration::from_secs(30);
/// The first attempt to connect again is made at once, the second after this, each later one after twice the time.
pub const BACKOFF_MIN: Duration = Duration::from_millis(500);
/// The longest time between two attempts to connect again.
pub const BACKOFF_MAX: Duration = Duration::from_secs(8);

/// Messages without a result that a [`Client`](crate::Client) has under way; further ones wait.
pub const UNACKED_SENDS_MAX: usize = 256;
/// Notices that wait for the program; received messages beyond them are dropped, and [`Notice::Missed`](crate::Notice::Missed)
/// says so.
pub const INBOX_MAX: usize = 4096;
/// Messages that a client remembers, to notice repetitions.
pub const DEDUP_IDS_MAX: usize = 4096;

/// Bytes that are read from a socket at a time.
pub(crate) const READ_BUFFER_BYTES: usize = 16 * 1024;
/// The longest WebSocket message of a server: several frames of the protocol may share one.
pub(crate) const WEBSOCKET_MESSAGE_MAX: usize = 2 * 1024 * 1024;

/// How long an answer of the HTTP API may pause.
pub const RESPONSE_IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest answer of the HTTP API, in bytes; the largest page of messages is below.
pub const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;
