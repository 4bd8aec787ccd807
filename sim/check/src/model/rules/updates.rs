//! Edits, recalls and the update feed (docs/guide/editing.md).

use super::{Reply, Result, Rule, ensure, expect, limit, require};
use crate::clock::MS;
use crate::history::Event;
use crate::history::requests::{RequestCall, SPAM_REASON, StoredMessage, is_spam};
use crate::model::execution::Model;
use crate::model::state::{Channel, Deleted, Update, Updates};
use std::rc::Rc;
use wukong_api::api::{ApiResponse, ChargeStoredBytes, MessageChange, ReadUpdates, Role, UpdateMessage, UpdatePage};
use wukong_api::error::ErrorCode;
use wukong_api::ids::ChannelKey;
use wukong_api::limits::ID_BLOCK_MS;
use wukong_api::store::access::Action;
use wukong_proto::Actor;

/// Returns the version that `change` has already created if it is a retry, or the reason why it cannot be applied.
fn earlier_result(update: &Update, change: &MessageChange) -> Result<Option<u64>> {
    let MessageChange::Edit { expected_version, request_id, payload, .. } = change else {
        return Ok(update.is_recalled.then(|| update.version()));
    };
    let mut recent = update.edits.iter().enumerate().rev().take(16);
    if let Some((version, (_, earlier))) = recent.find(|(_, (id, _))| id == request_id) {
        require(earlier == payload && version as u64 == *expected_version, ErrorCode::IdempotencyConflict)?;
        return Ok(Some(expected_version + 1));
    }
    require(!update.is_recalled, ErrorCode::MessageNotUpdatable)?;
    require(update.version() == *expected_version, ErrorCode::VersionConflict)?;
    Ok(None)
}

/// Returns the bounds of a message's time as the server uses it for its age. A restart advances the steady clock to
/// the end of the reserved message IDs, which is up to one and a half blocks ahead.
fn steady_time_ms(m: &Model<'_>, stored: &StoredMessage) -> (u64, u64) {
    let (earliest, latest) = stored.timestamp_ms;
    let since = m.h.events.partition_point(|(at, _)| at + 2 * ID_BLOCK_MS * MS < stored.at);
    let events = m.h.events[since..].iter().take_while(|(at, _)| *at <= m.call().ended);
    let restarts = events.filter(|(_, event)| matches!(event, Event::Boot { .. })).count() as u64;
    let margin_ms = restarts * ID_BLOCK_MS * 3 / 2;
    (earliest - margin_ms, latest + margin_ms)
}

/// Returns whether the author's recall may have found its message before a concurrent deletion. The response then says
/// that the message is missing, even if the author has no access.
fn has_found_own_message(m: &Model<'_>, request: &UpdateMessage, key: &ChannelKey) -> bool {
    let mut copies = m.h.requests.stored.get(key).into_iter().flat_map(|log| log.values().flatten());
    request.author_rule.is_some()
        && request.change == MessageChange::Recall
        && m.call().response == Some(ApiResponse::Refused(ErrorCode::MessageNotFound.into()))
        && copies.any(|copy| {
            copy.record.message_id == request.message_id && request.locator.actor.is_user(&copy.record.from_uid)
        })
}

impl Rule for UpdateMessage {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let Self { locator, change, author_rule, .. } = self;
        let key = locator.resolve()?;
        let mut edit = None;
        if let MessageChange::Edit { expected_content_epoch, request_id, payload, .. } = change {
            limit(request_id.len(), 128)?;
            require(*expected_content_epoch == 0, ErrorCode::ContentEpochConflict)?;
            edit = Some((request_id.clone(), payload.clone()));
        }
        let access =
            m.authorize(&locator.actor, &key, if author_rule.is_some() { Action::Read } else { Action::Moderate });
        let view = m.view(&locator.actor, &key, access, 0);
        let mut message = view.by_id(self.message_id).filter(|_| view.has_access).cloned();
        // An author may recall a message without access to it.
        if message.is_none() && author_rule.is_some() && edit.is_none() {
            let all = m.view(&Actor::Backend, &key, Ok(0), 0);
            message = all.by_id(self.message_id).filter(|message| locator.actor.is_user(&message.from_uid)).cloned();
        }
        let may_know = view.has_access || (message.is_none() && has_found_own_message(m, self, &key));
        let missing = if may_know { ErrorCode::MessageNotFound } else { ErrorCode::ChannelNotAccessible };
        let message = &message.ok_or(missing)?;
        let is_moderation = author_rule.is_some() && !locator.actor.is_user(&message.from_uid);
        let outranks_sender = |m: &Model<'_>| {
            let group = m.get::<Channel>(&key);
            let roles = [locator.actor.login_uid(), &message.from_uid].map(|uid| group.role_of(uid));
            matches!(roles, [Role::Owner, _] | [Role::Admin, Role::Member]) && !m.is_system_account(&message.from_uid)
        };
        let is_enabled = edit.is_none() && author_rule.is_some_and(|rule| rule.window_ms > 0);
        require(!is_moderation || (is_enabled && m.derive(outranks_sender)), ErrorCode::EditNotAllowed)?;
        let is_stream = message.setting.stream() && !message.update.is_recalled;
        require(!message.flags.sync_once() && (edit.is_none() || !is_stream), ErrorCode::MessageNotUpdatable)?;
        let expect_version = |version| {
            let expected = (message.seq, version, edit.is_none());
            reply.expect("the result", |r| (r.seq, r.revision.version, r.revision.is_recalled), expected)
        };
        // A retry succeeds even if the user has lost the right to make the change.
        if let Some(version) = earlier_result(&message.update, change)? {
            return expect_version(version);
        }
        if let Some(rule) = author_rule.filter(|_| !is_moderation) {
            let is_backends = message.by_backend || message.update.is_moderated;
            require(edit.is_none() || !is_backends, ErrorCode::EditNotAllowed)?;
            let (earliest, latest) = steady_time_ms(m, &message.stored);
            let window_end = (earliest.saturating_add(rule.window_ms), latest.saturating_add(rule.window_ms));
            require(rule.window_ms > 0 && !m.has_passed(window_end), ErrorCode::EditWindowExpired)?;
        }
        let actor = if author_rule.is_some() { &locator.actor } else { &Actor::Backend };
        if edit.is_some() || is_moderation {
            m.authorize_author(actor, &key, Action::Edit)?;
        }
        let is_intercepted = m.h.requests.intercepted_types.contains(&key.kind) && author_rule.is_some();
        let is_rejected = is_intercepted && edit.as_ref().is_some_and(|(_, payload)| is_spam(payload));
        require(!is_rejected || m.is_system_account(actor.login_uid()), SPAM_REASON)?;
        m.modify(&key, |updates: &mut Updates| {
            let update = Rc::make_mut(updates.entry(message.seq).or_default());
            if let Some(version) = earlier_result(update, change)? {
                return expect_version(version);
            }
            update.is_recalled = edit.is_none();
            update.is_moderated |= edit.is_some() && author_rule.is_none();
            update.edits.extend(edit.clone());
            expect_version(update.version())
        })
    }
}

