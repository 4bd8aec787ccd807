//! Commands on what is owed to receivers (docs/hooks.md). One command makes many changes, so that a busy slot pays for few entries.

use super::command::{Applied, Outcome, ReadRows, Touched};
use super::events::{AppendEvent, FINISH};
use crate::events::{Lane, MessageEvents};
use crate::hooks::{
    Cause, DeadLetter, Debt, EndedStream, FeedCursor, Reported, StatusLine, Subject, get_all, get_conn, put_all,
    put_conn,
};
use crate::keys::hook as keys;
use crate::lists::{get_uids, put_uids};
use crate::rows::{Damaged, Format, Row, put_long, put_text, put_u64};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ConnRef, Epoch, Feed, FeedKind, LetterId, Receiver, SlotId};
use wukong_base::limits;
use wukong_base::map::BTreeMap;
use wukong_proto::Text;

/// 70: changes, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HookCommand {
    /// Steady milliseconds.
    pub now_ms: u64,
    pub changes: Vec<Change>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Seqs of a log are owed, as far as they never were. `last`: no other list of absent people follows for them.
    Owe { debt: Debt, last: bool },
    /// It is owed, whatever was before.
    Replay(Debt),
    /// Those of these old status lines that are still true are owed behind the newer ones of their user.
    Restate(Debt),
    /// Places up to this one are owed no more. `name`: see [`keys::debt_name`].
    Told { name: Bytes, upto: u64 },
    /// The same, and they are a dead letter.
    Dead { name: Bytes, upto: u64, cause: Cause, at_ms: u64, error: Text },
    /// A dead letter goes, and is owed again if `retry`. The outcome is `Stale` if it is not there.
    Letter { index: u64, part: u16, retry: bool },
    /// A connection with its device flag came (true) or went. Those of other epochs end first, also without such news.
    Status { to: Receiver, uid: Text, epoch: Epoch, news: Option<((ConnRef, u8), bool)> },
    /// The leader of this epoch found these connections when it began: reported ones that are not among them end, the others come.
    Present { to: Receiver, uid: Text, epoch: Epoch, conns: Vec<(ConnRef, u8)> },
}

/// Who is told when an event ends lanes, and what they are told beside the lanes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    pub to: Vec<Receiver>,
    pub from_uid: Text,
    pub message_id: i64,
    /// Who may see the message beside its sender, sorted. Empty: everybody in the channel.
    pub audience: Vec<Text>,
    /// Steady milliseconds.
    pub now_ms: u64,
}

/// A debt as a command left it; `None`: it is paid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedDebt {
    pub feed: Feed,
    pub key: Bytes,
    pub debt: Option<Debt>,
}

