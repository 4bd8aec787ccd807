//! One step of a deletion, at the leader of the channel's slot (semantics 6.9): rows say where the log stands, a page of it is read, and
//! what is chosen of that is proposed. Ages are judged here, so by one clock; the other replicas are given seqs.

use super::retention::{page, report};
use super::{DAMAGED, Machines, Next, Step, Task, settled};
use crate::api::retention::{Deletion, RetentionAnswer, Selection, Stage};
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::ids::{SlotId, channel};
use crate::limits;
use crate::mail::{Forgotten, ReadAnswer, Want};
use crate::map::BTreeSet;
use crate::mutants::Mutant;
use crate::store::hooks::{DeadLetter, Debt, Subject};
use crate::store::keys::{self, table};
use crate::store::retention::{Deletions, Rule};
use crate::store::rows::{Assignment, ChannelHead, Counter, DedupRow, Format};
use crate::store::{Family, Found, Page, Query, Record};
use crate::tables::retention::RetentionCommand;
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// Debts become dead letters and these debts again: whichever moves meanwhile is met in one of the three.
const OWED_TABLES: [u8; 3] = [table::LETTER, table::DEBT, table::LETTER];

const TOO_MANY_HOLES: Refusal = Refusal::invalid(
    "this channel has 100,000 holes already: delete its oldest messages as one range, and repeat the call",
);

/// A step under way.
#[derive(Clone, Debug)]
pub(super) struct Deleting {
    deletion: Deletion,
    slot: SlotId,
    /// Of this replica, which may lag: what it calls committed is. `None`: not read yet.
    head: Option<ChannelHead>,
    before: Deletions,
    has_events: bool,
    /// What goes, and its client_msg_nos, while it is read who else has these.
    chosen: Option<(Deletions, Vec<Text>)>,
}

pub(super) fn begin(m: &mut Machines<'_>, call: u64, slot: SlotId, deletion: Deletion) -> Step {
    let (channel, stage) = (deletion.channel.clone(), deletion.progress.stage.clone());
    let step = Box::new(Deleting {
        deletion,
        slot,
        head: None,
        before: Deletions::none(&channel),
        has_events: false,
        chosen: None,
    });
    if stage == Stage::Fence && m.grants.begin(m.ctx, m.slots, call, slot, &Forgotten::FormerLeader) {
        return step.wait();
    }
    if matches!(stage, Stage::Fence | Stage::Done) {
        return step.go_to(Stage::Done);
    }
    let original = channel::original(&channel);
    let (from, to) = keys::events_range(slot, &original);
    let rows = [
        Query::Get { family: Family::Meta, key: keys::assignment(slot, &channel) },
        Query::Get { family: Family::Raft, key: keys::head(slot, &channel) },
        Query::Get { family: Family::Meta, key: keys::rule(slot, &original) },
        Query::Range { family: Family::Meta, from, to, rows_max: 1, bytes_max: 0, reverse: false },
    ];
    m.load(call, rows);
    step.wait()
}

fn decoded<T: Format>(found: Option<Found>) -> Result<Option<T>, Refusal> {
    Found::decoded(found).map_err(|_| DAMAGED)
}

fn paged(found: Option<Found>) -> Result<Page, Refusal> {
    found.ok_or(DAMAGED)?.into_page().map_err(Refusal::Store)
}

/// By the calendar and by steady time, so that a clock which jumps ahead deletes nothing.
fn is_older(ctx: &Ctx, record: &Record, ms: u64) -> bool {
    let steadily = record.steady_ms().saturating_add(ms) < ctx.steady_ms();
    let steadily = ctx.plant(Mutant::AgeByCalendarAlone, steadily, true);
    ms > 0 && steadily && record.timestamp_ms.saturating_add(ms) < ctx.now.wall.0
}

impl Deleting {
    fn wait(self: Box<Self>) -> Step {
        Ok(Next::Wait(Task::Deleting(self)))
    }

    /// Ends this step.
    pub fn go_to(mut self, stage: Stage) -> Step {
        self.deletion.progress.stage = stage;
        report(RetentionAnswer::Delete(self.deletion))
    }

    const fn by_rule(&self) -> bool {
        matches!(self.deletion.selection, Selection::Rule(_))
    }

