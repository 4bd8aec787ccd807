//! A user's devices, the export of a user's data, and the deletion of an account (docs/guide/account.md).

use crate::Status;
use crate::conversations::settings::ConversationSettings;
use crate::input::Required;
use crate::members::profiles::Profile;
use crate::messages::Message;
use crate::operation::operations;
use crate::subject::UserParam;
use crate::users::directory::PrivacySettings;
use serde::{Deserialize, Serialize};

operations! {
    /// Lists the user's devices that are connected or registered for push notifications.
    ListAccountDevices: Post "/account/devices" (AccountDevicesRequest) -> AccountDevicesResponse {
        access: UsersWith(Account, Fixed),
        subject: UserParam,
        example: r#"{"uid":"ann"}"#,
    }

    /// Ends one device or all of them: revokes the tokens, closes the connections and removes the push registrations.
    ///
    /// Other devices that use one of these tokens are ended too. All devices of one type share its stored token.
    EndAccountDevice: Post "/account/devices/end" (EndDeviceRequest) -> Status {
        access: UsersWith(Account, Fixed),
        subject: UserParam,
        example: r#"{"uid":"zoe","all":true}"#,
    }

    /// Returns one page of the user's data: first the account, and then each conversation with its messages.
    ExportAccount: Post "/account/export" (ExportRequest) -> ExportPage<'static> {
        access: UsersWith(Account, Scan),
        subject: UserParam,
        example: r#"{"uid":"ann"}"#,
    }

    /// Bans the user and removes the profile at once. The server then erases the user like `/user/erase`.
    ///
    /// Users may call this only with the setting `clientApi.accountDeletion`.
    DeleteAccount: Post "/account/delete" (DeleteAccountRequest) -> Status {
        access: UsersWith(Account, Fixed),
        subject: UserParam,
        example: r#"{"uid":"zoe","confirm_uid":"zoe"}"#,
    }
}

/// A request without fields.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct AccountDevicesRequest {}

/// The devices of a user.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct AccountDevicesResponse {
    /// The devices, ordered by `device_id`.
    pub devices: Vec<AccountDevice>,
}

/// The connections and the push registration that have the same `device_id`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct AccountDevice {
    /// The name that the app has chosen. It may be empty, and the holder of a stolen token can choose any name.
    pub device_id: String,
    /// The open connections, oldest first.
    pub connections: Vec<DeviceConnection>,
    /// The registration for push notifications, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub push: Option<DevicePush>,
}

/// An open connection of a device.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeviceConnection {
    /// The device type: 0 app, 1 web, 2 PC.
    pub device_flag: u8,
    /// The claim `iat` of the connection's current JWT, in Unix milliseconds. Omitted for other tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub token_issued_at_ms: Option<u64>,
}

/// The registration of a device for push notifications.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DevicePush {
    /// `web`, `ios`, `android` or `huawei`.
    pub platform: String,
    /// The claim `iat` of the JWT that has made the registration, in Unix milliseconds. Omitted for other tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub token_issued_at_ms: Option<u64>,
}

/// The devices to end.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct EndDeviceRequest {
    /// The device to end. Needed without `all`.
    pub device_id: Option<String>,
    /// Ends only the device's connections and registration with this value. Omit it to end all of them.
    pub token_issued_at_ms: Option<u64>,
    /// Ends all devices, including the caller's and those that are not listed. Needed without `device_id`.
    pub all: bool,
}

/// The position in an export.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ExportRequest {
    /// The `next_cursor` of the previous page. Omit it for the first page.
    pub cursor: String,
}

/// One page of an export. The pages are not a snapshot, and some of them may have no data.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ExportPage<'a> {
    /// The account. Only the first page has this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub account: Option<ExportedAccount>,
    /// The conversation that starts on this page, if any. The following pages continue its messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub conversation: Option<ExportedConversation>,
    /// The cursor for the next request. Empty on the last page.
    pub next_cursor: String,
    /// Whether another page follows.
    pub more: bool,
    /// Up to 200 messages of one conversation that the user may read, oldest first.
    pub messages: Vec<Message<'a>>,
}

/// The data of a user that belongs to no conversation.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ExportedAccount {
    /// The user's own profile.
    pub profile: Profile,
    /// The privacy settings.
    pub privacy: PrivacySettings,
    /// The users whom the user has blocked, up to 1,000.
    pub blocked: Vec<String>,
    /// The devices, as `/account/devices` lists them.
    pub devices: Vec<AccountDevice>,
}

/// A direct chat, a group or another channel in which a user takes part.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ExportedConversation {
    /// The channel ID. For a person channel, the other user's uid.
    pub channel_id: String,
    /// The channel type: 1 person, 2 group, 3 to 255 other group types.
    pub channel_type: u8,
    /// The user's settings of the conversation, if they were ever changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub settings: Option<ConversationSettings>,
    /// The profile of a group, with the user's role. Users get it only with the feature `groups` or `profiles`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub profile: Option<Profile>,
}

/// The confirmation of a deletion, which cannot be undone.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeleteAccountRequest {
    /// The uid of the account. Let the user type it.
    pub confirm_uid: Required,
}
