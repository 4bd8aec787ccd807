//! Long answers. The memory that one may take is set aside before its call begins, and what it does not need is given back when the
//! messages are there. They become text as the caller takes it, so that a slow one holds them and little else; when others wait for memory
//! for long, the slowest loses its connection.

use super::Api;
use super::answer::{self, Failed};
use super::guests::Seat;
use super::routes::ask;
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
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::limits;

const MIB: usize = 1024 * 1024;
/// What all answers together may hold, for each processor of the machine.
const MEMORY: usize = 256 * MIB;
/// Machines with more processors have no more than this many times as much.
const PROCESSORS_MAX: usize = 32;
/// Memory is counted in units of so many bytes.
const UNIT: usize = 1024;
/// Text is handed on in pieces of about this length; what is shorter is an answer in one piece.
const PIECE: usize = 64 * 1024;

/// A call that may have no more than this does not wait behind long ones: it has memory of its own kind, a quarter as much.
const SHORT: usize = 2 * MIB;

/// How often a call that waits for memory looks who is slow.
const LOOK: Duration = Duration::from_millis(100);

/// The memory of all answers.
pub struct Answers {
    long: Memory,
    short: Memory,
    /// How long a call waits for its part. When one does, whoever has been taking an answer for half of that makes room.
    patience: Duration,
}

struct Memory {
    free: Arc<Semaphore>,
    taking: Arc<Mutex<BTreeMap<u64, Taking>>>,
}

/// An answer that is longer than a piece, on its way.
struct Taking {
    since: Instant,
    taker: Taker,
    leaving: bool,
}

/// The connection that takes an answer, as soon as the answer says to whom it goes.
#[derive(Clone, Default)]
pub struct Taker(Arc<OnceLock<Weak<Seat>>>);

impl Taker {
    /// It is this one.
    pub fn is(&self, seat: &Arc<Seat>) {
        let _ = self.0.set(Arc::downgrade(seat));
    }
}

/// The part of one answer, until it is dropped.
pub struct Held {
    permit: OwnedSemaphorePermit,
    taking: Arc<Mutex<BTreeMap<u64, Taking>>>,
    /// Its number among those that are being taken.
    number: Option<u64>,
}

impl Default for Answers {
    fn default() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Self::new(processors.clamp(2, PROCESSORS_MAX) * MEMORY, limits::CALL)
    }
}

impl Answers {
    fn new(bytes: usize, patience: Duration) -> Self {
        let memory = |bytes| Memory { free: Arc::new(Semaphore::new(bytes / UNIT)), taking: Arc::default() };
        Self { long: memory(bytes), short: memory(bytes / 4), patience }
    }

    /// Waits until there is memory for so many bytes.
    ///
    /// # Errors
    /// There is none for too long.
    pub async fn reserve(&self, bytes: usize) -> Result<Held, Failed> {
        let units = u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX);
        let memory = if bytes <= SHORT { &self.short } else { &self.long };
        let mut permit = pin!(memory.free.clone().acquire_many_owned(units));
        let end = Instant::now() + self.patience;
        loop {
            match timeout(LOOK.min(self.patience), permit.as_mut()).await {
                Ok(Ok(permit)) => return Ok(Held { permit, taking: memory.taking.clone(), number: None }),
                Err(_) if Instant::now() < end => memory.hurry(self.patience / 2),
                _ => {
                    return Err(Failed::with_code(
                        StatusCode::SERVICE_UNAVAILABLE,
                        "other long answers have all the memory that there is for them; try again in a moment, or ask for less",
                    ));
                }
            }
        }
    }
}

fn locked<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Memory {
    /// Ends the connection that has been taking an answer for longest, if that is longer than `slow`. One at a time: what it gives back
    /// may be enough.
    fn hurry(&self, slow: Duration) {
        let mut taking = locked(&self.taking);
        if let Some(slowest) = taking.values_mut().min_by_key(|taking| taking.since)
            && !slowest.leaving
            && slowest.since.elapsed() >= slow
            && let Some(seat) = slowest.taker.0.get().and_then(Weak::upgrade)
        {
            slowest.leaving = true;
            seat.dismiss();
        }
    }
}

impl Held {
    /// The answer has so many bytes: the rest is for others.
    pub fn settle(&mut self, bytes: usize) {
        let surplus = self.permit.num_permits().saturating_sub(bytes.div_ceil(UNIT));
        drop(self.permit.split(surplus));
    }

    /// Somebody begins to take the answer.
    fn leaves(&mut self) -> Taker {
        let (mut taking, taker) = (locked(&self.taking), Taker::default());
        let number = taking.last_key_value().map_or(0, |(last, _)| last + 1);
        taking.insert(number, Taking { since: Instant::now(), taker: taker.clone(), leaving: false });
        self.number = Some(number);
        taker
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            locked(&self.taking).remove(&number);
        }
    }
}

/// Asks the core for messages, as soon as there is memory for them.
pub async fn ask_for_messages(api: &Api, request: ApiRequest) -> Result<(ApiAnswer, Held), Failed> {
    let mut held = api.answers.reserve(request.bytes_max()).await?;
    let answer = ask(api, request).await?;
    held.settle(answer.bytes());
    Ok((answer, held))
}

