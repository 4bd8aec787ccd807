//! The route that imports messages from another server (http-api 21.6).

use super::prelude::*;
use wukong_api::api::Import;
use wukong_api::ids::channel::stored_key_for_read;
use wukong_api::store::Record;
use wukong_api::store::record::Extras;
use wukong_proto::Setting;
use wukong_types::import::ImportedMessage;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Messages": import_messages }
}

async fn import_messages(api: ApiState, Call { body, .. }: Call<op::ImportMessages>) -> HandlerResult {
    let key = body.channel.require_type()?.into_key();
    let channel = stored_key_for_read("", &key.id, key.kind).map_err(|_| {
        HttpError::new("invalid channel_id; the id of a person channel must contain both uids, as in a@b")
    })?;
    let messages = body.messages.0.into_iter().map(into_record).collect::<Result<_, _>>()?;
    call_ok(&api, Import { channel, messages }).await
}

fn into_record(message: ImportedMessage) -> Result<Record, HttpError> {
    let (Some(timestamp), message_id @ 0..) = (message.timestamp, message.id.get()?) else {
        return Err(HttpError::new("each message needs a timestamp, and its message_id must not be negative"));
    };
    Ok(Record {
        seq: message.message_seq,
        message_id,
        timestamp_ms: u64::from(timestamp) * 1000,
        flags: message.flags.into(),
        setting: Setting(message.setting),
        expire: message.expire,
        from_uid: message.from_uid.into(),
        client_msg_no: message.client_msg_no.into(),
        topic: message.topic.into(),
        payload: message.payload.0.into(),
        extras: Extras { audience: message.subscribers.0, ..Extras::default() }.into_non_empty(),
        ..Record::default()
    })
}
