//! Users, their devices, and the system accounts (http-api 8).

use super::super::body::text_list;
use super::{Answer, Api, Failed, Members, Table, answer, ask, done, filled, unexpected};
use axum::extract::State;
use bytes::Bytes;
use serde::Serialize;
use std::sync::Arc;
use wukong_api::api::{ApiAnswer, ApiRequest, OnlineDevice};
use wukong_api::error::Refusal;
use wukong_api::limits;
use wukong_proto::{ReasonCode, Text};

pub(super) fn routes(table: Table) -> Table {
    table
        .post("/user/token", token)
        .post("/user/device_quit", device_quit)
        .post("/user/onlinestatus", online_status)
        .post("/user/systemuids_add", system_uids_add)
        .post("/user/systemuids_remove", system_uids_remove)
        .get("/user/systemuids", system_uids)
        .post("/user/systemuids_add_to_cache", system_uids_cache)
        .post("/user/systemuids_remove_from_cache", system_uids_cache)
}

/// A device and its token, from the members of a request.
pub(super) fn set_token(m: &Members) -> Result<ApiRequest, Failed> {
    Ok(ApiRequest::SetToken {
        uid: Text::from(m.needed("uid")?),
        token: Text::from(m.needed("token")?),
        device_flag: m.u8("device_flag")?,
        device_level: m.u8("device_level")?,
    })
}

/// POST /user/token
pub async fn token(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    match ask(&api, set_token(&Members::parse(&body)?)?).await {
        Ok(ApiAnswer::Done) => Ok(answer::ok()),
        Ok(_) => Err(unexpected()),
        // A banned or disbanded user is refused with HTTP 200.
        Err(Refusal::Reason(reason)) if is_status(reason) => Ok(answer::status(reason)),
        Err(refusal) => Err(refusal.into()),
    }
}

fn is_status(reason: ReasonCode) -> bool {
    matches!(reason, ReasonCode::BAN | ReasonCode::DISBAND)
}

/// POST /user/device_quit
pub async fn device_quit(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let (uid, flag) = (m.text("uid")?, m.i64("device_flag")?);
    let flags = match flag {
        // Apps have flags of their own beyond the three that are named.
        -1 => (0..=u8::MAX).collect(),
        flag => vec![u8::try_from(flag).map_err(|_| Failed::new("device_flag must be -1 (all) or from 0 to 255"))?],
    };
    match ask(&api, ApiRequest::QuitDevices { uid: Text::from(uid), flags }).await {
        // Nobody has such a uid, so nothing is left to do: the reference says yes too.
        Ok(ApiAnswer::Done) | Err(Refusal::Invalid(_)) => Ok(answer::ok()),
        Ok(_) => Err(unexpected()),
        Err(refusal) => Err(refusal.into()),
    }
}

/// Element of the answer of `/user/onlinestatus`.
#[derive(Serialize)]
struct Online<'a> {
    uid: &'a str,
    device_flag: u8,
    online: u8,
}

impl<'a> From<&'a OnlineDevice> for Online<'a> {
    fn from(device: &'a OnlineDevice) -> Self {
        Self { uid: device.uid.as_str(), device_flag: device.device_flag, online: 1 }
    }
}

/// POST /user/onlinestatus
pub async fn online_status(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let uids = text_list(&body, limits::ONLINE_UIDS_MAX)?;
    if uids.is_empty() {
        // Not an array, as in the reference.
        return Ok(answer::ok());
    }
    match ask(&api, ApiRequest::OnlineStatus { uids }).await? {
        ApiAnswer::Online(devices) => Ok(answer::raw(&devices.iter().map(Online::from).collect::<Vec<_>>())),
        _ => Err(unexpected()),
    }
}

async fn change(api: &Api, body: &[u8], add: bool) -> Answer {
    let uids = filled(Members::parse(body)?.texts("uids", limits::SYSTEM_UIDS_MAX)?);
    if uids.is_empty() {
        return Ok(answer::ok());
    }
    done(api, ApiRequest::ChangeSystemUids { uids, add }).await.map(super::ok)
}

/// POST /user/systemuids_add
pub async fn system_uids_add(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    change(&api, &body, true).await
}

/// POST /user/systemuids_remove
pub async fn system_uids_remove(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    change(&api, &body, false).await
}

/// GET /user/systemuids
pub async fn system_uids(State(api): State<Arc<Api>>) -> Answer {
    match ask(&api, ApiRequest::SystemUids).await? {
        ApiAnswer::Uids(uids) => Ok(answer::raw(&uids.iter().map(Text::as_str).collect::<Vec<_>>())),
        _ => Err(unexpected()),
    }
}

/// POST /user/systemuids_add_to_cache and _remove_from_cache: what nodes of the reference tell each other. Here every shard knows
/// a change before it is answered, so nothing is left to do.
pub async fn system_uids_cache(body: Bytes) -> Answer {
    Members::parse(&body)?.texts("uids", limits::SYSTEM_UIDS_MAX)?;
    Ok(answer::ok())
}
