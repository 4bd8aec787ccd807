//! Routes that edit and recall messages, and that report these changes to devices (http-api 4.11 to 4.13).

use crate::api::routes::conversations::conversation_floor;
use crate::api::routes::prelude::*;
use crate::api::streaming;
use wukong_api::api::{AuthorRule, ChangeCursor, MessageChange, ReadUpdates, UpdateMessage, UpdatePage};
use wukong_api::ids::channel_type;
use wukong_api::store::Record;
use wukong_hooks::message::update::{mark_deleted, revision_fields, update_json};
use wukong_types::messages::updates::{
    DeletedSeqs, MessageTarget, MessageUpdatesResponse, MessageVersion, UpdateMessageResponse,
};

pub fn routes() -> Vec<Route> {
    routes! { "Messages":
        update_message.coded_errors(),
        recall_message.console(&[Write(Messages)]).coded_errors(),
        sync_message_updates.coded_errors(),
    }
}

pub fn parse_decimal(name: &str, value: &str) -> Result<u64, HttpError> {
    let error = |_| HttpError::new(format!("{name} must be a decimal string such as \"0\", not \"{value:.40}\""));
    value.parse().map_err(error)
}

/// Changes a message as `actor`. If the caller is a user, the [`AuthorRule`] applies.
async fn change_message(
    api: &Api,
    caller: &Actor,
    actor: Actor,
    target: MessageTarget,
    change: MessageChange,
) -> HandlerResult<UpdateMessageResponse> {
    let window = match change {
        MessageChange::Recall => api.change_windows.recall,
        _ => api.change_windows.edit,
    };
    let author_rule = match caller {
        Actor::Backend => None,
        Actor::User(_) => Some(AuthorRule { window_ms: window.as_millis() as u64 }),
    };
    let locator = target.channel.require_type()?.into_locator(actor);
    let message_id = target.id.get_exact()?;
    let updated = call_shard(api, UpdateMessage { locator, message_id, change, author_rule }).await?;
    let message_id = message_id.to_string();
    let message_seq = updated.seq.to_string();
    let revision = revision_fields(updated.revision);
    let data = MessageVersion { message_idstr: message_id.clone(), message_id, message_seq, revision };
    Ok(Json::new(&UpdateMessageResponse { status: 200, data }))
}

async fn update_message(
    api: ApiState,
    Call { caller, subject, body }: Call<op::UpdateMessage>,
) -> HandlerResult<UpdateMessageResponse> {
    let change = MessageChange::Edit {
        expected_version: parse_decimal("expected_version", &body.expected_version.0)?,
        expected_content_epoch: parse_decimal("expected_content_epoch", &body.expected_content_epoch.0)?,
        request_id: body.request_id.0,
        payload: body.payload.0.into(),
    };
    change_message(&api, &caller, subject.actor, body.target, change).await
}

async fn recall_message(
    api: ApiState,
    Call { caller, subject, body }: Call<op::RecallMessage>,
) -> HandlerResult<UpdateMessageResponse> {
    change_message(&api, &caller, subject.actor, body, MessageChange::Recall).await
}

/// Parses the cursor of a change feed in the request field `field`. An empty one is `None`.
pub fn parse_cursor(field: &str, text: &str) -> Result<Option<ChangeCursor>, HttpError> {
    let invalid = || HttpError::new(format!("{field} \"{text:.40}\" is invalid; omit it to get a new one"));
    (!text.is_empty()).then(|| ChangeCursor::parse(text).ok_or_else(invalid)).transpose()
}

async fn sync_message_updates(
    api: ApiState,
    Call { caller, subject, body }: Call<op::SyncMessageUpdates>,
) -> HandlerResult<MessageUpdatesResponse> {
    let cursor = parse_cursor("update_cursor", &body.update_cursor)?;
    let requested = body.channel.clone().into_key();
    let locator = body.channel.require_type()?.into_locator(subject.actor());
    let request =
        ReadUpdates { floor: conversation_floor(&api, &caller, &locator).await?, locator, cursor, limit: body.limit };
    let (page, reservation) = streaming::call_with_reservation(&api, request).await?;
    let UpdatePage { channel, mut updates, events, deleted, deleted_ids, next, more, reset_required } = page;
    // A client that knows only edits would replace the streamed text with the initial payload.
    updates.retain(|record| record.version() > 0 || (body.include_streams && events.contains_key(&record.message_id)));
    let channel = if channel.kind == channel_type::AGENT { requested } else { channel };
    let empty = MessageUpdatesResponse {
        next_update_cursor: next.to_string(),
        more,
        reset_required,
        deleted: deleted.runs().iter().map(|run| DeletedSeqs { from_seq: run.start, to_seq: run.end - 1 }).collect(),
        updates: Vec::new(),
    };
    let deleted_records =
        deleted_ids.into_iter().map(|(seq, message_id)| Record { seq, message_id, ..Record::default() });
    let items = updates.into_iter().chain(deleted_records).map(move |record| {
        let update = update_json(&record, &channel, &events, &subject.login_uid.0);
        streaming::encode(&if deleted.contains(record.seq) { mark_deleted(update) } else { update })
    });
    Ok(streaming::json_list(&empty, items, reservation))
}
