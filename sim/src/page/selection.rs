//! Selects the entries of a timeline that concern a violation.
//!
//! The selection starts from `Violation::subjects` and from the names in the violation's message. If those include no
//! message and no call, it adds the frames and responses at the time of the violation, or else the last messages before
//! it. A shrunk run needs all its actions to fail, so the page also shows their main events.

use crate::panics::PANIC;
use crate::run::Outcome;
use crate::world::World;
use crate::world::timeline::{Entry, Kind, Lane};
use std::collections::{BTreeMap, BTreeSet};
use wukong_check::clock::SEC;
use wukong_check::history::{Subject, Violation};
use wukong_check::oracle::oracle_name;
use wukong_core::Shard;
use wukong_proto::Text;

/// A run with at most this many actions and messages is shown with all of them.
const SMALL_RUN_MAX: usize = 30;
/// Number of messages that are shown for a violation that names none.
const RECENT_MESSAGES: usize = 3;
/// Maximum number of calls of a large run that are shown because they mention a channel or a user of the violation.
const RELATED_CALLS_MAX: usize = 8;
/// Number of times that the same event is shown, for example a retransmitted RECV.
const REPEATS_MAX: usize = 3;
/// Time after the last event of the violation for which a large run's faults and leaders are shown, in nanoseconds.
/// Some oracles report the time at which a message was stored, although a later fault prevented its delivery.
const FOLLOW_UP: u64 = 5 * SEC;
/// Maximum number of rows. The violation's own rows are kept first, and then the rows that are closest in time.
const ROWS_MAX: usize = 160;

/// One row of the page.
pub struct Row {
    pub entry: Entry,
    /// Index of the entry in the timeline.
    pub index: usize,
    /// `true` if the entry concerns a message or a call of the violation.
    pub is_named: bool,
    /// Number of later equal entries that are not shown.
    pub repeats: usize,
}

/// The content of a page.
pub struct Selection {
    pub rows: Vec<Row>,
    /// Number of selected rows that exceeded `ROWS_MAX`.
    pub omitted: usize,
    /// The slots of the channels and users in `rows`, each with their names. The most relevant slot is the first.
    pub slots: Vec<(u16, Vec<Text>)>,
}

type Subjects = BTreeSet<Subject>;

/// Returns `true` if the subject is a single message or call.
const fn is_operation(subject: &Subject) -> bool {
    !matches!(subject, Subject::Conn(_) | Subject::Channel(_) | Subject::User(_))
}

fn concerns(entry: &Entry, subjects: &Subjects) -> bool {
    entry.subjects.iter().any(|subject| subjects.contains(subject))
}

/// Returns the subjects that the text of a violation names, such as `message 7`, `call 3`, or a channel and `seq 2`.
fn parse_subjects(text: &str, world: &World<Shard>, entries: &[Entry]) -> Subjects {
    let words: Vec<&str> = text.split(|c: char| " ,:;()[]{}\"".contains(c)).filter(|word| !word.is_empty()).collect();
    let known = entries.iter().flat_map(|entry| &entry.subjects);
    let mut subjects: Subjects =
        known.filter(|s| matches!(s, Subject::Channel(id) if words.contains(&id.as_str()))).cloned().collect();
    let channels: Vec<Text> = names(&subjects).cloned().collect();
    subjects
        .extend(words.iter().filter(|word| world.history.user_ix(word).is_some()).map(|w| Subject::User((*w).into())));
    for pair in words.windows(2) {
        let Ok(number) = pair[1].parse::<u64>() else { continue };
        match pair[0] {
            "seq" => subjects.extend(channels.iter().map(|channel| Subject::Seq(channel.clone(), number))),
            "call" => subjects.extend([Subject::Call(number)]),
            _ if number > u64::from(u32::MAX) => subjects.extend([Subject::MessageId(number as i64)]),
            "message" | "intent" => subjects.extend([Subject::Message(number as u32)]),
            "connection" => subjects.extend([Subject::Conn(number as u32)]),
            _ => {}
        }
    }
    subjects
}

/// Returns the channel IDs and uids among `subjects`.
fn names(subjects: &Subjects) -> impl Iterator<Item = &Text> {
    subjects.iter().filter_map(|subject| match subject {
        Subject::Channel(name) | Subject::User(name) => Some(name),
        _ => None,
    })
}