    /// A rule promises nobody a moment from which on its messages are gone.
    const fn last_stage(&self) -> Stage {
        if self.by_rule() || self.deletion.dry_run { Stage::Done } else { Stage::Fence }
    }

    fn read(self: Box<Self>, m: &mut Machines<'_>, call: u64, want: Want) -> Step {
        m.read(call, 0, self.deletion.channel.clone(), &Text::EMPTY, want);
        self.wait()
    }

    pub fn on_rows(mut self: Box<Self>, m: &mut Machines<'_>, call: u64, found: Option<Vec<Found>>) -> Step {
        let fault = Refusal::Store(Found::fault(found.as_deref()));
        let mut found = found.filter(|all| all.iter().all(Found::is_readable)).ok_or(fault)?.into_iter();
        if !m.slots.leads(self.slot) {
            return Err(Refusal::Busy);
        }
        if let Some((more, numbers)) = self.chosen.take() {
            let mut own = Vec::new();
            for number in numbers {
                own.extend(self.takes_events(&more, &paged(found.next())?)?.then_some(number));
            }
            return self.propose(m, call, more, own);
        }
        if let Some(head) = self.head.clone() {
            self.before = decoded(found.next())?.unwrap_or(self.before);
            return self.step(m, call, &head, found.next());
        }
        let generation = decoded::<Assignment>(found.next())?.filter(|a| !a.deleted).map_or(0, |a| a.generation);
        let head = decoded::<ChannelHead>(found.next())?.filter(|h| h.generation == generation).unwrap_or_default();
        let own = decoded::<Rule>(found.next())?;
        let own = m.ctx.plant(Mutant::OwnRuleIgnored, own, None);
        let rule =
            if let Selection::Rule(usual) = self.deletion.selection { own.unwrap_or(usual) } else { Rule::default() };
        self.has_events = !paged(found.next())?.0.is_empty();
        let keeps_all = self.by_rule() && rule == Rule::default() && head.expiring_to == 0;
        let p = &mut self.deletion.progress;
        if p.stage == Stage::Begin {
            (p.generation, p.rule) = (generation, rule);
        }
        if generation == 0 || keeps_all || (p.generation, p.rule) != (generation, rule) {
            return self.go_to(Stage::Done);
        }
        let deletions = Query::Get { family: Family::Meta, key: keys::deletions(self.slot, generation) };
        let beside = self.beside(m, &head);
        m.load(call, [deletions].into_iter().chain(beside));
        self.head = Some(head);
        self.wait()
    }

    /// What this stage needs beside the deletions.
    fn beside(&self, m: &Machines<'_>, head: &ChannelHead) -> Option<Query> {
        match (&self.deletion.progress.stage, &self.deletion.selection) {
            (Stage::Begin, Selection::Sender(uid)) => {
                Some(Query::Get { family: Family::Index, key: keys::sender(self.slot, head.channel_no, uid) })
            }
            (Stage::Debts { table, after }, _) => {
                let table = *OWED_TABLES.get(*table)?;
                let last = Bytes::from([&keys::single(self.slot, table), &after[..]].concat());
                Some(page(m, keys::after(&last), keys::table_end(self.slot, table)))
            }
            _ => None,
        }
    }