impl Change {
    /// In a command, about.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Owe { debt, .. } | Self::Replay(debt) | Self::Restate(debt) => debt.bytes(),
            _ => limits::DEBT_BYTES + limits::HOOK_ERROR_MAX,
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Owe { debt, last } => {
                out.extend_from_slice(&[0, u8::from(*last)]);
                debt.body(out);
            }
            Self::Replay(debt) => {
                out.push(1);
                debt.body(out);
            }
            Self::Restate(debt) => {
                out.push(6);
                debt.body(out);
            }
            Self::Told { name, upto } => {
                out.push(2);
                put_long(out, name);
                put_u64(*upto, out);
            }
            Self::Dead { name, upto, cause, at_ms, error } => {
                out.extend_from_slice(&[3, *cause as u8]);
                put_long(out, name);
                put_u64(*upto, out);
                put_u64(*at_ms, out);
                put_text(out, error);
            }
            Self::Letter { index, part, retry } => {
                out.extend_from_slice(&[4, u8::from(*retry)]);
                put_u64(*index, out);
                out.extend_from_slice(&part.to_be_bytes());
            }
            Self::Present { to, uid, epoch, conns } => {
                out.push(7);
                out.extend_from_slice(&to.0.to_be_bytes());
                put_text(out, uid);
                put_u64(epoch.0, out);
                put_all(conns, out, put_conn);
            }
            Self::Status { to, uid, epoch, news } => {
                out.push(5);
                out.extend_from_slice(&to.0.to_be_bytes());
                put_text(out, uid);
                put_u64(epoch.0, out);
                out.push(u8::from(news.is_some()));
                if let Some((conn, online)) = news {
                    put_conn(conn, out);
                    out.push(u8::from(*online));
                }
            }
        }
    }

    fn get(r: &mut Row) -> Result<Self, Damaged> {
        Ok(match r.u8()? {
            0 => Self::Owe { last: r.flag()?, debt: Debt::parse(r)? },
            1 => Self::Replay(Debt::parse(r)?),
            2 => Self::Told { name: r.long()?, upto: r.u64()? },
            3 => {
                Self::Dead { cause: Cause::get(r)?, name: r.long()?, upto: r.u64()?, at_ms: r.u64()?, error: r.text()? }
            }
            4 => Self::Letter { retry: r.flag()?, index: r.u64()?, part: r.u16()? },
            5 => Self::Status {
                to: Receiver(r.u16()?),
                uid: r.text()?,
                epoch: Epoch(r.u64()?),
                news: if r.flag()? { Some((get_conn(r)?, r.flag()?)) } else { None },
            },
            6 => Self::Restate(Debt::parse(r)?),
            7 => Self::Present {
                to: Receiver(r.u16()?),
                uid: r.text()?,
                epoch: Epoch(r.u64()?),
                conns: get_all(r, get_conn)?,
            },
            _ => return Err(Damaged),
        })
    }

    /// The key of the debt that it changes, and of the other row that it needs.
    fn reads(&self, slot: SlotId) -> [Option<Bytes>; 2] {
        match self {
            Self::Owe { debt: Debt { feed, subject: Subject::Log { channel, generation, .. }, .. }, .. } => {
                let grows = feed.kind == FeedKind::Stored;
                [
                    grows.then(|| keys::debt_of_log(slot, *feed, channel, *generation)),
                    Some(keys::cursor(slot, *feed, channel)),
                ]
            }

            Self::Told { name, .. } | Self::Dead { name, .. } => [Some(keys::debt_named(slot, name)), None],
            Self::Letter { index, part, .. } => {
                [None, Some(keys::letter(LetterId { slot, index: *index, part: *part }))]
            }
            Self::Status { to, uid, .. }
            | Self::Present { to, uid, .. }
            | Self::Restate(Debt { feed: Feed { to, .. }, subject: Subject::Status { uid, .. }, .. }) => {
                let feed = Feed { to: *to, kind: FeedKind::Status };
                [Some(keys::debt_of_user(slot, feed, uid)), Some(keys::reported(slot, feed, uid))]
            }
            Self::Owe { .. } | Self::Replay(_) | Self::Restate(_) => [None, None],
        }
    }
}

impl HookCommand {
    pub(super) const KIND: u16 = 70;

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_u64(self.now_ms, out);
        put_all(&self.changes, out, Change::put);
    }

    pub(super) fn get(r: &mut Row) -> Result<Self, Damaged> {
        Ok(Self { now_ms: r.u64()?, changes: get_all(r, Change::get)? })
    }

    pub(super) fn reads(&self, slot: SlotId) -> Vec<Bytes> {
        self.changes.iter().flat_map(|change| change.reads(slot)).flatten().collect()
    }

    pub(super) fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<Applied, Damaged> {
        let (mut rows, mut table) = (rows.iter(), Table::new(slot, index, self.now_ms));
        for change in &self.changes {
            // A change before it in this command knows better than what was read.
            let mut newest = |key: Bytes| {
                let read = rows.next();
                let row = table.written.get(&key).or(read).cloned().flatten();
                Read { key, row }
            };
            let [debt, other] = change.reads(slot).map(|key| key.map(&mut newest));
            table.change(change, debt, other)?;
        }
        Ok(table.into_applied())
    }
}

impl Announcement {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_all(&self.to, out, |to, out| out.extend_from_slice(&to.0.to_be_bytes()));
        put_text(out, &self.from_uid);
        put_u64(self.message_id as u64, out);
        put_uids(&self.audience, out);
        put_u64(self.now_ms, out);
    }

    pub(super) fn get(r: &mut Row) -> Result<Self, Damaged> {
        let to = get_all(r, |r| r.u16().map(Receiver))?;
        Ok(Self { to, from_uid: r.text()?, message_id: r.u64()? as i64, audience: get_uids(r)?, now_ms: r.u64()? })
    }

    /// Owes the lanes that `event` ended; `before` is the seq of the event before it.
    pub(super) fn apply(
        &self,
        (slot, index): (SlotId, u64),
        event: &AppendEvent,
        before: u64,
        events: &MessageEvents,
    ) -> Applied {
        let mut table = Table::new(slot, index, self.now_ms);
        let ended = |lane: &&Lane| lane.seq > before && lane.status.is_terminal() && lane.key != FINISH;
        for lane in events.lanes.iter().filter(ended) {
            let subject = Subject::Stream(Box::new(EndedStream {
                channel: event.channel.clone(),
                from_uid: self.from_uid.clone(),
                message_id: self.message_id,
                audience: self.audience.clone(),
                client_msg_no: event.client_msg_no.clone(),
                event_key: lane.key.clone(),
                status: lane.status,
                snapshot: lane.snapshot.clone(),
            }));
            for to in &self.to {
                let feed = Feed { to: *to, kind: FeedKind::Stream };
                table.add(Debt { feed, told: 0, owed: 1, since_ms: 0, subject: subject.clone() });
            }
        }
        table.into_applied()
    }
}

