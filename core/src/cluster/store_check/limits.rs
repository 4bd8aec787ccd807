//! Limits of the store check.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Time from a write until the store versions advance, and the shortest interval between two writes of the versions. A
/// copy of a data directory is detected if it lacks a write that is older than twice this time plus one sync.
pub const STORE_VERSION_INTERVAL: Duration = Duration::from_millis(200);
