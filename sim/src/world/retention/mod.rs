//! Worlds in which messages are deleted (semantics 6.9). A back end with channels of its own writes, deletes, enforces rules and reads, all
//! at once and under the faults of the world. The other oracles take logs for whole, so these channels have their own: `book.rs` judges
//! answers and deletions, `disks.rs` what the replicas hold.

mod book;
mod disks;

use crate::machine::Machine;
use crate::world::{Event, Phase, World};
use book::{Book, Message};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use wukong_check::clock::{MS, SEC};
use wukong_check::rng::Rng;
use wukong_check::scenario::Scenario;
use wukong_core::Input;
use wukong_core::api::retention::{Deletion, RetentionAnswer, RetentionRequest, Selection};
use wukong_core::api::{ApiAnswer, ApiRequest, EventRequest, MessageSync, Place, SendRequest};
use wukong_core::error::Refusal;
use wukong_core::ids::{CallId, ChannelKey, channel_type};
use wukong_core::store::Record;
use wukong_core::store::retention::Rule;
use wukong_proto::Text;

/// What a sweep of such worlds has to reach.
pub const REQUIRED: &[&str] = &[
    "deleted by a call",
    "deleted by count",
    "deleted by bytes",
    "deleted by age",
    "deleted when expired",
    "read over a hole",
    "read below the floor",
    "resend of a deleted message found it",
    "resend of a pruned message was new",
    "rows were pruned",
];
const INVARIANT: &str = "INV-51";
/// The numbers of these calls lie above those of all others.
pub const FIRST_CALL: u64 = 1 << 40;
/// A call without an answer is repeated after this; its node has died.
const PATIENCE: u64 = 12 * SEC;
const JOBS_MAX: usize = 12;
const SENDERS: [&str; 3] = ["scribe0", "scribe1", "scribe2"];

/// Whether a row of a log belongs to this back end.
#[must_use]
pub fn owns(record: &Record) -> bool {
    record.is_tombstone() || SENDERS.contains(&record.from_uid.as_str())
}

/// A call that is repeated until it is served.
#[derive(Clone, Debug)]
struct Job {
    book: usize,
    request: ApiRequest,
    /// Of its first try, or first step; and when it is tried next.
    began: u64,
    again_at: u64,
}

/// See the module.
#[derive(Debug)]
pub struct Archivist {
    rng: Rng,
    books: Vec<Book>,
    /// The rule of channels without their own.
    usual: Rule,
    jobs: BTreeMap<u64, Job>,
    next_call: u64,
    /// Books and numbers of the messages that were sent an event.
    followed: BTreeSet<(usize, usize)>,
}

fn retention(request: RetentionRequest) -> ApiRequest {
    ApiRequest::Retention(Box::new(request))
}

impl Archivist {
    #[must_use]
    pub fn of(sc: &Scenario) -> Self {
        let mut rng = Rng::fork(sc.seed, "archivist", 0);
        let rule = |rng: &mut Rng| {
            let mut some = |from, to| if rng.chance(330) { rng.between(from, to) } else { 0 };
            Rule { age_ms: some(3_000, 8_000), count: some(3, 30), bytes: some(200, 2_000) }
        };
        let usual = rule(&mut rng);
        let mut me = Self {
            rng,
            books: Vec::new(),
            usual,
            jobs: BTreeMap::new(),
            next_call: FIRST_CALL,
            followed: BTreeSet::new(),
        };
        for book in 0..sc.retention.channels as usize {
            let key = ChannelKey { id: Text::from(format!("archive{book}")), kind: channel_type::GROUP };
            let own = me.rng.chance(700).then(|| rule(&mut me.rng));
            me.books.push(Book::new(key.clone(), own.unwrap_or(usual)));
            me.add(book, retention(RetentionRequest::SetRule { scope: key, rule: own }), 0);
        }
        me
    }

    fn add(&mut self, book: usize, request: ApiRequest, now: u64) {
        self.next_call += 1;
        self.jobs.insert(self.next_call, Job { book, request, began: now, again_at: now });
    }

    fn delete(&mut self, book: usize, selection: Selection) -> ApiRequest {
        self.books[book].asks(&selection);
        retention(RetentionRequest::Delete(Deletion::new(self.books[book].key.clone(), selection)))
    }

    /// A new message, or now and then one of the last ones again.
    fn send(&mut self, book: usize, now: u64) -> ApiRequest {
        let (rng, book) = (&mut self.rng, &mut self.books[book]);
        let old = book.sent.len().checked_sub(1 + rng.index(25)).filter(|_| rng.chance(200));
        let number = old.unwrap_or(book.sent.len());
        if old.is_none() {
            let expire = if rng.chance(150) { rng.between(1, 6) as u32 } else { 0 };
            let audience = if rng.chance(100) { vec![Text::from(*rng.pick(&SENDERS))] } else { Vec::new() };
            let (from, bytes) = (Text::from(*rng.pick(&SENDERS)), rng.between(1, 120));
            book.sent.push(Message { from, audience, bytes, expire, first_sent: now });
        }
        let message = &book.sent[number];
        ApiRequest::Send(Box::new(SendRequest {
            from_uid: message.from.clone(),
            channel_id: book.key.id.clone(),
            channel_type: book.key.kind,
            subscribers: message.audience.clone(),
            client_msg_no: Text::from(number.to_string()),
            expire: message.expire,
            payload: Bytes::from(vec![b'x'; message.bytes as usize]),
            wait: true,
            ..SendRequest::default()
        }))
    }

