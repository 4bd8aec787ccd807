//! Records the faults that a shard has found on its own node, such as corrupt data.

use super::{Ctx, LoadWaiter};
use crate::config::ShardConfig;
use crate::impairment::{Impairment, Impairments};
use crate::store::QueryResult;
use crate::store::rows::has_valid_checksum;

/// The faults that this shard has found. `cluster::health` reports them to the other nodes.
#[derive(Clone, Debug)]
pub struct LocalHealth {
    /// Whether the store has passed the store check at startup, and has not failed it since. Always `true` on a
    /// standalone node.
    pub is_store_verified: bool,
    /// The impairments that this shard's state machines have detected.
    pub impairments: Impairments,
    /// Whether a load has returned a row with a wrong checksum. Always `false` on a standalone node.
    has_wrong_checksum: bool,
}

impl LocalHealth {
    pub(super) fn new(config: &ShardConfig) -> Self {
        Self {
            is_store_verified: config.is_standalone(),
            impairments: Impairments::default(),
            has_wrong_checksum: false,
        }
    }
}

impl Ctx {
    /// Records that this node's store has returned corrupt data. The node then gives up its leaderships, so that intact
    /// replicas serve. Slots share the files of the store, so this applies to all slots, until the process ends.
    pub const fn report_corruption(&mut self) {
        self.health.impairments.set(Impairment::DataCorrupt, true);
    }

    /// Records that a loaded row cannot be decoded. This counts as corruption only if a checksum was wrong. An invalid
    /// row with a correct checksum was written that way, so the other replicas have the same row.
    pub fn report_undecodable_row(&mut self) {
        if self.health.has_wrong_checksum {
            self.report_corruption();
        }
    }

    /// Records that the loaded `row` cannot be decoded. This counts as corruption only if its checksum is wrong.
    pub fn report_invalid_row(&mut self, row: &[u8]) {
        if !has_valid_checksum(row) {
            self.report_corruption();
        }
    }

    /// Records whether a row in the `results` of a load has a wrong checksum, for [`Self::report_undecodable_row`].
    ///
    /// Pages of channel logs are most of the loaded bytes. Their readers call [`Self::report_invalid_row`] after a
    /// failure instead, so that these checksums are computed only once.
    pub(super) fn verify_checksums(&mut self, waiter: &LoadWaiter, results: &[QueryResult]) {
        if !self.config.is_standalone() {
            let is_skipped = |result: &QueryResult| matches!(result, QueryResult::Page { .. }) && waiter.checks_pages();
            self.health.has_wrong_checksum |=
                results.iter().any(|result| !is_skipped(result) && result.has_wrong_checksum());
        }
    }
}
