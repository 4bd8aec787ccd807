//! Push notifications and mentions (docs/guide/notifications.md).

use crate::input::Required;
use serde::{Deserialize, Serialize};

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
    /// The user to notify.
    pub uid: Required,
    /// The app's name for the device. A registration replaces the previous one of this device.
    pub device_id: Required,
    /// The device type whose forced logout ends the registration: 0 app, 1 web, 2 PC. By default, any logout ends it.
    pub device_flag: Option<u8>,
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
    /// The user who has registered the device.
    pub uid: Required,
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