    fn step(mut self: Box<Self>, m: &mut Machines<'_>, call: u64, head: &ChannelHead, beside: Option<Found>) -> Step {
        let (limit, p) = (u64::from(m.ctx.config.pages.delete), &mut self.deletion.progress);
        let want = match (p.stage.clone(), self.deletion.selection.clone()) {
            (Stage::Begin, Selection::Rule(_)) => {
                p.to = head.distributed;
                // Expired messages take no place of others, and only reading tells which they are.
                let counts = p.rule.count > 0 && head.expiring_to > self.before.lasting_to;
                p.cut = if p.rule.count > 0 && !counts { self.before.seqs.leaving(p.rule.count, head.hw) } else { 0 };
                if m.ctx.mutant(Mutant::HolesCountAsKept) && p.rule.count > 0 {
                    p.cut = head.hw.saturating_sub(p.rule.count);
                }
                let weighs = (counts || p.rule.bytes > 0) && head.hw > 0;
                p.kept = p.rule.age_ms == 0 && !weighs && p.cut <= self.before.seqs.floor();
                return self.go_to(if weighs {
                    Stage::Weigh { seq: head.hw, count: 0, bytes: 0 }
                } else {
                    Stage::Scan
                });
            }
            // Nothing is proposed before the end is fixed: a step that is repeated or comes late must not meet newer messages.
            (Stage::Begin, selection) => {
                (p.from, p.to) = match selection {
                    Selection::Range { from, to } => (from, to),
                    Selection::Sender(_) if decoded::<Counter>(beside)?.is_none() => (head.hw + 1, u64::MAX),
                    _ => (1, u64::MAX),
                };
                Want::END
            }
            (Stage::Weigh { seq, .. }, _) => {
                Want::Window { start: seq, end: p.cut, limit, up: false, bytes: limits::LOOK_BYTES }
            }
            (Stage::Debts { table, .. }, _) => return self.on_debts(m.ctx, table, paged(beside)?),
            (_, Selection::Named { seqs, ids, client_msg_nos }) => Want::Find { seqs, ids, client_msg_nos },
            _ => {
                if p.kept {
                    // Expired messages are hidden anyway, and leave room for holes that somebody asks for.
                    let room = self.before.seqs.runs().len() < limits::HOLES_MAX / 2;
                    p.from = p.from.max(self.before.lasting_to + 1);
                    p.to = p.to.min(if room { head.expiring_to } else { 0 });
                }
                p.from = self.before.seqs.first_outside(p.from.max(1));
                if p.from > p.to {
                    let last = self.last_stage();
                    return self.go_to(last);
                }
                Want::Log { generation: p.generation, from: p.from, to: p.to.min(p.from.saturating_add(limit - 1)) }
            }
        };
        self.read(m, call, want)
    }

    /// Debts are recorded before `distributed` moves, and that was read before these.
    fn on_debts(mut self, ctx: &Ctx, table: usize, (rows, more): Page) -> Step {
        let (d, are_letters) = (&mut self.deletion, OWED_TABLES[table] == table::LETTER);
        for (_, row) in &rows {
            let debt = if are_letters { DeadLetter::decode(row).map(|letter| letter.debt) } else { Debt::decode(row) };
            let debt = debt.map_err(|_| DAMAGED)?;
            let is_due = are_letters || ctx.config.hooks.feeds.iter().any(|config| config.feed == debt.feed);
            let is_ours = matches!(&debt.subject, Subject::Log { channel, .. } if *channel == d.channel);
            let first = self.before.seqs.first_outside(debt.told.saturating_add(1));
            if is_due && is_ours && first <= debt.owed.min(d.progress.to) {
                (d.progress.to, d.held) = (first - 1, true);
            }
        }
        match rows.last().filter(|_| more) {
            Some((key, _)) => self.go_to(Stage::Debts { table, after: keys::hook::debt_name(key) }),
            None if table + 1 < OWED_TABLES.len() => self.go_to(Stage::Debts { table: table + 1, after: Bytes::new() }),
            None => {
                d.progress.knows_debts = true;
                self.go_to(Stage::Scan)
            }
        }
    }

    pub fn on_read(mut self: Box<Self>, m: &mut Machines<'_>, call: u64, read: &ReadAnswer) -> Step {
        read.result.clone()?;
        let p = &mut self.deletion.progress;
        match p.stage {
            Stage::Begin => {
                p.to = p.to.min(read.last);
                let stage = if p.from > p.to { Stage::Done } else { Stage::Scan };
                self.go_to(stage)
            }
            Stage::Weigh { mut count, mut bytes, .. } => {
                let beyond = read.records.iter().rfind(|record| {
                    bytes = bytes.saturating_add(record.payload.len() as u64);
                    count = count.saturating_add(1);
                    (1..count).contains(&p.rule.count) || (1..bytes).contains(&p.rule.bytes)
                });
                p.cut = p.cut.max(beyond.map_or(0, |record| record.seq));
                let seq = read.scanned.0.saturating_sub(1);
                let stage = if seq > p.cut { Stage::Weigh { seq, count, bytes } } else { Stage::Scan };
                self.go_to(stage)
            }
            _ => self.on_messages(m, call, read),
        }
    }