    fn draw(&mut self, book: usize, now: u64, writes: bool) -> ApiRequest {
        let (rng, last) = (&mut self.rng, self.books[book].last_acked());
        let ChannelKey { id: channel_id, kind: channel_type } = self.books[book].key.clone();
        let seqs: Vec<u64> = (0..3).map(|_| (last + 2).saturating_sub(rng.spread(8))).collect();
        let (uid, limit, up) = (Text::from(*rng.pick(&SENDERS)), *rng.pick(&[1, 3, 8, 100]), rng.chance(500));
        let (seq, ids, client_msg_nos) = (seqs[0], Vec::new(), Vec::new());
        match rng.weighted(&[if writes { 110 } else { 0 }, 6, 3, 1, 1, 10, 8, 5, 40]) {
            0 => self.send(book, now),
            1 => self.delete(book, Selection::Named { seqs, ids, client_msg_nos }),
            2 => self.delete(book, Selection::Range { from: seq, to: seq + 3 }),
            3 => self.delete(book, Selection::Range { from: 1, to: if up { u64::MAX } else { seq } }),
            4 => self.delete(book, Selection::Sender(uid)),
            5 => self.delete(book, Selection::Rule(self.usual)),
            6 => {
                let at = Place { login_uid: uid, channel_id, channel_type };
                ApiRequest::FindMessages { at, seqs, ids, client_msg_nos }
            }
            7 if writes && self.followed.insert((book, self.books[book].sent.len().saturating_sub(2))) => {
                ApiRequest::AppendEvent(Box::new(EventRequest {
                    channel_id,
                    channel_type,
                    client_msg_no: Text::from(self.books[book].sent.len().saturating_sub(2).to_string()),
                    event_id: Text::from("e"),
                    event_type: Text::from("stream.close"),
                    ..EventRequest::default()
                }))
            }
            _ => ApiRequest::MessageSync(MessageSync {
                login_uid: uid,
                channel_id,
                channel_type,
                start: seq,
                end: 0,
                limit,
                up,
            }),
        }
    }
}

impl<M: Machine> World<M> {
    /// The back end does something new, and repeats what is due.
    pub(crate) fn archive(&mut self) {
        let (now, active) = (self.now, self.phase == Phase::Active);
        let unfinished = !active && self.archivist.jobs.is_empty() && self.rule_unmet().is_some();
        let (idle, me) = (self.is_idle(), &mut self.archivist);
        let book = me.rng.index(me.books.len());
        if active && me.jobs.len() < JOBS_MAX && me.books[book].has_rule {
            // Nobody writes to the first channel for long, so that it settles.
            let request = me.draw(book, now, !idle && (book > 0 || now < self.sc.run.length.0 / 3));
            me.add(book, request, now);
        } else if unfinished {
            for book in 0..me.books.len() {
                let request = me.delete(book, Selection::Rule(me.usual));
                me.add(book, request, now);
            }
        }
        let (due, waiting): (BTreeMap<_, _>, _) =
            std::mem::take(&mut me.jobs).into_iter().partition(|(_, job)| job.again_at <= now);
        me.jobs = waiting;
        let pause = if active { me.rng.spread(self.sc.retention.think.0) } else { 500 * MS };
        due.into_values().for_each(|job| self.try_job(job));
        self.later(pause, Event::Archivist);
    }

    fn try_job(&mut self, mut job: Job) {
        self.archivist.next_call += 1;
        let call = self.archivist.next_call;
        if let Some(n) = self.any_node().filter(|n| self.is_up(*n)) {
            job.again_at = self.now + PATIENCE;
            self.narrate(format_args!("call {call} at n{n}: {:?}", job.request));
            let shard = job.request.home(self.sc.node.slots, self.shards_up(n)).0;
            self.arrive(n, shard, Input::Call { call: CallId(call), request: job.request.clone() });
        }
        self.archivist.jobs.insert(call, job);
    }

    /// Takes the answer if the call was this back end's.
    pub(crate) fn archivist_takes(&mut self, call: CallId, answer: &ApiAnswer) -> bool {
        if let Some(job) = self.archivist.jobs.remove(&call.0) {
            self.narrate(format_args!("call {call} is answered {answer:?}"));
            let name = self.archivist.books[job.book].key.id.clone();
            if let Err(what) = self.on_job_answer(call, job, answer) {
                self.violation(INVARIANT, format!("{name}: {what}"));
            }
        }
        call.0 > FIRST_CALL
    }

    fn on_job_answer(&mut self, call: CallId, job: Job, answer: &ApiAnswer) -> Result<(), String> {
        let (now, seen, book) = (self.now, &mut self.seen, &mut self.archivist.books[job.book]);
        match (&job.request, answer) {
            (ApiRequest::AppendEvent(event), ApiAnswer::Event(_)) => book.has_event(&event.client_msg_no),
            (ApiRequest::AppendEvent(_), _) => {}
            (request, ApiAnswer::Refused(Refusal::Invalid(why))) => return Err(format!("{request:?}: {why}")),
            (ApiRequest::Send(send), ApiAnswer::Sent(sent)) if sent.seq > 0 => {
                book.acked(seen, &send.client_msg_no, sent, now, self.sc.retention.delay.0)?;
            }
            (request, ApiAnswer::Messages(page)) => book.read(seen, request, page, job.began)?,
            (_, ApiAnswer::Done) => book.has_rule = true,
            (_, ApiAnswer::Retention(answer)) => match &**answer {
                RetentionAnswer::Delete(done) if done.is_done() => book.done(&done.selection, job.began, now)?,
                RetentionAnswer::Delete(next) => {
                    self.try_job(Job { request: retention(RetentionRequest::Delete(next.clone())), ..job });
                }
                other => return Err(format!("a deletion was answered {other:?}")),
            },
            _ => _ = self.archivist.jobs.insert(call.0, Job { again_at: now + 200 * MS, ..job }),
        }
        Ok(())
    }
}
