//! Limits the requests to one push service, so that its failure does not delay the others, and counts their results.

use super::hosts::WebPushHost;
use super::limits::{
    OVERLOADED_USERS_MAX, RESPONSE_BYTES_MAX, RETRY_SPACING, RETRY_SPREAD_MAX, SERVICE_PAUSE, SERVICE_WAIT, TIMEOUT,
};
use crate::webhook::describe_error;
use bytes::Bytes;
use reqwest::{Client, RequestBuilder};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use wukong_client::http::read_body;
use wukong_proto::Text;
use wukong_types::notifications::PushServiceStatus;
use wukong_util::clock::wall_ms;
use wukong_util::log_limiter::LogLimiter;
use wukong_util::sync::lock;

/// The reason why a push service has not accepted a notification. No text contains the device's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SendError {
    /// The target no longer exists.
    Expired,
    /// A retry would fail too.
    Rejected(String),
    /// A retry may succeed.
    Failed(String),
    /// Like `Failed`, but the service needs fewer requests.
    Overloaded(String),
}

pub(super) type SendResult = Result<(), SendError>;

#[derive(Default)]
struct ServiceState {
    status: PushServiceStatus,
    last_request_at: Option<Instant>,
    paused_at: Option<Instant>,
    /// The time of the retry that was scheduled last.
    last_retry_at: Option<Instant>,
    /// The users whose requests have found the service overloaded since its last success or pause.
    overloaded_users: BTreeSet<Text>,
    log: LogLimiter<()>,
}

/// One push service.
pub(super) struct PushService {
    /// `None` for gorush.
    pub host: Option<WebPushHost>,
    pub client: Client,
    /// The maximum number of notifications in one request.
    pub batch_max: usize,
    /// One permit per notification, so that a hung service holds few attempts.
    permits: Semaphore,
    state: Mutex<ServiceState>,
}

impl PushService {
    pub fn new(host: Option<WebPushHost>, client: Client, concurrency: usize) -> Self {
        let batch_max = if host.is_some() { 1 } else { concurrency.div_ceil(4) };
        Self { host, client, batch_max, permits: Semaphore::new(concurrency), state: Mutex::default() }
    }

    fn name(&self) -> String {
        self.host.as_ref().map_or_else(|| "gorush".to_owned(), WebPushHost::to_string)
    }

    pub fn status(&self) -> PushServiceStatus {
        PushServiceStatus { host: self.name(), ..lock(&self.state).status.clone() }
    }

    /// Returns `false` during a pause, and while hung requests leave no capacity for a full batch.
    pub fn is_available(&self) -> bool {
        let state = lock(&self.state);
        let is_recent = state.last_request_at.is_some_and(|at| at.elapsed() < SERVICE_WAIT);
        state.paused_at.is_none_or(|at| at.elapsed() >= SERVICE_PAUSE)
            && (is_recent || self.permits.available_permits() >= self.batch_max)
    }

    /// Returns the permits for a request with `count` notifications, or `None` if the request must be retried later.
    pub async fn acquire(&self, count: usize) -> Option<SemaphorePermit<'_>> {
        if !self.is_available() {
            return None;
        }
        let permit = timeout(SERVICE_WAIT, self.permits.acquire_many(count as u32)).await.ok()?.ok()?;
        lock(&self.state).last_request_at = Some(Instant::now());
        self.is_available().then_some(permit)
    }

    /// Returns the minimum backoff of one more notification that this service has missed. Retrying a whole backlog at
    /// once would delay the SENDs of this node, and overload the service again.
    pub fn schedule_retry(&self, now: Instant) -> Duration {
        if self.is_available() {
            return Duration::ZERO;
        }
        let mut state = lock(&self.state);
        let backoff = state.last_retry_at.map(|at| (at + RETRY_SPACING).saturating_duration_since(now));
        let backoff = backoff.filter(|backoff| *backoff < RETRY_SPREAD_MAX).unwrap_or_default();
        state.last_retry_at = Some(now + backoff);
        backoff
    }

    /// Sends a request, and returns the body of a successful response.
    pub async fn exchange(&self, request: RequestBuilder) -> Result<Bytes, SendError> {
        let mut response = request.timeout(TIMEOUT).send().await.map_err(|error| {
            let failure = if error.is_timeout() { SendError::Overloaded } else { SendError::Failed };
            failure(describe_error(&error.without_url()))
        })?;
        let body = read_body(&mut response, RESPONSE_BYTES_MAX * self.batch_max).await.unwrap_or_default();
        let text = format!("status {}", response.status());
        match response.status().as_u16() {
            200..=299 => Ok(body),
            404 | 410 if self.host.is_some() => Err(SendError::Expired),
            408 | 429 | 500.. => Err(SendError::Overloaded(text)),
            _ if self.host.is_some() => Err(SendError::Rejected(text)),
            // The URL or the credentials of gorush are wrong, which the operator can correct.
            _ => Err(SendError::Failed(text)),
        }
    }

    /// Records the result of a request for the user `uid`.
    pub fn record(&self, uid: &Text, result: &SendResult) {
        let mut state = lock(&self.state);
        state.status.failing = !matches!(result, Ok(()) | Err(SendError::Expired));
        match result {
            Ok(()) => {
                state.status.sent += 1;
                state.overloaded_users.clear();
            }
            Err(SendError::Expired) => state.status.expired += 1,
            Err(SendError::Rejected(error) | SendError::Failed(error) | SendError::Overloaded(error)) => {
                state.status.failed += 1;
                state.status.last_error = format!("{error:.200}");
                state.status.last_error_at = wall_ms() / 1_000;
                if state.log.should_log((), Instant::now()) {
                    tracing::warn!(service = %self.name(), error = %state.status.last_error, "notification failed");
                }
            }
        }
        state.overloaded_users.extend(matches!(result, Err(SendError::Overloaded(_))).then(|| uid.clone()));
        if state.overloaded_users.len() >= OVERLOADED_USERS_MAX {
            state.overloaded_users.clear();
            state.paused_at = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unavailable_service_spreads_its_retries() {
        let tls = wukong_client::tls::client_config(false).unwrap();
        let service = PushService::new(None, wukong_client::http::client_builder(tls).build().unwrap(), 1);
        let now = Instant::now();
        assert_eq!([now; 2].map(|now| service.schedule_retry(now)), [Duration::ZERO; 2]);
        let _hung_request = service.permits.try_acquire().unwrap();
        let backoffs = Vec::from_iter((0..30_001).map(|_| service.schedule_retry(now).as_millis()));
        assert_eq!([0, 1, 29_999, 30_000].map(|n| backoffs[n]), [0, 20, 599_980, 0]);
    }
}
