//! What the users and the webhook were told, and its comparison with what is stored.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};
use wukong_client::{Channel, Message, ReasonCode};
use wukong_tests::support::{Account, Sent, Stored, ledger};

/// Each has one partner, and is in two groups of four.
pub const USERS: usize = 24;
pub const GROUPS: usize = USERS / 2;
/// Who waits for so many acks in a channel writes nothing new there.
const OPEN_MAX: usize = 32;
const EXAMPLES: usize = 5;
/// Longer ones are named when they end, behind their fault.
const SLOW_FAILOVER: Duration = Duration::from_millis(500);

pub fn uid(user: usize) -> String {
    format!("user{user}")
}

/// A message; as text, its `client_msg_no`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub room: usize,
    user: usize,
    count: usize,
}

impl Name {
    pub fn parse(text: &str) -> Name {
        let parts: Vec<usize> = text.split('-').flat_map(str::parse).collect();
        let [room, user, count] = parts[..] else { panic!("nobody has sent {text}") };
        Name { room, user, count }
    }

    pub fn payload(self) -> Vec<u8> {
        format!("{self} ").repeat(1 + self.count % 16).into_bytes()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.room, self.user, self.count)
    }
}

/// The seqs of a channel that somebody has: all up to `end`, and some behind a gap.
#[derive(Default)]
pub struct Seqs {
    pub end: u64,
    beyond: BTreeSet<u64>,
}

impl Seqs {
    fn insert(&mut self, seq: u64) {
        if seq > self.end {
            self.beyond.insert(seq);
        }
        while self.beyond.remove(&(self.end + 1)) {
            self.end += 1;
        }
    }

    fn missing(&self, end: u64) -> impl Iterator<Item = u64> {
        (self.end + 1..=end).filter(|seq| !self.beyond.contains(seq))
    }
}

struct Written {
    at: Instant,
    /// How many its user had written to the channel when it was last sent. All later ones must be stored behind it (INV-42); those in
    /// between may have overtaken a try that was refused.
    before: usize,
    ack: Option<(i64, u64)>,
}

/// A user in a channel.
#[derive(Default)]
pub struct Seat {
    written: Vec<Written>,
    open: BTreeSet<Name>,
    pub has: Seqs,
}

/// A group, or two persons.
#[derive(Default)]
pub struct Room {
    pub name: String,
    pub seats: BTreeMap<usize, Seat>,
    /// Every seq and message id that anybody was told.
    told: BTreeSet<(u64, i64)>,
    notified: Seqs,
    /// When its leader died, until a message that was written after that is acknowledged.
    died: Option<Instant>,
}

impl Room {
    pub fn seen_by(&self, user: usize) -> Channel {
        if self.seats.len() == 2 { Channel::person(&uid(user ^ 1)) } else { Channel::group(&self.name) }
    }
}

#[derive(Default)]
pub struct Books {
    /// The groups come first.
    pub rooms: Vec<Room>,
    pub findings: Findings,
    /// The index of the node that was asked to stop.
    pub stopping: Option<usize>,
    /// What that node has not answered before it closed a connection. That is right for what it has not read.
    left_over: BTreeSet<Name>,
    /// Nothing new is written.
    pub closed: bool,
}

impl Books {
    pub fn new() -> Books {
        let room = |kind: &str, size: usize, n: usize| Room {
            name: format!("{kind}{n}"),
            seats: (0..size).map(|member| ((2 * n + member) % USERS, Seat::default())).collect(),
            ..Room::default()
        };
        let rooms = (0..GROUPS).map(|n| room("group", 4, n)).chain((0..USERS / 2).map(|n| room("pair", 2, n)));
        Books { rooms: rooms.collect(), ..Books::default() }
    }

    fn seat(&mut self, room: usize, user: usize) -> &mut Seat {
        self.rooms[room].seats.get_mut(&user).unwrap_or_else(|| panic!("user {user} is no member of room {room}"))
    }

