//! Who is not online for a message (semantics 5.10). The authority of the recipients says so when it accepts a push; the channel
//! gathers what all of them said, so that a receiver hears once of a message.

use crate::api::hooks::Item;
use crate::config::FeedConfig;
use crate::ctx::Ctx;
use crate::ids::channel::SYSTEM_UID;
use crate::ids::{ChannelKey, Feed, FeedKind};
use crate::limits;
use crate::mail::{Absences, Deliveries, Notice, Push};
use crate::mutants::Mutant;
use crate::store::Record;
use crate::store::hooks::{Absent, Debt, Subject};
use crate::tables::hooks::Change;
use crate::user::Users;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;
use smallvec::SmallVec;
use wukong_proto::Text;

fn is_told(ctx: &Ctx, config: &FeedConfig, record: &Record) -> bool {
    // Bots that answered machines would never stop.
    let of_machine = || record.extras.as_ref().is_some_and(|e| e.by_plugin) || ctx.is_system(&record.from_uid);
    config.takes(record) && !(config.bots.is_some() && of_machine())
}

fn is_for(ctx: &Ctx, record: &Record, uid: &Text) -> bool {
    let own = record.from_uid == *uid;
    let own = ctx.plant(Mutant::SenderCalledOffline, own, false);
    !own && record.is_visible_to(uid)
}

/// Who of a push's users is absent for any of its messages.
pub fn absences(ctx: &Ctx, users: &Users, push: &Push) -> Option<Box<Absences>> {
    let who = absent(ctx, users, &push.uids, &push.deliveries);
    (!who.is_empty()).then(|| Box::new(Absences { deliveries: push.deliveries.clone(), who }))
}

/// The same of these users and messages.
pub fn absent(ctx: &Ctx, users: &Users, uids: &[Text], deliveries: &Deliveries) -> Vec<(Feed, Absent)> {
    let mut who = Vec::new();
    for config in ctx.config.hooks.feeds_of(FeedKind::Offline) {
        let messages = deliveries.iter().filter(|d| d.event.is_none() && config.takes_channel(&d.channel));
        let told: SmallVec<[&Record; 4]> = messages.map(|d| &d.record).filter(|r| is_told(ctx, config, r)).collect();
        let watched =
            |uid: &&Text| config.bots.as_ref().map_or(**uid != SYSTEM_UID, |bots| bots.binary_search(uid).is_ok());
        for uid in uids.iter().filter(watched).filter(|uid| told.iter().any(|record| is_for(ctx, record, uid))) {
            let conns = users.presences(uid);
            if !conns.clone().any(|p| config.any_connection || p.level == 1) {
                let mut devices: Vec<u8> = conns.map(|p| p.device_flag).collect();
                devices.sort_unstable();
                devices.dedup();
                who.push((config.feed, Absent { uid: uid.clone(), devices }));
            }
        }
    }
    who
}

/// What a receiver is told of one message, for which these were absent.
pub(super) fn item(
    ctx: &Ctx,
    config: &FeedConfig,
    channel: &ChannelKey,
    record: &Record,
    absent: &[Absent],
) -> Option<Item> {
    let to: Vec<Absent> = absent.iter().filter(|a| is_for(ctx, record, &a.uid)).cloned().collect();
    let told = !to.is_empty() && is_told(ctx, config, record);
    told.then(|| Item::Offline { channel: channel.clone(), record: record.clone(), to })
}

/// All authorities have accepted a push. What is not stored of it goes to the feeds at once; the debts for the rest are returned.
pub fn owe(ctx: &mut Ctx, absences: &Absences, generation: u64) -> Vec<Change> {
    let Absences { deliveries, who } = absences;
    tell_transient(ctx, deliveries, who);
    let stored = || deliveries.iter().filter(|d| d.record.seq > 0);
    let (Some(first), Some(last)) = (stored().next(), stored().next_back()) else { return Vec::new() };
    debts(ctx, (&first.channel, generation), &(first.record.seq..last.record.seq + 1), who)
}

/// The lists that feeds are told, and whether each is the last of its feed.
fn lists<'a>(ctx: &'a Ctx, who: &[(Feed, Absent)]) -> Vec<(&'a FeedConfig, Vec<Absent>, bool)> {
    let mut lists = Vec::new();
    for config in ctx.config.hooks.feeds_of(FeedKind::Offline) {
        let mut rest = who.iter().filter(|(of, _)| *of == config.feed).map(|(_, absent)| absent.clone()).peekable();
        while rest.peek().is_some() {
            let mut absent: Vec<Absent> = rest.by_ref().take(limits::ABSENT_MAX).collect();
            absent.sort_unstable();
            lists.push((config, absent, rest.peek().is_none()));
        }
    }
    lists
}

/// Tells the feeds who was absent for those of the messages that are not stored.
pub fn tell_transient(ctx: &mut Ctx, deliveries: &Deliveries, who: &[(Feed, Absent)]) {
    let transient = || deliveries.iter().filter(|d| d.record.seq == 0 && d.event.is_none());
    if transient().next().is_none() {
        return;
    }
    let mut notices = Vec::new();
    for (config, absent, _) in lists(ctx, who) {
        let items = transient().filter_map(|d| item(ctx, config, &d.channel, &d.record, &absent));
        notices.extend(items.map(|item| Notice::Transient { feed: config.feed, item: Box::new(item) }));
    }
    notices.into_iter().for_each(|notice| ctx.tell(ctx.me(), notice));
}

/// What is owed to the feeds for these seqs of a channel's generation.
pub fn debts(
    ctx: &Ctx,
    (channel, generation): (&ChannelKey, u64),
    seqs: &Range<u64>,
    who: &[(Feed, Absent)],
) -> Vec<Change> {
    if seqs.is_empty() {
        return Vec::new();
    }
    let change = |(config, absent, last): (&FeedConfig, Vec<Absent>, bool)| {
        let subject = Subject::Log { channel: channel.clone(), generation, absent };
        let debt = Debt { feed: config.feed, told: seqs.start - 1, owed: seqs.end - 1, since_ms: 0, subject };
        Change::Owe { debt, last }
    };
    lists(ctx, who).into_iter().map(change).collect()
}
