//! Attachments (docs/guide/files.md).

use crate::operation::{Operation, operations};
use crate::response::{OtherResponse, Untyped};
use crate::subject::LoginParam;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The path of a link without the ID of its file.
pub const LINK_PREFIX: &str = op::DownloadFile::PATH.split_at(op::DownloadFile::PATH.len() - "{file_id}".len()).0;

operations! {
    /// Returns a URL to which a user can upload a file, and the link to that file.
    UploadFile: Post "/file/upload" (UploadRequest) -> UploadResponse {
        access: Users(Fixed),
        /// The user who will send the file.
        subject: LoginParam,
        example: r#"{"login_uid":"ann","channel_id":"cat","channel_type":1,"size":2048,
            "content_type":"image/png","name":"a.png"}"#,
    }

    /// Redirects to the content of a file while its message or profile exists.
    DownloadFile: Get "/file/{file_id}" (()) -> Untyped {
        access: LinkHolders,
        path_parameter: String,
        other_responses: &[OtherResponse {
            status: Some(302),
            description: Some("`Location` is valid for five minutes."),
            media_type: None,
            schema: None,
        }],
    }
}

/// A file that a user wants to upload.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UploadRequest {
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
