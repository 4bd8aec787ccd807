//! The Raft configurations of a slot: proposes changes, and stores them together with the log (cluster-and-raft 4.16).
//!
//! The table `CONFIG` has one row for each configuration entry in the log, and one for the configuration of the log's
//! base unless that is the initial one. `Slot::configs` is a copy of the table. The Raft group's own history is not
//! enough for snapshots and for lagging followers, because it starts at the last committed configuration.

use super::slots::{Slot, SlotPhase, Slots};
use crate::ctx::Ctx;
use crate::ids::SlotId;
use crate::instrument::Site;
use crate::raft::config::{ConfChange, Config, ConfigHistory};
use crate::raft::group::{Input, RaftGroup};
use crate::raft::message::Snapshot;
use crate::router::Router;
use crate::store::replica::ConfigRow;
use crate::store::rows::RowFormat;
use crate::store::{Family, keys};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// The log index of a group's active configuration, and whether that configuration is committed.
pub(super) type ConfigProgress = (u64, bool);

pub(super) fn config_progress(group: &RaftGroup) -> ConfigProgress {
    (group.config_index(), group.is_config_committed())
}

/// Converts stored configurations, of which there must be at least one.
pub(super) fn history_from_rows(rows: Vec<(u64, ConfigRow)>) -> ConfigHistory {
    let to_config = |(index, ConfigRow { version, voters, voters_out, learners })| {
        (index, Arc::new(Config { version, voters, voters_out, learners }))
    };
    ConfigHistory::new(rows.into_iter().map(to_config).collect())
}

impl Slots {
    /// Returns the slot's active configuration, which may be uncommitted. Returns `None` if this shard has no replica
    /// of the slot, or has not loaded it yet.
    #[must_use]
    pub fn membership(&self, id: SlotId) -> Option<&Config> {
        self.group(id).map(|group| &**group.membership())
    }

    /// Proposes a membership change, which takes effect at once. The slot appears in [`Self::config_changed`] now, and
    /// again when the change commits.
    ///
    /// Returns `false` if the slot is not serving or its Raft group rejects the change.
    pub fn propose_config(&mut self, ctx: &mut Router, id: SlotId, change: ConfChange) -> bool {
        let Some(slot) = self.slots.get_mut(&id.0).filter(|slot| slot.phase == SlotPhase::Serving) else {
            return false;
        };
        if ctx.instruments.inject(Site::ConfigChangeRejected, id) {
            return false;
        }
        let index_before = slot.configs.index();
        slot.last_proposal += 1;
        slot.step(ctx, &mut self.outcomes, Input::ProposeConfig { ctx: slot.last_proposal, change });
        let accepted = slot.configs.index() != index_before;
        ctx.counters.slot.slot_entries += u64::from(accepted);
        self.after_step(ctx, id.0);
        accepted
    }
}

impl Slot {
    /// Returns `true` if the active configuration has changed or has become committed since the last call.
    pub(super) fn take_config_change(&mut self) -> bool {
        let Some(progress) = self.group.as_deref().map(config_progress) else { return false };
        core::mem::replace(&mut self.reported_config, progress) != progress
    }

    /// Returns the configuration of the configuration entry at `index`, or `None` if there is no such entry.
    pub(super) fn config_of_entry(&self, index: u64) -> Option<Arc<Config>> {
        let configs = self.configs.all();
        configs.binary_search_by_key(&index, |(at, _)| *at).ok().map(|at| Arc::clone(&configs[at].1))
    }

    /// Stores the configuration of the entry that is appended at `index`.
    pub(super) fn append_config(&mut self, ctx: &mut Ctx, index: u64, config: Arc<Config>) {
        self.put_config(ctx, index, &config);
        self.configs.push(index, config);
    }

    /// Removes the configurations above `index`, where the log is truncated.
    pub(super) fn truncate_configs(&mut self, ctx: &mut Ctx, index: u64) {
        if self.configs.roll_back(index) {
            ctx.batch().delete_range(Family::Raft, &keys::slot_config(self.id, index + 1), &self.configs_end());
        }
    }

    /// Removes the configurations before the one that is active at `base`, the new base of the log.
    pub(super) fn compact_configs(&mut self, ctx: &mut Ctx, base: u64) {
        let count_before = self.configs.all().len();
        self.configs.commit_to(base);
        if self.configs.all().len() < count_before {
            let first = keys::slot_config(self.id, self.configs.all()[0].0);
            ctx.batch().delete_range(Family::Raft, &keys::slot_config(self.id, 0), &first);
        }
    }

    /// Makes the configuration of a received snapshot the oldest one. With `keep_log`, the later ones are kept.
    pub(super) fn reset_configs_to_snapshot(&mut self, ctx: &mut Ctx, snapshot: &Snapshot, keep_log: bool) {
        let index = snapshot.config_index.min(snapshot.base.index);
        let config = Arc::clone(&snapshot.config);
        let delete_to = if keep_log { keys::after(&keys::slot_config(self.id, index)) } else { self.configs_end() };
        ctx.batch().delete_range(Family::Raft, &keys::slot_config(self.id, 0), &delete_to);
        self.put_config(ctx, index, &config);
        if keep_log {
            self.configs.rebase(index, config);
        } else {
            self.configs = ConfigHistory::new(alloc::vec![(index, config)]);
        }
    }

    fn put_config(&self, ctx: &mut Ctx, index: u64, config: &Config) {
        let Config { version, voters, voters_out, learners } = config.clone();
        let row = ConfigRow { version, voters, voters_out, learners };
        ctx.batch().put_with(Family::Raft, &keys::slot_config(self.id, index), |out| row.encode(out));
    }

    fn configs_end(&self) -> Bytes {
        keys::table_end(self.id, keys::table::CONFIG)
    }
}
