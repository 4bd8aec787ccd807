//! Limits of changes of member lists.

pub(crate) use crate::call::limits::*;

use core::time::Duration;

/// Maximum time that a command for a list of users waits for their membership rows. After it, the call is rejected with
/// `RateLimit` and sends nothing.
pub const COMMAND_ROWS_TIMEOUT: Duration = Duration::from_secs(CALL_TIMEOUT.as_secs() / 2);
/// Maximum number of admins and members among whom a successor is sought who is neither banned nor muted.
pub const OWNER_CANDIDATES_MAX: usize = 64;
/// The number of members up to which users can extend a group.
pub const MEMBERS_MAX: u64 = 500;
/// Number of rows of each table that one page of a group's bans, mutes and invitations examines.
pub const MODERATION_PAGE_ROWS: u32 = 200;
/// The interval at which failed notices are retried.
pub const NOTICE_TICK: Duration = Duration::from_millis(250);
/// Maximum number of notices that one writer (the call that appends a group's notices to its log) appends.
pub const NOTICES_PER_WRITER: u32 = 16;
/// Maximum number of writers of notices that start per [`NOTICE_TICK`].
pub const NOTICE_WRITERS_PER_TICK: usize = 256;
/// The bytes that a user is charged for a notice without users.
pub const NOTICE_BYTES: usize = 512;
/// The bytes that a user is charged for each byte of an added uid, which two notices and several rows repeat.
pub const NOTICE_BYTES_PER_UID_BYTE: usize = 12;
