//! Implements `wukongim restore --salvage`: derives a consistent backup from the readable files of a corrupt one.
//!
//! Each slot that has lost data gets a new catalog, which exists only in memory. The ordinary restore then runs on the
//! result. The new catalogs follow three rules:
//!
//! - A lost message counts as deleted, and its seq is not assigned again.
//! - A message is left out if its channel is unknown, or if a lost row may have marked it as deleted.
//! - The [`LossReport`] lists everything that is lost or left out.

mod channel;
mod report;
mod slot;
mod updates;

pub use report::LossReport;

use crate::repository::{Catalog, Manifest, Repository};
use crate::restore::check_target;
use crate::workers::for_each_slot;
use crate::{Result, limits};
use report::SlotLoss;
use slot::SlotSalvage;
use std::path::Path;
use wukong_api::ids::{Epoch, SlotId};
use wukong_storage::{BulkDb, RESTORING_FILE, file};

/// Returns a manifest that references only readable data, and the report of the data that it lacks. `dir` is the target
/// of the restore that follows.
///
/// # Errors
/// Fails if `dir` is not empty, if the store is unavailable, or if an intact file has an unsupported encoding.
pub fn salvage(repository: &Repository, manifest: &Manifest, dir: &Path) -> Result<(Manifest, LossReport)> {
    crate::repository::check_level("the backup", manifest.feature_level)?;
    // Reject a wrong directory before the whole backup is read. An interrupted restore is checked later, because it
    // belongs to the manifest that this function returns.
    if !dir.join(RESTORING_FILE).exists() {
        check_target(manifest, dir)?;
    }
    let slots = for_each_slot("salvage", |slot| salvage_slot(repository, manifest, slot))?;
    let are_plugins_lost = repository.check_objects(&manifest.plugins)?.is_data_lost;
    let mut salvaged = manifest.clone();
    salvaged.plugins.take_if(|_| are_plugins_lost);
    salvaged.messages = slots.iter().map(|slot| slot.messages).sum();
    let in_lost_catalogs = manifest.messages.saturating_sub(slots.iter().map(|slot| slot.original_messages).sum());
    let mut losses = Vec::new();
    let mut unknown_to = 0;
    for (index, (reference, slot)) in salvaged.slots.iter_mut().zip(slots).enumerate() {
        let Some((catalog, loss)) = slot.replacement else { continue };
        *reference = repository.put_in_memory(&postcard::to_allocvec(&catalog)?);
        if loss.has_unknown_channels {
            // An older manifest has no last seqs. Estimate them from the packs, or from the number of lost messages.
            let estimate = loss.unknown_channels_last_seq.max(manifest.restore_history.skipped_seqs + in_lost_catalogs);
            unknown_to = unknown_to.max(manifest.last_seqs.get(index).copied().unwrap_or(estimate));
        }
        losses.push(loss);
    }
    // A channel whose name is lost will be created again like a new channel. Make all new channels start above its
    // seqs.
    let skipped = &mut salvaged.restore_history.skipped_seqs;
    *skipped = unknown_to.min(limits::SALVAGE_SKIP_MAX).max(*skipped);
    take_over_failed_restore(manifest, &salvaged, dir)?;
    let report = LossReport {
        backup: manifest.name.clone(),
        lost_messages: manifest.messages.saturating_sub(salvaged.messages),
        files: repository.faults(),
        slots: losses,
        are_plugins_lost,
        new_channels_start_above: salvaged.restore_history.skipped_seqs,
        unknown_channels_last_seq: unknown_to,
    };
    Ok((salvaged, report))
}

/// If `dir` contains an incomplete restore of `original`, turns it into an incomplete restore of `salvaged`. The slots
/// that have lost nothing are then not restored again.
fn take_over_failed_restore(original: &Manifest, salvaged: &Manifest, dir: &Path) -> Result<()> {
    if !dir.join(RESTORING_FILE).exists() {
        return Ok(());
    }
    let _lock = BulkDb::lock(dir)?;
    if file::read_checksummed(&dir.join(RESTORING_FILE))?.is_none_or(|text| text.trim() != original.identity()) {
        return Ok(());
    }
    let db = BulkDb::open(dir)?;
    for (slot, (old, new)) in (0..).map(SlotId).zip(original.slots.iter().zip(&salvaged.slots)) {
        if old != new {
            db.delete_slot(slot)?;
        }
    }
    Ok(file::write_atomic(dir, RESTORING_FILE, file::append_checksum(&(salvaged.identity() + "\n")).as_bytes())?)
}

/// The result of [`salvage_slot`].
struct SalvagedSlot {
    /// The number of messages that the slot's catalog lists, or 0 if the catalog is lost.
    original_messages: u64,
    /// The number of messages that will be restored.
    messages: u64,
    /// The new catalog and the data that it lacks, or `None` if the slot has lost nothing.
    replacement: Option<(Catalog, SlotLoss)>,
}

fn salvage_slot(repository: &Repository, manifest: &Manifest, slot: SlotId) -> Result<SalvagedSlot> {
    let Some(original) = repository.try_get_value::<Catalog>(&manifest.slots[usize::from(slot.0)])? else {
        let mut catalog = Catalog { epoch: Epoch(0), applied: 0, messages: 0, tables: Vec::new(), packs: Vec::new() };
        catalog.skip_lost_entries(manifest.taken_ms);
        let replacement = Some((catalog, SlotLoss::everything(slot)));
        return Ok(SalvagedSlot { original_messages: 0, messages: 0, replacement });
    };
    let is_data_lost = repository.check_objects(original.objects())?.is_data_lost;
    let replacement = is_data_lost.then(|| SlotSalvage::run(repository, slot, &original)).transpose()?;
    let messages = replacement.as_ref().map_or(original.messages, |(catalog, _)| catalog.messages);
    Ok(SalvagedSlot { original_messages: original.messages, messages, replacement })
}
