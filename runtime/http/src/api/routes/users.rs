//! Routes for user tokens, devices, online status and system accounts (http-api 8).
//!
//! A *system account* is a user who is exempt from rate limits and from the member, deny and allow lists of channels
//! (semantics 9.8). The routes use upstream's name, "system uid".

use super::super::input::parse_text_list;
use super::{
    Api, Fields, HandlerResult, HttpError, RouteTable, call_expect_done, call_shard, response, unexpected_response,
    without_blanks,
};
use axum::extract::State;
use bytes::Bytes;
use serde::Serialize;
use std::sync::Arc;
use wukong_api::api::{ApiRequest, ApiResponse, OnlineDevice};
use wukong_api::error::Refusal;
use wukong_api::limits;
use wukong_proto::{ReasonCode, Text};

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .post("/user/token", set_token)
        .post("/user/device_quit", device_quit)
        .post("/user/onlinestatus", online_status)
        .post("/user/systemuids_add", system_uids_add)
        .post("/user/systemuids_remove", system_uids_remove)
        .get("/user/systemuids", system_uids)
        .post("/user/systemuids_add_to_cache", system_uids_cache)
        .post("/user/systemuids_remove_from_cache", system_uids_cache)
}

/// Parses a request that sets the token of a user's device.
pub(super) fn parse_set_token(fields: &Fields) -> Result<ApiRequest, HttpError> {
    Ok(ApiRequest::SetToken {
        uid: Text::from(fields.required("uid")?),
        token: Text::from(fields.required("token")?),
        device_flag: fields.u8("device_flag")?,
        device_level: fields.u8("device_level")?,
    })
}

/// Handles `POST /user/token`: sets the login token of a user's device.
pub async fn set_token(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    match call_shard(&api, parse_set_token(&Fields::parse(&body)?)?).await {
        Ok(ApiResponse::Done) => Ok(response::ok()),
        Ok(_) => Err(unexpected_response()),
        // Like upstream, respond with HTTP 200 and a reason code if the user has the `ban` or `disband` flag.
        Err(Refusal::Reason(reason)) if is_banned_or_disbanded(reason) => Ok(response::status(reason)),
        Err(refusal) => Err(refusal.into()),
    }
}

fn is_banned_or_disbanded(reason: ReasonCode) -> bool {
    matches!(reason, ReasonCode::BAN | ReasonCode::DISBAND)
}

/// Handles `POST /user/device_quit`: logs out a user's devices of the type `device_flag`. If `device_flag` is -1, logs
/// out all of the user's devices.
pub async fn device_quit(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let (uid, flag) = (fields.text("uid")?, fields.i64("device_flag")?);
    let flags = match flag {
        // Include every possible value, because applications can define device types other than app, web and PC.
        -1 => (0..=u8::MAX).collect(),
        flag => vec![u8::try_from(flag).map_err(|_| HttpError::new("device_flag must be -1 (all) or from 0 to 255"))?],
    };
    match call_shard(&api, ApiRequest::QuitDevices { uid: Text::from(uid), flags }).await {
        // An invalid uid has no devices, so there is nothing to do. Upstream also reports success.
        Ok(ApiResponse::Done) | Err(Refusal::Invalid(_)) => Ok(response::ok()),
        Ok(_) => Err(unexpected_response()),
        Err(refusal) => Err(refusal.into()),
    }
}

/// An element of the `/user/onlinestatus` response.
#[derive(Serialize)]
struct OnlineDeviceJson<'a> {
    uid: &'a str,
    device_flag: u8,
    online: u8,
}

impl<'a> From<&'a OnlineDevice> for OnlineDeviceJson<'a> {
    fn from(device: &'a OnlineDevice) -> Self {
        Self { uid: device.uid.as_str(), device_flag: device.device_flag, online: 1 }
    }
}

/// Handles `POST /user/onlinestatus`: returns one entry for each connection of the given users.
pub async fn online_status(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let uids = parse_text_list(&body, limits::ONLINE_UIDS_MAX)?;
    if uids.is_empty() {
        // Like upstream, return `{"status":200}` instead of an empty array.
        return Ok(response::ok());
    }
    match call_shard(&api, ApiRequest::OnlineStatus { uids }).await? {
        ApiResponse::Online(devices) => {
            Ok(response::raw(&devices.iter().map(OnlineDeviceJson::from).collect::<Vec<_>>()))
        }
        _ => Err(unexpected_response()),
    }
}

async fn change_system_uids(api: &Api, body: &[u8], add: bool) -> HandlerResult {
    let uids = without_blanks(Fields::parse(body)?.texts("uids", limits::SYSTEM_UIDS_MAX)?);
    if uids.is_empty() {
        return Ok(response::ok());
    }
    call_expect_done(api, ApiRequest::ChangeSystemUids { uids, add }).await.map(super::ok_response)
}

/// Handles `POST /user/systemuids_add`: adds system accounts.
pub async fn system_uids_add(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    change_system_uids(&api, &body, true).await
}

/// Handles `POST /user/systemuids_remove`: removes system accounts.
pub async fn system_uids_remove(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    change_system_uids(&api, &body, false).await
}

/// Handles `GET /user/systemuids`: lists the uids of the system accounts.
pub async fn system_uids(State(api): State<Arc<Api>>) -> HandlerResult {
    match call_shard(&api, ApiRequest::SystemUids).await? {
        ApiResponse::Uids(uids) => Ok(response::raw(&uids.iter().map(Text::as_str).collect::<Vec<_>>())),
        _ => Err(unexpected_response()),
    }
}

/// Handles `POST /user/systemuids_add_to_cache` and `POST /user/systemuids_remove_from_cache`: validates the body and
/// does nothing else.
///
/// Upstream nodes call these routes to update each other's caches. This server does not need them, because every shard
/// learns of a change before the change is acknowledged.
pub async fn system_uids_cache(body: Bytes) -> HandlerResult {
    Fields::parse(&body)?.texts("uids", limits::SYSTEM_UIDS_MAX)?;
    Ok(response::ok())
}
