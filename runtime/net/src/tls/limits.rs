//! Limits and intervals for TLS.

use std::time::Duration;

/// One call to `poll_read` stops reading from the socket after this many bytes of ciphertext, which is about one TLS
/// record.
pub const CIPHERTEXT_PER_POLL: usize = 16 * 1024;
/// Maximum number of socket reads in one call to `poll_read`.
pub const READS_PER_POLL: usize = 8;
/// Maximum overhead of a TLS session, in bytes. Each byte of ciphertext received adds 1 to the overhead, and each byte
/// of plaintext read subtracts [`OVERHEAD_PER_BYTE`]. Above this limit, the connection is closed, so that a peer cannot
/// keep the server busy without sending application data. The limit is large enough for a handshake plus the largest
/// TLS record.
pub const OVERHEAD_MAX: usize = 32 * 1024;
/// Number of ciphertext bytes that a peer may send per byte of plaintext. This is enough even for a TLS record with a
/// one-byte payload, which is about 30 bytes long.
pub const OVERHEAD_PER_BYTE: usize = 64;
/// Maximum bytes of ciphertext that a session buffers before writing them to the socket. These bytes do not count
/// against the output buffer limit for clients.
pub const OUTPUT_BUFFER_MAX: usize = 16 * 1024;
/// Maximum number of handshake threads for the client and HTTP ports. Up to this limit, there is one thread per two
/// CPUs.
pub const WORKERS_MAX: usize = 8;
/// Maximum size in bytes of a certificate or key file.
pub const FILE_BYTES_MAX: u64 = 1 << 20;
/// The default interval at which certificate files are checked for changes.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
