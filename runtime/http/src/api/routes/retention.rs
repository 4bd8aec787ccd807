//! Routes that manage retention rules and delete data (docs/operations/retention.md).
//!
//! Deletion is irreversible, so the routes that take a body reject unknown and `null` fields. Otherwise, a request with
//! a misspelled `dry_run` field would delete data.

use super::clock;
use super::prelude::*;
use wukong_api::api::retention::{Deletion, Selection, SetRule};
use wukong_api::api::{Authorize, ChannelLocator};
use wukong_api::ids::{ChannelKey, access, channel};
use wukong_api::store::access::Action;
use wukong_api::store::retention::RetentionRule;
use wukong_services::retention::Subject;
use wukong_types::retention::{
    CompactionReport, DeleteMessagesRequest, DeletedMessages, EraseReport, PassStats, RetentionStatus, Rule, RuleScope,
    TargetParam,
};

pub(super) fn routes() -> Vec<Route> {
    routes! { "Retention":
        get_retention,
        set_retention_rule.audit(Audit::Always),
        remove_retention_rule.audit(Audit::Always),
        run_retention.audit(Audit::Always),
        compact_storage.audit(Audit::Always),
        delete_messages.console(&[Write(Messages)]),
        erase_channel.audit(Audit::Erasure),
        erase_user.audit(Audit::Erasure),
    }
}

/// Returns the stored key of a channel. Fails if `login_uid` is a user who has no access to the channel.
async fn authorize_channel(api: &Api, login_uid: &str, id: &str, kind: u8) -> Result<ChannelKey, HttpError> {
    let key = access::resolve(login_uid, id, kind).map_err(HttpError::new)?;
    if !access::is_backend(login_uid) {
        let locator = ChannelLocator::new(Actor::from_login_uid(login_uid), id, kind);
        call_shard(api, Authorize { locator, action: Action::Moderate }).await?;
    }
    Ok(key)
}

async fn authorize_target(api: &Api, target: &TargetParam) -> Result<ChannelKey, HttpError> {
    let key = target.channel.clone().require_type()?.into_key();
    authorize_channel(api, &target.login_uid, &key.id, key.kind).await
}

/// Sets or removes the rule. In the key of a rule, an empty id means all channels of the key's type, and an empty
/// id with type 0 means all channels.
async fn change_rule(api: &Api, scope: RuleScope, rule: Option<RetentionRule>) -> HandlerResult {
    // An accidentally empty `channel_id` is rejected, so that it does not create a rule for a whole channel type.
    let key = match (scope.channel_id, scope.login_uid, scope.channel_type, scope.all) {
        (Some(channel_id), login_uid, channel_type, false) => {
            let channel = ChannelParam { channel_id, channel_type };
            let login_uid = login_uid.unwrap_or_default();
            // A command channel has no rule of its own, so `base_key` maps it to the channel that it belongs to.
            channel::base_key(&authorize_target(api, &TargetParam { channel, login_uid }).await?)
        }
        (None, None, kind @ 1.., false) | (None, None, kind @ 0, true) => ChannelKey { id: Text::EMPTY, kind },
        _ => {
            return Err(HttpError::new(
                "specify the scope of the rule: channel_id and channel_type, only channel_type, or \"all\": true",
            ));
        }
    };
    call_ok(api, SetRule { scope: key, rule }).await
}

fn describe_rule(id: &str, (channel_type, rule): (u8, RetentionRule)) -> Rule {
    let RetentionRule { age_ms, count: max_count, bytes: max_bytes } = rule;
    Rule { channel_id: id.to_owned(), channel_type, max_age_seconds: age_ms / 1000, max_count, max_bytes }
}

async fn get_retention(
    api: ApiState,
    Call { body: query, .. }: Call<op::GetRetention>,
) -> HandlerResult<RetentionStatus> {
    let retention = &api.retention;
    let mut rules =
        Vec::from_iter(retention.read_rules(Text::EMPTY).await?.into_iter().map(|rule| describe_rule("", rule)));
    if let Some(id) = query.channel_id {
        let key = channel::base_key(&authorize_channel(&api, &query.login_uid, &id, query.channel_type).await?);
        let channel_rule = retention.read_rules(key.id.clone()).await?.into_iter().find(|(kind, _)| *kind == key.kind);
        rules.extend(channel_rule.map(|rule| describe_rule(&key.id, rule)));
    }
    let unpruned = retention.count_unpruned().await?;
    let clock = clock::report(clock::status(&api).await);
    Ok(Json::new(&RetentionStatus { rules, unpruned, last_pass: retention.last_pass(), clock }))
}

