//! Limits and intervals for TLS.

use std::time::Duration;

/// One poll stops reading from the socket after this many bytes of ciphertext, which is about one record.
pub const CIPHERTEXT_PER_POLL: usize = 16 * 1024;
/// Maximum number of socket reads per poll.
pub const READS_PER_POLL: usize = 8;
/// Maximum bytes of ciphertext that a peer may send without corresponding plaintext. Above it, the connection is
/// closed. The limit fits a handshake plus the largest record.
pub const OVERHEAD_MAX: usize = 32 * 1024;
/// Bytes of ciphertext that are allowed per byte of plaintext. A record with a one-byte payload has about 30 bytes.
pub const OVERHEAD_PER_BYTE: usize = 64;
/// Maximum bytes of ciphertext that a session buffers before writing them to the socket. These bytes do not count
/// against the output buffer limit for clients.
pub const OUTPUT_BUFFER_MAX: usize = 16 * 1024;
/// Maximum number of handshake threads for the public ports. Up to this limit, there is one thread per two CPUs.
pub const WORKERS_MAX: usize = 8;
/// Maximum size in bytes of a certificate or key file.
pub const FILE_BYTES_MAX: u64 = 1 << 20;
/// The default interval at which certificate files are checked for changes.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