impl Rule for ChargeStoredBytes {
    /// The `byte_budget` oracle checks the result.
    fn apply(&self, _: &Model<'_>, _: Reply<'_, Self>) -> Result {
        Ok(())
    }
}

impl<'a> Model<'a> {
    /// Returns this call and the calls that it continues, newest first.
    pub(super) fn chain(&self) -> impl Iterator<Item = &'a RequestCall> + use<'a> {
        std::iter::once(self.call()).chain(self.h.requests.predecessors(self.call()))
    }

    /// Returns the start of the first call of [`Self::chain`].
    pub(super) fn chain_start(&self) -> u64 {
        self.chain().last().map_or(0, |first| first.started)
    }

    /// Returns whether `seq` may have been hidden from `reader` during an earlier page of a feed.
    pub(super) fn was_hidden(&self, reader: &Actor, key: &ChannelKey, seq: u64) -> bool {
        self.could_since(self.chain_start(), |m| m.authorize(reader, key, Action::Read).is_ok_and(|floor| seq <= floor))
    }
}

impl Rule for ReadUpdates {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let key = self.locator.resolve()?;
        let reader = &self.locator.actor;
        let view = m.read(reader, &key, self.floor).require_access()?;
        let page = reply.get()?;
        expect("reset_required", page.reset_required, m.call().previous.is_none())?;
        ensure(page.updates.len() <= self.page_size(), format_args!("at most {} updates", self.page_size()))?;
        page.updates.iter().try_for_each(|record| view.expect_visible(record).map(drop))?;
        let deleted = m.get::<Deleted>(&key);
        let kept = page.deleted.runs().iter().cloned().flatten().find(|seq| !deleted.contains(seq));
        expect("a message that is reported as deleted, but exists", kept, None)?;
        for (seq, id) in &page.deleted_ids {
            let is_public = m.oracle.messages.get(id).is_some_and(|(_, stored)| stored.record.audience().is_empty());
            ensure(is_public && *seq > view.floor, format_args!("that the ID of seq {seq} stays hidden"))?;
        }
        if page.more || page.reset_required {
            return Ok(());
        }
        // The reader has read the messages after its first call, and has learned everything else from the feed.
        let pages = Vec::from_iter(m.chain().filter_map(update_page));
        let first_call = m.chain().last().map_or((0, 0), |call| (call.started, call.ended));
        let at_first = m.possible(first_call, |m| m.get::<Updates>(&key));
        for (seq, update) in m.get::<Updates>(&key).iter().filter(|(seq, _)| view.by_seq(**seq).is_some()) {
            let listed = pages.iter().flat_map(|page| &page.updates).filter(|record| record.seq == *seq);
            let known = at_first.iter().filter_map(|updates| Some(updates.get(seq)?.version()));
            let is_known =
                listed.map(|record| record.version()).chain(known).any(|version| version >= update.version());
            ensure(is_known || m.was_hidden(reader, &key, *seq), format_args!("an update of seq {seq}"))?;
        }
        let at_first = m.possible(first_call, |m| m.get::<Deleted>(&key));
        let is_known = |seq: &u64| {
            pages.iter().any(|page| page.deleted.contains(*seq)) || at_first.iter().any(|seqs| seqs.contains(seq))
        };
        expect("an unreported deletion", m.get::<Deleted>(&key).iter().find(|seq| !is_known(seq)), None)
    }
}

fn update_page(call: &RequestCall) -> Option<&UpdatePage> {
    if let Some(ApiResponse::Updates(page)) = &call.response { Some(page) } else { None }
}
