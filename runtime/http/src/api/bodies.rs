//! The bodies of requests while they arrive. Memory is charged for what is there, never for what was announced, and whoever lets the
//! server wait keeps nobody else waiting for long.

use super::answer::Failed;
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

/// Bytes of each body that are not charged: who sends a little never waits for those who send much.
const FREE: usize = 64 * 1024;
/// How often a body that waits for memory looks who is slow.
const LOOK: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
struct Limits {
    /// Bytes of one body: beyond it 413.
    longest: usize,
    /// Bytes of all bodies together, beyond the free ones.
    memory: usize,
    /// A body must be there within this.
    time: Duration,
    /// When memory is short, a body that took longer than this to arrive makes room.
    patience: Duration,
}

const LIMITS: Limits = Limits {
    longest: 32 * 1024 * 1024,
    memory: 256 * 1024 * 1024,
    time: Duration::from_secs(30),
    patience: Duration::from_secs(2),
};

/// All bodies that are in memory.
pub struct Bodies {
    limits: Limits,
    state: Mutex<State>,
    freed: Notify,
}

#[derive(Default)]
struct State {
    /// Bytes that are charged.
    used: usize,
    /// Bodies that are charged for and not complete yet, in the order in which they began.
    arriving: BTreeMap<u64, Arriving>,
    last: u64,
}

struct Arriving {
    began: Instant,
    /// How long it has waited for memory, which is not its client's fault, and since when it does now.
    waited: Duration,
    waits: Option<Instant>,
    leave: Arc<Notify>,
    leaving: bool,
}

impl Arriving {
    fn took(&self, now: Instant) -> Duration {
        self.waits.unwrap_or(now).duration_since(self.began).saturating_sub(self.waited)
    }
}

/// What came of asking for memory.
enum Charge {
    Taken,
    /// Ask again when some is free, or after a while.
    Wait,
    /// It came slowest.
    Lost,
}

impl Default for Bodies {
    fn default() -> Self {
        Self::new(LIMITS)
    }
}

