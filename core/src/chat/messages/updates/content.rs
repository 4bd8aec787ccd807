//! Applies the allow list for commands and system messages to edits.

use crate::api::{MessageChange, UpdateMessage};
use crate::error::Refusal;
use crate::ids::ChannelKey;
use crate::ids::content_rules::UserContent;
use crate::router::Router;
use wukong_proto::ReasonCode;

/// Fails if `request` is a user's edit with a payload that the user could not send to `channel`, or with a command. An
/// edit would store a typing indicator, and would pass a command to users who have blocked its author.
pub(super) fn check_edit(ctx: &mut Router, request: &UpdateMessage, channel: &ChannelKey) -> Result<(), Refusal> {
    let uid = request.locator.actor.login_uid();
    if let (Some(rules), MessageChange::Edit { payload, .. }) = (&ctx.config.access.content, &request.change)
        && request.author_rule.is_some()
        && rules.classify(uid, channel, payload) != Some(UserContent::Message)
        && !ctx.is_system_uid(uid)
    {
        ctx.counters.conn.content_refusals += 1;
        return Err(Refusal::Reason(ReasonCode::NOT_ALLOW_SEND));
    }
    Ok(())
}