type Text = Result<Vec<u8>, serde_json::Error>;

/// The text of one element of a list.
pub fn element<T: Serialize>(value: &T) -> Text {
    serde_json::to_vec(value)
}

/// An answer that is `head`, the elements with commas between them, and `tail`.
pub fn list(
    head: impl Into<Vec<u8>>,
    elements: impl Iterator<Item = Text> + Send + 'static,
    tail: &'static str,
    held: Held,
) -> Response {
    let mut list = List { begun: head.into(), first: true, elements: Some(Box::new(elements)), tail, held };
    match list.piece() {
        Ok(piece) if list.elements.is_none() && piece.len() < 2 * PIECE => answer::json_text(piece),
        Ok(piece) => {
            list.begun = piece;
            let taker = list.held.leaves();
            let mut answer = answer::json_text(Body::new(list));
            answer.extensions_mut().insert(taker);
            answer
        }
        Err(e) => answer::broken(&e),
    }
}

struct List {
    /// Text that was not handed on yet.
    begun: Vec<u8>,
    first: bool,
    /// None are left: the tail is written.
    elements: Option<Box<dyn Iterator<Item = Text> + Send>>,
    tail: &'static str,
    held: Held,
}

impl List {
    /// The next piece of text; empty after the last one.
    fn piece(&mut self) -> Text {
        let mut piece = std::mem::take(&mut self.begun);
        while piece.len() < PIECE
            && let Some(elements) = &mut self.elements
        {
            if let Some(element) = elements.next() {
                if !std::mem::take(&mut self.first) {
                    piece.push(b',');
                }
                piece.append(&mut element?);
            } else {
                piece.extend_from_slice(self.tail.as_bytes());
                self.elements = None;
            }
        }
        Ok(piece)
    }
}

impl hyper::body::Body for List {
    type Data = Bytes;
    type Error = serde_json::Error;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Poll::Ready(match self.piece() {
            Ok(piece) if piece.is_empty() => None,
            Ok(piece) => Some(Ok(Frame::data(piece.into()))),
            Err(e) => Some(Err(e)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::guests::Guests;
    use super::*;
    use axum::body::to_bytes;
    use axum::http::header;

    fn block_on<T>(run: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(run)
    }

    #[test]
    fn a_list_is_the_same_text_in_one_piece_or_many() {
        for (count, pieces) in [(0, false), (1, false), (3, false), (30_000, true)] {
            block_on(async {
                let held = Answers::new(4 * MIB, Duration::ZERO).reserve(MIB).await.unwrap();
                let answer = list("{\"all\":[", (0..count).map(|n| element(&n)), "]}", held);
                assert_eq!(answer.headers()[header::CONTENT_TYPE], "application/json; charset=utf-8");
                assert_eq!(hyper::body::Body::size_hint(answer.body()).exact().is_none(), pieces, "{count}");
                let text = to_bytes(answer.into_body(), usize::MAX).await.unwrap();
                let expected = serde_json::json!({"all": (0..count).collect::<Vec<_>>()});
                assert_eq!(serde_json::from_slice::<serde_json::Value>(&text).unwrap(), expected);
            });
        }
    }

    #[test]
    fn whoever_takes_slowly_makes_room() {
        block_on(async {
            let answers = Answers::new(4 * MIB, Duration::from_secs(5));
            let seat = Arc::new(Guests::new(1).admit(std::net::Ipv4Addr::LOCALHOST.into()).await);
            let text = "x".repeat(PIECE);
            let held = answers.reserve(4 * MIB).await.unwrap();
            let slow = list("[", (0..9).map(move |_| element(&text)), "]", held);
            slow.extensions().get::<Taker>().expect("it is long").is(&seat);
            let ends = async {
                seat.told_to_leave().await;
                drop(slow);
                Ok(())
            };
            let next = tokio::try_join!(answers.reserve(4 * MIB), ends);
            assert!(next.is_ok());
        });
    }

    #[test]
    fn memory_is_held_until_the_answer_is_taken() {
        block_on(async {
            let answers = Answers::new(4 * MIB, Duration::from_millis(50));
            let mut first = answers.reserve(4 * MIB).await.unwrap();
            let refused = answers.reserve(SHORT + 1).await.err().unwrap();
            assert!(answers.reserve(SHORT / 2).await.is_ok(), "a short one does not wait");
            assert_eq!(refused.code, StatusCode::SERVICE_UNAVAILABLE);
            first.settle(MIB);
            let second = answers.reserve(3 * MIB).await.unwrap();
            assert!(answers.reserve(SHORT + 1).await.is_err());
            // Whoever takes slowly keeps their own part, and no other.
            let text = "x".repeat(PIECE);
            let answer = list("[", (0..9).map(move |_| element(&text)), "]", first);
            drop(second);
            assert!(answers.reserve(4 * MIB).await.is_err());
            drop(to_bytes(answer.into_body(), usize::MAX).await.unwrap());
            assert!(answers.reserve(4 * MIB).await.is_ok());
        });
    }
}
