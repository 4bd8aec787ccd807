//! Implements `wukongim backup --data-dir`: creates a backup from the data directories of stopped nodes.
//!
//! If the directories include a quorum of a slot, the slot is backed up as from a running cluster. Otherwise the slot
//! is *incomplete*, and gets the best data that exists: that of its remaining replicas, that of the last backup, or
//! none.
//!
//! The rows of one slot refer to the messages of others, so the work has two phases. The first copies the messages and
//! finds the end of each log. The second copies the rows, and lowers the seqs that lie beyond these ends (`clamp`).

mod clamp;
mod directories;
mod rebuild;
mod report;
#[cfg(test)]
mod tests;

pub use report::RecoveryReport;

use crate::create::{SlotBackup, finish_backup};
use crate::generations::UNKNOWN_GENERATIONS;
use crate::lossy::LossySlot;
use crate::packs::{MessageFinder, MessageRun, Packer, SeqsByGeneration};
use crate::quorum::ReplicaSet;
use crate::repository::{BackupWriter, Catalog, Manifest, Pack, Recipients, Repository, Reuse};
use crate::rows::Row;
use crate::slot_rows::{TableChunker, scan_slot};
use crate::source::Source;
use crate::workers::{for_each_slot, print_notice};
use crate::{Error, Result};
use bytes::Bytes;
use clamp::{Clamp, LogEnds, detach};
use report::SlotProblems;
use std::collections::BTreeMap;
use std::path::PathBuf;
use wukong_api::ids::{ChannelKey, ChannelNo, Position, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::retention::Deletions;
use wukong_api::store::rows::ChannelHead;
use wukong_api::tables::Command;
use wukong_api::tables::messages::updates::DeleteCommand;

/// The loss of data that the operator accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptedLoss {
    /// Every slot must have a quorum.
    Nothing,
    /// A slot may lack recent data, but must have a replica or be in an earlier backup.
    RecentData,
    /// A slot may also be empty.
    WholeSlots,
}

/// The origin of a slot's rows.
enum SlotOrigin {
    /// The replicas, and the deletions for [`MessageFinder::lost`] and [`MessageFinder::pruned`].
    Replicas {
        replicas: ReplicaSet,
        lost: BTreeMap<u64, Deletions>,
        pruned: BTreeMap<u64, Deletions>,
    },
    /// The slot's catalog in the last backup.
    LastBackup(Catalog),
    Empty,
}

/// The result of the first phase for one slot.
struct CopiedSlot {
    origin: SlotOrigin,
    /// The end of the slot's log.
    end: Position,
    packs: Vec<Pack>,
    /// The number of messages in `packs`.
    messages: u64,
    /// The highest seq of any channel.
    last_seq: u64,
    /// The last seq of each channel that has a log. Empty if the slot is complete.
    log_ends: BTreeMap<ChannelKey, u64>,
    /// The reason why the slot is incomplete, or `None` if it is complete.
    problem: Option<String>,
}

