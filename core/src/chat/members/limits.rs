//! Limits of changes of member lists.

pub(crate) use crate::call::limits::*;

use core::time::Duration;

/// Maximum time that a command for a list of users waits for their membership rows. After it, the call is rejected with
/// `RateLimit` and sends nothing.
pub const COMMAND_ROWS_TIMEOUT: Duration = Duration::from_secs(CALL_TIMEOUT.as_secs() / 2);
/// Maximum number of admins and members among whom a successor is sought who is neither banned nor muted.
pub const OWNER_CANDIDATES_MAX: usize = 64;
