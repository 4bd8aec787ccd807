//! Derives the state of a slot's replica from its readable rows.
//!
//! A replica that installs a Raft snapshot (`core/src/slot/install.rs`) stages the snapshot's rows in key order, and
//! then writes the snapshot row and the commit hint. It next deletes its tables with the applied index, and copies the
//! staged rows in key order. Staged rows are therefore newer than the tables, and both can lack only their last rows.

use crate::lossy::RowOrigin;
use crate::replicas::{SlotReplica, read_single_row};
use crate::rows::{KeyRange, Row};
use crate::source::Source;
use crate::{Error, Result};
use std::collections::BTreeMap;
use wukong_api::ids::{ChannelNo, Epoch, Position, SlotId};
use wukong_api::raft::config::Config;
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::replica::{ReplicaRow, ReplicaState};
use wukong_api::store::rows::{AppliedIndex, CommitHint, Replica, RowFormat, SnapshotRow};

/// The rows of one slot in one store. They must be read before [`Source::skip_corrupt_rows`].
struct ReadableRows<'a> {
    source: &'a Source<'a>,
    slot: SlotId,
    store: Replica,
}

impl ReadableRows<'_> {
    /// Returns the only row of `table`, the default value if there is none, or `None` if it is corrupt.
    fn single<T: RowFormat + Default>(&self, family: Family, table: u8) -> Result<Option<T>> {
        match read_single_row(&mut self.source.read([(self.store, KeyRange::table(family, self.slot, table))])) {
            Err(Error::Corrupt(_)) => Ok(None),
            row => row.map(Some),
        }
    }

    fn last(&self, range: &KeyRange) -> Result<Option<Row>> {
        let mut last = None;
        self.source.scan_readable(self.store, range, |row| {
            last = Some(row);
            true
        })?;
        Ok(last)
    }

    fn last_raft_row(&self, table: u8) -> Result<Option<Row>> {
        self.last(&KeyRange::table(Family::Raft, self.slot, table))
    }

    fn last_table_row(&self) -> Result<Option<Row>> {
        let (from, to) = keys::applied_rows_range(self.slot);
        self.last(&KeyRange::new(Family::Meta, &from, &to))
    }

    fn has_data(&self) -> Result<bool> {
        let [from, to] = [0, u64::MAX].map(|number| keys::log(self.slot, ChannelNo(number), 0));
        Ok(self.last_table_row()?.is_some() || self.last(&KeyRange::new(Family::Log, &from, &to))?.is_some())
    }
}

impl SlotReplica {
    /// Returns a replica that has applied its log up to `end`, and that does not count toward a quorum.
    pub fn without_log(slot: SlotId, store: Replica, end: Position) -> Self {
        Self {
            slot,
            store,
            end,
            applied: end.index,
            is_staged: false,
            config: Config::with_voters(vec![store]),
            may_vote: false,
            is_partial: false,
            skips_corrupt_entries: true,
            repaired_rows: BTreeMap::new(),
        }
    }

    /// Like [`Self::load`], but replaces corrupt Raft state. It must run before [`Source::skip_corrupt_rows`].
    pub fn salvage(source: &Source<'_>, slot: SlotId, store: Replica) -> Result<Option<Self>> {
        match Self::load(source, slot, store) {
            Err(Error::Corrupt(_)) => {}
            loaded => return Ok(loaded?.map(|replica| Self { skips_corrupt_entries: true, ..replica })),
        }
        let rows = ReadableRows { source, slot, store };
        let stored = rows.single::<AppliedIndex>(Family::Meta, table::APPLIED)?.map(|row| row.index);
        let log_base = rows.single::<CommitHint>(Family::Raft, table::COMMIT_HINT)?.map(|row| row.base);
        let staged_base = rows.single::<SnapshotRow>(Family::Raft, table::SNAPSHOT)?.map(|row| row.base);
        let base = log_base.max(staged_base);
        // The tables are current if the snapshot row is known to be absent, or if they have reached the base.
        let is_staged = staged_base != Some(Position::default())
            && base.is_none_or(|base| base.index > stored.unwrap_or(0))
            && rows.last_raft_row(table::SNAPSHOT_ROW)?.is_some();
        let applied = if is_staged { staged_base.or(stored.and(log_base)).map(|base| base.index) } else { stored };
        let last_suffix = |table| rows.last_raft_row(table)?.map_or(Ok(0), |row| row.key_suffix());
        let base = base.unwrap_or_default();
        let end = Position {
            epoch: Epoch(last_suffix(table::EPOCH_MARKER)?).max(base.epoch),
            index: last_suffix(table::ENTRY)?.max(base.index).max(stored.unwrap_or(0)),
        };
        let mut first_entry = None;
        source.scan_readable(store, &KeyRange::table(Family::Raft, slot, table::ENTRY), |row| {
            first_entry = row.key_suffix().ok();
            false
        })?;
        let state = rows.last_raft_row(table::REPLICA)?.and_then(|row| row.decode::<ReplicaRow>().ok());
        Ok((end.index > 0 || is_staged || rows.has_data()?).then(|| Self {
            // An entry must not be applied twice, so none is applied if the applied index is unknown.
            applied: applied.zip(first_entry).map_or(end.index, |(index, first)| index.max(first.saturating_sub(1))),
            is_staged,
            is_partial: state.is_some_and(|row| row.state == ReplicaState::New),
            ..Self::without_log(slot, store, end)
        }))
    }

    /// Returns the origins of the replica's tables, newest first. It must run before [`Source::skip_corrupt_rows`].
    pub fn table_origins(&self, source: &Source<'_>) -> Result<Vec<RowOrigin>> {
        let slot = self.slot;
        let store = self.store;
        if !self.is_staged {
            return Ok(vec![RowOrigin::whole(store)]);
        }
        let rows = ReadableRows { source, slot, store };
        let is_complete = rows.single::<SnapshotRow>(Family::Raft, table::SNAPSHOT)?.is_some();
        let last_staged =
            rows.last_raft_row(table::SNAPSHOT_ROW)?.and_then(|row| keys::parse_snapshot_row(slot, &row.key));
        let end = last_staged.filter(|_| !is_complete).map(|key| keys::after(&key));
        let tables =
            rows.last_table_row()?.map(|row| RowOrigin { store, is_staged: false, end: Some(keys::after(&row.key)) });
        Ok(std::iter::once(RowOrigin { store, is_staged: true, end }).chain(tables).collect())
    }
}
