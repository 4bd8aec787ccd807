//! What receivers are asked, and what their answers mean (docs/hooks.md).

use super::endpoint::Failure;
use crate::http::connection_id;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use wukong_core::api::hooks::{HookAnswer, SendCheck, TokenCheck};
use wukong_proto::ReasonCode;

pub const BEFORE_SEND: &str = "msg.before_send";
pub const CHECK_TOKEN: &str = "user.check_token";

/// `allow` is needed: back ends answer events that they do not know with success, and that must let nobody in.
#[derive(Deserialize)]
struct Verdict {
    allow: bool,
    reason: Option<Value>,
    payload: Option<String>,
    device_level: Option<u8>,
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

pub fn send_answer(answer: Bytes) -> Result<HookAnswer, Failure> {
    let verdict = verdict(answer)?;
    if !verdict.allow {
        // A no stays a no whatever its reason is: as a failure it might let the message pass.
        let reason = verdict.reason.and_then(|r| u8::try_from(r.as_u64()?).ok());
        return Ok(HookAnswer::Denied(reason.map_or(ReasonCode::NOT_ALLOW_SEND, ReasonCode)));
    }
    let payload = verdict.payload.filter(|text| !text.is_empty()).map(|text| STANDARD.decode(text).map(Bytes::from));
    payload.transpose().map(HookAnswer::Allowed).map_err(|_| Failure::new("the payload of its answer is not base64"))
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
    match (verdict.allow, verdict.device_level.unwrap_or(0)) {
        (false, _) => Ok(HookAnswer::Denied(ReasonCode::AUTH_FAIL)),
        (true, level @ 0..=1) => Ok(HookAnswer::LoggedIn { level }),
        (true, _) => Err(Failure::new("the answer's device_level is neither 0 (slave) nor 1 (master)")),
    }
}
