//! Sizes, counts and times of calls to back ends.

use std::time::Duration;

/// For a connection with its TLS handshake, and never more than half of a call's time: then it is known that nobody saw the call.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// An unused connection of HTTP is closed after this. Common servers wait 2 s or more, so no call crosses their close on its way.
pub const HTTP_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for gRPC, whose servers announce their close.
pub const GRPC_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A connection of gRPC that has calls and was silent for so long gets a ping, and ends when that has no answer in the second time.
pub const GRPC_KEEPALIVE: (Duration, Duration) = (Duration::from_secs(20), Duration::from_secs(5));
/// Calls to one receiver that are under way at once; others wait for their turn.
pub const CONCURRENT_CALLS_MAX: usize = 512;
/// Open files for each such call over HTTP, and for all of them over gRPC: a connection in use, and one that is being made.
pub const FILE_DESCRIPTORS_PER_CALL: usize = 2;
/// Bytes of an answer: room for the largest payload in base64, and for the longest list of system accounts.
pub const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// A body that decides nothing is read for so long, to keep its connection and to quote it.
pub const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// Characters of a receiver's own words in the text of a failure.
pub const EXCERPT_CHARS_MAX: usize = 200;
/// Messages of one `msg.notify` that an operator may ask for.
pub const BATCH_SIZE_MAX: u32 = 5_000;
/// Calls of `msg.notify` that one shard has under way. An answer waits for the shard's next turn, so with one a busy shard falls behind;
/// and calls that leave together cost less than each alone.
pub const NOTIFY_CONCURRENCY: u32 = 4;
/// The data source has so long for its answer.
pub const DATASOURCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after its first failure; each further one doubles it, up to `datasource.interval`.
pub const DATASOURCE_BACKOFF_MIN: Duration = Duration::from_millis(250);
