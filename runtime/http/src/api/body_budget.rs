//! Reads request bodies within a shared memory budget.
//!
//! Each body is *charged* (counted against the budget) for the bytes received so far, not for its `Content-Length`.
//! When the budget is exhausted, bodies wait for memory. The *slowest* body is the incomplete body that has been in
//! transfer the longest. If that is at least `Limits::evict_after`, the body is *evicted*: its request fails with 503.
//! Slow clients therefore cannot block other requests for long.

use super::response::HttpError;
use axum::body::Body;
use axum::http::StatusCode;
use bytes::Bytes;
use hyper::body::{Body as _, Frame};
use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use wukong_util::resources::Resources;

/// The maximum size of a request body on the HTTP API.
pub const BODY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The number of bytes at the start of each body that are not charged, so that small requests never wait for large
/// ones.
const UNCHARGED_BYTES: usize = 64 * 1024;
/// How often a body that is waiting for memory checks for a slow body to evict.
const EVICTION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
struct Limits {
    /// The maximum size of one body. Larger bodies are rejected with 413.
    body_bytes_max: usize,
    /// The maximum number of charged bytes across all bodies. See `UNCHARGED_BYTES`.
    total_bytes_max: usize,
    /// The maximum time to receive a body. Slower bodies are rejected with 408.
    read_timeout: Duration,
    /// The transfer time after which an incomplete body may be evicted to free memory.
    evict_after: Duration,
}

const LIMITS: Limits = Limits {
    body_bytes_max: BODY_BYTES_MAX,
    total_bytes_max: 256 * 1024 * 1024,
    read_timeout: Duration::from_secs(30),
    evict_after: Duration::from_secs(2),
};

/// The memory budget shared by all request bodies.
pub struct BodyBudget {
    limits: Limits,
    state: Mutex<State>,
    /// Notified when memory is released or a body leaves `pending_bodies`.
    freed: Notify,
}

#[derive(Default)]
struct State {
    /// The total number of charged bytes.
    used_bytes: usize,
    /// The incomplete bodies that have exceeded `UNCHARGED_BYTES`, by id. Ids increase, so the first entry is the
    /// oldest.
    pending_bodies: BTreeMap<u64, PendingBody>,
    last_id: u64,
}

/// A body that has exceeded `UNCHARGED_BYTES` and is still being received.
struct PendingBody {
    started_at: Instant,
    /// The total time of all finished waits for memory.
    wait_time: Duration,
    /// The start of the current wait for memory, or `None` if the body is not waiting.
    waiting_since: Option<Instant>,
    evict_signal: Arc<Notify>,
    evicted: bool,
}

impl PendingBody {
    /// Returns the time spent receiving the body. Waiting for memory is excluded, because the client did not cause it.
    fn transfer_time(&self, now: Instant) -> Duration {
        self.waiting_since.unwrap_or(now).duration_since(self.started_at).saturating_sub(self.wait_time)
    }
}

/// The result of a request for memory.
enum ChargeResult {
    Granted,
    /// There is not enough memory. Retry when memory is released, or after `EVICTION_CHECK_INTERVAL`.
    Wait,
    /// The requesting body was evicted because it was the slowest.
    Evicted,
}

impl Default for BodyBudget {
    fn default() -> Self {
        let total_bytes_max = LIMITS.total_bytes_max / Resources::available().buffer_divisor();
        // The size of one body is reserved for the oldest body, so the others need as much again.
        Self::with_sizes(LIMITS.body_bytes_max, total_bytes_max.max(2 * LIMITS.body_bytes_max))
    }
}

impl BodyBudget {
    fn new(limits: Limits) -> Self {
        Self { limits, state: Mutex::default(), freed: Notify::new() }
    }

