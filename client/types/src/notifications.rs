//! Push notifications and mentions (docs/guide/notifications.md).

use crate::Status;
use crate::input::Required;
use crate::operation::operations;
use crate::subject::{Subject, UserParam};
use serde::{Deserialize, Serialize};
use wukong_proto::Uid;

operations! {
    /// Returns the enabled platforms, and the key with which browsers subscribe.
    GetNotificationConfig: Post "/notifications/config" (NotificationConfigRequest) -> NotificationConfig {
        access: Users(Fixed),
        example: "{}",
    }

    /// Registers a device for push notifications, for 60 days. Call it after each login.
    ///
    /// An eleventh device replaces the user's oldest one. Any other user who has registered the same address loses it.
    RegisterDevice: Post "/notifications/register" (RegisterDeviceRequest) -> Status {
        access: Users(Fixed),
        subject: DeviceOwnerParam,
        example: r#"{"uid":"ann","device_id":"phone","platform":"ios","token":"740f4707"}"#,
    }

    /// Stops the push notifications of a device. Call it when the user logs out.
    UnregisterDevice: Post "/notifications/unregister" (UnregisterDeviceRequest) -> Status {
        access: Users(Fixed),
        /// The user who has registered the device.
        subject: UserParam,
        example: r#"{"uid":"ann","device_id":"phone"}"#,
    }

    /// Returns the conversations whose newest mention of a user is unread.
    ///
    /// The server records mentions only while notifications are enabled.
    ListMentions: Post "/conversations/mentions" (MentionsRequest) -> MentionsResponse {
        access: Users(Scan),
        subject: UserParam,
        example: r#"{"uid":"ann"}"#,
    }

    /// Returns the counts and the last error of each push service, summed over the nodes that respond.
    GetNotificationStatus: Get "/notifications/status" (()) -> NotificationStatus {
        access: BackendOnly,
    }
}

/// The platforms on which the server can notify devices.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NotificationConfig {
    /// The `applicationServerKey` for `PushManager.subscribe`, in Base64url. Null if Web Push is disabled.
    #[schema(required)]
    pub web_push_key: Option<String>,
    /// Whether the platforms `ios`, `android` and `huawei` are enabled.
    pub gorush: bool,
}

/// The keys of a Web Push subscription, in Base64url.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SubscriptionKeys {
    pub p256dh: String,
    pub auth: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RegisterDeviceRequest {
    /// The app's name for the device. A registration replaces the previous one of this device.
    pub device_id: Required,
    /// `web`, `ios`, `android` or `huawei`.
    pub platform: Required,
    /// The URL of the subscription. Needed with the platform `web`, as is `keys`.
    pub endpoint: String,
    pub keys: SubscriptionKeys,
    /// The vendor's device token. Needed with all platforms except `web`.
    pub token: String,
    /// Whether notifications include the sender and the text. Default: true.
    pub preview: Option<bool>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UnregisterDeviceRequest {
    /// The `device_id` of the registration.
    pub device_id: Required,
}

/// The newest message of a conversation that mentions the user.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Mention {
    pub channel_id: String,
    pub channel_type: u8,
    pub message_seq: u64,
}

/// The unread mentions of a user, in at most 200 conversations.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MentionsResponse {
    pub mentions: Vec<Mention>,
}

/// An object without fields.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NotificationConfigRequest {}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MentionsRequest {}

/// The user of a device.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeviceOwnerParam {
    /// The user to notify.
    pub uid: Required,
    /// The device type whose forced logout ends the registration: 0 app, 1 web, 2 PC. By default, any logout ends it.
    pub device_flag: Option<u8>,
}

impl Subject for DeviceOwnerParam {
    fn of_user(uid: Uid) -> Self {
        Self { uid: uid.into(), device_flag: None }
    }
}

/// The state of push notifications.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct NotificationStatus {
    /// Whether any platform is configured.
    pub enabled: bool,
    pub services: Vec<PushServiceStatus>,
}

/// The results of the requests to one push service since the server started.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PushServiceStatus {
    /// An entry of `notifications.webPushHosts`, or `gorush`.
    pub host: String,
    /// The number of accepted notifications.
    pub sent: u64,
    /// The number of failed requests, including retries.
    pub failed: u64,
    /// The number of devices that the service no longer knew.
    pub expired: u64,
    /// Whether the last request has failed.
    pub failing: bool,
    /// The error of the last failed request, or empty.
    pub last_error: String,
    /// The time of that error in Unix seconds, or 0.
    pub last_error_at: u64,
}

impl PushServiceStatus {
    /// Adds the status of the same service on another node.
    pub fn merge(&mut self, other: Self) {
        self.sent += other.sent;
        self.failed += other.failed;
        self.expired += other.expired;
        self.failing |= other.failing;
        if other.last_error_at > self.last_error_at {
            self.last_error = other.last_error;
            self.last_error_at = other.last_error_at;
        }
    }
}
