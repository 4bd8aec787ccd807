//! Runs the attempts for a page of due notifications: prepares them, sends them, and records their results.
//!
//! An entry that fails or is slow continues alone. A page of one entry uses the requests of feature level 1.

use super::content::{Content, Details};
use super::limits::{DECISION_AGE_MAX, FINISH_LINGER, TIMEOUT};
use super::service::{PushService, SendError, SendResult};
use super::{Notifier, gorush};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use wukong_api::api::notifications::{
    DueNotification, FinishNotification, FinishNotifications, NotificationAttempt, Platform, PrepareNotification,
    PrepareNotifications, PreparedNotification, Registration,
};
use wukong_util::sync::lock;

/// Marks an entry as in flight until it is dropped.
struct InFlightEntry {
    notifier: Arc<Notifier>,
    entry: DueNotification,
    _permit: OwnedSemaphorePermit,
}

impl Drop for InFlightEntry {
    fn drop(&mut self) {
        lock(&self.notifier.in_flight).remove(&self.entry);
    }
}

/// An attempt, with the devices that have no result yet.
type Attempt = (InFlightEntry, PreparedNotification);

/// A notification for one device.
pub(super) struct OutgoingNotification {
    /// The position of its attempt in the page.
    position: usize,
    pub registration: Registration,
    pub content: Content,
}

impl Notifier {
    /// Starts an attempt for each of `entries` that has none. Waits until `ATTEMPTS_MAX` allows all of them.
    pub(super) async fn start_page(self: &Arc<Self>, mut entries: Vec<DueNotification>) -> Option<()> {
        entries.retain(|entry| !lock(&self.in_flight).contains(entry));
        if entries.is_empty() {
            return Some(());
        }
        let mut permits = self.attempt_permits.clone().acquire_many_owned(entries.len() as u32).await.ok()?;
        let mut page = Vec::new();
        for entry in entries {
            let permit = permits.split(1)?;
            lock(&self.in_flight).insert(entry.clone());
            page.push(InFlightEntry { notifier: self.clone(), entry, _permit: permit });
        }
        self.spawn_page(page);
        Some(())
    }

    fn spawn_page(self: &Arc<Self>, page: Vec<InFlightEntry>) {
        tokio::spawn(self.clone().run_page(page));
    }

    async fn run_page(self: Arc<Self>, page: Vec<InFlightEntry>) {
        let started_at = Instant::now();
        let mut attempts = self.prepare(page).await;
        let prepared = attempts.iter().map(|(_, prepared)| prepared);
        let sendable = Vec::from_iter(prepared.filter(|prepared| !prepared.devices.is_empty()));
        let mut targets = sendable.iter().flat_map(|prepared| &prepared.devices).map(|d| &d.registration.target);
        if !targets.any(|target| self.service_of(target).is_some_and(PushService::is_available)) {
            return self.send_page(attempts, &Details::default()).await;
        }
        // Without the key, Web Push is retried later.
        let (details, _) = tokio::join!(self.load_details(&sendable), self.vapid_key());
        // A user may have logged out or muted the chat meanwhile.
        if started_at.elapsed() > DECISION_AGE_MAX {
            let outdated = attempts.extract_if(.., |(_, prepared)| !prepared.devices.is_empty());
            let outdated = Vec::from_iter(outdated.map(|(in_flight, _)| in_flight));
            attempts.extend(self.prepare(outdated).await);
        }
        self.send_page(attempts, &details).await;
    }

    /// Prepares the page. An entry without a result moves to a page of its own.
    async fn prepare(self: &Arc<Self>, mut page: Vec<InFlightEntry>) -> Vec<Attempt> {
        if page.len() < 2 {
            let Some(in_flight) = page.pop() else { return Vec::new() };
            let entry = in_flight.entry.clone();
            let prepared = self.core.request(PrepareNotification { entry: entry.clone() }, TIMEOUT).await;
            // An attempt that has considered no message is repeated after the delay.
            let attempt = NotificationAttempt { entry, ..NotificationAttempt::default() };
            return vec![(in_flight, prepared.unwrap_or(PreparedNotification { devices: Vec::new(), attempt }))];
        }
        let entries = page.iter().map(|in_flight| in_flight.entry.clone()).collect();
        let results = self.core.request(PrepareNotifications { entries }, TIMEOUT).await;
        let mut results = results.unwrap_or_default().into_iter();
        let mut attempts = Vec::new();
        for in_flight in page {
            match results.next().flatten() {
                Some(prepared) => attempts.push((in_flight, prepared)),
                None => self.spawn_page(vec![in_flight]),
            }
        }
        attempts
    }