    fn seats(&self) -> impl Iterator<Item = &Seat> {
        self.rooms.iter().flat_map(|room| room.seats.values())
    }

    pub fn rooms_of(&self, user: usize) -> Vec<usize> {
        (0..self.rooms.len()).filter(|room| self.rooms[*room].seats.contains_key(&user)).collect()
    }

    pub fn open_of(&self, user: usize) -> Vec<Name> {
        self.seats().flat_map(|seat| &seat.open).filter(|name| name.user == user).copied().collect()
    }

    /// A new message, if one may be written.
    pub fn write(&mut self, room: usize, user: usize) -> Option<Name> {
        let (closed, seat) = (self.closed, self.seat(room, user));
        if closed || seat.open.len() >= OPEN_MAX {
            return None;
        }
        let name = Name { room, user, count: seat.written.len() };
        seat.written.push(Written { at: Instant::now(), before: 0, ack: None });
        seat.open.insert(name);
        Some(name)
    }

    /// Notes a try, and says where it goes.
    pub fn sends(&mut self, name: Name) -> Channel {
        self.findings.sends += 1;
        let seat = self.seat(name.room, name.user);
        seat.written[name.count].before = seat.written.len();
        self.rooms[name.room].seen_by(name.user)
    }

    pub fn acked(&mut self, name: Name, id: i64, seq: u64) {
        let seat = self.seat(name.room, name.user);
        seat.open.remove(&name);
        seat.has.insert(seq);
        seat.written[name.count].ack = Some((id, seq));
        let (at, room) = (seat.written[name.count].at, &mut self.rooms[name.room]);
        room.told.insert((seq, id));
        if let Some(died) = room.died.take_if(|died| *died < at) {
            let took = died.elapsed();
            if took > SLOW_FAILOVER {
                println!("{:11}{name} is the next ack after {took:.1?}; it was written after {:.1?}", "", at - died);
            }
            self.findings.failovers.push(took);
        }
        // A message id names the node that has taken the SEND.
        if self.left_over.remove(&name) && self.stopping.is_some_and(|node| (id >> 12) & 1023 == node as i64 + 1) {
            self.findings.add(Flaw::MissedAtStop, format!("{name} was taken and stored, but not answered"));
        }
    }

    pub fn refused(&mut self, name: Name, reason: ReasonCode) {
        *self.findings.refusals.entry(reason.to_string()).or_default() += 1;
        if self.stopping.is_some() {
            self.findings.add(Flaw::MissedAtStop, format!("{name} was refused: {reason}"));
        }
    }

    pub fn closed_by(&mut self, node: usize, unanswered: impl Iterator<Item = Name>) {
        if self.stopping == Some(node) {
            self.left_over.extend(unanswered);
        } else if self.stopping.is_some() {
            self.findings.extend(
                Flaw::MissedAtStop,
                unanswered.map(|name| format!("{name}: another node closed its connection")),
            );
        }
    }

    /// By a RECV or a sync.
    pub fn given(&mut self, user: usize, message: &Message) {
        let name = Name::parse(&message.client_msg_no);
        self.seat(name.room, user).has.insert(message.message_seq);
        self.rooms[name.room].told.insert((message.message_seq, message.message_id));
        if message.payload != name.payload() || message.from != uid(name.user) {
            self.findings.add(Flaw::Altered, format!("{} was given {message:?}", uid(user)));
        }
    }

    pub fn notified(&mut self, message: &Value) {
        let name = Name::parse(message["client_msg_no"].as_str().expect("a number"));
        let (room, seq) = (&mut self.rooms[name.room], message["message_seq"].as_u64().expect("a seq"));
        if room.notified.beyond.last() > Some(&seq) && room.notified.missing(seq).last() == Some(seq) {
            self.findings.add(Flaw::Reordered, format!("the webhook got {name}, seq {seq}, behind a later one"));
        }
        room.notified.insert(seq);
        room.told.insert((seq, message["message_id"].as_i64().expect("an id")));
    }

