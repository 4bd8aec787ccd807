//! Payloads of simulated messages.
//!
//! Each payload starts with a *tag*: the index of the [`Intent`](super::Intent) that produced it. The tag lets an
//! oracle trace a stored or delivered message back to its sender.

use super::IntentIx;

/// Parses the tag at the start of a payload: the intent index as 8 hex digits. Returns `None` if there is no valid tag.
#[must_use]
pub fn tag(payload: &[u8]) -> Option<IntentIx> {
    let text = core::str::from_utf8(payload.get(..8)?).ok()?;
    u32::from_str_radix(text, 16).ok()
}

/// Builds the payload of an intent: its tag, padded to `bytes` bytes (at least 8).
#[must_use]
pub fn payload(intent: IntentIx, bytes: u32) -> Vec<u8> {
    let mut out = format!("{intent:08x}").into_bytes();
    out.resize((bytes as usize).max(8), b'.');
    out
}
