//! Streams large JSON responses within a shared memory budget.
//!
//! Before a handler calls a shard, it reserves memory for the largest possible result. It releases the surplus when the
//! result arrives. The elements of the result are serialized only as the client reads them, so a slow client occupies
//! little more memory than the result itself.
//!
//! The budget has two pools: the *small pool* for small reservations and the *large pool* for all others. If a request
//! has to wait for memory, the response that has been streaming the longest in the same pool may be *evicted*: its
//! connection is closed.

use super::Api;
use super::client::limits::RESPONSES_BYTES_MIN;
use super::conn_limiter::ConnPermit;
use super::response::{self, HttpError, Json};
use super::routes::call_shard;
use axum::body::Body;
use axum::http::StatusCode;
use bytes::Bytes;
use hyper::body::Frame;
use serde::Serialize;
use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use wukong_api::api::{RequestSpec, ResponseData};
use wukong_api::limits;
use wukong_util::resources::Resources;
use wukong_util::sync::lock;

const MIB: usize = 1024 * 1024;
/// The size of the large memory pool, per CPU.
const BYTES_PER_CPU: usize = 256 * MIB;
/// The maximum number of CPUs that count toward the budget.
const CPUS_MAX: usize = 32;
/// The size of the large pool is at most this fraction of the memory, but at least `LARGE_POOL_BYTES_MIN`.
const MEMORY_DIVISOR: u64 = 4;
/// The minimum size of the large pool. It fits the reservation of a conversation sync and two pages of messages.
const LARGE_POOL_BYTES_MIN: usize = 128 * MIB;
/// The number of bytes that one semaphore permit represents.
const BYTES_PER_PERMIT: usize = 1024;
/// The approximate size of a body chunk. A shorter response is sent without streaming.
const CHUNK_BYTES: usize = 64 * 1024;

/// The largest reservation that is taken from the small pool. Larger ones are taken from the large pool. Separate pools
/// ensure that small responses do not wait for large ones. The small pool is a quarter of the size of the large pool.
const SMALL_RESPONSE_BYTES_MAX: usize = 2 * MIB;

/// How often a request that is waiting for memory checks for a slow client to evict.
const EVICTION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The memory budget shared by all responses that contain messages or lists.
pub struct ResponseBudget {
    large: MemoryPool,
    small: MemoryPool,
    /// The size of the large pool. A larger reservation takes the whole pool.
    large_bytes: usize,
    /// The maximum time to wait for a reservation. While a request waits, a response that has been streaming for half
    /// of this time may be evicted.
    reserve_timeout: Duration,
}

struct MemoryPool {
    semaphore: Arc<Semaphore>,
    /// The responses that are being streamed with memory from this pool, by stream id.
    streams: Arc<Mutex<BTreeMap<u64, ActiveStream>>>,
}

/// A response that is being streamed to a client in chunks.
struct ActiveStream {
    started_at: Instant,
    owner: ResponseOwner,
    evicted: bool,
}

/// Identifies the connection that a streamed response is written to, so that the connection can be evicted. The owner
/// is initially unset. The connection's task finds this value in the response's extensions and calls [`Self::set`].
#[derive(Clone, Default)]
pub struct ResponseOwner(Arc<OnceLock<Weak<ConnPermit>>>);

impl ResponseOwner {
    /// Records the connection that the response is written to.
    pub fn set(&self, conn_permit: &Arc<ConnPermit>) {
        let _ = self.0.set(Arc::downgrade(conn_permit));
    }
}

/// A response extension with the number of bytes that a streamed response holds until its client has read it.
#[derive(Clone, Copy)]
pub struct ReservedBytes(pub usize);

/// The memory reserved for one response. Dropping the reservation releases the memory.
pub struct ResponseReservation {
    permit: OwnedSemaphorePermit,
    streams: Arc<Mutex<BTreeMap<u64, ActiveStream>>>,
    /// The response's key in `streams`, or `None` if it is not being streamed.
    stream_id: Option<u64>,
}

impl Default for ResponseBudget {
    fn default() -> Self {
        Self::new(large_pool_bytes(Resources::available()), limits::CALL_TIMEOUT)
    }
}

fn large_pool_bytes(Resources { cpus, memory_bytes }: Resources) -> usize {
    let memory_share = usize::try_from(memory_bytes / MEMORY_DIVISOR).unwrap_or(usize::MAX);
    (cpus.clamp(2, CPUS_MAX) * BYTES_PER_CPU).min(memory_share).max(LARGE_POOL_BYTES_MIN)
}