    pub fn leader_died(&mut self, rooms: impl Iterator<Item = usize>) {
        rooms.for_each(|room| self.rooms[room].died = Some(Instant::now()));
    }

    pub fn awaits_failover(&self) -> bool {
        self.rooms.iter().any(|room| room.died.is_some())
    }

    /// How many messages each seat has written.
    pub fn written(&self) -> Vec<usize> {
        self.seats().map(|seat| seat.written.len()).collect()
    }

    pub fn has_acked(&self, written: &[usize]) -> bool {
        self.seats().zip(written).all(|(seat, count)| seat.open.first().is_none_or(|name| name.count >= *count))
    }

    /// The highest seq that is known of each room.
    pub fn ends(&self) -> Vec<u64> {
        self.rooms.iter().map(|room| room.told.last().map_or(0, |(seq, _)| *seq)).collect()
    }

    pub fn has_delivered(&self, ends: &[u64]) -> bool {
        let has = |(room, end): (&Room, &u64)| {
            room.notified.end >= *end && room.seats.values().all(|seat| seat.has.end >= *end)
        };
        self.rooms.iter().zip(ends).all(has)
    }

    /// Compares a room with its whole log.
    pub fn judge(&mut self, index: usize, log: &[Stored]) {
        let (room, findings, end) = (&self.rooms[index], &mut self.findings, log.len() as u64);
        let mut accounts = Vec::new();
        for (&user, seat) in &room.seats {
            let name = |count| Name { room: index, user, count };
            let sent = seat.written.iter().enumerate().map(|(count, written)| Sent {
                client_msg_no: name(count).to_string(),
                payload: name(count).payload(),
                ack: written.ack,
                refused: false,
            });
            accounts.push(Account { uid: uid(user), sent: sent.collect() });
            findings.extend(Flaw::Unanswered, seat.open.iter().map(Name::to_string));
            findings.extend(
                Flaw::Reordered,
                overtaken(&seat.written).map(|count| format!("{} is behind a later one", name(count))),
            );
            findings.extend(
                Flaw::Undelivered,
                seat.has.missing(end).map(|seq| format!("{} seq {seq} to {}", room.name, uid(user))),
            );
        }
        // Its rule of order is for users who never send again what was refused.
        let verdict = ledger::compare(log, &accounts.iter().collect::<Vec<_>>());
        findings.acked += verdict.acked;
        findings.extend(Flaw::Lost, verdict.lost);
        findings.extend(Flaw::Doubled, verdict.doubled);
        findings.extend(Flaw::Altered, verdict.altered.into_iter().chain(verdict.gaps));
        let stored = log.iter().map(|stored| (stored.seq, stored.id)).collect();
        findings.extend(
            Flaw::Altered,
            room.told.difference(&stored).map(|told| format!("{} has no seq and id {told:?}", room.name)),
        );
        findings.extend(Flaw::Untold, room.notified.missing(end).map(|seq| format!("{} seq {seq}", room.name)));
    }
}

