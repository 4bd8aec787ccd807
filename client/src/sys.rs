//! What the protocol's state machine is given from outside: entropy and the time of day.

use std::time::{SystemTime, UNIX_EPOCH};

/// An array of random bytes, from the operating system.
///
/// # Panics
/// The operating system has none to give, which no supported system does.
#[must_use]
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system gives entropy");
    bytes
}

/// A `client_msg_no` that no message has yet: 32 hexadecimal digits.
#[must_use]
pub fn new_msg_no() -> String {
    format!("{:032x}", u128::from_be_bytes(random()))
}

/// Milliseconds since 1970.
#[must_use]
pub fn wall_ms() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    since_epoch.map_or(0, |d| i64::try_from(d.as_millis()).unwrap_or(i64::MAX))
}
