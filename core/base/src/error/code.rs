//! The refusals that have a stable name, by which a program recognizes them.

use serde::{Deserialize, Serialize};

/// Defines [`ErrorCode`]. Each entry has the variant, its HTTP status, its name and its message.
macro_rules! error_codes {
    ($($variant:ident = $status:literal, $name:literal, $message:literal;)*) => {
        /// A refusal with its own HTTP status and `code` field. The request has changed nothing.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
        pub enum ErrorCode {
            $(#[doc = concat!("`", $name, "`: ", $message, ".")] #[error($message)] $variant,)*
        }

        impl ErrorCode {
            /// Returns the HTTP status code.
            #[must_use]
            pub const fn status(self) -> u16 {
                match self {
                    $(Self::$variant => $status,)*
                }
            }

            /// Returns the value of the `code` field.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

// The position of an entry is its number between nodes, so append new entries at the end.
error_codes! {
    ChannelNotAccessible = 403, "channel_not_accessible", "the user is not a member of this channel";
    MessageNotFound = 404, "message_not_found", "the channel has no such message; it may be deleted or expired";
    MessageNotUpdatable = 422, "message_not_updatable",
        "a recalled message or a stream cannot be edited, and a command can be neither edited nor recalled";
    VersionConflict = 409, "version_conflict",
        "expected_version is not the version of the message; read the message again, and use a new request_id";
    IdempotencyConflict = 409, "idempotency_conflict",
        "this request_id was used with another payload or expected_version; use a new request_id";
    ContentEpochConflict = 409, "content_epoch_conflict",
        "expected_content_epoch differs from X-WK-Content-Epoch, which a restore changes; read the message again";
    EditNotAllowed = 403, "edit_not_allowed",
        "only the sender may edit a message, unless the backend has sent or edited it; a higher role may recall it";
    EditWindowExpired = 403, "edit_window_expired", "the time in which this message could be changed has passed";
    ReceiptsDisabled = 403, "receipts_disabled", "read receipts are disabled; start every node with --read-receipts";
    ChannelNotFound = 404, "channel_not_found", "the channel does not exist; create it with POST /channel";
    ChannelDisbanded = 409, "channel_disbanded", "the channel is disbanded; create it again with POST /channel";
    SendBanConflict = 409, "version_conflict", "expected_version differs from send_ban_version; read the ban again";
    TooManyReactions = 409, "too_many_reactions", "a message can have reactions of 1000 users, and 20 different ones";
    FilesDisabled = 403, "files_disabled", "attachments are disabled; start every node with --files-bucket";
    FileNotFound = 404, "file_not_found", "the file is deleted, or its uploader has not sent it to its channel";
    FileQuotaExceeded = 403, "file_quota_exceeded",
        "the user's uploads would exceed files.dailyQuota or 2000 files in 24 hours; try again tomorrow";
    BucketUnavailable = 503, "bucket_unavailable",
        "the file storage is unavailable; try again later. The server's log names the cause";
    RoleRequired = 403, "role_required", "the user's role does not allow this; ask an admin or the owner of the group";
    OwnerMustTransfer = 409, "owner_must_transfer", "the group needs an owner; first give role 1 to another member";
    MemberNotFound = 404, "member_not_found", "a named user is not a member of the group; read its members again";
    UserNotReachable = 403, "user_not_reachable",
        "a named user is banned or accepts no messages from the caller; add the other users separately";
    GroupFull = 409, "group_full", "users can extend a group to 500 members; remove a member first";
    TooManyAdmins = 409, "too_many_admins", "a group can have 20 admins besides its owner; demote one first";
    TooManyGroups = 409, "too_many_groups", "a user can create 20 groups per day; try again after midnight UTC";
    TooManyBlocked = 409, "too_many_blocked", "a user can block 1000 users; unblock one first";
    TooManyInvitations = 429, "too_many_invitations",
        "the user has exceeded limits.newChatsPerUser, which counts each added member; try again in a few seconds";
    TooManyPins = 409, "too_many_pins", "a conversation can have 50 pinned messages; unpin one first";
    MemberRestricted = 409, "member_restricted", "a banned or muted member cannot own the group; name another member";
    UserNotFound = 404, "user_not_found", "no such user exists; look the user up with /directory/search";
    TooManyReports = 429, "too_many_reports",
        "a user can have 20 reports that are open or less than a day old; try again when some are resolved";
    NotReportable = 422, "not_reportable", "users cannot report themselves or the system; report another user";
    DirectoryDisabled = 403, "directory_disabled", "the directory is disabled; enable the setting directory.on";
    BannedFromGroup = 403, "banned_from_group", "a named user is banned from the group; an admin can call /group/unban";
    InvitationNotFound = 404, "invitation_not_found", "the invitation has expired or was withdrawn; ask for a new one";
    InvitationsFull = 409, "invitations_full", "the user has too many open invitations; send the user a link instead";
    LinkNotFound = 404, "link_not_found", "the link is wrong, expired, used up or revoked; ask for a new one";
    TooManyLinks = 409, "too_many_links", "a group can have 20 links; revoke one first";
    TooManyBans = 409, "too_many_bans", "users can ban 5000 users from a group; lift a ban first";
    DeviceNotFound = 404, "device_not_found",
        "the device has no connection and no push registration; list the devices again, or end all of them";
    StorageQuotaExceeded = 403, "storage_quota_exceeded",
        "the user's messages and edits exceed limits.dailyBytesPerUser; try again later";
}

impl From<ErrorCode> for super::Refusal {
    fn from(code: ErrorCode) -> Self {
        Self::Coded(code)
    }
}
