//! Limits of reads of messages and their events.

pub(crate) use crate::call::limits::*;

/// Number of rows that `/message/eventsync` returns if the caller gives no limit.
pub const EVENTS_DEFAULT: u32 = 200;
/// Maximum number of rows that `/message/eventsync` returns.
pub const EVENTS_MAX: u32 = 2_000;
/// Replaces `SYNC_BYTES_MAX` for a page of history that an untrusted user reads. Two messages of any size fit, because
/// some SDKs start a page at a message that they already have.
pub const STRICT_SYNC_BYTES: u32 = 2 * MIB as u32;
