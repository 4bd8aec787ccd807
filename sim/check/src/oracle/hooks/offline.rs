//! INV-22: recipients who surely were not online for a message are named, once, and nobody who surely was, or whom it is not for.

use super::{Fact, Fates, Losses, fates, feeds, is_followed, takes};
use crate::clock::SEC;
use crate::history::model::Maybe;
use crate::history::payloads::tag;
use crate::history::{ChannelIx, Event, History, IntentIx, Violation};
use crate::oracle::presence::{Presence, leads, presences};
use crate::oracle::{Logs, broken, first_read, recipient};
use crate::scenario::hooks::Feed;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::hooks::Item;
use wukong_api::api::{ApiRequest, ListChange};
use wukong_api::ids::channel::SYSTEM_UID;
use wukong_api::ids::{ChannelKey, FeedKind};
use wukong_api::limits::ABSENT_MAX;
use wukong_api::store::Record;
use wukong_proto::Text;

const NAME: &str = "INV-22";
/// A message is handed on within this, where machines are brisk.
const PUSHED: u64 = 5 * SEC;

struct Judge<'a> {
    h: &'a History,
    feed: &'a Feed,
    bots: Option<Vec<Text>>,
    fates: Fates<'a>,
    losses: Losses,
    first: Vec<u64>,
    presences: BTreeMap<&'a Text, Vec<Presence>>,
}

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut judged = 0;
    for feed in feeds(h, FeedKind::Offline) {
        let (fates, losses, first) = (fates(h, logs, feed), Losses::of(h), first_read(h));
        let judge = Judge { h, feed, bots: feed.bot_uids(), fates, losses, first, presences: presences(h) };
        judged += judge.nobody_else()? + judge.everybody(logs)?;
    }
    Ok(judged)
}

/// The users, and some of the members who never connect.
fn people(h: &History) -> BTreeSet<&Text> {
    let listed = h.calls.iter().flat_map(|call| match &call.request {
        ApiRequest::ChangeList { change: ListChange::Add(uids) | ListChange::Set(uids), .. } => &uids[..],
        _ => &[],
    });
    listed.filter(|uid| is_followed(h, uid)).chain(&h.users).collect()
}

/// Its channel, if others may be named for the message in another item. A full list may have had the sender on it.
fn crowded(item: &Item) -> Option<&ChannelKey> {
    let Item::Offline { channel, to, .. } = item else { return None };
    (to.len() + 1 >= ABSENT_MAX).then_some(channel)
}

