//! What receivers are asked, and what their answers mean (docs/hooks.md).

use super::endpoint::Failure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Once;
use wukong_api::api::hooks::{HookAnswer, SendCheck, TokenCheck};
use wukong_api::limits::PAYLOAD_MAX;
use wukong_net::shards::connection_id;
use wukong_proto::ReasonCode;

/// `allow` is needed: back ends answer events that they do not know with success, and that must let nobody in.
#[derive(Deserialize)]
struct Verdict {
    allow: bool,
    reason: Option<Value>,
    payload: Option<Value>,
    device_level: Option<Value>,
}

fn verdict(answer: Bytes) -> Result<Verdict, Failure> {
    let why = r#"the answer is not like {"allow":true} or {"allow":false}"#;
    serde_json::from_slice(&answer).map_err(|_| Failure { said: answer, ..Failure::new(why) })
}

pub fn of_send(send: &SendCheck) -> Value {
    let device = send.device.as_ref().map(|d| {
        json!({"conn_id": connection_id(d.conn), "device_id": d.id.as_str(), "device_flag": d.flag, "device_level": d.level})
    });
    json!({
        "header": {
            "no_persist": u8::from(send.flags.no_persist()),
            "red_dot": u8::from(send.flags.red_dot()),
            "sync_once": u8::from(send.flags.sync_once()),
        },
        "setting": send.setting.0,
        "message_id": send.message_id,
        "message_idstr": send.message_id.to_string(),
        "client_msg_no": send.client_msg_no.as_str(),
        "from_uid": send.from_uid.as_str(),
        "channel_id": send.channel_id.as_str(),
        "channel_type": send.channel_type,
        "topic": send.topic.as_str(),
        "payload": STANDARD.encode(&send.payload),
        "device": device,
    })
}

/// The body of a 4xx, if it says no: many back ends refuse with 401 or 403. A yes needs a status of success.
pub fn refusal(failure: Failure) -> Result<Bytes, Failure> {
    let refuses = failure.status.is_some_and(|status| status.is_client_error())
        && verdict(failure.said.clone()).is_ok_and(|verdict| !verdict.allow);
    if refuses { Ok(failure.said) } else { Err(failure) }
}

pub fn send_answer(answer: Bytes) -> Result<HookAnswer, Failure> {
    let verdict = verdict(answer)?;
    if !verdict.allow {
        // A no stays a no whatever its reason is: as a failure it might let the message pass.
        let reason = verdict.reason.and_then(|r| u8::try_from(r.as_u64()?).ok());
        return Ok(HookAnswer::Denied(reason.map_or(ReasonCode::NOT_ALLOW_SEND, ReasonCode)));
    }
    let Some(payload) = verdict.payload.filter(|payload| payload != "") else { return Ok(HookAnswer::Allowed(None)) };
    match payload.as_str().and_then(|text| STANDARD.decode(text).ok()) {
        Some(payload) if payload.len() <= PAYLOAD_MAX => Ok(HookAnswer::Allowed(Some(payload.into()))),
        // The back end does not want the original, which a failure might let pass.
        _ => {
            static TOLD: Once = Once::new();
            TOLD.call_once(|| {
                tracing::warn!("beforeSend gave a payload that is not base64 of at most {PAYLOAD_MAX} bytes: such messages are refused");
            });
            Ok(HookAnswer::Denied(ReasonCode::SYSTEM_ERROR))
        }
    }
}

pub fn of_token(login: &TokenCheck) -> Value {
    json!({
        "uid": login.uid.as_str(),
        "token": login.token.as_str(),
        "device_id": login.device_id.as_str(),
        "device_flag": login.device_flag,
    })
}

pub fn token_answer(answer: Bytes) -> Result<HookAnswer, Failure> {
    let verdict = verdict(answer)?;
    match (verdict.allow, verdict.device_level.map_or(Some(0), |level| level.as_u64())) {
        (false, _) => Ok(HookAnswer::Denied(ReasonCode::AUTH_FAIL)),
        (true, Some(level @ 0..=1)) => Ok(HookAnswer::LoggedIn { level: level as u8 }),
        (true, _) => Err(Failure::new("the answer's device_level is neither 0 (slave) nor 1 (master)")),
    }
}
