//! Routes that manage retention rules and delete data (docs/operations/retention.md).
//!
//! Deletion is irreversible, so the routes that take a body reject unknown and `null` fields. Otherwise, a request with
//! a misspelled `dry_run` field would delete data.

use super::clock;
use super::messages::MessageLists;
use super::prelude::*;
use wukong_api::api::retention::{Deletion, Selection, SetRule};
use wukong_api::api::{Authorize, ChannelLocator};
use wukong_api::ids::{ChannelKey, access, channel};
use wukong_api::store::access::Action;
use wukong_api::store::retention::RetentionRule;
use wukong_search::Subject;
use wukong_services::retention::{CompactionReport, EraseReport, PassStats};
use wukong_types::cluster::ClockReport;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Retention":
        get_retention,
        set_retention_rule.audit(Audit::Always)
            .example(r#"{"channel_id":"old","channel_type":9,"max_age_seconds":7776000}"#),
        remove_retention_rule.audit(Audit::Always).example(r#"{"channel_id":"old","channel_type":9}"#),
        run_retention.audit(Audit::Always).example(r#"{"dry_run":true}"#),
        compact_storage.audit(Audit::Always).example("{}"),
        delete_messages
            .example(r#"{"channel_id":"old","channel_type":9,"to_seq":7,"dry_run":true}"#).console(&[Write(Messages)]),
        erase_channel.audit(Audit::Erasure).example(r#"{"channel_id":"old","channel_type":9,"dry_run":true}"#),
        erase_user.audit(Audit::Erasure).example(r#"{"uid":"eve","dry_run":true}"#),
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

/// A channel. The ID of a person channel can also have both uids, as in `ann@bob`.
#[derive(Deserialize, ToSchema)]
struct TargetParam {
    #[serde(rename = "..channel")]
    channel: ChannelParam,
    /// The user on whose behalf the request is made, who must have access to the channel. For a person channel, the
    /// user who is not named in `channel_id`.
    login_uid: String,
}

impl TargetParam {
    async fn authorize(&self, api: &Api) -> Result<ChannelKey, HttpError> {
        let key = self.channel.clone().require_type()?.into_key();
        authorize_channel(api, &self.login_uid, &key.id, key.kind).await
    }
}

/// The channels to which a rule applies.
#[derive(Deserialize, ToSchema)]
struct RuleScope {
    /// The channel ID. For a person channel, the other user's uid, or both uids in the form `ann@bob`.
    channel_id: Option<Required>,
    /// The channel type. Without `channel_id`, the rule applies to all channels of this type. Needed without `all`.
    channel_type: u8,
    /// The user on whose behalf the request is made, who must have access to the channel.
    login_uid: Option<String>,
    /// The rule applies to all channels.
    all: bool,
}

impl RuleScope {
    /// Sets or removes the rule. In the key of a rule, an empty id means all channels of the key's type, and an empty
    /// id with type 0 means all channels.
    async fn change_rule(self, api: &Api, rule: Option<RetentionRule>) -> HandlerResult {
        // An accidentally empty `channel_id` is rejected, so that it does not create a rule for a whole channel type.
        let scope = match (self.channel_id, self.login_uid, self.channel_type, self.all) {
            (Some(channel_id), login_uid, channel_type, false) => {
                let channel = ChannelParam { channel_id, channel_type };
                let login_uid = login_uid.unwrap_or_default();
                // A command channel has no rule of its own, so `base_key` maps it to the channel that it belongs to.
                channel::base_key(&TargetParam { channel, login_uid }.authorize(api).await?)
            }
            (None, None, kind @ 1.., false) | (None, None, kind @ 0, true) => ChannelKey { id: Text::EMPTY, kind },
            _ => {
                return Err(HttpError::new(
                    "specify the scope of the rule: channel_id and channel_type, only channel_type, or \"all\": true",
                ));
            }
        };
        call_ok(api, SetRule { scope, rule }).await
    }
}

/// The limits of a retention rule. 0 means no limit.
#[derive(Deserialize, ToSchema)]
struct SetRuleRequest {
    #[serde(rename = "..scope")]
    scope: RuleScope,
    /// Delete messages that are older than this many seconds.
    max_age_seconds: u64,
    /// Keep only this many of the newest messages.
    max_count: u64,
    /// Keep only the newest messages whose payloads total at most this many bytes.
    max_bytes: u64,
}

/// A retention rule, with the limits of `POST /retention`.
#[derive(Serialize, ToSchema)]
struct Rule {
    /// Empty if the rule is not for a single channel.
    channel_id: String,
    /// 0 if the rule applies to all channels.
    channel_type: u8,
    max_age_seconds: u64,
    max_count: u64,
    max_bytes: u64,
}

impl Rule {
    fn new(id: &str, (channel_type, rule): (u8, RetentionRule)) -> Self {
        let RetentionRule { age_ms, count: max_count, bytes: max_bytes } = rule;
        Self { channel_id: id.to_owned(), channel_type, max_age_seconds: age_ms / 1000, max_count, max_bytes }
    }
}

#[derive(Deserialize, ToSchema)]
struct RetentionQuery {
    /// Also return the rule of this channel.
    channel_id: Option<String>,
    /// The type of that channel.
    channel_type: u8,
    /// For a person channel, the uid of the user who is not named in `channel_id`.
    login_uid: String,
}

#[derive(Serialize, ToSchema)]
struct RetentionStatus {
    rules: Vec<Rule>,
    /// The number of logs on this node that may still contain rows of deleted messages.
    unpruned: u64,
    /// The result of this node's last retention pass. Null before the first pass.
    #[schema(required)]
    last_pass: Option<PassStats>,
    clock: ClockReport,
}

/// Returns the global and per-type retention rules, optionally the rule of one channel, and this node's progress.
#[utoipa::path(get, path = "/retention")]
async fn get_retention(api: ApiState, Query(query): Query<RetentionQuery>) -> HandlerResult<RetentionStatus> {
    let retention = &api.retention;
    let mut rules =
        Vec::from_iter(retention.read_rules(Text::EMPTY).await?.into_iter().map(|rule| Rule::new("", rule)));
    if let Some(id) = query.channel_id {
        let key = channel::base_key(&authorize_channel(&api, &query.login_uid, &id, query.channel_type).await?);
        let channel_rule = retention.read_rules(key.id.clone()).await?.into_iter().find(|(kind, _)| *kind == key.kind);
        rules.extend(channel_rule.map(|rule| Rule::new(&key.id, rule)));
    }
    let unpruned = retention.count_unpruned().await?;
    let clock = clock::report(clock::status(&api).await);
    Ok(Json::new(&RetentionStatus { rules, unpruned, last_pass: retention.last_pass(), clock }))
}

/// Sets the retention rule for one channel, one channel type or all channels. The most specific rule applies.
#[utoipa::path(post, path = "/retention")]
async fn set_retention_rule(api: ApiState, StrictBody(body): StrictBody<SetRuleRequest>) -> HandlerResult {
    let age_ms = body.max_age_seconds.saturating_mul(1000);
    body.scope.change_rule(&api, Some(RetentionRule { age_ms, count: body.max_count, bytes: body.max_bytes })).await
}

/// Removes a retention rule.
#[utoipa::path(post, path = "/retention/remove")]
async fn remove_retention_rule(api: ApiState, StrictBody(scope): StrictBody<RuleScope>) -> HandlerResult {
    scope.change_rule(&api, None).await
}

#[derive(Deserialize, ToSchema)]
struct RunRetentionRequest {
    /// Only count the messages and delete nothing.
    dry_run: bool,
}

/// Enforces all retention rules now, and responds when the pass has finished.
#[utoipa::path(post, path = "/retention/run")]
async fn run_retention(api: ApiState, StrictBody(body): StrictBody<RunRetentionRequest>) -> HandlerResult<PassStats> {
    let retention = api.retention.clone();
    let work = async move { Ok(retention.run_pass(true, body.dry_run).await) };
    Ok(Json::new(&api.retention.run_to_completion(work).await?))
}

/// Compacts this node's storage to remove pruned data from its files.
#[utoipa::path(post, path = "/retention/compact")]
async fn compact_storage(api: ApiState, _: StrictBody<Empty>) -> HandlerResult<CompactionReport> {
    let retention = api.retention.clone();
    Ok(Json::new(&api.retention.run_to_completion(async move { retention.compact().await }).await?))
}

#[derive(Deserialize, ToSchema)]
struct DeleteMessagesRequest {
    #[serde(rename = "..target")]
    target: TargetParam,
    #[serde(rename = "..lists")]
    lists: MessageLists,
    /// The first seq of the range to delete. Default: 1.
    from_seq: u64,
    /// The last seq of the range to delete. Needed without a list or `from_uid`.
    to_seq: u64,
    /// Delete only messages from this sender. Without a list, delete all of them. For `client_msg_nos`, the default is
    /// `login_uid`.
    from_uid: String,
    /// Only count the messages and delete nothing.
    dry_run: bool,
}

impl DeleteMessagesRequest {
    fn into_selection(self) -> Result<Selection, HttpError> {
        // A negative seq becomes 0, which matches no message.
        let seqs = Vec::from_iter(self.lists.message_seqs.0.into_iter().map(|seq| seq.max(0).unsigned_abs()));
        let ids = self.lists.ids.get_exact()?;
        let client_msg_nos = self.lists.client_msg_nos.0;
        let from = self.from_seq;
        let to = self.to_seq;
        let sender = self.from_uid;
        match (seqs.len() + ids.len() + client_msg_nos.len() > 0, from.max(to) > 0, !sender.is_empty()) {
            (true, false, has_sender) => {
                // A `client_msg_no` identifies a message only together with its sender.
                let from_uid = if has_sender || client_msg_nos.is_empty() { sender } else { self.target.login_uid };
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
}

#[derive(Serialize, ToSchema)]
struct DeletedMessages {
    /// The number of messages that were deleted, or that would be deleted in a dry run.
    messages: u64,
    dry_run: bool,
}

/// Deletes messages of a channel for all users. Select the messages by list, by seq range or by sender.
#[utoipa::path(post, path = "/message/delete")]
async fn delete_messages(
    api: ApiState,
    StrictBody(body): StrictBody<DeleteMessagesRequest>,
) -> HandlerResult<DeletedMessages> {
    let channel = body.target.authorize(&api).await?;
    let retention = api.retention.clone();
    let actor = Actor::from_login_uid(body.target.login_uid.as_str());
    let dry_run = body.dry_run;
    let deletion = Deletion { actor, dry_run, ..Deletion::new(channel, body.into_selection()?) };
    let messages = api.retention.run_to_completion(async move { retention.run_deletion(deletion).await }).await?;
    Ok(Json::new(&DeletedMessages { messages, dry_run }))
}

async fn erase(api: &Api, subject: Subject, dry_run: bool) -> HandlerResult<EraseReport> {
    let retention = api.retention.clone();
    let work = async move { retention.erase_and_verify(subject, dry_run).await };
    Ok(Json::new(&api.retention.run_to_completion(work).await?))
}

#[derive(Deserialize, ToSchema)]
struct EraseChannelRequest {
    #[serde(rename = "..target")]
    target: TargetParam,
    /// Only count the data and delete nothing.
    dry_run: bool,
}

/// Erases the messages, commands, lists and retention rule of a channel, and then counts the remaining data.
#[utoipa::path(post, path = "/channel/erase")]
async fn erase_channel(api: ApiState, StrictBody(body): StrictBody<EraseChannelRequest>) -> HandlerResult<EraseReport> {
    let key = body.target.authorize(&api).await?;
    if key != channel::base_key(&key) {
        return Err(HttpError::new(
            "a command channel is erased with its base channel; use /message/delete to delete only commands",
        ));
    }
    erase(&api, Subject::Channel(key), body.dry_run).await
}

#[derive(Deserialize, ToSchema)]
struct EraseUserRequest {
    /// The user's uid.
    uid: Required,
    /// Only count the data and delete nothing.
    dry_run: bool,
}

/// Erases a user's messages, conversations, devices and list entries, and then counts the remaining data.
#[utoipa::path(post, path = "/user/erase")]
async fn erase_user(api: ApiState, StrictBody(body): StrictBody<EraseUserRequest>) -> HandlerResult<EraseReport> {
    erase(&api, Subject::User(body.uid.0), body.dry_run).await
}
