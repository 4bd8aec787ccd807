//! `wukongim check-data`: every row of a data directory that no server uses, read once, and the rules that hold between rows
//! (docs/storage.md). Nothing is written.
//!
//! It goes slot by slot. What it keeps in memory are the heads of one slot's channels; rows are streamed.

mod log;
mod rows;

use crate::damage;
use crate::dir::{Held, Identity};
use crate::error::OpenError;
use crate::floor;
use crate::judge;
use crate::rocks::Rocks;
use bytes::Bytes;
use rocksdb::ReadOptions;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::Path;
use wukong_api::ids::{ChannelKey, SlotId};
use wukong_api::store::Family;
use wukong_api::store::retention::SeqSet;
use wukong_api::store::rows::ChannelHead;

/// Problems that are told one by one; the others are counted.
pub const PROBLEMS_TOLD: usize = 200;
/// Rows between two reports of progress.
const PROGRESS_EVERY: u64 = 1 << 16;

/// What a check found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Rows by what they are.
    pub rows: BTreeMap<&'static str, u64>,
    pub slots: u64,
    /// The first [`PROBLEMS_TOLD`], each in words.
    pub problems: Vec<String>,
    pub problem_count: u64,
    /// What is unusual and no damage.
    pub remarks: Vec<String>,
    /// Files of the database that are damaged themselves.
    pub files: BTreeSet<String>,
}

/// How far it has come.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    pub slot: u16,
    pub rows: u64,
}

/// Checks a data directory.
///
/// # Errors
/// It cannot be checked at all: a server uses it, it is none, its log or manifest is damaged.
pub fn check_data(path: &Path, progress: &mut dyn FnMut(Progress)) -> Result<(Identity, Report), OpenError> {
    let held = Held::take(path)?;
    let db = held.db();
    let judged = judge::before_opening(&db, &held.floor())?;
    let mut report = Report { remarks: held.mended().to_vec(), ..Report::default() };
    if judged.floor.is_none() {
        report.remarks.push("there is no floor file: a lost end of the log would not be noticed".to_owned());
    }
    if let Some(torn) = &judged.wal.torn {
        report.remarks.push(format!(
            "the last record of the log is torn ({} bytes): it was never acknowledged, and the next start cuts it off",
            torn.bytes
        ));
    }
    if !db.join("CURRENT").exists() {
        report.remarks.push("there is no database yet".to_owned());
        return Ok((held.identity(), report));
    }
    let rocks = judge::look(&db, judged.wal.torn.as_ref(), &std::env::temp_dir())?;
    floor::check(&db, &held.floor(), judged.floor.unwrap_or(0), rocks.latest_seq())?;
    let mut check = Check { rocks: &rocks, report, read: 0, told: HashSet::new(), progress };
    let mut next = Some(SlotId(0));
    while let Some(slot) = next.and_then(|from| check.first_slot(from)) {
        check.slot(slot);
        next = slot.0.checked_add(1).map(SlotId);
    }
    Ok((held.identity(), check.report))
}

/// What is known of a slot's channels while its logs are read.
#[derive(Default)]
struct Channels {
    heads: HashMap<u64, Head>,
    doomed: HashSet<u64>,
}

struct Head {
    channel: ChannelKey,
    row: ChannelHead,
    dirty: bool,
    /// Its rows may be missing.
    deleted: SeqSet,
    /// Its log was met.
    met: bool,
}

struct Check<'a> {
    rocks: &'a Rocks,
    report: Report,
    read: u64,
    /// Errors of blocks.
    told: HashSet<String>,
    progress: &'a mut dyn FnMut(Progress),
}

impl Check<'_> {
    fn problem(&mut self, text: String) {
        self.report.problem_count += 1;
        if self.report.problems.len() < PROBLEMS_TOLD {
            self.report.problems.push(text);
        }
    }

    /// The first slot from this one on that has rows in any family.
    fn first_slot(&mut self, from: SlotId) -> Option<SlotId> {
        let first = |family| {
            let mut rows = self.rocks.db().raw_iterator_cf_opt(self.rocks.family(family), ReadOptions::default());
            rows.seek(from.0.to_be_bytes());
            let key = rows.key()?;
            Some(SlotId(u16::from_be_bytes([*key.first()?, *key.get(1)?])))
        };
        Family::ALL.into_iter().filter_map(first).min()
    }

    fn slot(&mut self, slot: SlotId) {
        self.report.slots += 1;
        let mut channels = Channels::default();
        let mut own = rows::SlotLog::default();
        self.scan(slot, Family::Raft, |check, key, value| check.raft_row(slot, key, value, &mut channels, &mut own));
        self.dirty(slot, &mut channels);
        self.scan(slot, Family::Meta, |check, key, value| check.meta_row(slot, key, value, &mut own));
        self.slot_log(slot, &own);
        self.deletions(slot, &mut channels, &own);
        self.logs(slot, &mut channels);
        self.scan(slot, Family::Marks, |check, key, value| check.mark_row(slot, key, value, &channels));
        self.scan(slot, Family::Index, |check, key, value| check.index_row(slot, key, value, &channels));
        self.scan(slot, Family::Outbox, |check, key, value| check.row(slot, Family::Outbox, key, value));
    }

    /// Streams a slot's rows of a family.
    fn scan(&mut self, slot: SlotId, family: Family, mut visit: impl FnMut(&mut Self, &[u8], &Bytes)) {
        let mut options = ReadOptions::default();
        // What is read once should not push out what is read often.
        options.fill_cache(false);
        options.set_readahead_size(2 << 20);
        options.set_iterate_lower_bound(slot.0.to_be_bytes());
        if let Some(next) = slot.0.checked_add(1) {
            options.set_iterate_upper_bound(next.to_be_bytes());
        }
        let rocks = self.rocks;
        let mut rows = rocks.db().raw_iterator_cf_opt(rocks.family(family), options);
        rows.seek_to_first();
        while let Some((key, value)) = rows.item() {
            self.read += 1;
            if self.read.is_multiple_of(PROGRESS_EVERY) {
                (self.progress)(Progress { slot: slot.0, rows: self.read });
            }
            visit(self, key, &Bytes::copy_from_slice(value));
            rows.next();
        }
        if let Err(e) = rows.status() {
            let to = slot.0.checked_add(1).map_or([0xff; 3].to_vec(), |next| next.to_be_bytes().to_vec());
            let e = self.located(&e, &slot.0.to_be_bytes(), &to);
            // A block is met by every slot that has rows in it, or next to it.
            if self.told.insert(e.clone()) {
                self.problem(format!(
                    "{family}, from slot {slot} on: rows cannot be read: {e}",
                    family = family.name()
                ));
            }
        }
    }

    /// The error in words; its file is remembered.
    fn located(&mut self, error: &rocksdb::Error, from: &[u8], to: &[u8]) -> String {
        let text = damage::located(error.as_ref(), self.rocks.db().path(), from, to);
        self.report.files.extend(damage::file(&text).map(str::to_owned));
        text
    }

    /// The row, if it is there and can be read.
    fn get(&mut self, family: Family, key: &[u8]) -> Option<Bytes> {
        match self.rocks.db().get_cf(self.rocks.family(family), key) {
            Ok(value) => value.map(Bytes::from),
            Err(e) => {
                let e = self.located(&e, key, &[key, &[0]].concat());
                self.problem(format!("{}: {}: cannot be read: {e}", family.name(), rows::hex(key)));
                None
            }
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.report.rows.entry(what).or_default() += 1;
    }

    fn expect(&mut self, holds: bool, text: impl FnOnce() -> String) {
        if !holds {
            self.problem(text());
        }
    }
}
