//! Finds the offline recipients of a message and reports them to the *offline feeds*, which deliver hook events such as
//! `msg.offline` to hook receivers (semantics 5.10).
//!
//! A channel sends its messages in *pushes* to the *user authorities*, the shards that lead the recipients' slots. Each
//! user authority reports its offline recipients to the channel when it accepts a push. The channel merges these
//! reports, so that a hook receiver gets one event per message instead of one per user authority. A list of more than
//! `OFFLINE_RECIPIENTS_MAX` recipients is split into several events.

use super::limits;
use crate::api::hooks::HookItem;
use crate::config::FeedConfig;
use crate::ctx::Ctx;
use crate::ids::channel::SYSTEM_UID;
use crate::ids::{ChannelKey, Feed, FeedKind};
use crate::router::Router;
use crate::shard_msg::{Deliveries, Delivery, Notification, Push, Uids};
use crate::store::Record;
use crate::store::hooks::OfflineRecipient;
use crate::tables::hook_batches::{MessageRange, NewRange};
use crate::user::Users;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;
use smallvec::SmallVec;
use wukong_proto::Text;

/// Returns whether the feed `config` reports the message `record`.
fn is_reportable(ctx: &Router, config: &FeedConfig, record: &Record) -> bool {
    // A feed for bots omits messages from plugins and system accounts, because automatic replies could loop forever.
    let is_automated = || record.extras.as_ref().is_some_and(|e| e.by_plugin) || ctx.is_system_uid(&record.from_uid);
    config.accepts_record(record) && !(config.bots.is_some() && is_automated())
}

fn is_recipient(record: &Record, uid: &Text) -> bool {
    let is_sender = record.from_uid == *uid;
    !is_sender && record.is_visible_to(uid)
}

/// Returns whether a feed reports all offline recipients of `delivery`, and not only bots.
pub fn reports_all_users(ctx: &Ctx, delivery: &Delivery) -> bool {
    let Some(record) = delivery.record() else { return false };
    let mut feeds = ctx.config.hooks.feeds_of(FeedKind::Offline);
    feeds.any(|feed| feed.bots.is_none() && feed.accepts_channel(&delivery.channel) && feed.accepts_record(record))
}

/// Returns the users in `uids` that the feed `config` watches.
fn watched_uids<'a>(config: &'a FeedConfig, uids: &'a Uids) -> impl Iterator<Item = &'a Text> {
    let (candidates, sorted) = match config.bots.as_deref() {
        // A shared list is sorted, so the bots are found without visiting each member of a large group.
        Some(bots) if uids.id().is_some() && bots.len() < uids.len() => (bots, Some(&**uids)),
        bots => (&**uids, bots),
    };
    candidates.iter().filter(move |uid| sorted.map_or(**uid != SYSTEM_UID, |list| list.binary_search(uid).is_ok()))
}

/// Returns, for each offline feed, the recipients of `push` that are offline for at least one of its deliveries.
pub fn find_recipients(ctx: &Router, users: &Users, push: &Push) -> Vec<(Feed, OfflineRecipient)> {
    let mut recipients = Vec::new();
    for config in ctx.config.hooks.feeds_of(FeedKind::Offline) {
        let messages = push.deliveries.iter().filter(|d| config.accepts_channel(&d.channel));
        let reportable: SmallVec<[&Record; 4]> =
            messages.filter_map(|d| d.record()).filter(|r| is_reportable(ctx, config, r)).collect();
        if reportable.is_empty() {
            continue;
        }
        let watched = push.recipients.iter().flat_map(|entry| watched_uids(config, &entry.uids));
        for uid in watched.filter(|uid| reportable.iter().any(|record| is_recipient(record, uid))) {
            let conns = users.online_conns(uid);
            // Unless `any_connection` is set, only a master device (level 1) makes the user count as online.
            if !conns.clone().any(|p| config.any_connection || p.level == 1) {
                let mut devices: Vec<u8> = conns.map(|p| p.device_flag).collect();
                devices.sort_unstable();
                devices.dedup();
                recipients.push((config.feed, OfflineRecipient { uid: uid.clone(), devices }));
            }
        }
    }
    recipients
}