async fn set_retention_rule(api: ApiState, Call { body, .. }: Call<op::SetRetentionRule>) -> HandlerResult {
    let age_ms = body.max_age_seconds.saturating_mul(1000);
    change_rule(&api, body.scope, Some(RetentionRule { age_ms, count: body.max_count, bytes: body.max_bytes })).await
}

async fn remove_retention_rule(
    api: ApiState,
    Call { body: scope, .. }: Call<op::RemoveRetentionRule>,
) -> HandlerResult {
    change_rule(&api, scope, None).await
}

async fn run_retention(api: ApiState, Call { body, .. }: Call<op::RunRetention>) -> HandlerResult<PassStats> {
    let retention = api.retention.clone();
    let work = async move { Ok(retention.run_pass(true, body.dry_run).await) };
    Ok(Json::new(&api.retention.run_to_completion(work).await?))
}

async fn compact_storage(api: ApiState, _: Call<op::CompactStorage>) -> HandlerResult<CompactionReport> {
    let retention = api.retention.clone();
    Ok(Json::new(&api.retention.run_to_completion(async move { retention.compact().await }).await?))
}

fn parse_selection(body: DeleteMessagesRequest) -> Result<Selection, HttpError> {
    // A negative seq becomes 0, which matches no message.
    let seqs = Vec::from_iter(body.lists.message_seqs.0.into_iter().map(|seq| seq.max(0).unsigned_abs()));
    let ids = body.lists.ids.get_exact()?;
    let client_msg_nos = body.lists.client_msg_nos.0;
    let from = body.from_seq;
    let to = body.to_seq;
    let sender = body.from_uid;
    match (seqs.len() + ids.len() + client_msg_nos.len() > 0, from.max(to) > 0, !sender.is_empty()) {
        (true, false, has_sender) => {
            // A `client_msg_no` identifies a message only together with its sender.
            let from_uid = if has_sender || client_msg_nos.is_empty() { sender } else { body.target.login_uid };
            Ok(Selection::Explicit { seqs, ids, client_msg_nos, from_uid: from_uid.into() })
        }
        (false, true, false) if from <= to => Ok(Selection::Range { from, to }),
        (false, false, true) => Ok(Selection::Sender(sender.into())),
        _ => Err(HttpError::new(
            "select messages in exactly one way: by list (message_seqs, message_ids, client_msg_nos; optionally \
         with from_uid), by range (to_seq, optionally with from_seq <= to_seq), or by sender (from_uid)",
        )),
    }
}

async fn delete_messages(api: ApiState, Call { body, .. }: Call<op::DeleteMessages>) -> HandlerResult<DeletedMessages> {
    let channel = authorize_target(&api, &body.target).await?;
    let retention = api.retention.clone();
    let actor = Actor::from_login_uid(body.target.login_uid.as_str());
    let dry_run = body.dry_run;
    let deletion = Deletion { actor, dry_run, ..Deletion::new(channel, parse_selection(body)?) };
    let messages = api.retention.run_to_completion(async move { retention.run_deletion(deletion).await }).await?;
    Ok(Json::new(&DeletedMessages { messages, dry_run }))
}

async fn erase(api: &Api, subject: Subject, dry_run: bool) -> HandlerResult<EraseReport> {
    let retention = api.retention.clone();
    let work = async move { retention.erase_and_verify(subject, dry_run).await };
    Ok(Json::new(&api.retention.run_to_completion(work).await?))
}

async fn erase_channel(api: ApiState, Call { body, .. }: Call<op::EraseChannel>) -> HandlerResult<EraseReport> {
    let key = authorize_target(&api, &body.target).await?;
    if key != channel::base_key(&key) {
        return Err(HttpError::new(
            "a command channel is erased with its base channel; use /message/delete to delete only commands",
        ));
    }
    erase(&api, Subject::Channel(key), body.dry_run).await
}

async fn erase_user(api: ApiState, Call { body, .. }: Call<op::EraseUser>) -> HandlerResult<EraseReport> {
    erase(&api, Subject::User(body.uid.0), body.dry_run).await
}