impl Bodies {
    fn new(limits: Limits) -> Self {
        Self { limits, state: Mutex::default(), freed: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads a whole body. Its memory is given back with [`Held`]. `declared`: the length that its client announced.
    ///
    /// # Errors
    /// It is too long, too slow, or breaks off.
    pub async fn read(&self, body: Body, declared: Option<usize>) -> Result<(Bytes, Held<'_>), Failed> {
        if declared.is_some_and(|length| length > self.limits.longest) {
            return Err(too_long());
        }
        match timeout(self.limits.time, self.collect(body, declared)).await {
            Ok(read) => read,
            Err(_) => Err(Failed::with_code(StatusCode::REQUEST_TIMEOUT, "the body did not arrive within 30 s")),
        }
    }

    async fn collect(&self, mut body: Body, declared: Option<usize>) -> Result<(Bytes, Held<'_>), Failed> {
        let mut held = Held { bodies: self, charged: 0, place: None };
        let mut bytes: Vec<u8> = Vec::new();
        loop {
            let frame = tokio::select! {
                biased;
                () = held.told_to_leave() => return Err(too_slow()),
                frame = next(&mut body) => frame,
            };
            let Some(frame) = frame else { break };
            let frame = frame.map_err(|_| Failed::new("the body could not be read to its end"))?;
            // Trailers say nothing to us.
            let Ok(data) = frame.into_data() else { continue };
            let length = bytes.len() + data.len();
            if length > self.limits.longest {
                return Err(too_long());
            }
            held.grow(length).await?;
            if length > bytes.capacity() {
                let doubled = (2 * bytes.capacity()).min(declared.unwrap_or(self.limits.longest));
                bytes.reserve_exact(doubled.max(length) - bytes.len());
            }
            bytes.extend_from_slice(&data);
        }
        held.complete();
        Ok((bytes.into(), held))
    }

    /// The body that began first may use all memory, the others leave enough for the longest body: so one of them always gets on.
    fn charge(&self, place: u64, bytes: usize) -> Charge {
        let (mut state, now) = (self.state(), Instant::now());
        let State { used, arriving, .. } = &mut *state;
        let first = arriving.keys().next() == Some(&place);
        let Some(own) = arriving.get_mut(&place).filter(|own| !own.leaving) else { return Charge::Lost };
        let most = if first { self.limits.memory } else { self.limits.memory.saturating_sub(self.limits.longest) };
        if *used + bytes <= most {
            *used += bytes;
            own.waited += own.waits.take().map_or(Duration::ZERO, |since| now.duration_since(since));
            return Charge::Taken;
        }
        own.waits.get_or_insert(now);
        let slowest = arriving.iter_mut().max_by_key(|(_, body)| body.took(now));
        match slowest {
            // One at a time: what it gives back may be enough.
            Some((slowest, body)) if body.took(now) >= self.limits.patience && !body.leaving => {
                body.leaving = true;
                body.leave.notify_one();
                if *slowest == place { Charge::Lost } else { Charge::Wait }
            }
            _ => Charge::Wait,
        }
    }
}

async fn next(body: &mut Body) -> Option<Result<Frame<Bytes>, axum::Error>> {
    poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await
}

/// The memory of one body.
pub struct Held<'a> {
    bodies: &'a Bodies,
    charged: usize,
    /// Among those that arrive, once it is charged for.
    place: Option<(u64, Arc<Notify>)>,
}

impl Held<'_> {
    /// Waits until there is memory for a body of so many bytes.
    async fn grow(&mut self, length: usize) -> Result<(), Failed> {
        let more = length.saturating_sub(FREE + self.charged);
        if more == 0 {
            return Ok(());
        }
        let (place, leave) = self.place.get_or_insert_with(|| {
            let (mut state, leave) = (self.bodies.state(), Arc::new(Notify::new()));
            state.last += 1;
            let place = state.last;
            let (began, waited) = (Instant::now(), Duration::ZERO);
            let body = Arriving { began, waited, waits: None, leave: leave.clone(), leaving: false };
            state.arriving.insert(place, body);
            (place, leave)
        });
        loop {
            let mut freed = pin!(self.bodies.freed.notified());
            // Whatever is given back from here on wakes it.
            freed.as_mut().enable();
            match self.bodies.charge(*place, more) {
                Charge::Taken => {
                    self.charged += more;
                    return Ok(());
                }
                Charge::Lost => return Err(too_slow()),
                Charge::Wait => tokio::select! {
                    () = leave.notified() => return Err(too_slow()),
                    () = freed => {}
                    () = sleep(LOOK) => {}
                },
            }
        }
    }

    async fn told_to_leave(&self) {
        match &self.place {
            Some((_, leave)) => leave.notified().await,
            None => pending().await,
        }
    }

    /// It has arrived, and nobody can take its memory any more.
    fn complete(&mut self) {
        if let Some((place, _)) = self.place.take() {
            self.bodies.state().arriving.remove(&place);
            self.bodies.freed.notify_waiters();
        }
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.complete();
        if self.charged > 0 {
            self.bodies.state().used -= self.charged;
            self.bodies.freed.notify_waiters();
        }
    }
}

fn too_long() -> Failed {
    Failed::with_code(StatusCode::PAYLOAD_TOO_LARGE, "the body is longer than 32 MiB")
}

