//! Drives the two stages that [`wukong_api::api::notifications`] describes. `attempts.rs` has the rest of the second.

use super::Notifier;
use super::limits::{
    FEED_LINGER, FEED_RECIPIENTS_MAX, FEED_REQUESTS_MAX, FULL_SCAN_INTERVAL, POLL_INTERVAL, SCAN_OVERLAP, TIMEOUT,
};
use crate::{CallFuture, HookCaller};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use wukong_api::api::hooks::{HookCall, HookItem, HookPayload, HookResult};
use wukong_api::api::notifications::{ChannelMessages, ListDueNotifications, NotifiedMembers, Recipients};
use wukong_api::error::{Refusal, StoreFault};
use wukong_api::ids::SlotId;
use wukong_api::limits::HOOK_BATCH;
use wukong_net::concurrent::{self, StreamExt};
use wukong_net::shards::refusal_text;
use wukong_util::limits::SLOTS;

impl HookCaller for Notifier {
    fn call(self: Arc<Self>, call: HookCall) -> CallFuture {
        Box::pin(async move {
            let HookPayload::Notify { items, .. } = call.payload else {
                return HookResult::Failed("notifications do not check messages or tokens".into());
            };
            let linger = sleep(if items.len() < HOOK_BATCH as usize { FEED_LINGER } else { Duration::ZERO });
            let result = self.queue_items(&items).await;
            linger.await;
            match result {
                Ok(()) => HookResult::Accepted,
                // The feed then isolates the message, so that a corrupt row does not block all others.
                Err(refusal @ Refusal::Store(StoreFault::Corrupt)) => HookResult::Failed(refusal_text(refusal).into()),
                Err(refusal) => HookResult::Unavailable(refusal_text(refusal).into()),
            }
        })
    }
}

impl Notifier {
    pub(super) fn delay_ms(&self) -> u32 {
        u32::try_from(self.settings.delay.as_millis()).unwrap_or(u32::MAX)
    }

    async fn queue_items(&self, items: &[HookItem]) -> Result<(), Refusal> {
        let groups = ChannelMessages::from_items(items);
        let new_list = || Recipients::new(self.core.feature_level());
        let mut recipients = new_list();
        let mut lists =
            concurrent::stream(
                &groups,
                FEED_REQUESTS_MAX,
                |group| async move { (self.read_members(group).await, group) },
            );
        while let Some((members, group)) = lists.next().await {
            recipients.insert(group, &members?);
            if recipients.count() >= FEED_RECIPIENTS_MAX {
                self.queue_recipients(std::mem::replace(&mut recipients, new_list())).await?;
            }
        }
        self.queue_recipients(recipients).await
    }

    async fn read_members(&self, group: &ChannelMessages) -> Result<NotifiedMembers, Refusal> {
        let Some(request) = group.members_request() else { return Ok(NotifiedMembers::default()) };
        self.core.request(request, TIMEOUT).await
    }

    async fn queue_recipients(&self, recipients: Recipients) -> Result<(), Refusal> {
        let requests = recipients.into_requests(SLOTS, self.delay_ms());
        let results =
            concurrent::map(requests, SLOTS.into(), |request| self.core.request_as::<()>(request, TIMEOUT)).await;
        results.into_iter().collect()
    }

    /// Starts the due attempts of `slot` whenever this node leads it.
    pub(super) async fn poll_slot(self: Arc<Self>, slot: SlotId) {
        // The starts of the last full scan and of the last scan. `None` after a failure or a change of the leader.
        let mut scans: Option<(Instant, Instant)> = None;
        let interval = self.settings.delay.clamp(POLL_INTERVAL.0, POLL_INTERVAL.1);
        // Simultaneous scans of all slots would delay SENDs.
        sleep(interval * u32::from(slot.0) / u32::from(SLOTS)).await;
        loop {
            sleep(interval).await;
            let now = Instant::now();
            let (full_at, overdue_ms_max) = match scans.filter(|(full_at, _)| now - *full_at < FULL_SCAN_INTERVAL) {
                Some((full_at, last_at)) => (full_at, (now - last_at + SCAN_OVERLAP).as_millis() as u64),
                None => (now, u64::MAX),
            };
            scans = self.start_attempts(slot, overdue_ms_max).await.map(|()| (full_at, now));
        }
    }

    /// Returns `None` if the scan has not reached the end of the queue.
    async fn start_attempts(self: &Arc<Self>, slot: SlotId, overdue_ms_max: u64) -> Option<()> {
        let mut after = None;
        loop {
            let page = self.core.request(ListDueNotifications { slot, after, overdue_ms_max }, TIMEOUT).await.ok()?;
            let Some(last) = page.last().cloned() else { return Some(()) };
            after = Some(last);
            self.start_page(page).await?;
        }
    }
}