    /// Creates a budget with other limits on the size of one body and of all bodies.
    pub fn with_sizes(body_bytes_max: usize, total_bytes_max: usize) -> Self {
        Self::new(Limits { body_bytes_max, total_bytes_max, ..LIMITS })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads a complete body. The memory stays charged until the returned [`BodyReservation`] is dropped.
    ///
    /// `content_length` is the value of the request's `Content-Length` header, if any.
    ///
    /// # Errors
    /// Returns 413 if the body is too large, 408 if it arrives too slowly, 503 if it is evicted, and 400 if reading
    /// fails.
    pub async fn read(
        &self,
        body: Body,
        content_length: Option<usize>,
    ) -> Result<(Bytes, BodyReservation<'_>), HttpError> {
        if content_length.is_some_and(|length| length > self.limits.body_bytes_max) {
            return Err(too_large_error(self.limits.body_bytes_max));
        }
        match timeout(self.limits.read_timeout, self.collect(body, content_length)).await {
            Ok(result) => result,
            Err(_) => {
                Err(HttpError::with_code(StatusCode::REQUEST_TIMEOUT, "the request body was not received within 30 s"))
            }
        }
    }

    async fn collect(
        &self,
        mut body: Body,
        content_length: Option<usize>,
    ) -> Result<(Bytes, BodyReservation<'_>), HttpError> {
        let mut reservation = BodyReservation { budget: self, charged_bytes: 0, registration: None };
        let mut bytes: Vec<u8> = Vec::new();
        loop {
            let frame = tokio::select! {
                biased;
                () = reservation.wait_for_eviction() => return Err(evicted_error()),
                frame = next_frame(&mut body) => frame,
            };
            let Some(frame) = frame else { break };
            let frame = frame.map_err(|_| HttpError::new("failed to read the complete request body"))?;
            // Trailers are ignored.
            let Ok(data) = frame.into_data() else { continue };
            let length = bytes.len() + data.len();
            if length > self.limits.body_bytes_max {
                return Err(too_large_error(self.limits.body_bytes_max));
            }
            reservation.grow(length).await?;
            if length > bytes.capacity() {
                // Double the capacity, but not beyond the declared length or the size limit.
                let doubled = (2 * bytes.capacity()).min(content_length.unwrap_or(self.limits.body_bytes_max));
                bytes.reserve_exact(doubled.max(length) - bytes.len());
            }
            bytes.extend_from_slice(&data);
        }
        reservation.mark_complete();
        Ok((bytes.into(), reservation))
    }

    /// Tries to charge `bytes` more bytes to the body `id`. If the budget is exhausted, evicts the slowest body,
    /// provided that its transfer time has reached `evict_after`.
    ///
    /// The oldest incomplete body may use the whole budget. The other bodies must leave enough memory free for one body
    /// of the maximum size. This prevents a deadlock in which incomplete bodies hold all memory and wait for each
    /// other.
    fn charge(&self, id: u64, bytes: usize) -> ChargeResult {
        let mut state = self.state();
        let now = Instant::now();
        let State { used_bytes, pending_bodies, .. } = &mut *state;
        let is_oldest = pending_bodies.keys().next() == Some(&id);
        let Some(entry) = pending_bodies.get_mut(&id).filter(|entry| !entry.evicted) else {
            return ChargeResult::Evicted;
        };
        let limit = if is_oldest {
            self.limits.total_bytes_max
        } else {
            self.limits.total_bytes_max.saturating_sub(self.limits.body_bytes_max)
        };
        if *used_bytes + bytes <= limit {
            *used_bytes += bytes;
            entry.wait_time += entry.waiting_since.take().map_or(Duration::ZERO, |since| now.duration_since(since));
            return ChargeResult::Granted;
        }
        entry.waiting_since.get_or_insert(now);
        let slowest = pending_bodies.iter_mut().max_by_key(|(_, body)| body.transfer_time(now));
        match slowest {
            // Evict one body at a time, because the memory that it releases may be enough.
            Some((slowest_id, body)) if body.transfer_time(now) >= self.limits.evict_after && !body.evicted => {
                body.evicted = true;
                body.evict_signal.notify_one();
                if *slowest_id == id { ChargeResult::Evicted } else { ChargeResult::Wait }
            }
            _ => ChargeResult::Wait,
        }
    }
}

async fn next_frame(body: &mut Body) -> Option<Result<Frame<Bytes>, axum::Error>> {
    poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await
}

/// The memory charged for one body. Dropping the reservation releases the memory.
pub struct BodyReservation<'a> {
    budget: &'a BodyBudget,
    charged_bytes: usize,
    /// The body's id in `pending_bodies` and its eviction signal. `None` before the first charge and after the body is
    /// complete.
    registration: Option<(u64, Arc<Notify>)>,
}

