//! Attachments (docs/guide/files.md).

use crate::input::Required;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A file that a user wants to upload.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UploadRequest {
    /// The user who will send the file.
    pub login_uid: Required,
    /// The channel of the message, or the group of the avatar. Needed without `avatar`.
    pub channel_id: String,
    /// The channel type. Needed with `channel_id`.
    pub channel_type: u8,
    /// The file is the avatar of the group `channel_id`, or else of the user.
    pub avatar: bool,
    /// The exact size in bytes.
    #[schema(minimum = 1)]
    pub size: u64,
    /// The media type. Default: `application/octet-stream`.
    pub content_type: String,
    /// The name under which the file is downloaded, of at most 255 bytes.
    pub name: String,
}

/// The permission to upload one file.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UploadResponse {
    pub file_id: String,
    /// The link for the message or the profile. It works once that is stored.
    pub url: String,
    /// The target of a PUT request with the bytes. Status 412 means that an earlier attempt has succeeded.
    pub upload_url: String,
    /// The headers that the PUT request must have.
    pub headers: BTreeMap<String, String>,
    /// The seconds within which the PUT request must start.
    pub expires_in: u64,
}