/// Creates a backup from the data directories `dirs`, which it does not modify. Returns the manifest, the total size in
/// bytes of the objects that were written, and the report of the data that may be missing.
///
/// If there are `recipients`, the backup is encrypted.
///
/// # Errors
/// Fails if a directory is in use or cannot be opened, if the directories belong to different clusters, if the backup
/// could lack more than `accepted` allows, or if the repository cannot be written.
pub fn create_backup_from_dirs(
    dirs: &[PathBuf],
    accepted: AcceptedLoss,
    repository: &Repository,
    reuse: Reuse,
    recipients: Option<Recipients>,
) -> Result<(Manifest, u64, RecoveryReport)> {
    let source = directories::open(dirs)?;
    let replicas = for_each_slot("find replicas", |slot| ReplicaSet::load(&source, slot))?;
    let last_backup = repository.last_complete_backup(&source.info.cluster)?;
    check_loss(&replicas, accepted, last_backup.is_some())?;
    let writer = BackupWriter::start(repository, reuse, recipients, &source.info.cluster)?;
    let recovery = Recovery { source: &source, repository, writer: &writer, accepted, last_backup };
    let mut copied = for_each_slot("back up messages", |slot| recovery.copy_messages(&replicas[usize::from(slot.0)]))?;

    let mut report = RecoveryReport::default();
    let mut ends = LogEnds { slots: BTreeMap::new(), skipped_seqs: source.info.restore_history.skipped_seqs };
    for (slot, copied) in (0..).map(SlotId).zip(&mut copied) {
        if let SlotOrigin::Replicas { lost, .. } = &copied.origin {
            report.corrupt_messages.extend(lost.values().cloned());
            let heads = source.lossy_slot(slot).into_iter().flat_map(|lossy| &lossy.rebuilt_heads);
            let unknown = heads.filter(|(.., head)| UNKNOWN_GENERATIONS.contains(&head.generation));
            report.unknown_logs.extend(unknown.map(|(store, group, _)| (store.node, group.clone())));
        }
        if let Some(problem) = &copied.problem {
            report.slots.add(slot, problem.clone());
            ends.slots.insert(slot, std::mem::take(&mut copied.log_ends));
        }
    }
    let slots = for_each_slot("back up rows", |slot| recovery.copy_rows(slot, &copied[usize::from(slot.0)], &ends))?;
    let (slots, reached): (Vec<_>, Vec<_>) = slots.into_iter().unzip();
    for (channel, seq) in reached.into_iter().flatten() {
        let last_seq = ends.last_seq(&channel);
        let (_, highest) = report.channels.entry(channel).or_insert((last_seq, seq));
        *highest = seq.max(*highest);
    }
    let uses_backup = copied.iter().any(|slot| matches!(slot.origin, SlotOrigin::LastBackup(_)))
        || replicas.iter().any(|set| source.lossy_slot(set.slot).is_some());
    let level_min = recovery.last_backup.filter(|_| uses_backup).map_or(0, |backup| backup.feature_level);
    let (manifest, written) = finish_backup(&source, repository, writer, slots, !report.slots.is_empty(), level_min)?;
    Ok((manifest, written, report))
}

const CORRUPT_ROWS_PROBLEM: &str = "corrupt rows were taken from other copies, which may be older, or were left out";
const ACCEPT_LOSS_REMEDY: &str = "Add the data directories of the other nodes with --data-dir. If they are lost, add \
    --accept-loss to back up the data that is left";
const EMPTY_SLOTS_REMEDY: &str = "The repository has no complete backup of this cluster to take them from. Add the \
    data directories of other nodes, or use the repository that has such a backup. To give up all users and channels \
    of these slots, add --allow-empty-slots";

/// Fails if the backup could lack more than `accepted` allows, before anything is written.
fn check_loss(replicas: &[ReplicaSet], accepted: AcceptedLoss, has_backup: bool) -> Result<()> {
    let is_refused = |set: &ReplicaSet| match accepted {
        AcceptedLoss::Nothing => !set.has_quorum(),
        AcceptedLoss::RecentData => set.best().is_none() && !has_backup && !set.has_corrupt_replica(),
        AcceptedLoss::WholeSlots => false,
    };
    let mut problems = SlotProblems::default();
    replicas.iter().filter(|set| is_refused(set)).for_each(|set| problems.add(set.slot, set.describe_shortage()));
    if problems.is_empty() {
        return Ok(());
    }
    let remedy = if accepted == AcceptedLoss::Nothing { ACCEPT_LOSS_REMEDY } else { EMPTY_SLOTS_REMEDY };
    Err(Error::Usage(format!("the backup could lack acknowledged data.\n{}\n{remedy}", problems.to_text())))
}

