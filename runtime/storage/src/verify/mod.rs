//! `wukongim check-data`: every row of a data directory that no server uses, read once, and the rules that hold between rows
//! (docs/internals/storage.md). Nothing is written.
//!
//! It goes slot by slot. What it keeps in memory are the heads of one slot's channels; rows are streamed.

mod log;
mod rows;

use crate::corruption;
use crate::dir::{Identity, ReadOnlyDataDir};
use crate::error::OpenError;
use crate::precheck;
use crate::rocks::Rocks;
use crate::synced_seq;
use bytes::Bytes;
use rocksdb::ReadOptions;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::Path;
use wukong_api::ids::{ChannelKey, SlotId};
use wukong_api::store::Family;
use wukong_api::store::retention::SeqSet;
use wukong_api::store::rows::ChannelHead;

/// Problems that are told one by one; the others are counted.
pub const LISTED_PROBLEMS_MAX: usize = 200;
/// Rows between two reports of progress.
const PROGRESS_INTERVAL_ROWS: u64 = 1 << 16;

/// What a check found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// Rows by what they are.
    pub rows: BTreeMap<&'static str, u64>,
    pub slots: u64,
    /// The first [`LISTED_PROBLEMS_MAX`], each in words.
    pub problems: Vec<String>,
    pub problem_count: u64,
    /// What is unusual and no damage.
    pub notes: Vec<String>,
    /// Files of the database that are damaged themselves.
    pub corrupt_files: BTreeSet<String>,
}

/// How far it has come.
#[derive(Clone, Copy, Debug)]
pub struct CheckProgress {
    pub slot: u16,
    pub rows: u64,
}

/// Checks a data directory.
///
/// # Errors
/// It cannot be checked at all: a server uses it, it is none, its log or manifest is damaged.
pub fn check_data(path: &Path, progress: &mut dyn FnMut(CheckProgress)) -> Result<(Identity, CheckReport), OpenError> {
    let dir = ReadOnlyDataDir::open(path)?;
    let db = dir.db_path();
    let precheck = precheck::check_before_open(&db, &dir.synced_seq_path())?;
    let mut report = CheckReport { notes: dir.repairs().to_vec(), ..CheckReport::default() };
    if precheck.synced_seq.is_none() {
        report.notes.push("there is no floor file: a lost end of the log would not be noticed".to_owned());
    }
    if let Some(torn) = &precheck.wal.torn {
        report.notes.push(format!(
            "the last record of the log is torn ({} bytes): it was never acknowledged, and the next start cuts it off",
            torn.bytes
        ));
    }
    if !db.join("CURRENT").exists() {
        report.notes.push("there is no database yet".to_owned());
        return Ok((dir.identity(), report));
    }
    let rocks = precheck::open_read_only(&db, precheck.wal.torn.as_ref(), &std::env::temp_dir())?;
    synced_seq::check_no_data_loss(&db, &dir.synced_seq_path(), precheck.synced_seq.unwrap_or(0), rocks.latest_seq())?;
    let mut verifier = Verifier { rocks: &rocks, report, rows_read: 0, reported_errors: HashSet::new(), progress };
    let mut next = Some(SlotId(0));
    while let Some(slot) = next.and_then(|from| verifier.first_slot(from)) {
        verifier.check_slot(slot);
        next = slot.0.checked_add(1).map(SlotId);
    }
    Ok((dir.identity(), verifier.report))
}

/// What is known of a slot's channels while its logs are read.
#[derive(Default)]
struct SlotChannels {
    heads: HashMap<u64, HeadEntry>,
    obsolete: HashSet<u64>,
}

struct HeadEntry {
    channel: ChannelKey,
    row: ChannelHead,
    dirty: bool,
    /// Its rows may be missing.
    deleted: SeqSet,
    /// Its log was met.
    has_log: bool,
}

struct Verifier<'a> {
    rocks: &'a Rocks,
    report: CheckReport,
    rows_read: u64,
    /// Errors of blocks.
    reported_errors: HashSet<String>,
    progress: &'a mut dyn FnMut(CheckProgress),
}