/// A row that a change needs.
struct Read {
    key: Bytes,
    row: Option<Bytes>,
}

impl Read {
    fn decoded<T: Format>(&self) -> Result<Option<T>, Damaged> {
        self.row.as_ref().map(T::decode).transpose()
    }
}

/// What one entry has done so far.
struct Table {
    slot: SlotId,
    index: u64,
    now_ms: u64,
    /// Rows that it has numbered.
    parts: u16,
    written: BTreeMap<Bytes, Option<Bytes>>,
    changed: Vec<ChangedDebt>,
    outcome: Outcome,
}

impl Table {
    const fn new(slot: SlotId, index: u64, now_ms: u64) -> Self {
        Self { slot, index, now_ms, parts: 0, written: BTreeMap::new(), changed: Vec::new(), outcome: Outcome::Done }
    }

    fn into_applied(self) -> Applied {
        let touched = (!self.changed.is_empty()).then_some(Touched::Debts(self.changed));
        Applied { outcome: self.outcome, written: self.written.into_iter().collect(), touched }
    }

    const fn next_part(&mut self) -> u16 {
        let part = self.parts;
        self.parts = part.wrapping_add(1);
        part
    }

    fn set(&mut self, feed: Feed, key: Bytes, debt: Option<Debt>) {
        self.written.insert(key.clone(), debt.as_ref().map(Debt::to_bytes));
        self.changed.push(ChangedDebt { feed, key, debt });
    }

    fn add(&mut self, debt: Debt) {
        let key = keys::debt_numbered(self.slot, debt.feed, self.index, self.next_part());
        self.set(debt.feed, key, Some(Debt { since_ms: self.now_ms, ..debt }));
    }

    fn change(&mut self, change: &Change, debt: Option<Read>, other: Option<Read>) -> Result<(), Damaged> {
        match (change, debt, other) {
            (Change::Owe { debt, last }, grown, Some(cursor)) => self.owe(debt, *last, grown, cursor)?,
            (Change::Replay(debt), ..) => self.add(debt.clone()),
            (Change::Told { upto, .. } | Change::Dead { upto, .. }, Some(read), _) => {
                let Some(debt) = read.decoded::<Debt>()? else { return Ok(()) };
                if let Change::Dead { cause, at_ms, error, .. } = change
                    && let Some(debt) = debt.clone().part(0, *upto)
                {
                    let id = LetterId { slot: self.slot, index: self.index, part: self.next_part() };
                    let letter = DeadLetter { debt, cause: *cause, at_ms: *at_ms, error: error.clone() };
                    self.written.insert(keys::letter(id), Some(letter.to_bytes()));
                }
                self.set(debt.feed, read.key, debt.part(*upto, u64::MAX));
            }
            (Change::Letter { .. }, _, Some(Read { row: None, .. })) => self.outcome = Outcome::Stale,
            (Change::Letter { retry, .. }, _, Some(read)) => {
                if *retry && let Some(letter) = read.decoded::<DeadLetter>()? {
                    self.add(letter.debt);
                }
                self.written.insert(read.key, None);
            }
            (Change::Restate(Debt { feed, subject: Subject::Status { uid, lines }, .. }), Some(debt), Some(read)) => {
                let conns = read.decoded::<Reported>()?.unwrap_or_default().conns;
                let said = lines.iter().map(|line| ((line.conn, line.device_flag), line.online));
                let holds = said.filter(|(which, online)| conns.contains(which) == *online);
                self.owe_lines(*feed, uid, holds.map(|(which, online)| line(&conns, which, online)).collect(), debt)?;
            }
            (Change::Status { to, uid, epoch, news }, Some(debt), Some(read)) => {
                self.status(*to, uid, debt, read, |reported| report(reported, *epoch, &[], *news))?;
            }
            (Change::Present { to, uid, epoch, conns }, Some(debt), Some(read)) => {
                self.status(*to, uid, debt, read, |reported| report(reported, *epoch, conns, None))?;
            }
            _ => return Err(Damaged),
        }
        Ok(())
    }

