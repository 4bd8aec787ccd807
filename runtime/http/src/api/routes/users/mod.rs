//! Routes for user tokens, devices, online status and system accounts (http-api 8).
//!
//! A *system account* is a user who is exempt from rate limits and from the member, deny and allow lists of channels
//! (semantics 9.8). The routes use upstream's name, "system uid".

pub(super) mod connections;
pub(super) mod directory;
pub(super) mod sessions;

use super::prelude::*;
use wukong_api::api::{ChangeSystemUids, OnlineStatus, QuitDevices, SetToken, SystemUids};
use wukong_api::error::Refusal;
use wukong_proto::ReasonCode;
use wukong_types::users::{OnlineDevice, SetTokenRequest, SystemUidsRequest};

pub(super) fn routes() -> Vec<Route> {
    routes! { "Users":
        set_token,
        quit_devices.audit(Audit::Always),
        get_online_status.console(&[Read(Users)]),
        list_system_uids,
        add_system_uids.audit(Audit::Always),
        remove_system_uids.audit(Audit::Always),
        add_system_uids_to_cache,
        remove_system_uids_from_cache,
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
) -> HandlerResult<Either<Array<OnlineDevice>, Status>> {
    if body.0.is_empty() {
        return Ok(ok().right());
    }
    let devices = call_shard(&api, OnlineStatus { uids: body.0 }).await?.into_iter();
    let devices = devices.map(|d| OnlineDevice { uid: d.uid.to_string(), device_flag: d.device_flag, online: 1 });
    Ok(Json::new(&Array(devices.collect())).left())
}

async fn list_system_uids(api: ApiState, _: Call<op::ListSystemUids>) -> HandlerResult<Array<String>> {
    Ok(Json::new(&Array(call_shard(&api, SystemUids).await?.iter().map(Text::to_string).collect())))
}

async fn change_system_uids(api: &Api, body: SystemUidsRequest, add: bool) -> HandlerResult {
    let uids = body.uids.without_blanks();
    if uids.is_empty() { Ok(ok()) } else { call_ok(api, ChangeSystemUids { uids, add }).await }
}

async fn add_system_uids(api: ApiState, Call { body, .. }: Call<op::AddSystemUids>) -> HandlerResult {
    change_system_uids(&api, body, true).await
}

async fn remove_system_uids(api: ApiState, Call { body, .. }: Call<op::RemoveSystemUids>) -> HandlerResult {
    change_system_uids(&api, body, false).await
}

async fn add_system_uids_to_cache(_: Call<op::AddSystemUidsToCache>) -> Json<Status> {
    ok()
}

async fn remove_system_uids_from_cache(_: Call<op::RemoveSystemUidsFromCache>) -> Json<Status> {
    ok()
}
