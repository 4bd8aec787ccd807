//! Messages of another server (http-api 21.6).

use super::{Answer, Api, Failed, Members, Named, Table, done, sends};
use axum::extract::State;
use bytes::Bytes;
use std::sync::Arc;
use wukong_api::api::ApiRequest;
use wukong_api::ids::channel::read_form;
use wukong_api::limits;
use wukong_api::store::Record;
use wukong_proto::{Setting, Text};

pub(super) fn routes(table: Table) -> Table {
    table.post("/message/import", import)
}

/// POST /message/import
async fn import(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let named = Named::of(&m)?.typed()?;
    let channel = read_form("", &named.id, named.kind)
        .map_err(|_| Failed::new("channel_id is not that of a channel; a person channel is named by both, as a@b"))?;
    let messages = m.children("messages", limits::IMPORT_MESSAGES_MAX)?;
    let messages = messages.into_iter().map(|message| record(&message.members()?)).collect::<Result<_, _>>()?;
    done(&api, ApiRequest::Import { channel, messages }).await.map(super::ok)
}

fn record(m: &Members) -> Result<Record, Failed> {
    if !m.has("timestamp") || m.i64("message_id")? < 0 {
        return Err(Failed::new("each message needs a timestamp, and its message_id must not be negative"));
    }
    Ok(Record {
        seq: m.u64("message_seq")?,
        message_id: m.i64("message_id")?,
        timestamp_ms: u64::from(m.u32("timestamp")?) * 1000,
        flags: sends::flags(m)?,
        setting: Setting(m.u8("setting")?),
        expire: m.u32("expire")?,
        from_uid: Text::from(m.text("from_uid")?),
        client_msg_no: Text::from(m.text("client_msg_no")?),
        topic: Text::from(m.text("topic")?),
        payload: m.bytes("payload")?.into(),
        ..Record::default()
    })
}