impl Judge<'_> {
    /// Whether somebody is to be named for a message that was handed on before `to`.
    fn is_named(&self, intent: IntentIx, uid: &Text, to: u64) -> Maybe {
        let (h, from) = (self.h, self.first[intent as usize]);
        let i = &h.intents[intent as usize];
        let sender = &h.users[i.from as usize];
        let Some(channel) = i.channel.filter(|c| takes(h, self.feed, *c)) else { return Maybe::NO };
        if uid == sender || *uid == *SYSTEM_UID {
            return Maybe::NO;
        }
        let receives = match h.user_ix(uid) {
            Some(user) => recipient(h, intent, user, from, to),
            None if i.only.is_empty() => h.model().member(&h.channels[h.origin(channel) as usize].key, uid, from, to),
            None => Maybe::NO,
        };
        if receives.never() {
            return Maybe::NO;
        }
        let wanted = self.bots.as_ref().map_or(Maybe::YES, |bots| {
            Maybe::is(bots.contains(uid)).and(h.model().is_system(sender, from, u64::MAX).not())
        });
        let online = self.presences.get(uid).into_iter().flatten().fold(Maybe::NO, |online, p| {
            let mut there = p.within(from, to);
            there.no |= self.losses.troubles.unheard(from, to);
            online.or(there.and(p.master.or(Maybe::is(self.feed.any))))
        });
        receives.and(wanted).and(online.not())
    }

    fn intent(&self, channel: Option<ChannelIx>, record: &Record) -> Option<IntentIx> {
        self.h.intent_of(tag(&record.payload)?, channel)
    }

    fn nobody_else(&self) -> Result<u64, Violation> {
        let (h, mut seen) = (self.h, BTreeSet::new());
        let crowds: BTreeSet<_> = h.hooks.calls_of(self.feed).flat_map(|x| x.items()).filter_map(crowded).collect();
        for (x, item) in h.hooks.calls_of(self.feed).flat_map(|x| x.items().iter().map(move |item| (x, item))) {
            let Item::Offline { channel, record, to } = item else {
                return broken(NAME, x.at, format!("of another kind: {item:?}"));
            };
            let intent = self.intent(h.channel_of.get(&channel.id).copied(), record);
            let Some(intent) = intent.filter(|_| !to.is_empty()) else {
                return broken(NAME, x.at, format!("nobody sent it, or nobody is named: {item:?}"));
            };
            // A leader that was replaced hands on what is not stored by what it knows.
            let replaced = record.seq == 0 && !leads(h, h.slot(&channel.id), x.node(), self.first[intent as usize]);
            for uid in to.iter().map(|absent| &absent.uid) {
                let fact = Fact::Absent(record.message_id, uid);
                let Some(fate) = self.fates.get(&fact).filter(|_| seen.insert(fact)) else { continue };
                if *uid == record.from_uid
                    || !record.is_visible_to(uid)
                    || !replaced && self.is_named(intent, uid, x.at).never()
                {
                    let what = format!("{uid} is named for {} seq {} (message {intent})", channel.id, record.seq);
                    return broken(NAME, x.at, format!("{what}, and was online or is no recipient"));
                }
                // Of several lists for one message some may be recorded when it is handed on again.
                let from = self.first[intent as usize];
                let again = if crowds.contains(channel) { self.losses.count(from, u64::MAX, 0) } else { 0 };
                self.losses.once(h, NAME, fact, fate, 1 + again)?;
            }
        }
        Ok(seen.len() as u64)
    }

    fn everybody(&self, logs: &Logs) -> Result<u64, Violation> {
        let h = self.h;
        let stored = (0..).zip(logs).flat_map(|(channel, log)| log.iter().map(move |r| (channel, r)));
        let stored = stored.filter_map(|(channel, r)| {
            Some((h.hooks.passed.get(&r.message_id)?.at, self.intent(Some(channel), r)?, r.message_id, Some(r)))
        });
        // What is not stored goes with its process. Else it is told, or counted.
        let counted = h.hooks.lost.get(&self.feed.id()).is_some_and(|n| *n > 0);
        let calm = |at: u64| h.calm && !self.losses.troubles.shaken(at, at + PUSHED);
        let passing = h.events.iter().filter(|(at, _)| !counted && calm(*at)).filter_map(|(at, event)| match *event {
            Event::AckOut { intent, id, seq: 0, reason: 1, .. } => Some((*at, intent, id, None)),
            _ => None,
        });
        let (people, mut judged) = (people(h), 0);
        for (at, intent, id, record) in stored.chain(passing).filter(|m| h.intents[m.1 as usize].expire == 0) {
            let to = if h.hooks.brisk { self.losses.troubles.due(at, PUSHED) } else { u64::MAX };
            let seq = record.map_or(0, |r| r.seq);
            judged += 1;
            for uid in people.iter().filter(|uid| record.is_none_or(|r| r.is_visible_to(uid))) {
                let missing = match self.fates.get(&Fact::Absent(id, uid)) {
                    Some(fate) if fate.is_settled() => false,
                    // What is owed goes with a generation that is deleted.
                    _ => !h.generation_of.contains_key(&id) && self.is_named(intent, uid, to).certainly(),
                };
                if missing {
                    let what = format!("{uid} was not online for message {intent} (id {id}, seq {seq})");
                    return broken(NAME, at, format!("{what}, and receiver {} is not told", self.feed.to));
                }
            }
        }
        Ok(judged)
    }
}
