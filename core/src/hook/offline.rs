//! Who is not online for a message (semantics 5.10). The authority of the recipients says so when it accepts a push; the channel
//! gathers what all of them said, so that a receiver hears once of a message.

use crate::api::hooks::Item;
use crate::config::FeedConfig;
use crate::ctx::Ctx;
use crate::ids::channel::SYSTEM_UID;
use crate::ids::{ChannelKey, FeedKind};
use crate::limits;
use crate::mail::{Absences, Notice, Push};
use crate::mutants::Mutant;
use crate::store::Record;
use crate::store::hooks::{Absent, Debt, Subject};
use crate::tables::hooks::Change;
use crate::user::Users;
use alloc::boxed::Box;
use alloc::vec::Vec;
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
    let mut who = Vec::new();
    for config in ctx.config.hooks.feeds_of(FeedKind::Offline) {
        let messages = push.deliveries.iter().filter(|d| d.event.is_none() && config.takes_channel(&d.channel));
        let told: SmallVec<[&Record; 4]> = messages.map(|d| &d.record).filter(|r| is_told(ctx, config, r)).collect();
        let watched =
            |uid: &&Text| config.bots.as_ref().map_or(**uid != SYSTEM_UID, |bots| bots.binary_search(uid).is_ok());
        for uid in push.uids.iter().filter(watched).filter(|uid| told.iter().any(|record| is_for(ctx, record, uid))) {
            let conns = users.presences(uid);
            if !conns.clone().any(|p| config.any_connection || p.level == 1) {
                let mut devices: Vec<u8> = conns.map(|p| p.device_flag).collect();
                devices.sort_unstable();
                devices.dedup();
                who.push((config.feed, Absent { uid: uid.clone(), devices }));
            }
        }
    }
    (!who.is_empty()).then(|| Box::new(Absences { deliveries: push.deliveries.clone(), who }))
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
    let stored = || deliveries.iter().filter(|d| d.record.seq > 0);
    let (mut changes, mut transient) = (Vec::new(), Vec::new());
    for config in ctx.config.hooks.feeds_of(FeedKind::Offline) {
        let feed = config.feed;
        let mut rest = who.iter().filter(|(of, _)| *of == feed).map(|(_, absent)| absent.clone()).peekable();
        while rest.peek().is_some() {
            let mut absent: Vec<Absent> = rest.by_ref().take(limits::ABSENT_MAX).collect();
            absent.sort_unstable();
            for d in deliveries.iter().filter(|d| d.record.seq == 0 && d.event.is_none()) {
                let told = item(ctx, config, &d.channel, &d.record, &absent);
                transient.extend(told.map(|item| Notice::Transient { feed, item: Box::new(item) }));
            }
            if let (Some(first), Some(last)) = (stored().next(), stored().next_back()) {
                let subject = Subject::Log { channel: first.channel.clone(), generation, absent };
                let debt = Debt { feed, told: first.record.seq - 1, owed: last.record.seq, since_ms: 0, subject };
                changes.push(Change::Owe { debt, last: rest.peek().is_none() });
            }
        }
    }
    transient.into_iter().for_each(|notice| ctx.tell(ctx.me(), notice));
    changes
}
