//! Long answers. The memory that one may take is set aside before its call begins, and what it does not need is given back when the
//! messages are there. They become text as the caller takes it, so that a slow one holds them and little else; when others wait for memory
//! for long, the slowest loses its connection.

use super::Api;
use super::conn_limiter::ConnPermit;
use super::response::{self, HttpError};
use super::routes::call_shard;
use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use hyper::body::Frame;
use serde::Serialize;
use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::limits;

const MIB: usize = 1024 * 1024;
/// What all answers together may hold, for each processor of the machine.
const BYTES_PER_CPU: usize = 256 * MIB;
/// Machines with more processors have no more than this many times as much.
const CPUS_MAX: usize = 32;
/// Memory is counted in units of so many bytes.
const BYTES_PER_PERMIT: usize = 1024;
/// Text is handed on in pieces of about this length; what is shorter is an answer in one piece.
const CHUNK_BYTES: usize = 64 * 1024;

/// A call that may have no more than this does not wait behind long ones: it has memory of its own kind, a quarter as much.
const SMALL_RESPONSE_BYTES_MAX: usize = 2 * MIB;

/// How often a call that waits for memory looks who is slow.
const EVICTION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The memory of all answers.
pub struct ResponseBudget {
    large: MemoryPool,
    small: MemoryPool,
    /// How long a call waits for its part. When one does, whoever has been taking an answer for half of that makes room.
    reserve_timeout: Duration,
}

struct MemoryPool {
    semaphore: Arc<Semaphore>,
    streams: Arc<Mutex<BTreeMap<u64, ActiveStream>>>,
}

/// An answer that is longer than a piece, on its way.
struct ActiveStream {
    started_at: Instant,
    owner: ResponseOwner,
    evicted: bool,
}

/// The connection that takes an answer, as soon as the answer says to whom it goes.
#[derive(Clone, Default)]
pub struct ResponseOwner(Arc<OnceLock<Weak<ConnPermit>>>);

impl ResponseOwner {
    /// It is this one.
    pub fn set(&self, conn_permit: &Arc<ConnPermit>) {
        let _ = self.0.set(Arc::downgrade(conn_permit));
    }
}

/// The part of one answer, until it is dropped.
pub struct ResponseReservation {
    permit: OwnedSemaphorePermit,
    streams: Arc<Mutex<BTreeMap<u64, ActiveStream>>>,
    /// Its number among those that are being taken.
    stream_id: Option<u64>,
}

impl Default for ResponseBudget {
    fn default() -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        Self::new(cpus.clamp(2, CPUS_MAX) * BYTES_PER_CPU, limits::CALL_TIMEOUT)
    }
}

impl ResponseBudget {
    fn new(bytes: usize, reserve_timeout: Duration) -> Self {
        let new_pool = |bytes| MemoryPool {
            semaphore: Arc::new(Semaphore::new(bytes / BYTES_PER_PERMIT)),
            streams: Arc::default(),
        };
        Self { large: new_pool(bytes), small: new_pool(bytes / 4), reserve_timeout }
    }