    fn status(
        &mut self,
        to: Receiver,
        uid: &Text,
        debt: Read,
        read: Read,
        change: impl FnOnce(&mut Reported) -> Vec<StatusLine>,
    ) -> Result<(), Damaged> {
        let mut reported = read.decoded::<Reported>()?.unwrap_or_default();
        let lines = change(&mut reported);
        let row = (!reported.conns.is_empty()).then(|| reported.to_bytes());
        if row != read.row {
            self.written.insert(read.key, row);
        }
        self.owe_lines(Feed { to, kind: FeedKind::Status }, uid, lines, debt)
    }

    fn owe(&mut self, debt: &Debt, last: bool, grown: Option<Read>, cursor: Read) -> Result<(), Damaged> {
        let Subject::Log { generation, .. } = debt.subject else { return Err(Damaged) };
        let before = cursor.decoded::<FeedCursor>()?.filter(|c| c.generation == generation).map_or(0, |c| c.seq);
        let Some(new) = debt.clone().part(before, u64::MAX) else { return Ok(()) };
        if last {
            self.written.insert(cursor.key, Some(FeedCursor { generation, seq: new.owed }.to_bytes()));
        }
        match grown {
            None => self.add(new),
            Some(read) => {
                let old = read.decoded::<Debt>()?;
                let (told, since_ms) =
                    old.map_or((new.told, self.now_ms), |old| (old.told.min(new.told), old.since_ms));
                self.set(new.feed, read.key, Some(Debt { told, since_ms, ..new }));
            }
        }
        Ok(())
    }

    fn owe_lines(&mut self, feed: Feed, uid: &Text, new: Vec<StatusLine>, read: Read) -> Result<(), Damaged> {
        let (mut told, mut lines) = match read.decoded::<Debt>()? {
            Some(Debt { told, subject: Subject::Status { lines, .. }, .. }) => (told, lines),
            Some(_) => return Err(Damaged),
            None => (0, Vec::new()),
        };
        let Some(of_user) = new.last().map(|line| line.of_user) else { return Ok(()) };
        lines.extend(new);
        while lines.len() > limits::STATUS_LINES_MAX {
            let oldest = lines.remove(0);
            told += 1;
            // Back ends go by the last line of each device flag.
            if lines.iter().all(|line| line.device_flag != oldest.device_flag) {
                lines.push(StatusLine { of_user, ..oldest });
            }
        }
        let (owed, subject) = (told + lines.len() as u64, Subject::Status { uid: uid.clone(), lines });
        self.set(feed, read.key, Some(Debt { feed, told, owed, since_ms: self.now_ms, subject }));
        Ok(())
    }
}

/// The lines that follow from news of the leader of `epoch`, which found these connections `alive`. News that is none gives none.
fn report(
    reported: &mut Reported,
    epoch: Epoch,
    alive: &[(ConnRef, u8)],
    news: Option<((ConnRef, u8), bool)>,
) -> Vec<StatusLine> {
    let ended =
        if core::mem::replace(&mut reported.epoch, epoch) == epoch { Vec::new() } else { reported.conns.clone() };
    let (conns, mut lines) = (&mut reported.conns, Vec::new());
    let ended = ended.into_iter().filter(|conn| !alive.contains(conn)).map(|conn| (conn, false));
    for (which, online) in ended.chain(alive.iter().map(|conn| (*conn, true))).chain(news) {
        match (conns.iter().position(|c| *c == which), online) {
            (None, true) => conns.push(which),
            (Some(at), false) => drop(conns.remove(at)),
            _ => continue,
        }
        lines.push(line(conns, which, online));
    }
    lines
}

fn line(conns: &[(ConnRef, u8)], (conn, device_flag): (ConnRef, u8), online: bool) -> StatusLine {
    let of_flag = conns.iter().filter(|(_, flag)| *flag == device_flag).count() as u8;
    StatusLine { conn, device_flag, online, of_flag, of_user: conns.len() as u8 }
}
