//! Reactions and pins (docs/guide/reactions.md, http-api 4.17).

use super::{Reply, Result, Rule, ensure, expect, limit, require};
use crate::model::execution::Model;
use crate::model::state::{Channel, Deleted, Pins, Reactions, Updates};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiResponse, PinMessage, React, ReactionSummaries, ReadPins, ReadReactions, Role};
use wukong_api::error::ErrorCode;
use wukong_api::ids::{ChannelKey, kind};
use wukong_api::store::access::Action;
use wukong_proto::{Actor, Text};

/// Returns the number of users of each emoji on one message.
fn counts(reactions: &Reactions, seq: u64) -> BTreeMap<&Text, u64> {
    let mut counts = BTreeMap::new();
    for (_, emoji) in reactions.range((seq, Text::EMPTY)..(seq + 1, Text::EMPTY)).filter(|(_, emoji)| !emoji.is_empty())
    {
        *counts.entry(emoji).or_default() += 1;
    }
    counts
}

impl Model<'_> {
    /// Compares the summaries of a response with the reactions to the messages `seqs`.
    pub(super) fn expect_summaries(
        &self,
        summaries: &ReactionSummaries,
        reader: &Actor,
        key: &ChannelKey,
        seqs: impl Iterator<Item = u64>,
    ) -> Result {
        let reactions = self.get::<Reactions>(key);
        let own = |seq| reactions.get(&(seq, reader.login_uid().clone())).cloned().unwrap_or_default();
        let mut expected = BTreeMap::from_iter(seqs.map(|seq| (seq, (counts(&reactions, seq), own(seq)))));
        expected.retain(|_, (counts, _)| !counts.is_empty());
        let actual = summaries.iter().map(|(seq, summary)| {
            (*seq, (summary.counts.iter().map(|(emoji, count)| (emoji, *count)).collect(), summary.own.clone()))
        });
        let mut actual = BTreeMap::from_iter(actual);
        // The server reads the summaries after the messages, and a removed message loses its reactions.
        let differing = actual.keys().chain(expected.keys()).filter(|seq| actual.get(seq) != expected.get(seq));
        for seq in BTreeSet::from_iter(differing.copied()) {
            let is_recalled = |m: &Model<'_>| m.get::<Updates>(key).get(&seq).is_some_and(|update| update.is_recalled);
            if expected.contains_key(&seq) && self.could(|m| m.get::<Deleted>(key).contains(&seq) || is_recalled(m)) {
                actual.remove(&seq);
                expected.remove(&seq);
            }
        }
        expect("the reactions", actual, expected)
    }
}

impl Rule for React {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        limit(self.emoji.len(), 32)?;
        let key = self.locator.resolve()?;
        let actor = if self.as_backend { &Actor::Backend } else { &self.locator.actor };
        let view = m.read(actor, &key, self.floor).require_access()?;
        let message = view.by_id(self.message_id).filter(|message| message.is_referable());
        let seq = message.ok_or(ErrorCode::MessageNotFound)?.seq;
        // A muted user may still clear a reaction.
        m.authorize_author(actor, &key, if self.emoji.is_empty() { Action::Recall } else { Action::Edit })?;
        m.modify(&key, |reactions: &mut Reactions| {
            reactions.insert((seq, self.locator.actor.login_uid().clone()), self.emoji.clone());
            reactions.retain(|_, emoji| !emoji.is_empty());
            Ok(require(counts(reactions, seq).len() <= 20, ErrorCode::TooManyReactions)?)
        })
    }
}

impl Rule for ReadReactions {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let key = self.query.locator.resolve()?;
        let reader = &self.query.locator.actor;
        let view = m.read(reader, &key, self.query.floor).require_access()?;
        let page = reply.get()?;
        expect("reset_required", page.reset_required, m.call().previous.is_none())?;
        let is_shown = |seq| view.by_seq(seq).is_some_and(|message| message.is_referable());
        let may_have = |entry: &(u64, Text), emoji: &Text| {
            m.could(|m| m.get::<Reactions>(&key).get(entry).cloned().unwrap_or_default() == *emoji)
        };
        for change in &page.changes {
            let is_current =
                is_shown(change.seq) && may_have(&(change.seq, change.uid.clone()), &change.reaction.emoji);
            ensure(is_current, format_args!("no {change:?}"))?;
        }
        let changed = BTreeSet::from_iter(page.changes.iter().map(|change| change.seq));
        m.expect_summaries(&page.summaries, reader, &key, changed.into_iter())?;
        if page.more || page.reset_required {
            return Ok(());
        }
        let mut known = BTreeMap::new();
        for call in m.chain() {
            let Some(ApiResponse::Reactions(page)) = &call.response else { continue };
            for change in &page.changes {
                known.entry((change.seq, change.uid.clone())).or_insert(change.reaction.emoji.clone());
            }
        }
        for entry in m.get::<Reactions>(&key).keys().chain(known.keys()).filter(|(seq, _)| is_shown(*seq)) {
            let is_current = may_have(entry, &known.get(entry).cloned().unwrap_or_default());
            ensure(is_current || m.was_hidden(reader, &key, entry.0), format_args!("a change of {entry:?}"))?;
        }
        Ok(())
    }
}

impl Rule for PinMessage {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        let key = self.locator.resolve()?;
        let actor = &self.locator.actor;
        let view = m.read(actor, &key, self.floor).require_access()?;
        view.by_id(self.message_id).filter(|message| message.is_referable()).ok_or(ErrorCode::MessageNotFound)?;
        if let Some(uid) = actor.uid() {
            m.authorize_author(actor, &key, Action::Edit)?;
            let has_role = || m.get::<Channel>(&key).role_of(uid) != Role::Member;
            require(
                if kind::is_two_party(key.kind) { kind::names(&key, uid) } else { has_role() },
                ErrorCode::RoleRequired,
            )?;
        }
        m.modify(&key, |pins: &mut Pins| {
            if !self.is_pinned || pins.contains(&self.message_id) {
                pins.retain(|id| self.is_pinned || *id != self.message_id);
                return Ok(());
            }
            // A pin that the user cannot see, and therefore cannot remove, does not count toward the limit.
            if pins.len() >= 50 {
                let all = m.read(&Actor::Backend, &key, 0);
                pins.retain(|id| all.by_id(*id).is_some_and(|message| message.is_referable()));
            }
            if pins.len() >= 50 {
                pins.remove(pins.iter().position(|id| view.by_id(*id).is_none()).ok_or(ErrorCode::TooManyPins)?);
            }
            pins.push(self.message_id);
            Ok(())
        })
    }
}

impl Rule for ReadPins {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let key = self.locator.resolve()?;
        let view = m.read(&self.locator.actor, &key, self.floor).require_access()?;
        // The server reads the messages in pages, between which a deletion can advance.
        let deleted = m.possible(m.context.window, |m| m.get::<Deleted>(&key));
        let is_stable =
            |(seq, _): &(u64, i64)| deleted.iter().all(|seqs| seqs.contains(seq) == deleted[0].contains(seq));
        let actual = Vec::from_iter(reply.get()?.iter().map(|pin| (pin.seq, pin.message_id)).filter(is_stable));
        let pins = m.get::<Pins>(&key);
        let shown = pins.iter().filter_map(|id| view.by_id(*id)).filter(|message| message.is_referable());
        expect("the pins", actual, shown.map(|message| (message.seq, message.message_id)).filter(is_stable).collect())
    }
}