impl BodyReservation<'_> {
    /// Waits until the reservation covers a body of `length` bytes. Fails if the body is evicted.
    async fn grow(&mut self, length: usize) -> Result<(), HttpError> {
        let extra_bytes = length.saturating_sub(UNCHARGED_BYTES + self.charged_bytes);
        if extra_bytes == 0 {
            return Ok(());
        }
        let (id, evict_signal) = self.registration.get_or_insert_with(|| {
            let mut state = self.budget.state();
            let evict_signal = Arc::new(Notify::new());
            state.last_id += 1;
            let id = state.last_id;
            let started_at = Instant::now();
            let wait_time = Duration::ZERO;
            let body = PendingBody {
                started_at,
                wait_time,
                waiting_since: None,
                evict_signal: evict_signal.clone(),
                evicted: false,
            };
            state.pending_bodies.insert(id, body);
            (id, evict_signal)
        });
        loop {
            let mut freed = pin!(self.budget.freed.notified());
            // Register for the notification before charging, so that no wakeup is lost.
            freed.as_mut().enable();
            match self.budget.charge(*id, extra_bytes) {
                ChargeResult::Granted => {
                    self.charged_bytes += extra_bytes;
                    return Ok(());
                }
                ChargeResult::Evicted => return Err(evicted_error()),
                ChargeResult::Wait => tokio::select! {
                    () = evict_signal.notified() => return Err(evicted_error()),
                    () = freed => {}
                    () = sleep(EVICTION_CHECK_INTERVAL) => {}
                },
            }
        }
    }

    async fn wait_for_eviction(&self) {
        match &self.registration {
            Some((_, evict_signal)) => evict_signal.notified().await,
            None => pending().await,
        }
    }

    /// Removes the body from `pending_bodies`, so that it can no longer be evicted.
    fn mark_complete(&mut self) {
        if let Some((id, _)) = self.registration.take() {
            self.budget.state().pending_bodies.remove(&id);
            self.budget.freed.notify_waiters();
        }
    }
}

impl Drop for BodyReservation<'_> {
    fn drop(&mut self) {
        self.mark_complete();
        if self.charged_bytes > 0 {
            self.budget.state().used_bytes -= self.charged_bytes;
            self.budget.freed.notify_waiters();
        }
    }
}

fn too_large_error(bytes_max: usize) -> HttpError {
    let reason = format!("the request body exceeds the limit of {} MiB", bytes_max >> 20);
    HttpError::with_code(StatusCode::PAYLOAD_TOO_LARGE, reason)
}