    /// Sends the notifications, and finishes each attempt soon after its last result.
    async fn send_page(self: &Arc<Self>, attempts: Vec<Attempt>, details: &Details) {
        let mut requests = JoinSet::new();
        for batch in self.batches(&attempts, details) {
            requests.spawn(self.clone().send_batch(batch));
        }
        let mut attempts = BTreeMap::from_iter(attempts.into_iter().enumerate());
        loop {
            let finish_at = Instant::now() + FINISH_LINGER;
            while let Ok(Some(results)) = timeout_at(finish_at, requests.join_next()).await {
                for (sent, result) in results.unwrap_or_default() {
                    if let Some((_, prepared)) = attempts.get_mut(&sent.position) {
                        self.add_result(prepared, &sent.registration, result);
                    }
                }
            }
            let finished = attempts.extract_if(.., |_, (_, prepared)| prepared.devices.is_empty());
            let finished = Vec::from_iter(finished.map(|(_, attempt)| attempt));
            if !finished.is_empty() {
                tokio::spawn(self.clone().finish(finished));
            }
            if requests.is_empty() {
                return;
            }
        }
    }

    /// Groups the notifications into requests. A request to gorush has one platform, because gorush silently drops the
    /// notifications of a disabled one.
    fn batches(&self, attempts: &[Attempt], details: &Details) -> Vec<Vec<OutgoingNotification>> {
        let mut batches: Vec<Vec<OutgoingNotification>> = Vec::new();
        for (position, (in_flight, prepared)) in attempts.iter().enumerate() {
            for device in &prepared.devices {
                let target = &device.registration.target;
                let size_max = self.service_of(target).map_or(1, |service| service.batch_max);
                let content = details.content(&in_flight.entry, device);
                let outgoing = OutgoingNotification { position, registration: device.registration.clone(), content };
                let last = batches.iter_mut().rfind(|batch| batch[0].registration.target.platform == target.platform);
                match last.filter(|batch| batch.len() < size_max) {
                    Some(batch) => batch.push(outgoing),
                    None => batches.push(vec![outgoing]),
                }
            }
        }
        batches
    }

    /// A result is `None` if no request was made, because the service is unavailable or this node does not allow it.
    async fn send_batch(
        self: Arc<Self>,
        batch: Vec<OutgoingNotification>,
    ) -> Vec<(OutgoingNotification, Option<SendResult>)> {
        let mut results = self.request_service(&batch).await.unwrap_or_default().into_iter();
        batch.into_iter().map(|outgoing| (outgoing, results.next())).collect()
    }

    async fn request_service(&self, batch: &[OutgoingNotification]) -> Option<Vec<SendResult>> {
        let OutgoingNotification { registration: Registration { target, .. }, content, .. } = batch.first()?;
        let settings = &self.settings;
        let service = self.service_of(target)?;
        let _permits = service.acquire(batch.len()).await?;
        let results = if target.platform == Platform::Web {
            vec![self.key.get()?.send(service, settings.web_push_contact.as_deref()?, target, content).await]
        } else {
            let url = settings.gorush_url.as_ref()?.url_for_event(None);
            gorush::send(service, (url, settings.ios_topic.as_deref()), batch).await
        };
        // All results count for the first user, so one failed request cannot pause the service.
        results.iter().for_each(|result| service.record(&content.uid, result));
        Some(results)
    }

    fn add_result(&self, prepared: &mut PreparedNotification, registration: &Registration, result: Option<SendResult>) {
        let PreparedNotification { devices, attempt } = prepared;
        devices.retain(|device| device.registration != *registration);
        match result {
            Some(Ok(()) | Err(SendError::Rejected(_))) => attempt.completed.push(registration.target.id()),
            Some(Err(SendError::Expired)) => attempt.ended.push(registration.version()),
            Some(Err(SendError::Failed(_) | SendError::Overloaded(_))) | None => {
                let service = self.service_of(&registration.target);
                let backoff = service.map(|service| service.schedule_retry(Instant::now().into_std()));
                attempt.backoff_ms = attempt.backoff_ms.max(backoff.unwrap_or_default().as_millis() as u64);
                attempt.needs_retry = true;
            }
        }
    }

    async fn finish(self: Arc<Self>, finished: Vec<Attempt>) {
        let (_in_flight, mut attempts): (Vec<_>, Vec<_>) =
            finished.into_iter().map(|(in_flight, prepared)| (in_flight, prepared.attempt)).unzip();
        let delay_ms = self.delay_ms();
        let result = if attempts.len() == 1 {
            self.core.request(FinishNotification { attempt: attempts.remove(0), delay_ms }, TIMEOUT).await
        } else {
            self.core.request(FinishNotifications { attempts, delay_ms }, TIMEOUT).await
        };
        if let Err(refusal) = result {
            tracing::debug!(?refusal, "failed to record notifications; they will be repeated");
        }
    }
}
