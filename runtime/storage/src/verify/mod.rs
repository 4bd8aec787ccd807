//! Implements `wukongim check-data`: reads every row of a data directory that no server is using, and checks the rows
//! and the invariants between them (docs/internals/storage.md). The directory is not modified.
//!
//! Slots are checked one at a time. Rows are streamed, and only the head rows of the current slot are kept in memory. A
//! head row is the stored summary of one channel's log.

mod log;
mod rows;

use crate::OpenError;
use crate::corruption;
use crate::dir::{Identity, ReadOnlyDataDir};
use crate::family_options::Filters;
use crate::precheck;
use crate::rocks::Rocks;
use crate::synced_seq;
use bytes::Bytes;
use rocksdb::ReadOptions;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::Path;
use wukong_api::ids::{ChannelKey, SlotId};
use wukong_api::store::levels::FEATURE_LEVEL;
use wukong_api::store::retention::SeqSet;
use wukong_api::store::rows::ChannelHead;
use wukong_api::store::{Family, keys};
use wukong_api::tables::Table;
use wukong_util::limits::SLOTS;

/// Maximum number of problems that are listed individually. Further problems are only counted.
pub const LISTED_PROBLEMS_MAX: usize = 200;
/// Number of rows between progress reports.
const PROGRESS_INTERVAL_ROWS: u64 = 1 << 16;

/// The result of [`check_data`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// The number of rows of each kind, such as `messages`.
    pub rows: BTreeMap<&'static str, u64>,
    /// The number of slots that have rows, including the pseudo-slot for node metadata.
    pub slots: u64,
    /// Descriptions of the first 200 problems.
    pub problems: Vec<String>,
    /// The total number of problems, including those that are not listed. 0 means that the data is valid.
    pub problem_count: u64,
    /// Unusual findings that do not count as problems, such as a torn WAL tail.
    pub notes: Vec<String>,
    /// The paths of the SST and blob files that could not be read.
    pub corrupt_files: BTreeSet<String>,
}

/// A progress report from [`check_data`].
#[derive(Clone, Copy, Debug)]
pub struct CheckProgress {
    /// The slot that is being checked.
    pub slot: u16,
    /// The number of rows read so far in all slots.
    pub rows: u64,
}

/// Checks the data directory at `path`, and returns its identity and the findings. Calls `progress` every 65,536 rows.
///
/// # Errors
/// Fails if the check cannot run: a server is using the directory, `path` is not a data directory, the WAL or
/// `MANIFEST` is corrupt, or synced writes are missing. Corrupt rows are listed in the report instead.
pub fn check_data(path: &Path, progress: &mut dyn FnMut(CheckProgress)) -> Result<(Identity, CheckReport), OpenError> {
    let dir = ReadOnlyDataDir::open(path)?;
    let db = dir.db_path();
    let precheck = precheck::check_before_open(&db, &dir.synced_seq_path(), &std::env::temp_dir())?;
    let mut report = CheckReport { notes: dir.repairs().to_vec(), ..CheckReport::default() };
    if precheck.synced_seq.is_none() {
        report.notes.push(
            "the synced sequence number file (`floor`) is missing, so a truncated WAL cannot be detected".to_owned(),
        );
    }
    if let Some(torn) = &precheck.wal.torn {
        report.notes.push(format!(
            "the WAL has a torn tail ({} bytes). It was never acknowledged, and the next start will truncate it",
            torn.bytes
        ));
    }
    if !db.join("CURRENT").exists() {
        report.notes.push("there is no database yet".to_owned());
        return Ok((dir.identity(), report));
    }
    let open = |filters| precheck::open_read_only(&db, precheck.wal.torn.as_ref(), &std::env::temp_dir(), filters);
    let rocks = open(Filters::Off)?;
    synced_seq::check_no_data_loss(&db, &dir.synced_seq_path(), precheck.synced_seq.unwrap_or(0), rocks.latest_seq())?;
    crate::level::check(&rocks, path, FEATURE_LEVEL)?;
    let mut verifier =
        Verifier { rocks: &rocks, report, rows_read: 0, dirty_logs: 0, reported_errors: HashSet::new(), progress };
    let mut next = Some(SlotId(0));
    while let Some(slot) = next.and_then(|from| verifier.first_slot(from)) {
        verifier.check_slot(slot);
        next = slot.0.checked_add(1).map(SlotId);
    }
    verifier.check_filters(&open(Filters::On)?).map_err(|e| precheck::to_open_error(&db, &e))?;
    if verifier.dirty_logs > 0 {
        verifier.report.notes.push(format!(
            "{} channel(s) were active when the server stopped, so no row records where their logs end. A last message \
             that is missing together with its index rows cannot be detected in them. For a complete check, start the \
             server and stop it gracefully",
            verifier.dirty_logs
        ));
    }
    Ok((dir.identity(), verifier.report))
}

/// The channels of the slot that is being checked.
#[derive(Default)]
struct SlotChannels {
    /// The head rows, keyed by channel number (the number that identifies a channel's log in row keys).
    heads: HashMap<u64, HeadEntry>,
}

/// A head row and the related state that is needed to check the channel's log.
struct HeadEntry {
    channel: ChannelKey,
    row: ChannelHead,
    /// Whether the log may contain messages that the head row does not reflect yet.
    dirty: bool,
    /// The deleted seqs. Their rows may already have been pruned.
    deleted: SeqSet,
    /// Whether the scan has found a message of this channel.
    has_log: bool,
}

