//! Routes for push notifications and mentions (docs/guide/notifications.md).

use super::prelude::*;
use super::rpc::ApiRpc;
use crate::api::client::LoginScope;
use crate::api::route::TokenData;
use axum::Extension;
use bytes::Bytes;
use wukong_api::api::account::RegisterTargetAsUser;
use wukong_api::api::notifications::{ListMentions, NotificationTarget, Platform, RegisterTarget, UnregisterTarget};
use wukong_hooks::notifications::subscription_keys;
use wukong_types::notifications::{
    Mention, MentionsResponse, NotificationConfig, NotificationStatus, PushServiceStatus, RegisterDeviceRequest,
};

pub(super) fn routes() -> Vec<Route> {
    routes! { "Notifications":
        get_notification_config.coded_errors(),
        register_device.needs(TokenData::LoginScope).coded_errors(),
        unregister_device.coded_errors(),
        list_mentions.coded_errors(),
        get_notification_status.console(&[Read(Hooks)]),
    }
}

async fn get_notification_config(
    api: ApiState,
    _: Call<op::GetNotificationConfig>,
) -> HandlerResult<NotificationConfig> {
    let Some(notifier) = &api.notifier else { return Ok(Json::new(&NotificationConfig::default())) };
    let web_push_key = notifier.vapid_key().await?.map(str::to_owned);
    Ok(Json::new(&NotificationConfig { web_push_key, gorush: notifier.supports(Platform::Ios) }))
}

fn parse_target(
    api: &Api,
    body: RegisterDeviceRequest,
    device_flag: Option<u8>,
) -> Result<NotificationTarget, HttpError> {
    let (platform, setting) = match body.platform.0.as_str() {
        "web" => (Platform::Web, "webPushContact"),
        "ios" => (Platform::Ios, "gorushUrl"),
        "android" => (Platform::Android, "gorushUrl"),
        "huawei" => (Platform::Huawei, "gorushUrl"),
        name => {
            return Err(HttpError::new(format!("platform must be web, ios, android or huawei, not \"{name:.40}\"")));
        }
    };
    let Some(notifier) = api.notifier.as_ref().filter(|notifier| notifier.supports(platform)) else {
        let msg = format!("notifications for {} are disabled; set notifications.{setting}", body.platform.0);
        return Err(HttpError::new(msg).with_error_code("notifications_disabled"));
    };
    let (address, keys) = if platform == Platform::Web {
        let msg = "keys must have the Base64url values auth (16 bytes) and p256dh (a P-256 point) of the subscription";
        (body.endpoint, subscription_keys(&body.keys.auth, &body.keys.p256dh).ok_or_else(|| HttpError::new(msg))?)
    } else if body.token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_:+=".contains(&byte)) {
        (body.token, Bytes::new())
    } else {
        // gorush puts the token into the path of a URL.
        return Err(HttpError::new("token may contain only letters, digits and the characters -_:+="));
    };
    let device_id = body.device_id.0;
    let preview = body.preview.unwrap_or(true);
    let target = NotificationTarget { device_id, device_flag, platform, address: address.into(), keys, preview };
    if !notifier.allows(&target) {
        let endpoint = target.address.as_str();
        let msg = format!("endpoint must be an HTTPS URL at one of notifications.webPushHosts, not \"{endpoint:.60}\"");
        return Err(HttpError::new(msg).with_error_code("endpoint_not_allowed"));
    }
    Ok(target)
}

async fn register_device(
    api: ApiState,
    login: Option<Extension<LoginScope>>,
    Call { subject, body, .. }: Call<op::RegisterDevice>,
) -> HandlerResult {
    let device_flag = login.map_or(subject.device_flag, |login| login.device_flag);
    let target = parse_target(&api, body, device_flag)?;
    let register = RegisterTarget { uid: subject.uid.0, target, login_index: login.map(|login| login.index) };
    match login.filter(|_| api.core.feature_level() >= 2) {
        Some(login) => call_ok(&api, RegisterTargetAsUser { register, token: login.token }).await,
        None => call_ok(&api, register).await,
    }
}

async fn unregister_device(api: ApiState, Call { subject, body, .. }: Call<op::UnregisterDevice>) -> HandlerResult {
    call_ok(&api, UnregisterTarget { uid: subject.uid.0, device_id: body.device_id.0 }).await
}

async fn list_mentions(api: ApiState, Call { subject, .. }: Call<op::ListMentions>) -> HandlerResult<MentionsResponse> {
    let mentions = call_shard(&api, ListMentions { uid: subject.uid.0 }).await?.into_iter();
    let mentions = mentions.map(|(key, message_seq)| Mention {
        channel_id: key.id.to_string(),
        channel_type: key.kind,
        message_seq,
    });
    Ok(Json::new(&MentionsResponse { mentions: mentions.collect() }))
}

/// Returns the status of each push service on this node.
pub(super) fn local_status(api: &Api) -> Vec<PushServiceStatus> {
    api.notifier.iter().flat_map(|notifier| notifier.status()).collect()
}

async fn get_notification_status(api: ApiState, _: Call<op::GetNotificationStatus>) -> Json<NotificationStatus> {
    let mut services = local_status(&api);
    if let Some(cluster) = &api.cluster {
        let responses = cluster.call_linked_nodes::<Vec<PushServiceStatus>>(ApiRpc::Notifications).await;
        for remote in responses.into_values().flatten().flatten() {
            match services.iter().position(|service| service.host == remote.host) {
                Some(index) => services[index].merge(remote),
                None => services.push(remote),
            }
        }
    }
    Json::new(&NotificationStatus { enabled: api.notifier.is_some(), services })
}
