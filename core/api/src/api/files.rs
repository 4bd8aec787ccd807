//! API requests for attachments (docs/guide/files.md). The runtime signs the URLs and deletes the objects.

use super::ChannelLocator;
use super::spec::{CheckResult, Target, Validate, check_cursor, check_sender, invalid};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::error::ErrorCode;
use wukong_base::ids::{SlotId, kind};
use wukong_proto::Text;
use wukong_store::tables::files::slot_of_file;

/// Maximum length of a file name, and of a media type, in bytes.
const NAME_MAX: usize = 255;

/// Returns whether `content_type` is a raster image, which cannot contain a script.
#[must_use]
pub fn is_raster_image(content_type: &str) -> bool {
    matches!(content_type, "image/png" | "image/jpeg" | "image/gif" | "image/webp" | "image/avif")
}

fn is_media_type(text: &str) -> bool {
    let is_token = |part: &str| {
        !part.is_empty() && part.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'+' | b'-' | b'_'))
    };
    text.len() <= NAME_MAX && text.split_once('/').is_some_and(|(kind, subtype)| is_token(kind) && is_token(subtype))
}

pub(super) fn file_target(id: &str) -> Target<'static> {
    Target::Slot(slot_of_file(id).unwrap_or_default())
}

/// Checks the user's right to send and the quota, and stores a file (`POST /file/upload`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateFile {
    /// The uploader and the channel. The channel id is empty for the uploader's own avatar.
    pub locator: ChannelLocator,
    /// Whether the file is for a profile, and not for a message.
    pub is_avatar: bool,
    /// The unpredictable part of the id.
    pub random: u128,
    /// The size in bytes.
    pub size: u64,
    /// The bytes that the user may upload in 24 hours.
    pub daily_quota: u64,
    /// The media type, in lowercase and without parameters.
    pub content_type: Text,
    /// The name for downloads. May be empty.
    pub name: Text,
}

impl CreateFile {
    /// Creates a request for a message's file without a name. The caller sets the other fields.
    #[must_use]
    pub const fn new(locator: ChannelLocator) -> Self {
        Self {
            locator,
            is_avatar: false,
            random: 0,
            size: 0,
            daily_quota: 0,
            content_type: Text::EMPTY,
            name: Text::EMPTY,
        }
    }

    pub(super) fn target(&self) -> Target<'_> {
        let locator = &self.locator;
        if locator.channel_id.is_empty() { Target::Key(locator.actor.login_uid()) } else { locator.target() }
    }
}

/// The id of a new file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatedFile(pub Text);

impl Validate for CreateFile {
    fn check(&self) -> CheckResult {
        let ChannelLocator { actor, channel_id, channel_type } = &self.locator;
        let Some(uploader) = actor.uid() else { return invalid("login_uid is required") };
        let is_own_avatar = self.is_avatar && channel_id.is_empty();
        if self.size == 0 {
            invalid("size is required and must be at least 1")
        } else if !is_own_avatar && (channel_id.is_empty() || *channel_type == 0) {
            invalid("channel_id and channel_type are required, except for the user's own avatar")
        } else if self.is_avatar && !is_own_avatar && kind::is_two_party(*channel_type) {
            invalid("a direct chat has no avatar; omit channel_id for the user's own avatar")
        } else if !is_media_type(&self.content_type) {
            invalid("content_type must be a media type, such as image/png")
        } else if self.is_avatar && !is_raster_image(&self.content_type) {
            invalid("the content_type of an avatar must be image/png, image/jpeg, image/gif, image/webp or image/avif")
        } else if self.name.len() > NAME_MAX || self.name.contains(char::is_control) {
            invalid("name must be at most 255 bytes, without control characters")
        } else {
            check_sender(uploader)
        }
    }
}

/// The ages of a file that a sweep depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTimeouts {
    /// The lifetime of an upload URL in milliseconds. Until then, an upload could recreate a deleted object.
    pub upload_ms: u64,
    /// The time in milliseconds within which a file must be linked.
    pub unused_ms: u64,
}

/// Returns the state of a file. If the file is not linked, first searches one more page of its channel for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckFile {
    /// The id of the file.
    pub id: Text,
    /// If set, the call also revokes a file that is no longer needed.
    pub sweep: Option<FileTimeouts>,
}

/// The result of [`CheckFile`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileState {
    /// The file may be downloaded.
    Available {
        /// The media type.
        content_type: Text,
        /// The name for downloads. May be empty.
        name: Text,
    },
    /// The search is incomplete. The same request continues it.
    Scanning,
    /// No message or profile has the file yet.
    Unlinked,
    /// The file is unknown or revoked, or its message is recalled, deleted or expired.
    Gone,
    /// The sweep must delete the object.
    Deletable {
        /// Whether [`RemoveFile`] must follow. If `false`, a slow upload may still finish, so the next sweep deletes
        /// the object again.
        is_final: bool,
    },
}

impl Validate for CheckFile {
    fn check(&self) -> CheckResult {
        slot_of_file(&self.id).map(drop).ok_or(ErrorCode::FileNotFound.into())
    }
}

/// Lists the files that are not linked, among one page of a slot's files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanFiles {
    /// The slot.
    pub slot: SlotId,
    /// The [`FileCandidates::next`] of the previous page, or `None` for the first page.
    pub after: Option<Text>,
}

/// The result of [`ScanFiles`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileCandidates {
    /// The files that a sweep must check.
    pub ids: Vec<Text>,
    /// The cursor of the next page, or `None` if this is the last one.
    pub next: Option<Text>,
}

impl Validate for ScanFiles {
    fn check(&self) -> CheckResult {
        self.after.as_ref().map_or(Ok(()), check_cursor)
    }
}

/// Removes the row of a revoked file whose object is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveFile {
    /// The id of the file.
    pub id: Text,
}

impl Validate for RemoveFile {
    fn check(&self) -> CheckResult {
        slot_of_file(&self.id).map(drop).ok_or(ErrorCode::FileNotFound.into())
    }
}
