//! Sizes, counts and times of TLS.

use std::time::Duration;

/// A poll takes no more from the kernel once it has this many bytes: about one record.
pub const CIPHERTEXT_PER_POLL: usize = 16 * 1024;
/// Nor does it ask the kernel more often than this.
pub const READS_PER_POLL: usize = 8;
/// Ciphertext that no plaintext accounts for, beyond which a connection ends. A handshake and the largest record fit.
pub const OVERHEAD_MAX: usize = 32 * 1024;
/// For so much ciphertext one byte of plaintext accounts. A record with a single byte has some 30.
pub const OVERHEAD_PER_BYTE: usize = 64;
/// What is encrypted ahead of the kernel, and so is not counted among what waits for clients.
pub const OUTPUT_BUFFER_MAX: usize = 16 * 1024;
/// Threads for the handshakes of clients: half of the processors, and at most so many.
pub const WORKERS_MAX: usize = 8;
/// Bytes of a file with certificates or a key.
pub const FILE_BYTES_MAX: u64 = 1 << 20;
/// The default interval at which certificate files are checked for changes.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