impl ResponseBudget {
    fn new(bytes: usize, reserve_timeout: Duration) -> Self {
        let new_pool = |bytes| MemoryPool {
            semaphore: Arc::new(Semaphore::new(bytes / BYTES_PER_PERMIT)),
            streams: Arc::default(),
        };
        Self { large: new_pool(bytes), small: new_pool(bytes / 4), large_bytes: bytes, reserve_timeout }
    }

    /// Returns the budget of the client API: half of the default, or [`RESPONSES_BYTES_MIN`] if that is more. It never
    /// exceeds the default.
    pub fn for_client_api() -> Self {
        let default_bytes = large_pool_bytes(Resources::available());
        Self::new(RESPONSES_BYTES_MIN.clamp(default_bytes / 2, default_bytes), limits::CALL_TIMEOUT)
    }

    /// Reserves `bytes` of memory, waiting for it if necessary.
    ///
    /// # Errors
    /// Returns 503 if the memory does not become available within `reserve_timeout`.
    pub async fn reserve(&self, bytes: usize) -> Result<ResponseReservation, HttpError> {
        let permits = bytes.div_ceil(BYTES_PER_PERMIT).min(self.large_bytes / BYTES_PER_PERMIT);
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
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
                        "the server is out of memory for responses; retry later or request less data",
                    ));
                }
            }
        }
    }
}

impl MemoryPool {
    /// Closes the connection whose response has been streaming the longest, provided that the response is at least
    /// `min_age` old. No other connection is evicted until that one has released its memory, because that memory may be
    /// enough.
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
    /// Reduces the reservation to at most `bytes` and releases the surplus.
    pub fn shrink_to(&mut self, bytes: usize) {
        let surplus = self.permit.num_permits().saturating_sub(bytes.div_ceil(BYTES_PER_PERMIT));
        drop(self.permit.split(surplus));
    }

