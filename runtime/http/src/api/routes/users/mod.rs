//! Routes for user tokens, devices, online status and system accounts (http-api 8).
//!
//! A *system account* is a user who is exempt from rate limits and from the member, deny and allow lists of channels
//! (semantics 9.8). The routes use upstream's name, "system uid".

pub(super) mod connections;
pub(super) mod sessions;

use super::prelude::*;
use wukong_api::api::{ChangeSystemUids, OnlineStatus, QuitDevices, SetToken, SystemUids};
use wukong_api::error::Refusal;
use wukong_proto::ReasonCode;
use wukong_types::users::{OnlineDevice, SetTokenRequest, SystemUidsRequest};

pub(super) fn routes() -> Vec<Route> {
    routes! { "Users":
        operations {
            set_token,
            quit_devices.audit(Audit::Always),
            get_online_status.console(&[Read(Users)]),
        }
        list_system_uids,
        add_system_uids.audit(Audit::Always).example(r#"{"uids":["robot"]}"#),
        remove_system_uids.audit(Audit::Always).example(r#"{"uids":["robot"]}"#),
        add_system_uids_to_cache.example(r#"{"uids":["robot"]}"#),
        remove_system_uids_from_cache.example(r#"{"uids":["robot"]}"#),
    }
}

pub(super) fn token_request(SetTokenRequest { uid, token, device_flag, device_level }: SetTokenRequest) -> SetToken {
    SetToken { uid: uid.0, token: token.0, device_flag, device_level }
}

async fn set_token(api: ApiState, Call { body, .. }: Call<op::SetToken>) -> HandlerResult {
    let status = match call_shard(&api, token_request(body)).await {
        Err(Refusal::Reason(reason @ (ReasonCode::BAN | ReasonCode::DISBAND))) => reason.0.into(),
        result => result.map(|()| 200)?,
    };
    Ok(Json::new(&Status { status }))
}

async fn quit_devices(api: ApiState, Call { body, .. }: Call<op::QuitDevices>) -> HandlerResult {
    let flags = match body.device_flag {
        // Include every possible value, because applications can define device types other than app, web and PC.
        -1 => (0..=u8::MAX).collect(),
        flag => vec![u8::try_from(flag).map_err(|_| HttpError::new("device_flag must be -1 (all) or from 0 to 255"))?],
    };
    match call_shard(&api, QuitDevices { uid: body.uid.into(), flags }).await {
        Ok(()) => {
            api.wait_after_logout().await;
            Ok(ok())
        }
        // An invalid uid has no devices, so there is nothing to do. Upstream also reports success.
        Err(Refusal::Invalid(_)) => Ok(ok()),
        Err(refusal) => Err(refusal.into()),
    }
}

async fn get_online_status(
    api: ApiState,
    Call { body, .. }: Call<op::GetOnlineStatus>,
) -> Result<Either<Array<OnlineDevice>, Status>, HttpError> {
    if body.0.is_empty() {
        return Ok(Either::Right(ok()));
    }
    let devices = call_shard(&api, OnlineStatus { uids: body.0 }).await?.into_iter();
    let devices = devices.map(|d| OnlineDevice { uid: d.uid.to_string(), device_flag: d.device_flag, online: 1 });
    Ok(Either::Left(Json::new(&Array(devices.collect()))))
}

/// Lists the uids of the system accounts.
#[utoipa::path(get, path = "/user/systemuids")]
async fn list_system_uids(api: ApiState) -> HandlerResult<Array<String>> {
    Ok(Json::new(&Array(call_shard(&api, SystemUids).await?.iter().map(Text::to_string).collect())))
}

async fn change_system_uids(api: &Api, body: SystemUidsRequest, add: bool) -> HandlerResult {
    let uids = body.uids.without_blanks();
    if uids.is_empty() { Ok(ok()) } else { call_ok(api, ChangeSystemUids { uids, add }).await }
}

/// Adds system accounts, which are exempt from permission checks.
#[utoipa::path(post, path = "/user/systemuids_add")]
async fn add_system_uids(api: ApiState, Body(body): Body<SystemUidsRequest>) -> HandlerResult {
    change_system_uids(&api, body, true).await
}

/// Turns system accounts back into ordinary users.
#[utoipa::path(post, path = "/user/systemuids_remove")]
async fn remove_system_uids(api: ApiState, Body(body): Body<SystemUidsRequest>) -> HandlerResult {
    change_system_uids(&api, body, false).await
}

/// Has no effect, because every shard learns of a change to the system accounts before the change is acknowledged.
#[utoipa::path(post, path = "/user/systemuids_add_to_cache")]
async fn add_system_uids_to_cache(_: Body<SystemUidsRequest>) -> Json<Status> {
    ok()
}

/// Has no effect. Exists for compatibility.
#[utoipa::path(post, path = "/user/systemuids_remove_from_cache")]
async fn remove_system_uids_from_cache(_: Body<SystemUidsRequest>) -> Json<Status> {
    ok()
}