/// The inputs that all slots share.
struct Recovery<'a> {
    source: &'a Source<'a>,
    repository: &'a Repository,
    writer: &'a BackupWriter<'a>,
    accepted: AcceptedLoss,
    /// The newest backup of the cluster that was not created with a loss, or `None` if there is none.
    last_backup: Option<Manifest>,
}

impl Recovery<'_> {
    /// Runs the first phase for one slot: selects the origin of its data, and copies its messages.
    fn copy_messages(&self, replicas: &ReplicaSet) -> Result<CopiedSlot> {
        let needs_quorum = self.accepted == AcceptedLoss::Nothing;
        let error = match self.copy_readable_rows(replicas) {
            Err(Error::Corrupt(error)) => error,
            result => return result,
        };
        if needs_quorum {
            return Err(Error::Corrupt(format!("{error}. {ACCEPT_LOSS_REMEDY}")));
        } else if replicas.best().is_some() {
            print_notice(&format!("slot {}: no replica is usable: {error}", replicas.slot));
        }
        match &self.last_backup {
            Some(manifest) => self.copy_from_backup(replicas.slot, manifest),
            None if self.accepted == AcceptedLoss::WholeSlots => Ok(CopiedSlot {
                origin: SlotOrigin::Empty,
                end: Position::default(),
                packs: Vec::new(),
                messages: 0,
                last_seq: 0,
                log_ends: BTreeMap::new(),
                problem: Some("no usable replica and no backup; all their data is lost".to_owned()),
            }),
            None => Err(Error::Corrupt(format!("some slots have no intact replica: {error}. {EMPTY_SLOTS_REMEDY}"))),
        }
    }

    /// Copies the slot from its replicas. Corrupt rows are skipped only if that is necessary and a loss is accepted.
    fn copy_readable_rows(&self, replicas: &ReplicaSet) -> Result<CopiedSlot> {
        let slot = replicas.slot;
        let copy = |subset: &ReplicaSet| self.copy_from_replicas(subset, &[]);
        let intact = if replicas.has_quorum() {
            replicas.read_intact(true, copy).map(|(_, copied)| copied)
        } else if replicas.has_corrupt_replica() {
            Err(Error::Corrupt("a replica with corrupt Raft state may have the only copy of a message".to_owned()))
        } else if replicas.is_partial() && self.last_backup.is_some() {
            Err(Error::Corrupt("a move has not finished copying the slot".to_owned()))
        } else {
            copy(replicas)
        };
        let salvaged = ReplicaSet::salvage(self.source, slot)?;
        match intact {
            Err(Error::Corrupt(error)) if self.accepted != AcceptedLoss::Nothing && salvaged.best().is_some() => {
                print_notice(&format!("slot {slot}: using the readable rows of all replicas: {error}"));
                self.merge_copies(replicas, &salvaged)
            }
            result => result,
        }
    }

    /// Copies the readable rows of all stores and of the last backup. `salvaged` has the `intact` replicas and those
    /// whose Raft state is corrupt.
    fn merge_copies(&self, intact: &ReplicaSet, salvaged: &ReplicaSet) -> Result<CopiedSlot> {
        let slot = intact.slot;
        let mut packs = Vec::new();
        let mut backup = None;
        let end = |set: &ReplicaSet| set.best().map(|best| best.end.index);
        let mut lossy = LossySlot { origins: salvaged.table_origins(self.source)?, ..LossySlot::default() };
        if let Some(manifest) = &self.last_backup {
            let catalog = self.backup_catalog(slot, manifest)?;
            self.scan_backup(&catalog, |row| {
                lossy.backup_rows.insert((row.family, row.key.to_vec()), row.value);
                Ok(())
            })?;
            // The log of a dirty channel ends with its last message. The messages themselves stay in their packs.
            for pack in &catalog.packs {
                for run in self.repository.get_value::<Vec<MessageRun>>(&pack.runs)? {
                    let key = keys::log(slot, ChannelNo(run.generation), *run.seqs.end());
                    lossy.backup_rows.insert((Family::Log, key.to_vec()), Bytes::new());
                }
            }
            backup = Some(ReplicaSet::of_last_backup(slot, Position { epoch: catalog.epoch, index: catalog.applied }));
            packs = catalog.packs;
        }
        rebuild::rebuild_heads(self.source, self.repository, slot, &packs, &mut lossy)?;
        self.source.skip_corrupt_rows(slot, lossy);
        // The set provides only the tables. The channels come from all copies.
        let copy = |set: &ReplicaSet| Ok(set.read_intact(false, |subset| self.copy_from_replicas(subset, &packs))?.1);
        let newest = match &backup {
            _ if intact.has_quorum() => intact,
            Some(backup) if salvaged.is_partial() && end(salvaged) < end(backup) => backup,
            _ if end(intact) < end(salvaged) => return copy(salvaged),
            _ => intact,
        };
        match copy(newest) {
            Err(Error::Corrupt(_)) => copy(salvaged),
            result => result,
        }
    }

    /// Copies the messages of `replicas`. A message that none of them can read is searched in `backup_packs`.
    fn copy_from_replicas(&self, replicas: &ReplicaSet, backup_packs: &[Pack]) -> Result<CopiedSlot> {
        let source = self.source;
        let writer = self.writer;
        let slot = replicas.slot;
        // The rows are read now too, so that the second phase meets no corruption.
        let (end, channels) = scan_slot(source, replicas, &[], |_| Ok(()))?;
        let mut finder = MessageFinder::new(source, self.repository, replicas, backup_packs)?;
        let mut packer = Packer { source, writer, slot, channels: &channels, finder: Some(&mut finder) };
        let packs = packer.build_packs(writer.previous_packs(slot)?)?;
        let deletions = |seqs: SeqsByGeneration| {
            BTreeMap::from_iter(seqs.into_iter().map(|(generation, runs)| {
                (
                    generation,
                    Deletions { seqs: runs.into_iter().collect(), ..Deletions::empty(&channels[&generation].key) },
                )
            }))
        };
        let lost = deletions(finder.lost);
        let pruned = deletions(finder.pruned);
        let minority = (!replicas.has_quorum()).then(|| self.describe_minority(replicas, end)).transpose()?;
        let corruption = source.lossy_slot(slot).map(|_| CORRUPT_ROWS_PROBLEM.to_owned());
        let problem = minority.into_iter().chain(corruption).reduce(|a, b| format!("{a}; {b}"));
        let logs = channels.values().filter(|channel| problem.is_some() && channel.last_seq > 0);
        Ok(CopiedSlot {
            origin: SlotOrigin::Replicas { replicas: replicas.clone(), lost, pruned },
            end,
            packs,
            messages: channels.values().map(|channel| channel.message_count()).sum(),
            last_seq: channels.values().map(|channel| channel.last_seq).max().unwrap_or(0),
            log_ends: logs.map(|channel| (detach(&channel.key), channel.last_seq)).collect(),
            problem,
        })
    }

    /// Describes the problem of a slot whose `replicas` are no quorum, and whose log ends at `end`.
    fn describe_minority(&self, replicas: &ReplicaSet, end: Position) -> Result<String> {
        let shortage = replicas.describe_shortage();
        let Some(manifest) = &self.last_backup else { return Ok(shortage) };
        let catalog = self.repository.try_get_value::<Catalog>(&manifest.slots[usize::from(replicas.slot.0)])?;
        if catalog.is_none_or(|catalog| catalog.applied <= end.index) {
            return Ok(shortage);
        }
        Ok(format!("{shortage}. Backup {} is newer than the replicas; consider restoring it instead", manifest.name))
    }

    fn backup_catalog(&self, slot: SlotId, manifest: &Manifest) -> Result<Catalog> {
        self.repository.check_identity(manifest)?;
        crate::repository::check_level("the last backup", manifest.feature_level)?;
        self.repository.get_value(&manifest.slots[usize::from(slot.0)])
    }

    /// Reads and stores the packs again, which checks them and encrypts them to the recipients of the new backup.
    fn copy_from_backup(&self, slot: SlotId, manifest: &Manifest) -> Result<CopiedSlot> {
        let catalog = self.backup_catalog(slot, manifest)?;
        let mut logs = BTreeMap::new();
        self.scan_backup(&catalog, |row| {
            if row.family == Family::Raft && row.key.get(2) == Some(&table::HEAD) {
                let channel = keys::parse_channel(&row.key).ok_or_else(|| row.corruption_error())?;
                let head: ChannelHead = row.decode()?;
                logs.insert(head.generation, (detach(&channel), head.end.index));
            }
            Ok(())
        })?;
        let mut packs = Vec::new();
        for pack in &catalog.packs {
            let runs: Vec<MessageRun> = self.repository.get_value(&pack.runs)?;
            // The log of a dirty channel extends beyond its head row.
            for run in &runs {
                logs.entry(run.generation).and_modify(|(_, last_seq)| *last_seq = (*last_seq).max(*run.seqs.end()));
            }
            let messages = self.writer.put_messages(&self.repository.get(&pack.messages)?)?;
            packs.push(Pack { messages, runs: self.writer.put_unencrypted(&runs)? });
        }
        Ok(CopiedSlot {
            end: Position { epoch: catalog.epoch, index: catalog.applied },
            packs,
            messages: catalog.messages,
            last_seq: logs.values().map(|(_, last_seq)| *last_seq).max().unwrap_or(0),
            log_ends: logs.into_values().filter(|(_, last_seq)| *last_seq > 0).collect(),
            problem: Some(format!("no usable replica; taken from backup {}, without later data", manifest.name)),
            origin: SlotOrigin::LastBackup(catalog),
        })
    }

    /// Visits the rows of `catalog` other than its messages.
    fn scan_backup(&self, catalog: &Catalog, mut visit: impl FnMut(Row) -> Result<()>) -> Result<()> {
        for object in &catalog.tables {
            let mut rows = self.repository.get(object)?;
            while !rows.is_empty() {
                visit(Row::split_from(&mut rows)?)?;
            }
        }
        Ok(())
    }

    /// Runs the second phase for one slot. Also returns the highest seq that its rows name beyond the end of each log.
    fn copy_rows(
        &self,
        slot: SlotId,
        copied: &CopiedSlot,
        ends: &LogEnds,
    ) -> Result<(SlotBackup, BTreeMap<ChannelKey, u64>)> {
        let mut chunker = TableChunker::new(self.writer);
        let mut clamp = Clamp::new(ends, slot);
        let visit = |row: Row| clamp.apply(row)?.map_or(Ok(()), |row| chunker.add(&row));
        match &copied.origin {
            SlotOrigin::Replicas { replicas, lost, pruned } => {
                let deletes = lost.clone().into_iter().chain(pruned.clone()).map(|(generation, deletions)| {
                    Command::Delete(Box::new(DeleteCommand {
                        generation,
                        deletions,
                        reported_ids: Vec::new(),
                        queued_ids: Vec::new(),
                        senders: Vec::new(),
                    }))
                });
                scan_slot(self.source, replicas, &Vec::from_iter(deletes), visit)?;
            }
            SlotOrigin::LastBackup(catalog) => self.scan_backup(catalog, visit)?,
            SlotOrigin::Empty => {}
        }
        let Position { epoch, index } = copied.end;
        let tables = chunker.finish()?;
        let mut catalog =
            Catalog { epoch, applied: index, messages: copied.messages, tables, packs: copied.packs.clone() };
        if copied.problem.is_some() {
            catalog.skip_lost_entries(self.source.info.taken_ms);
        }
        let backup =
            SlotBackup { object: self.writer.put_catalog(slot, &catalog)?, catalog, last_seq: copied.last_seq };
        Ok((backup, clamp.reached))
    }
}