/// Returns the messages and calls of a violation, under all their identifiers. `named` are the subjects that it names.
fn find_operations(entries: &[Entry], named: &Subjects, at: u64) -> Subjects {
    let operations_of = |entry: &Entry| Vec::from_iter(entry.subjects.iter().filter(|s| is_operation(s)).cloned());
    let mut operations: Subjects = named.iter().filter(|s| is_operation(s)).cloned().collect();
    let is_known = entries.iter().any(|entry| concerns(entry, &operations));
    let at_violation = entries.iter().filter(|entry| entry.at == at);
    let is_cause =
        |e: &&Entry| matches!(e.kind, Kind::Read | Kind::Write | Kind::Hook) || (!is_known && e.kind == Kind::Message);
    operations.extend(at_violation.filter(is_cause).flat_map(operations_of));
    let messages = || entries.iter().filter(|entry| entry.kind == Kind::Message);
    if !messages().any(|entry| concerns(entry, &operations)) {
        let earlier = messages().rev().filter(|entry| entry.at <= at);
        let related = earlier.filter(|entry| concerns(entry, named) || (named.is_empty() && operations.is_empty()));
        let mut recent = Subjects::new();
        // The first subject in sorted order is the intent, or else the message ID.
        for subject in related.filter_map(|entry| entry.subjects.iter().min()) {
            recent.extend((recent.len() < RECENT_MESSAGES).then(|| subject.clone()));
        }
        operations.extend(recent);
    }
    // A frame or a log row links the IDs of a message. The second pass finds the messages that had the same seq.
    for _ in 0..2 {
        let linked = messages().filter(|entry| concerns(entry, &operations)).flat_map(operations_of);
        operations.extend(linked.collect::<Vec<_>>());
    }
    operations
}

/// Returns the latest API calls or hook calls of this kind that mention a channel or a user in `involved`.
fn related_calls(entries: &[Entry], kind: Kind, involved: &Subjects, at: u64) -> Subjects {
    let quoted: Vec<String> = names(involved).map(|name| format!("{name:?}")).collect();
    let is_send =
        |entry: &Entry| entry.subjects.iter().any(|s| matches!(s, Subject::Message(_) | Subject::MessageId(_)));
    let writes = entries.iter().rev().filter(|entry| entry.kind == kind && entry.at <= at && !is_send(entry));
    let related = writes.filter(|entry| quoted.iter().any(|name| entry.text.contains(name)));
    related.take(RELATED_CALLS_MAX).flat_map(|entry| entry.subjects.clone()).collect()
}

/// Returns the channels, connections and users of the violation and of the entries that satisfy `is_shown`.
fn find_involved(
    world: &World<Shard>,
    named: &Subjects,
    entries: &[Entry],
    is_shown: impl Fn(&Entry) -> bool,
) -> Subjects {
    let h = &world.history;
    let shown = entries.iter().filter(|entry| is_shown(entry)).flat_map(|entry| &entry.subjects);
    let mut involved: Subjects = shown.chain(named).filter(|s| !is_operation(s)).cloned().collect();
    for (conn, info) in (0..).zip(&h.conns) {
        let user = Subject::User(h.users[info.user as usize].clone());
        if named.contains(&user) || involved.contains(&Subject::Conn(conn)) {
            involved.extend([user, Subject::Conn(conn)]);
        }
    }
    involved
}

/// Groups the names among `involved` by slot. Those of the violation come first, and channels come before users.
fn find_slots(world: &World<Shard>, primary: &Subjects, involved: &Subjects) -> Vec<(u16, Vec<Text>)> {
    let mut slots: Vec<(u16, Vec<Text>)> = Vec::new();
    for name in names(primary).chain(names(involved).filter(|name| !names(primary).any(|other| other == *name))) {
        let slot = world.history.slot(name);
        match slots.iter_mut().find(|(other, _)| *other == slot) {
            Some((_, names)) => names.push(name.clone()),
            None => slots.push((slot, vec![name.clone()])),
        }
    }
    slots
}

/// Removes the rows that repeat an earlier one too often, and counts them in the last one that stays.
fn collapse_repeats(rows: Vec<Row>, at: u64) -> Vec<Row> {
    let mut kept: Vec<Row> = Vec::new();
    let mut positions: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for row in rows {
        let equal = positions.entry((row.entry.from, row.entry.to, row.entry.text.clone())).or_default();
        let is_state = matches!(row.entry.kind, Kind::Exit | Kind::Boot | Kind::Leader { .. } | Kind::Conn);
        if equal.len() < REPEATS_MAX || is_state || row.entry.at == at {
            equal.push(kept.len());
            kept.push(row);
        } else {
            kept[equal[equal.len() - 1]].repeats += 1;
        }
    }
    kept
}

