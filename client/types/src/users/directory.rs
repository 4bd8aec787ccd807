//! The directory and the privacy settings (http-api 6.14).

use crate::members::profiles::Profile;
use crate::operation::operations;
use crate::subject::{ActorParam, LoginParam};
use serde::{Deserialize, Serialize};

operations! {
    /// Finds users by name. Needs the setting `directory.on`.
    SearchDirectory: Post "/directory/search" (DirectorySearchRequest) -> DirectorySearchResponse {
        access: Users(Scan),
        /// The user who searches. Omit it to search as the backend, which gets the same result.
        subject: ActorParam,
        example: r#"{"login_uid":"bob","query":"an"}"#,
    }

    /// Changes the user's privacy settings, and returns all of them. An omitted field keeps its value.
    ChangePrivacy: Post "/user/privacy" (PrivacyChange) -> PrivacySettings {
        access: Users(Fixed),
        /// The user whose settings change.
        subject: LoginParam,
        example: r#"{"login_uid":"ann","online":"contacts"}"#,
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DirectorySearchRequest {
    /// The start of any word of a name, optionally followed by the next words, or any part of a Chinese, Japanese or
    /// Korean name. Case, accents and punctuation are ignored. At most 128 bytes. An empty query matches no user.
    pub query: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DirectorySearchResponse {
    /// At most 20 users, ordered by the matching part of the name. The profiles have no `online` and no `settings`.
    pub profiles: Vec<Profile>,
    /// Whether further users may match. A longer query finds them.
    pub more: bool,
}

/// New values for the fields of `PrivacySettings`.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PrivacyChange {
    /// `true` removes the user from the directory.
    pub unlisted: Option<bool>,
    /// `true` makes every addition to a group an invitation.
    pub require_invitations: Option<bool>,
    /// The users who see the online status: `contacts`, `all` or `hidden`.
    #[schema(pattern = "^(contacts|all|hidden)$")]
    pub online: Option<String>,
    /// `true` stops the user's read receipts.
    pub hide_receipts: Option<bool>,
}

/// The privacy settings of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PrivacySettings {
    /// Whether the directory omits the user. The user stays reachable by uid. Default: `false`.
    pub unlisted: bool,
    /// Whether contacts too must invite the user to a group. Default: `false`.
    pub require_invitations: bool,
    /// The users who see the online status: `contacts` (the default), `all` or `hidden`. Blocked users never do.
    pub online: String,
    /// Whether the user's reads cause no receipts. Earlier receipts remain. Default: `false`.
    pub hide_receipts: bool,
}