impl Verifier<'_> {
    fn report_problem(&mut self, text: String) {
        self.report.problem_count += 1;
        if self.report.problems.len() < LISTED_PROBLEMS_MAX {
            self.report.problems.push(text);
        }
    }

    /// The first slot from this one on that has rows in any family.
    fn first_slot(&mut self, from: SlotId) -> Option<SlotId> {
        let first = |family| {
            let mut rows = self.rocks.db().raw_iterator_cf_opt(self.rocks.cf_handle(family), ReadOptions::default());
            rows.seek(from.0.to_be_bytes());
            let key = rows.key()?;
            Some(SlotId(u16::from_be_bytes([*key.first()?, *key.get(1)?])))
        };
        Family::ALL.into_iter().filter_map(first).min()
    }

    fn check_slot(&mut self, check_slot: SlotId) {
        self.report.slots += 1;
        let mut channels = SlotChannels::default();
        let mut slot_log = rows::SlotLog::default();
        self.scan(check_slot, Family::Raft, |verifier, key, value| {
            verifier.check_raft_row(check_slot, key, value, &mut channels, &mut slot_log)
        });
        self.load_dirty_flags(check_slot, &mut channels);
        self.scan(check_slot, Family::Meta, |verifier, key, value| {
            verifier.check_meta_row(check_slot, key, value, &mut slot_log)
        });
        self.check_slot_log(check_slot, &slot_log);
        self.load_deletions(check_slot, &mut channels, &slot_log);
        self.check_channel_logs(check_slot, &mut channels);
        self.scan(check_slot, Family::EpochMarkers, |verifier, key, value| {
            verifier.check_epoch_marker_row(check_slot, key, value, &channels)
        });
        self.scan(check_slot, Family::Index, |verifier, key, value| {
            verifier.check_index_row(check_slot, key, value, &channels)
        });
        self.scan(check_slot, Family::Outbox, |verifier, key, value| {
            verifier.check_row(check_slot, Family::Outbox, key, value)
        });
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
        let mut rows = rocks.db().raw_iterator_cf_opt(rocks.cf_handle(family), options);
        rows.seek_to_first();
        while let Some((key, value)) = rows.item() {
            self.rows_read += 1;
            if self.rows_read.is_multiple_of(PROGRESS_INTERVAL_ROWS) {
                (self.progress)(CheckProgress { slot: slot.0, rows: self.rows_read });
            }
            visit(self, key, &Bytes::copy_from_slice(value));
            rows.next();
        }
        if let Err(e) = rows.status() {
            let to = slot.0.checked_add(1).map_or([0xff; 3].to_vec(), |next| next.to_be_bytes().to_vec());
            let e = self.describe_error(&e, &slot.0.to_be_bytes(), &to);
            // A block is met by every slot that has rows in it, or next to it.
            if self.reported_errors.insert(e.clone()) {
                self.report_problem(format!(
                    "{family}, from slot {slot} on: rows cannot be read: {e}",
                    family = family.name()
                ));
            }
        }
    }

    /// The error in words; its file is remembered.
    fn describe_error(&mut self, error: &rocksdb::Error, from: &[u8], to: &[u8]) -> String {
        let text = corruption::add_error_location(error.as_ref(), self.rocks.db().path(), from, to);
        self.report.corrupt_files.extend(corruption::error_file(&text).map(str::to_owned));
        text
    }

    /// The row, if it is there and can be read.
    fn get(&mut self, family: Family, key: &[u8]) -> Option<Bytes> {
        match self.rocks.db().get_cf(self.rocks.cf_handle(family), key) {
            Ok(value) => value.map(Bytes::from),
            Err(e) => {
                let e = self.describe_error(&e, key, &[key, &[0]].concat());
                self.report_problem(format!("{}: {}: cannot be read: {e}", family.name(), rows::hex(key)));
                None
            }
        }
    }

    fn count(&mut self, kind: &'static str) {
        *self.report.rows.entry(kind).or_default() += 1;
    }

    fn expect(&mut self, condition: bool, text: impl FnOnce() -> String) {
        if !condition {
            self.report_problem(text());
        }
    }
}