fn too_slow() -> Failed {
    let why = "the server has no memory for more bodies, and this one came slowest: send it again, in smaller parts if you can";
    Failed::with_code(StatusCode::SERVICE_UNAVAILABLE, why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::Bytes as Part;
    use std::convert::Infallible;
    use tokio::sync::mpsc;

    const KIB: usize = 1024;
    const SMALL: Limits = Limits {
        longest: 1_024 * KIB,
        memory: 4_096 * KIB,
        time: Duration::from_secs(20),
        // Never reached by waiting: a test makes a body slow by moving its start back.
        patience: Duration::from_secs(3_600),
    };

    /// A body of which parts come when the test sends them; it ends with the sender.
    fn body() -> (mpsc::UnboundedSender<usize>, Body) {
        let (sender, mut receiver) = mpsc::unbounded_channel::<usize>();
        let parts = futures_util::stream::poll_fn(move |cx| {
            receiver
                .poll_recv(cx)
                .map(|length| length.map(|length| Ok::<_, Infallible>(Part::from(vec![b'x'; length]))))
        });
        (sender, Body::from_stream(parts))
    }

    fn whole(length: usize) -> Body {
        let (sender, body) = body();
        (0..length / KIB).for_each(|_| sender.send(KIB).unwrap());
        body
    }

    fn run(test: impl Future<Output = ()>) {
        let clock = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        clock.block_on(test);
    }

    fn used(bodies: &Bodies) -> usize {
        bodies.state().used
    }

    /// Repeatedly ages the bodies up to number `last` past the timeout, except while they wait for memory.
    async fn age_bodies(bodies: &Bodies, last: u64) -> Infallible {
        loop {
            for (_, body) in bodies.state().arriving.range_mut(..=last).filter(|(_, body)| body.waits.is_none()) {
                body.began -= SMALL.patience;
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    #[test]
    fn what_arrived_is_charged_and_given_back() {
        run(async {
            let bodies = Bodies::new(SMALL);
            let (bytes, held) = bodies.read(whole(100 * KIB), None).await.unwrap_or_else(|e| panic!("{e:?}"));
            assert_eq!((bytes.len(), used(&bodies)), (100 * KIB, 36 * KIB));
            drop(held);
            assert_eq!(used(&bodies), 0);
            for (length, declared) in [(1_025 * KIB, None), (0, Some(1_025 * KIB))] {
                let failed = bodies.read(whole(length), declared).await.err().expect("too long");
                assert_eq!((failed.code, used(&bodies)), (StatusCode::PAYLOAD_TOO_LARGE, 0));
            }
        });
    }

    #[test]
    fn who_is_slow_makes_room_and_small_bodies_never_wait() {
        run(async {
            let bodies = Bodies::new(SMALL);
            // Announced to the full, nothing sent: costs nothing.
            let (_silent, announced) = body();
            let mut announced = pin!(bodies.read(announced, Some(1_024 * KIB)));
            let senders: Vec<_> = (0..8).map(|_| body()).collect();
            let (senders, arriving): (Vec<_>, Vec<_>) = senders.into_iter().unzip();
            senders.iter().for_each(|sender| sender.send(900 * KIB).unwrap());
            let slow = arriving.into_iter().map(|body| bodies.read(body, Some(1_000 * KIB)));
            let slow = futures_util::future::join_all(slow);
            let honest = async {
                while bodies.state().arriving.len() < 8 {
                    tokio::task::yield_now().await;
                }
                assert!(used(&bodies) > 2_000 * KIB);
                let (small, _) = bodies.read(whole(FREE), None).await.unwrap_or_else(|e| panic!("{e:?}"));
                assert_eq!(small.len(), FREE);
                assert_eq!(bodies.state().arriving.values().filter(|body| body.leaving).count(), 0, "without a victim");
                let last_slow = bodies.state().last;
                let large = tokio::select! {
                    read = bodies.read(whole(1_000 * KIB), None) => read,
                    never = age_bodies(&bodies, last_slow) => match never {},
                };
                let (large, held) = large.unwrap_or_else(|e| panic!("{e:?}"));
                assert_eq!(large.len(), 1_000 * KIB);
                drop(held);
                drop(senders);
            };
            let (slow, ()) = tokio::select! {
                done = async { tokio::join!(slow, honest) } => done,
                _ = &mut announced => panic!("it never ends"),
            };
            let lost = slow.iter().filter(|read| read.is_err()).count();
            assert!((1..8).contains(&lost), "{lost}");
            assert!(slow.iter().flat_map(Result::as_ref).all(|(bytes, _)| bytes.len() == 900 * KIB));
            drop(slow);
            assert_eq!(used(&bodies), 0);
        });
    }

    #[test]
    fn many_long_bodies_all_get_through() {
        run(async {
            let bodies = Bodies::new(SMALL);
            let one = || async {
                let (bytes, _held) = bodies.read(whole(1_000 * KIB), None).await.unwrap_or_else(|e| panic!("{e:?}"));
                assert!(used(&bodies) <= SMALL.memory);
                tokio::time::sleep(Duration::from_millis(1)).await;
                bytes.len()
            };
            let all = futures_util::future::join_all((0..30).map(|_| one())).await;
            assert_eq!(all, [1_000 * KIB; 30]);
        });
    }
}