/// Builds the hook item for one message and its offline recipients. Returns `None` if there is nothing to report.
pub(super) fn build_item<'a>(
    ctx: &Router,
    config: &FeedConfig,
    channel: &ChannelKey,
    record: &Record,
    offline: impl IntoIterator<Item = &'a OfflineRecipient>,
) -> Option<HookItem> {
    let recipients: Vec<OfflineRecipient> =
        offline.into_iter().filter(|recipient| is_recipient(record, &recipient.uid)).cloned().collect();
    let should_report = !recipients.is_empty() && is_reportable(ctx, config, record);
    should_report.then(|| HookItem::Offline { channel: channel.clone(), record: record.clone(), to: recipients })
}

/// Splits `recipients` by feed into sorted chunks of at most `OFFLINE_RECIPIENTS_MAX`. Returns (feed, chunk, whether it
/// is the feed's last chunk).
fn chunk_by_feed<'a>(
    ctx: &'a Ctx,
    recipients: &[(Feed, OfflineRecipient)],
) -> Vec<(&'a FeedConfig, Vec<OfflineRecipient>, bool)> {
    let mut chunks = Vec::new();
    for config in ctx.config.hooks.feeds_of(FeedKind::Offline) {
        let mut remaining = recipients
            .iter()
            .filter(|(feed, _)| *feed == config.feed)
            .map(|(_, recipient)| recipient.clone())
            .peekable();
        while remaining.peek().is_some() {
            let mut offline: Vec<OfflineRecipient> = remaining.by_ref().take(limits::OFFLINE_RECIPIENTS_MAX).collect();
            offline.sort_unstable();
            chunks.push((config, offline, remaining.peek().is_none()));
        }
    }
    chunks
}

/// Reports the offline recipients of the transient messages (seq 0) in `deliveries`. The events go to
/// the feeds immediately, without a hook task.
pub fn report_transient(ctx: &mut Router, deliveries: &Deliveries, recipients: &[(Feed, OfflineRecipient)]) {
    let transient = || deliveries.iter().filter(|d| d.seq() == 0 && d.record().is_some());
    if recipients.is_empty() || transient().next().is_none() {
        return;
    }
    let mut notifications = Vec::new();
    for (config, offline, _) in chunk_by_feed(ctx, recipients) {
        let items = transient().filter_map(|d| build_item(ctx, config, &d.channel, d.record()?, &offline));
        notifications.extend(items.map(|item| Notification::Transient { feed: config.feed, item: Box::new(item) }));
    }
    notifications.into_iter().for_each(|notification| ctx.notify(ctx.me(), notification));
}

/// Builds the offline hook tasks for `seqs` in one generation of a channel. Drops the events
/// of a feed whose backlog is full.
pub fn build_tasks(
    ctx: &mut Ctx,
    (channel, generation): (&ChannelKey, u64),
    seqs: &Range<u64>,
    recipients: &[(Feed, OfflineRecipient)],
) -> Vec<NewRange> {
    if seqs.is_empty() || recipients.is_empty() {
        return Vec::new();
    }
    let to_task = |(config, offline, last): (&FeedConfig, Vec<OfflineRecipient>, bool)| {
        let cursors = alloc::vec![(config.feed, seqs.start - 1)];
        let range = MessageRange { channel: channel.clone(), generation, pending_to: seqs.end - 1, offline, cursors };
        NewRange { range, last, may_be_duplicate: true }
    };
    let mut tasks: Vec<NewRange> = chunk_by_feed(ctx, recipients).into_iter().map(to_task).collect();
    tasks.retain(|task| {
        let Some(dropped) = ctx.hooks.full_feeds.get_mut(&task.range.cursors[0].0) else { return true };
        *dropped += seqs.end - seqs.start;
        false
    });
    tasks
}