    /// Waits until there is memory for so many bytes.
    ///
    /// # Errors
    /// There is none for too long.
    pub async fn reserve(&self, bytes: usize) -> Result<ResponseReservation, HttpError> {
        let permits = u32::try_from(bytes.div_ceil(BYTES_PER_PERMIT)).unwrap_or(u32::MAX);
        let pool = if bytes <= SMALL_RESPONSE_BYTES_MAX { &self.small } else { &self.large };
        let mut permit = pin!(pool.semaphore.clone().acquire_many_owned(permits));
        let deadline = Instant::now() + self.reserve_timeout;
        loop {
            match timeout(EVICTION_CHECK_INTERVAL.min(self.reserve_timeout), permit.as_mut()).await {
                Ok(Ok(permit)) => {
                    return Ok(ResponseReservation { permit, streams: pool.streams.clone(), stream_id: None });
                }
                Err(_) if Instant::now() < deadline => pool.evict_slowest(self.reserve_timeout / 2),
                _ => {
                    return Err(HttpError::with_code(
                        StatusCode::SERVICE_UNAVAILABLE,
                        "other long answers have all the memory that there is for them; try again in a moment, or ask for less",
                    ));
                }
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl MemoryPool {
    /// Ends the connection that has been taking an answer for longest, if that is longer than `slow`. One at a time: what it gives back
    /// may be enough.
    fn evict_slowest(&self, min_age: Duration) {
        let mut streams = lock(&self.streams);
        if let Some(slowest) = streams.values_mut().min_by_key(|stream| stream.started_at)
            && !slowest.evicted
            && slowest.started_at.elapsed() >= min_age
            && let Some(conn_permit) = slowest.owner.0.get().and_then(Weak::upgrade)
        {
            slowest.evicted = true;
            conn_permit.evict();
        }
    }
}

impl ResponseReservation {
    /// The answer has so many bytes: the rest is for others.
    pub fn shrink_to(&mut self, bytes: usize) {
        let surplus = self.permit.num_permits().saturating_sub(bytes.div_ceil(BYTES_PER_PERMIT));
        drop(self.permit.split(surplus));
    }

    /// Somebody begins to take the answer.
    fn start_stream(&mut self) -> ResponseOwner {
        let (mut streams, owner) = (lock(&self.streams), ResponseOwner::default());
        let stream_id = streams.last_key_value().map_or(0, |(last_id, _)| last_id + 1);
        streams.insert(stream_id, ActiveStream { started_at: Instant::now(), owner: owner.clone(), evicted: false });
        self.stream_id = Some(stream_id);
        owner
    }
}

impl Drop for ResponseReservation {
    fn drop(&mut self) {
        if let Some(stream_id) = self.stream_id {
            lock(&self.streams).remove(&stream_id);
        }
    }
}

/// Asks the core for messages, as soon as there is memory for them.
pub async fn call_with_reservation(
    api: &Api,
    request: ApiRequest,
) -> Result<(ApiResponse, ResponseReservation), HttpError> {
    let mut reservation = api.response_budget.reserve(request.bytes_max()).await?;
    let response = call_shard(api, request).await?;
    reservation.shrink_to(response.bytes());
    Ok((response, reservation))
}

type EncodeResult = Result<Vec<u8>, serde_json::Error>;

/// The text of one element of a list.
pub fn encode<T: Serialize>(value: &T) -> EncodeResult {
    serde_json::to_vec(value)
}

/// An answer that is `head`, the elements with commas between them, and `tail`.
pub fn json_list(
    prefix: impl Into<Vec<u8>>,
    elements: impl Iterator<Item = EncodeResult> + Send + 'static,
    suffix: &'static str,
    reservation: ResponseReservation,
) -> Response {
    let mut body =
        ListBody { buffer: prefix.into(), is_first: true, elements: Some(Box::new(elements)), suffix, reservation };
    match body.next_chunk() {
        Ok(chunk) if body.elements.is_none() && chunk.len() < 2 * CHUNK_BYTES => response::json_text(chunk),
        Ok(chunk) => {
            body.buffer = chunk;
            let owner = body.reservation.start_stream();
            let mut response = response::json_text(Body::new(body));
            response.extensions_mut().insert(owner);
            response
        }
        Err(e) => response::serialization_error(&e),
    }
}

struct ListBody {
    /// Text that was not handed on yet.
    buffer: Vec<u8>,
    is_first: bool,
    /// None are left: the tail is written.
    elements: Option<Box<dyn Iterator<Item = EncodeResult> + Send>>,
    suffix: &'static str,
    reservation: ResponseReservation,
}

impl ListBody {
    /// The next piece of text; empty after the last one.
    fn next_chunk(&mut self) -> EncodeResult {
        let mut chunk = std::mem::take(&mut self.buffer);
        while chunk.len() < CHUNK_BYTES
            && let Some(elements) = &mut self.elements
        {
            if let Some(element) = elements.next() {
                if !std::mem::take(&mut self.is_first) {
                    chunk.push(b',');
                }
                chunk.append(&mut element?);
            } else {
                chunk.extend_from_slice(self.suffix.as_bytes());
                self.elements = None;
            }
        }
        Ok(chunk)
    }
}

impl hyper::body::Body for ListBody {
    type Data = Bytes;
    type Error = serde_json::Error;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Poll::Ready(match self.next_chunk() {
            Ok(chunk) if chunk.is_empty() => None,
            Ok(chunk) => Some(Ok(Frame::data(chunk.into()))),
            Err(e) => Some(Err(e)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::conn_limiter::ConnLimiter;
    use super::*;
    use axum::body::to_bytes;
    use axum::http::header;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
    }

    #[test]
    fn list_body_is_identical_with_and_without_chunking() {
        for (count, is_chunked) in [(0, false), (1, false), (3, false), (30_000, true)] {
            block_on(async {
                let reservation = ResponseBudget::new(4 * MIB, Duration::ZERO).reserve(MIB).await.unwrap();
                let response = json_list("{\"all\":[", (0..count).map(|n| encode(&n)), "]}", reservation);
                assert_eq!(response.headers()[header::CONTENT_TYPE], "application/json; charset=utf-8");
                assert_eq!(hyper::body::Body::size_hint(response.body()).exact().is_none(), is_chunked, "{count}");
                let text = to_bytes(response.into_body(), usize::MAX).await.unwrap();
                let expected = serde_json::json!({"all": (0..count).collect::<Vec<_>>()});
                assert_eq!(serde_json::from_slice::<serde_json::Value>(&text).unwrap(), expected);
            });
        }
    }

    #[test]
    fn slow_reader_is_evicted_when_memory_is_needed() {
        block_on(async {
            let budget = ResponseBudget::new(4 * MIB, Duration::from_secs(5));
            let conn_permit = Arc::new(ConnLimiter::new(1).acquire(std::net::Ipv4Addr::LOCALHOST.into()).await);
            let text = "x".repeat(CHUNK_BYTES);
            let reservation = budget.reserve(4 * MIB).await.unwrap();
            let slow_response = json_list("[", (0..9).map(move |_| encode(&text)), "]", reservation);
            slow_response.extensions().get::<ResponseOwner>().expect("it is long").set(&conn_permit);
            let slow_client = async {
                conn_permit.wait_for_eviction().await;
                drop(slow_response);
                Ok(())
            };
            let result = tokio::try_join!(budget.reserve(4 * MIB), slow_client);
            assert!(result.is_ok());
        });
    }

    #[test]
    fn memory_stays_reserved_until_response_is_read() {
        block_on(async {
            let budget = ResponseBudget::new(4 * MIB, Duration::from_millis(50));
            let mut first = budget.reserve(4 * MIB).await.unwrap();
            let error = budget.reserve(SMALL_RESPONSE_BYTES_MAX + 1).await.err().unwrap();
            assert!(budget.reserve(SMALL_RESPONSE_BYTES_MAX / 2).await.is_ok(), "a short one does not wait");
            assert_eq!(error.code, StatusCode::SERVICE_UNAVAILABLE);
            first.shrink_to(MIB);
            let second = budget.reserve(3 * MIB).await.unwrap();
            assert!(budget.reserve(SMALL_RESPONSE_BYTES_MAX + 1).await.is_err());
            // Whoever takes slowly keeps their own part, and no other.
            let text = "x".repeat(CHUNK_BYTES);
            let response = json_list("[", (0..9).map(move |_| encode(&text)), "]", first);
            drop(second);
            assert!(budget.reserve(4 * MIB).await.is_err());
            drop(to_bytes(response.into_body(), usize::MAX).await.unwrap());
            assert!(budget.reserve(4 * MIB).await.is_ok());
        });
    }
}