/// Adds the row of the violation. If an oracle reports the time of a SEND or of a write, the wrong or missing result
/// comes later, so the row follows the last event of the violation's messages.
fn insert_violation(rows: &mut Vec<Row>, violation: &Violation, mut at: u64) {
    let is_output = |row: &Row| row.entry.at == at && row.entry.to.is_some_and(|to| !matches!(to, Lane::Node(_)));
    if oracle_name(violation).is_some() && violation.invariant != PANIC && !rows.iter().any(is_output) {
        at = rows.iter().rfind(|row| row.is_named).map_or(at, |row| row.entry.at.max(at));
    }
    let position = rows.partition_point(|row| row.entry.at <= at);
    let (index, input) = rows[..position].last().map_or((0, 0), |row| (row.index, row.entry.input));
    let text = format!("{}: {}", violation.invariant, violation.message);
    let entry = Entry { at, input, ..Entry::new(Kind::Violation, text) };
    rows.insert(position, Row { entry, index, is_named: true, repeats: 0 });
}

/// Selects the rows of the page for `violation`.
pub fn select(world: &World<Shard>, outcome: &Outcome, violation: &Violation) -> Selection {
    let entries = world.timeline.as_ref().map_or(&[][..], |timeline| &timeline.entries);
    let at = violation.at.min(world.now);
    let mut named = parse_subjects(&violation.message, world, entries);
    named.extend(violation.subjects.iter().cloned());
    let operations = find_operations(entries, &named, at);
    let is_named = |entry: &Entry| concerns(entry, &operations);
    let is_small = outcome.actions.len().max(world.history.intents.len()) <= SMALL_RUN_MAX;
    // The final reads make many calls per action, of which at most one is of interest.
    let is_action = |e: &Entry| match e.kind {
        Kind::Read => e.at <= outcome.active_ns,
        kind => matches!(kind, Kind::Message | Kind::Loss | Kind::Conn | Kind::Write),
    };
    let is_context = |entry: &Entry| is_small && is_action(entry);
    let primary = find_involved(world, &named, entries, is_named);
    let involved = find_involved(world, &named, entries, |entry| is_named(entry) || is_context(entry));
    let mut calls = related_calls(entries, Kind::Write, &primary, at);
    if !entries.iter().any(|entry| entry.kind == Kind::Message && is_named(entry)) {
        calls.extend(related_calls(entries, Kind::Hook, &primary, at));
    }
    let slots = find_slots(world, &primary, &involved);
    let last_named =
        entries.iter().rfind(|e| is_named(e) && e.kind != Kind::Detail).map_or(at, |entry| entry.at.max(at));
    let end = |kind| match kind {
        _ if is_small => u64::MAX,
        Kind::Fault | Kind::Exit | Kind::Boot | Kind::Leader { .. } => last_named + FOLLOW_UP,
        _ => last_named,
    };
    let is_shown = |entry: &Entry| match entry.kind {
        _ if is_named(entry) || is_context(entry) => true,
        Kind::Message | Kind::Detail | Kind::Loss | Kind::Read => false,
        Kind::Write | Kind::Hook => concerns(entry, &calls),
        Kind::Conn | Kind::Channel => entry.subjects.iter().all(|subject| involved.contains(subject)),
        Kind::Leader { slot, .. } => slots.iter().any(|(other, _)| *other == slot),
        Kind::Boot => entry.at > 0,
        Kind::Exit | Kind::Fault | Kind::Status | Kind::Violation => true,
    };
    let shown = entries.iter().enumerate().filter(|(_, entry)| entry.at <= end(entry.kind) && is_shown(entry));
    let rows = shown.map(|(index, entry)| Row { entry: entry.clone(), index, is_named: is_named(entry), repeats: 0 });
    let mut rows = collapse_repeats(rows.collect(), at);
    let omitted = rows.len().saturating_sub(ROWS_MAX);
    let mut by_importance: Vec<_> = rows.iter().map(|r| (!r.is_named, r.entry.at.abs_diff(at), r.index)).collect();
    by_importance.sort_unstable();
    let dropped: BTreeSet<usize> = by_importance.iter().skip(ROWS_MAX).map(|(.., index)| *index).collect();
    rows.retain(|row| !dropped.contains(&row.index));
    insert_violation(&mut rows, violation, at);
    Selection { rows, omitted, slots }
}
