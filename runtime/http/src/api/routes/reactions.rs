//! Routes for reactions (http-api 4.14, 4.15).

use super::conversations::conversation_floor;
use super::messages::updates::parse_cursor;
use super::prelude::*;
use crate::api::streaming;
use std::collections::BTreeMap;
use wukong_api::api::{ChangedReaction, React, ReadReactions, ReadUpdates};
use wukong_api::error::ErrorCode;
use wukong_hooks::message::reactions::reaction_fields;
use wukong_types::reactions::{MessageReactions, ReactionsResponse, UserReaction};

pub(super) fn routes() -> Vec<Route> {
    routes! { "Messages":
        react.coded_errors(),
        sync_reactions.coded_errors(),
    }
}

async fn react(api: ApiState, Call { caller, subject, body }: Call<op::React>) -> HandlerResult {
    let locator = body.channel.require_type()?.into_locator(subject.actor());
    let message_id = body.id.get_exact()?;
    let as_backend = body.emoji.is_empty() && caller.is_backend();
    let floor = conversation_floor(&api, &caller, &locator).await?;
    let result = call_ok(&api, React { locator, message_id, emoji: body.emoji.into(), floor, as_backend }).await;
    result.map_err(|error| explain_missing_message(error, message_id))
}

/// Adds the ID and all causes to `message_not_found`. Other routes find a recalled message, so the general text does
/// not name that cause.
pub(super) fn explain_missing_message(mut error: HttpError, message_id: i64) -> HttpError {
    if error.error_code == Some(ErrorCode::MessageNotFound.name()) {
        error.msg = format!("message {message_id} is recalled, deleted, expired, a command or unknown to the user");
    }
    error
}

async fn sync_reactions(
    api: ApiState,
    Call { caller, subject, body }: Call<op::SyncReactions>,
) -> HandlerResult<ReactionsResponse> {
    let invalid = |_| HttpError::new(format!("limit must be from 1 to 200, not {}; omit it to get 100", body.limit));
    let limit = u32::try_from(body.limit).map_err(invalid)?;
    let cursor = parse_cursor("cursor", &body.cursor)?;
    let locator = body.channel.require_type()?.into_locator(subject.actor());
    let query = ReadUpdates { floor: conversation_floor(&api, &caller, &locator).await?, locator, cursor, limit };
    let (page, _reservation) = streaming::call_with_reservation(&api, ReadReactions { query }).await?;
    let ids = BTreeMap::from_iter(page.changes.iter().map(|change| (change.seq, change.message_id)));
    let messages = ids.into_iter().map(|(message_seq, id)| {
        let (reactions, own_reaction) = reaction_fields(&page.summaries, message_seq);
        MessageReactions { message_idstr: id.to_string(), message_seq, reactions, own_reaction }
    });
    Ok(Json::new(&ReactionsResponse {
        reactions: page.changes.iter().map(reaction_json).collect(),
        messages: messages.collect(),
        next_cursor: page.next.to_string(),
        latest_cursor: page.latest.to_string(),
        more: page.more,
        reset_required: page.reset_required,
    }))
}

fn reaction_json(ChangedReaction { message_id, seq, uid, reaction }: &ChangedReaction) -> UserReaction {
    UserReaction {
        message_idstr: message_id.to_string(),
        message_seq: *seq,
        uid: uid.to_string(),
        emoji: reaction.emoji.to_string(),
        seq: reaction.position,
        is_deleted: u8::from(reaction.emoji.is_empty()),
        updated_at_ms: reaction.updated_at_ms,
    }
}