    /// Registers the response as being streamed, which makes it a candidate for eviction.
    fn start_stream(&mut self) -> ResponseOwner {
        let mut streams = lock(&self.streams);
        let owner = ResponseOwner::default();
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

/// Reserves memory for the largest possible result of `request`, calls the shard, and shrinks the reservation to the
/// actual size of the result.
pub async fn call_with_reservation<R: RequestSpec>(
    api: &Api,
    request: R,
) -> Result<(R::Response, ResponseReservation), HttpError> {
    let mut reservation = api.response_budget.reserve(request.properties().bytes_max).await?;
    let response = call_shard(api, request).await?;
    reservation.shrink_to(response.bytes());
    Ok((response, reservation))
}

/// The JSON text of one list element.
pub type EncodeResult = Result<Vec<u8>, serde_json::Error>;

/// Serializes one list element to JSON.
pub fn encode<T: Serialize>(value: &T) -> EncodeResult {
    serde_json::to_vec(value)
}

/// Builds a response from `empty` and the `elements` of its list. `empty` must be an empty array, or an object whose
/// last field is an empty array.
///
/// A short response is serialized at once. A long one is streamed, and holds `reservation` until its body is dropped.
pub fn json_list<T: Serialize>(
    empty: &T,
    elements: impl Iterator<Item = EncodeResult> + Send + 'static,
    reservation: ResponseReservation,
) -> Json<T> {
    let response = encode(empty).and_then(|mut buffer| {
        let suffix = if buffer.ends_with(b"}") { "]}" } else { "]" };
        buffer.truncate(buffer.len() - suffix.len());
        debug_assert!(buffer.ends_with(b"["), "the response must end with an empty array");
        let mut body = ListBody {
            buffer,
            is_first: true,
            must_yield: false,
            elements: Some(Box::new(elements)),
            suffix,
            reservation,
        };
        body.buffer = body.next_chunk()?;
        if body.elements.is_none() && body.buffer.len() < 2 * CHUNK_BYTES {
            return Ok(response::json_text(body.buffer));
        }
        let owner = body.reservation.start_stream();
        let reserved = ReservedBytes(body.reservation.permit.num_permits() * BYTES_PER_PERMIT);
        let mut response = response::json_text(Body::new(body));
        response.extensions_mut().insert(owner);
        response.extensions_mut().insert(reserved);
        Ok(response)
    });
    Json::from_response(response.unwrap_or_else(|error| response::serialization_error(&error)))
}

/// A response body that serializes list elements on demand.
struct ListBody {
    /// Serialized bytes that have not been sent yet.
    buffer: Vec<u8>,
    is_first: bool,
    /// Whether the other connections of this thread get a turn before the next chunk.
    must_yield: bool,
    /// The remaining elements, or `None` after the suffix has been written.
    elements: Option<Box<dyn Iterator<Item = EncodeResult> + Send>>,
    suffix: &'static str,
    reservation: ResponseReservation,
}

impl ListBody {
    /// Returns the next chunk of the body, or an empty chunk at the end.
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

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if std::mem::take(&mut self.must_yield) && self.elements.is_some() {
            // Unlike a direct wake-up, this makes tokio poll for I/O first.
            ready!(pin!(tokio::task::yield_now()).poll(cx));
        }
        self.must_yield = true;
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
    use axum::response::IntoResponse;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
    }

    #[test]
    fn budget_grows_with_cpus_within_memory() {
        let mib = |(cpus, gib): (usize, u64)| large_pool_bytes(Resources { cpus, memory_bytes: gib << 30 }) / MIB;
        assert_eq!([(1, 64), (16, 64), (32, 2), (32, 0)].map(mib), [512, 4_096, 512, 128]);
    }

    #[test]
    fn list_body_is_identical_with_and_without_chunking() {
        for (count, is_chunked) in [(0, false), (1, false), (3, false), (30_000, true)] {
            block_on(async {
                let reservation = ResponseBudget::new(4 * MIB, Duration::ZERO).reserve(MIB).await.unwrap();
                let response = json_list(&serde_json::json!({"all": []}), (0..count).map(|n| encode(&n)), reservation)
                    .into_response();
                assert_eq!(response.headers()[header::CONTENT_TYPE], "application/json; charset=utf-8");
                assert_eq!(hyper::body::Body::size_hint(response.body()).exact().is_none(), is_chunked, "{count}");
                let text = to_bytes(response.into_body(), usize::MAX).await.unwrap();
                let expected = serde_json::json!({"all": (0..count).collect::<Vec<_>>()});
                assert_eq!(serde_json::from_slice::<serde_json::Value>(&text).unwrap(), expected);
            });
        }
    }

    #[test]
    fn other_tasks_run_between_chunks() {
        block_on(async {
            let reservation = ResponseBudget::new(4 * MIB, Duration::ZERO).reserve(MIB).await.unwrap();
            let response = json_list(&[0; 0], (0..90_000).map(|n| encode(&n)), reservation).into_response();
            let other = tokio::spawn(async {});
            drop(to_bytes(response.into_body(), usize::MAX).await.unwrap());
            assert!(other.is_finished());
        });
    }

    #[test]
    fn slow_reader_is_evicted_when_memory_is_needed() {
        block_on(async {
            let budget = ResponseBudget::new(4 * MIB, Duration::from_secs(5));
            let conn_permit = Arc::new(ConnLimiter::new(1).acquire(std::net::Ipv4Addr::LOCALHOST.into()).await);
            let text = "x".repeat(CHUNK_BYTES);
            let reservation = budget.reserve(4 * MIB).await.unwrap();
            let slow_response = json_list(&[0; 0], (0..9).map(move |_| encode(&text)), reservation).into_response();
            slow_response.extensions().get::<ResponseOwner>().expect("should be streamed").set(&conn_permit);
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
            assert!(budget.reserve(SMALL_RESPONSE_BYTES_MAX / 2).await.is_ok(), "small responses must not wait");
            assert_eq!(error.code, StatusCode::SERVICE_UNAVAILABLE);
            first.shrink_to(MIB);
            let second = budget.reserve(3 * MIB).await.unwrap();
            assert!(budget.reserve(SMALL_RESPONSE_BYTES_MAX + 1).await.is_err());
            // The unread response keeps its reservation of 1 MiB. A reservation of the whole pool therefore fails until
            // the response has been read.
            let text = "x".repeat(CHUNK_BYTES);
            let response = json_list(&[0; 0], (0..9).map(move |_| encode(&text)), first).into_response();
            drop(second);
            assert!(budget.reserve(4 * MIB).await.is_err());
            drop(to_bytes(response.into_body(), usize::MAX).await.unwrap());
            assert!(budget.reserve(4 * MIB).await.is_ok());
            assert!(budget.reserve(5 * MIB).await.is_ok(), "a response above the budget must not wait forever");
        });
    }
}
