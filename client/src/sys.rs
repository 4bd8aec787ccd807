//! Random bytes and the wall clock from the operating system. The sans-IO session takes both as arguments.

use std::time::{SystemTime, UNIX_EPOCH};

/// Returns `N` random bytes from the operating system.
///
/// # Panics
///
/// Panics if the operating system cannot provide random bytes, which does not happen on supported systems.
#[must_use]
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("failed to get random bytes from the operating system");
    bytes
}

/// Returns a new random `client_msg_no` of 32 hex digits.
#[must_use]
pub fn new_msg_no() -> String {
    format!("{:032x}", u128::from_be_bytes(random()))
}

/// Returns the current time in Unix milliseconds, or 0 if the clock is set before 1970.
#[must_use]
pub fn wall_ms() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    since_epoch.map_or(0, |d| i64::try_from(d.as_millis()).unwrap_or(i64::MAX))
}