    fn on_messages(mut self: Box<Self>, m: &mut Machines<'_>, call: u64, read: &ReadAnswer) -> Step {
        let (before, mut more) = (self.deletion.progress.clone(), Deletions::none(&self.deletion.channel));
        let goes = |record: &&Record| record.seq <= before.to && self.goes(m.ctx, record, &mut more.lasting_to);
        let chosen: Vec<&Record> = read.records.iter().filter(goes).take(limits::DELETE_PAGE).collect();
        if self.by_rule() && !chosen.is_empty() && !before.knows_debts {
            self.deletion.progress = before;
            return self.go_to(Stage::Debts { table: 0, after: Bytes::new() });
        }
        let (last, d) = (self.last_stage(), &mut self.deletion);
        more.seqs = chosen.iter().map(|record| record.seq).collect();
        d.count = d.count.saturating_add(more.seqs.runs().iter().map(|run| run.end - run.start).sum());
        d.progress.from = read.records.last().map_or(before.from, |record| record.seq).saturating_add(1);
        // Named messages are sought until none is found: one answer may not hold them all.
        if matches!(d.selection, Selection::Named { .. }) && (chosen.is_empty() || d.dry_run) {
            return self.go_to(last);
        }
        let expiring_to = self.head.as_ref().map_or(0, |head| head.expiring_to);
        if d.dry_run || (chosen.is_empty() && more.lasting_to.min(expiring_to) <= self.before.lasting_to) {
            return self.go_to(Stage::Scan);
        }
        let followed = chosen.iter().filter(|record| self.has_events || record.setting.stream());
        let numbers = Vec::from_iter(followed.map(|record| record.client_msg_no.detached()).collect::<BTreeSet<_>>());
        let numbers = m.ctx.plant(Mutant::EventsOutliveMessage, numbers, Vec::new());
        if numbers.is_empty() {
            return self.propose(m, call, more, numbers);
        }
        let no = self.head.as_ref().map(|head| head.channel_no).unwrap_or_default();
        let senders = numbers.iter().map(|number| {
            let ((from, to), rows_max) = (keys::dedup_range(self.slot, no, number), limits::DELETE_PAGE as u32);
            Query::Range { family: Family::Index, from, to, rows_max, bytes_max: limits::LOOK_BYTES, reverse: false }
        });
        m.load(call, senders);
        self.chosen = Some((more, numbers));
        self.wait()
    }

    /// Events go with the first message of their number: any member can send another one under it, and let that expire.
    fn takes_events(&self, more: &Deletions, (senders, _): &Page) -> Result<bool, Refusal> {
        let rows: Result<Vec<_>, _> = senders.iter().map(|(_, row)| DedupRow::decode(row)).collect();
        let first = rows
            .map_err(|_| DAMAGED)?
            .into_iter()
            .map(|row| row.seq)
            .filter(|seq| !self.before.seqs.contains(*seq))
            .min();
        Ok(first.is_none_or(|seq| more.seqs.contains(seq)))
    }

    fn propose(self: Box<Self>, m: &mut Machines<'_>, call: u64, more: Deletions, numbers: Vec<Text>) -> Step {
        let command = RetentionCommand::Delete { generation: self.deletion.progress.generation, more, numbers };
        m.propose(call, self.slot, Command::Retention(command))?;
        self.wait()
    }

    /// Asked of the messages in their order.
    fn goes(&mut self, ctx: &Ctx, record: &Record, lasting_to: &mut u64) -> bool {
        let p = &mut self.deletion.progress;
        match &self.deletion.selection {
            Selection::Range { .. } | Selection::Named { .. } => true,
            Selection::Sender(uid) => record.from_uid == *uid,
            Selection::Rule(_) => {
                let beyond = !p.kept && (record.seq <= p.cut || is_older(ctx, record, p.rule.age_ms));
                let goes = beyond || is_older(ctx, record, u64::from(record.expire) * 1000);
                let will_expire = !goes && record.expire > 0;
                let will_expire = ctx.plant(Mutant::ExpiringForgotten, will_expire, false);
                (p.kept, p.kept_expiring) = (p.kept || !goes, p.kept_expiring || will_expire);
                if !p.kept_expiring {
                    *lasting_to = record.seq;
                }
                goes
            }
        }
    }

    pub fn applied(self, outcome: &Outcome) -> Step {
        if matches!(outcome, Outcome::Refused(_)) {
            return Err(TOO_MANY_HOLES);
        }
        settled(outcome)?;
        self.go_to(Stage::Scan)
    }
}