fn evicted_error() -> HttpError {
    let reason =
        "out of memory for request bodies; this upload was the slowest. Retry, with a smaller body if possible";
    HttpError::with_code(StatusCode::SERVICE_UNAVAILABLE, reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::Bytes as Chunk;
    use std::convert::Infallible;
    use tokio::sync::mpsc;

    const KIB: usize = 1024;
    const TEST_LIMITS: Limits = Limits {
        body_bytes_max: 1_024 * KIB,
        total_bytes_max: 4_096 * KIB,
        read_timeout: Duration::from_secs(20),
        // The tests never wait this long. They make a body slow by moving its start time back.
        evict_after: Duration::from_secs(3_600),
    };

    /// Returns a sender and a body. Sending a number `n` appends a chunk of `n` bytes to the body. Dropping the sender
    /// ends the body.
    fn streamed_body() -> (mpsc::UnboundedSender<usize>, Body) {
        let (sender, mut receiver) = mpsc::unbounded_channel::<usize>();
        let chunks = futures_util::stream::poll_fn(move |cx| {
            receiver
                .poll_recv(cx)
                .map(|length| length.map(|length| Ok::<_, Infallible>(Chunk::from(vec![b'x'; length]))))
        });
        (sender, Body::from_stream(chunks))
    }

    fn complete_body(length: usize) -> Body {
        let (sender, body) = streamed_body();
        (0..length / KIB).for_each(|_| sender.send(KIB).unwrap());
        body
    }

    fn block_on(future: impl Future<Output = ()>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(future);
    }

    fn used_bytes(budget: &BodyBudget) -> usize {
        budget.state().used_bytes
    }

    /// Makes the bodies with ids up to `last_id` look slow, by repeatedly moving their start time back by
    /// `evict_after`. Skips bodies that are waiting for memory.
    async fn age_bodies(budget: &BodyBudget, last_id: u64) -> Infallible {
        loop {
            for (_, body) in
                budget.state().pending_bodies.range_mut(..=last_id).filter(|(_, body)| body.waiting_since.is_none())
            {
                body.started_at -= TEST_LIMITS.evict_after;
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    #[test]
    fn received_bytes_are_charged_and_released() {
        block_on(async {
            let budget = BodyBudget::new(TEST_LIMITS);
            let (bytes, reservation) =
                budget.read(complete_body(100 * KIB), None).await.unwrap_or_else(|e| panic!("{e:?}"));
            assert_eq!((bytes.len(), used_bytes(&budget)), (100 * KIB, 36 * KIB));
            drop(reservation);
            assert_eq!(used_bytes(&budget), 0);
            for (length, content_length) in [(1_025 * KIB, None), (0, Some(1_025 * KIB))] {
                let error = budget
                    .read(complete_body(length), content_length)
                    .await
                    .err()
                    .expect("an oversized body should be rejected");
                assert_eq!((error.code, used_bytes(&budget)), (StatusCode::PAYLOAD_TOO_LARGE, 0));
            }
        });
    }

    #[test]
    fn slow_bodies_are_evicted_and_small_bodies_never_wait() {
        block_on(async {
            let budget = BodyBudget::new(TEST_LIMITS);
            // A body that declares the maximum length but sends nothing is not charged.
            let (_idle_sender, idle_body) = streamed_body();
            let mut idle_read = pin!(budget.read(idle_body, Some(1_024 * KIB)));
            let senders: Vec<_> = (0..8).map(|_| streamed_body()).collect();
            let (senders, slow_bodies): (Vec<_>, Vec<_>) = senders.into_iter().unzip();
            senders.iter().for_each(|sender| sender.send(900 * KIB).unwrap());
            let slow_reads = slow_bodies.into_iter().map(|body| budget.read(body, Some(1_000 * KIB)));
            let slow_reads = futures_util::future::join_all(slow_reads);
            let fast_client = async {
                while budget.state().pending_bodies.len() < 8 {
                    tokio::task::yield_now().await;
                }
                assert!(used_bytes(&budget) > 2_000 * KIB);
                let (small, _) =
                    budget.read(complete_body(UNCHARGED_BYTES), None).await.unwrap_or_else(|e| panic!("{e:?}"));
                assert_eq!(small.len(), UNCHARGED_BYTES);
                assert_eq!(
                    budget.state().pending_bodies.values().filter(|body| body.evicted).count(),
                    0,
                    "a small body should not cause an eviction"
                );
                let last_slow_id = budget.state().last_id;
                let large = tokio::select! {
                    result = budget.read(complete_body(1_000 * KIB), None) => result,
                    never = age_bodies(&budget, last_slow_id) => match never {},
                };
                let (large, reservation) = large.unwrap_or_else(|e| panic!("{e:?}"));
                assert_eq!(large.len(), 1_000 * KIB);
                drop(reservation);
                drop(senders);
            };
            let (slow_results, ()) = tokio::select! {
                results = async { tokio::join!(slow_reads, fast_client) } => results,
                _ = &mut idle_read => panic!("the idle body should stay pending"),
            };
            let evicted_count = slow_results.iter().filter(|result| result.is_err()).count();
            assert!((1..8).contains(&evicted_count), "{evicted_count}");
            assert!(slow_results.iter().flat_map(Result::as_ref).all(|(bytes, _)| bytes.len() == 900 * KIB));
            drop(slow_results);
            assert_eq!(used_bytes(&budget), 0);
        });
    }

    #[test]
    fn concurrent_large_bodies_all_complete() {
        block_on(async {
            let budget = BodyBudget::new(TEST_LIMITS);
            let read_one = || async {
                let (bytes, _reservation) =
                    budget.read(complete_body(1_000 * KIB), None).await.unwrap_or_else(|e| panic!("{e:?}"));
                assert!(used_bytes(&budget) <= TEST_LIMITS.total_bytes_max);
                tokio::time::sleep(Duration::from_millis(1)).await;
                bytes.len()
            };
            let lengths = futures_util::future::join_all((0..30).map(|_| read_one())).await;
            assert_eq!(lengths, [1_000 * KIB; 30]);
        });
    }
}