fn overtaken(written: &[Written]) -> impl Iterator<Item = usize> {
    let mut lowest_from = vec![u64::MAX; written.len() + 1];
    for (count, message) in written.iter().enumerate().rev() {
        lowest_from[count] = lowest_from[count + 1].min(message.ack.map_or(u64::MAX, |(_, seq)| seq));
    }
    (0..written.len()).filter(move |n| written[*n].ack.is_some_and(|(_, seq)| seq > lowest_from[written[*n].before]))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flaw {
    Lost,
    Doubled,
    Reordered,
    Altered,
    Unanswered,
    Undelivered,
    Untold,
    MissedAtStop,
}

const LABELS: [(Flaw, &str); 8] = [
    (Flaw::Lost, "acknowledged and lost"),
    (Flaw::Doubled, "stored twice"),
    (Flaw::Reordered, "out of order"),
    (Flaw::Altered, "altered or invented"),
    (Flaw::Unanswered, "never acknowledged"),
    (Flaw::Undelivered, "deliveries owed and missing"),
    (Flaw::Untold, "webhook messages missing"),
    (Flaw::MissedAtStop, "acks missed at a stop"),
];

#[derive(Default)]
pub struct Findings {
    flaws: BTreeMap<Flaw, Vec<String>>,
    pub logins: usize,
    sends: usize,
    acked: usize,
    refusals: BTreeMap<String, usize>,
    failovers: Vec<Duration>,
}

impl Findings {
    pub fn add(&mut self, flaw: Flaw, what: String) {
        self.flaws.entry(flaw).or_default().push(what);
    }

    fn extend(&mut self, flaw: Flaw, all: impl IntoIterator<Item = String>) {
        all.into_iter().for_each(|what| self.add(flaw, what));
    }

    pub fn is_clean(&self) -> bool {
        self.flaws.is_empty()
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Findings { acked, sends, logins, refusals, .. } = self;
        writeln!(
            f,
            "{acked} messages acknowledged, by {sends} SENDs over {logins} connections; refusals: {refusals:?}"
        )?;
        for (flaw, label) in LABELS {
            let found = self.flaws.get(&flaw).map_or(&[][..], Vec::as_slice);
            writeln!(f, "{label:<32} {}", found.len())?;
            found.iter().take(EXAMPLES).try_for_each(|what| writeln!(f, "    {what}"))?;
        }
        let mut times: Vec<u128> = self.failovers.iter().map(Duration::as_millis).collect();
        times.sort_unstable();
        let (count, Some(worst)) = (times.len(), times.last()) else { return Ok(()) };
        write!(f, "next ack after a leader's death  median {} ms, worst {worst} ms, of {count}", times[count / 2])
    }
}

#[test]
fn the_books_notice_each_flaw() {
    // User 0 writes two messages to user 1 at node 1, which stores them under these seqs.
    let found = |seqs: [u64; 2], spoil: fn(&mut Books, &mut Vec<Stored>)| {
        let (mut books, mut log) = (Books::new(), Vec::new());
        for seq in seqs {
            let (name, id) = (books.write(GROUPS, 0).unwrap(), (1 << 12) + seq as i64);
            books.sends(name);
            books.acked(name, id, seq);
            books.seat(GROUPS, 1).has.insert(seq);
            books.rooms[GROUPS].notified.insert(seq);
            log.push(Stored { seq, id, client_msg_no: name.to_string(), from: uid(0), payload: name.payload() });
        }
        log.sort_by_key(|stored| stored.seq);
        spoil(&mut books, &mut log);
        books.judge(GROUPS, &log);
        books.findings.flaws.into_keys().next()
    };
    assert_eq!(found([1, 2], |_, _| {}), None);
    assert_eq!(found([1, 2], |_, log| log.truncate(1)), Some(Flaw::Lost));
    assert_eq!(found([1, 2], |_, log| log.push(Stored { seq: 3, id: 3, ..log[0].clone() })), Some(Flaw::Doubled));
    assert_eq!(found([2, 1], |_, _| {}), Some(Flaw::Reordered));
    assert_eq!(found([1, 2], |books, _| books.rooms[GROUPS].told.extend([(2, 7)])), Some(Flaw::Altered));
    assert_eq!(found([1, 2], |books, _| _ = books.write(GROUPS, 1)), Some(Flaw::Unanswered));
    assert_eq!(found([1, 2], |books, _| books.seat(GROUPS, 1).has.end = 1), Some(Flaw::Undelivered));
    assert_eq!(found([1, 2], |books, _| books.rooms[GROUPS].notified.end = 1), Some(Flaw::Untold));
    let at_stop = found([1, 2], |books, log| {
        let name = Name::parse(&log[1].client_msg_no);
        books.stopping = Some(0);
        books.closed_by(0, [name].into_iter());
        books.acked(name, log[1].id, 2);
    });
    assert_eq!(at_stop, Some(Flaw::MissedAtStop));
}
