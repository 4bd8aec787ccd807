//! Drives the two stages that [`wukong_api::api::notifications`] describes.

use super::content::Details;
use super::limits::{
    DECISION_AGE_MAX, FEED_LINGER, FEED_RECIPIENTS_MAX, FEED_REQUESTS_MAX, FULL_SCAN_INTERVAL, POLL_INTERVAL,
    SCAN_OVERLAP, TIMEOUT,
};
use super::service::{PushService, SendError};
use super::{Notifier, gorush};
use crate::{CallFuture, HookCaller};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;
use wukong_api::api::hooks::{HookCall, HookItem, HookPayload, HookResult};
use wukong_api::api::notifications::{
    ChannelMessages, DeviceNotification, DueNotification, FinishNotification, ListDueNotifications,
    NotificationAttempt, NotifiedMembers, PrepareNotification, PreparedNotification, Recipients,
};
use wukong_api::error::{Refusal, StoreFault};
use wukong_api::ids::SlotId;
use wukong_api::limits::HOOK_BATCH;
use wukong_net::concurrent::{self, StreamExt};
use wukong_net::shards::refusal_text;
use wukong_util::limits::SLOTS;
use wukong_util::sync::lock;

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
    fn delay_ms(&self) -> u32 {
        u32::try_from(self.settings.delay.as_millis()).unwrap_or(u32::MAX)
    }

    async fn queue_items(&self, items: &[HookItem]) -> Result<(), Refusal> {
        let groups = ChannelMessages::from_items(items);
        let mut recipients = Recipients::default();
        let mut lists =
            concurrent::stream(
                &groups,
                FEED_REQUESTS_MAX,
                |group| async move { (self.read_members(group).await, group) },
            );
        while let Some((members, group)) = lists.next().await {
            recipients.insert(group, &members?);
            if recipients.count() >= FEED_RECIPIENTS_MAX {
                self.queue_recipients(std::mem::take(&mut recipients)).await?;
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
        let results = concurrent::map(requests, SLOTS.into(), |request| self.core.request(request, TIMEOUT)).await;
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
            for entry in page {
                let permit = self.attempt_permits.clone().acquire_owned().await.ok()?;
                if lock(&self.in_flight).insert(entry.clone()) {
                    tokio::spawn(self.clone().run_attempt(entry, permit));
                }
            }
        }
    }

    async fn run_attempt(self: Arc<Self>, entry: DueNotification, _permit: OwnedSemaphorePermit) {
        // An attempt that has considered no message is repeated after the delay.
        let attempt = self.notify_devices(&entry).await;
        let attempt = attempt.unwrap_or_else(|_| NotificationAttempt { entry: entry.clone(), ..<_>::default() });
        if let Err(refusal) =
            self.core.request(FinishNotification { attempt, delay_ms: self.delay_ms() }, TIMEOUT).await
        {
            tracing::debug!(?refusal, "failed to record a notification; it will be repeated");
        }
        lock(&self.in_flight).remove(&entry);
    }

    async fn notify_devices(&self, entry: &DueNotification) -> Result<NotificationAttempt, Refusal> {
        let request = PrepareNotification { entry: entry.clone() };
        let mut prepared = self.core.request(request.clone(), TIMEOUT).await?;
        let prepared_at = Instant::now();
        let mut details = Details::default();
        let can_send = prepared
            .devices
            .iter()
            .any(|device| self.service_of(&device.registration.target).is_some_and(PushService::is_available));
        if can_send {
            self.vapid_key().await?;
            details = self.load_details(entry, &prepared.devices).await;
        }
        // The user may have logged out or muted the chat meanwhile.
        if prepared_at.elapsed() > DECISION_AGE_MAX {
            prepared = self.core.request(request, TIMEOUT).await?;
        }
        let PreparedNotification { devices, mut attempt } = prepared;
        let results = concurrent::map(&devices, devices.len(), |device| self.send(entry, device, &details)).await;
        for (device, result) in devices.iter().zip(results) {
            match result {
                Some(Ok(()) | Err(SendError::Rejected(_))) => attempt.completed.push(device.registration.target.id()),
                Some(Err(SendError::Expired)) => attempt.ended.push(device.registration.version()),
                Some(Err(SendError::Failed(_) | SendError::Overloaded(_))) | None => {
                    let service = self.service_of(&device.registration.target);
                    let backoff = service.map(|service| service.schedule_retry(Instant::now())).unwrap_or_default();
                    attempt.backoff_ms = attempt.backoff_ms.max(backoff.as_millis() as u64);
                    attempt.needs_retry = true;
                }
            }
        }
        Ok(attempt)
    }

    /// Returns `None` if no request was made, because the service is unavailable or this node does not allow it.
    async fn send(
        &self,
        entry: &DueNotification,
        device: &DeviceNotification,
        details: &Details,
    ) -> Option<Result<(), SendError>> {
        let target = &device.registration.target;
        let settings = &self.settings;
        let service = self.service_of(target)?;
        let _permit = service.acquire().await?;
        let content = details.content(entry, device);
        let result = if service.host.is_some() {
            self.key.get()?.send(service, settings.web_push_contact.as_deref()?, target, &content).await
        } else {
            let url = settings.gorush_url.as_ref()?.url_for_event(None);
            gorush::send(service, (url, settings.ios_topic.as_deref()), target, &content).await
        };
        service.record(&entry.uid, &result);
        Some(result)
    }
}