struct Verifier<'a> {
    rocks: &'a Rocks,
    report: CheckReport,
    rows_read: u64,
    /// The number of channels whose head row may be behind their log.
    dirty_logs: usize,
    /// The read errors reported so far, so that each corrupt block is reported once.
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

    /// Reports the SST files that only a corrupt Bloom filter makes unreadable. `filtered` is the same database, opened
    /// with filters as by a server.
    fn check_filters(&mut self, filtered: &Rocks) -> Result<(), rocksdb::Error> {
        for file in filtered.db().live_files()? {
            let family = Family::ALL.into_iter().find(|family| family.name() == file.column_family_name);
            let (Some(family), Some(from)) = (family, file.start_key) else { continue };
            let to = [from.as_slice(), &[0]].concat();
            let range = (from.as_slice(), to.as_slice());
            let read = |rocks: &Rocks| rocks.scan(family, ReadOptions::default(), range, false, |_, _| false);
            if let Err(error) = read(filtered)
                && read(self.rocks).is_ok()
            {
                let error = self.describe_error(&error, &from, &to);
                if self.reported_errors.insert(error.clone()) {
                    self.report_problem(format!(
                        "a Bloom filter is corrupt, so only `wukongim backup --data-dir` can read its file: {error}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns the first slot at or after `from` that has rows, or may have unreadable rows, in any column family.
    fn first_slot(&mut self, from: SlotId) -> Option<SlotId> {
        Family::ALL.into_iter().filter_map(|family| self.first_slot_in(family, from)).min()
    }

    fn first_slot_in(&mut self, family: Family, from: SlotId) -> Option<SlotId> {
        let rocks = self.rocks;
        let mut rows = rocks.db().raw_iterator_cf_opt(rocks.cf_handle(family), ReadOptions::default());
        rows.seek(from.0.to_be_bytes());
        let Err(error) = rows.status() else {
            return rows.key().and_then(|key| key.first_chunk()).map(|id| SlotId(u16::from_be_bytes(*id)));
        };
        // The failed seek does not show which slots have rows, so check each one. Their scans report the error.
        if from.0 <= SLOTS {
            return Some(from);
        }
        // Only the node's metadata follows the cluster slot. The scans skip the unused ids between, so report it here.
        if self.reported_errors.is_empty() {
            let error = self.describe_error(&error, &from.0.to_be_bytes(), &[0xff; 3]);
            self.report_problem(format!("{}: rows starting at slot {from} cannot be read: {error}", family.name()));
            self.reported_errors.insert(error);
        }
        Some(keys::NODE_SLOT)
    }

    /// Checks all rows of `slot`. The order of the steps matters, because later steps use the state that earlier steps
    /// collect.
    fn check_slot(&mut self, slot: SlotId) {
        self.report.slots += 1;
        let mut channels = SlotChannels::default();
        let mut slot_log = rows::SlotLog::default();
        self.scan(slot, Family::Raft, |verifier, key, value| {
            verifier.check_raft_row(slot, key, value, &mut channels, &mut slot_log)
        });
        self.load_dirty_flags(slot, &mut channels);
        self.dirty_logs += channels.heads.values().filter(|head| head.dirty).count();
        self.scan(slot, Family::Meta, |verifier, key, value| verifier.check_meta_row(slot, key, value, &mut slot_log));
        self.check_slot_log(slot, &slot_log);
        self.load_deletions(slot, &mut channels, &slot_log);
        self.check_channel_logs(slot, &mut channels);
        self.scan(slot, Family::EpochMarkers, |verifier, key, value| {
            verifier.check_epoch_marker_row(slot, key, value, &channels)
        });
        self.scan(slot, Family::Index, |verifier, key, value| verifier.check_index_row(slot, key, value, &channels));
    }

    /// Calls `visit` for each row of `slot` in one column family. A read error ends the scan and is reported as a
    /// problem.
    fn scan(&mut self, slot: SlotId, family: Family, mut visit: impl FnMut(&mut Self, &[u8], &Bytes)) {
        let mut options = ReadOptions::default();
        // Rows that are scanned once should not evict the blocks that point lookups need.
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
            self.count(Table::for_key(family, key).map_or("others", |table| table.name));
            visit(self, key, &Bytes::copy_from_slice(value));
            rows.next();
        }
        if let Err(e) = rows.status() {
            // The end of the slot's key range. The last slot has no successor, so use a key above all of its keys.
            let to = slot.0.checked_add(1).map_or([0xff; 3].to_vec(), |next| next.to_be_bytes().to_vec());
            let e = self.describe_error(&e, &slot.0.to_be_bytes(), &to);
            // The same corrupt block fails the scan of every slot that has rows in or next to it.
            if self.reported_errors.insert(e.clone()) {
                self.report_problem(format!(
                    "{family}: rows starting at slot {slot} cannot be read: {e}",
                    family = family.name()
                ));
            }
        }
    }

    /// Returns the message of a read error with its location, and adds the affected file to `corrupt_files`. `from..to`
    /// is the key range that was being read.
    fn describe_error(&mut self, error: &rocksdb::Error, from: &[u8], to: &[u8]) -> String {
        let text = corruption::add_error_location(error.as_ref(), self.rocks.db().path(), from, to);
        self.report.corrupt_files.extend(corruption::error_file(&text).map(str::to_owned));
        text
    }

    /// Returns the value of `key`, or `None` if it is missing or unreadable. A read error is reported as a problem.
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

    /// Counts one row of the given kind in the report.
    fn count(&mut self, kind: &'static str) {
        *self.report.rows.entry(kind).or_default() += 1;
    }

    /// Reports the problem `text` unless `condition` is true.
    fn expect(&mut self, condition: bool, text: impl FnOnce() -> String) {
        if !condition {
            self.report_problem(text());
        }
    }
}
