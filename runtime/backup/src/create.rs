//! Implements `wukongim backup`: copies the rows of each slot from a running server into a repository.
//!
//! The rows are stored in *objects* (compressed files), and a [`Catalog`] lists the objects of one slot.

use crate::cluster_snapshot::VERSION;
use crate::packs::Packer;
use crate::quorum::ReplicaSet;
use crate::replicas::ChannelReplica;
use crate::repository::{BackupWriter, Catalog, FORMAT, Manifest, Object, Recipients, Repository, Reuse, check_level};
use crate::retry::{Failure, Retry};
use crate::rows::KeyRange;
use crate::slot_rows::{TableChunker, scan_slot};
use crate::source::{ServerClient, Source};
use crate::workers::for_each_slot;
use crate::{Error, Result, limits, lower_thread_priority};
use wukong_api::store::Family;
use wukong_api::store::keys::{NODE_SLOT, table};
use wukong_api::store::levels::{FEATURE_LEVEL, FIRST_LEVEL, marker_level};
use wukong_api::store::rows::{ClockRow, Counter, Downtime};

/// A slot that has been written to the repository.
pub struct SlotBackup {
    /// The object that holds `catalog`.
    pub object: Object,
    /// The list of the slot's other objects.
    pub catalog: Catalog,
    /// The highest seq of any channel in the slot.
    pub last_seq: u64,
}

/// Creates a backup. Returns its manifest and the total size in bytes of the objects that were written.
///
/// If there are `recipients`, the backup is encrypted. This function lowers the priority of the calling thread.
///
/// # Errors
/// Fails if the server is unreachable or has a different version, if a slot has no intact majority, if the repository
/// cannot be written, or if another backup or prune starts in the same repository.
pub fn create_backup(
    server: &ServerClient<'_>,
    repository: &Repository,
    reuse: Reuse,
    recipients: Option<Recipients>,
) -> Result<(Manifest, u64)> {
    lower_thread_priority();
    let (source, replicas) = open_with_quorums(server)?;
    let writer = BackupWriter::start(repository, reuse, recipients, &source.info.cluster)?;
    let slots = for_each_slot("backup", |slot| {
        let (_, (catalog, last_seq)) =
            replicas[usize::from(slot.0)].read_intact(true, |quorum| build_catalog(&source, &writer, quorum))?;
        Ok(SlotBackup { object: writer.put_catalog(slot, &catalog)?, catalog, last_seq })
    })?;
    finish_backup(&source, repository, writer, slots, false, FIRST_LEVEL)
}

/// Opens a snapshot that has a quorum of every slot. Also returns the replicas of each slot in that snapshot.
///
/// A slot that is moving may lack a quorum only briefly, so a snapshot without one is replaced for some seconds. Later
/// moves do not affect a snapshot, which keeps the rows of a deleted replica.
fn open_with_quorums<'a>(server: &'a ServerClient<'a>) -> Result<(Source<'a>, Vec<ReplicaSet>)> {
    let open = || -> Result<_> {
        let source = Source::open(server)?;
        check_level("the server", read_level(&source)?)?;
        let replicas = for_each_slot("find replicas", |slot| ReplicaSet::load(&source, slot))?;
        Ok((source, replicas))
    };
    Retry::new(limits::SERVER_RETRY_TIMEOUT).run(|| match open() {
        Ok((source, replicas)) => match replicas.iter().try_for_each(ReplicaSet::require_quorum) {
            Err(Error::Unavailable(reason)) => Err(Failure::Transient(reason)),
            result => Ok(result.map(|()| (source, replicas))),
        },
        Err(error) => Ok(Err(error)),
    })?
}

/// Writes the rows and messages of a slot to the repository. Returns the catalog that lists them, and the highest seq
/// of any channel in the slot.
fn build_catalog(source: &Source<'_>, writer: &BackupWriter<'_>, replicas: &ReplicaSet) -> Result<(Catalog, u64)> {
    let slot = replicas.slot;
    let mut chunker = TableChunker::new(writer);
    let (end, channels) = scan_slot(source, replicas, &[], |row| chunker.add(&row))?;
    let catalog = Catalog {
        epoch: end.epoch,
        applied: end.index,
        messages: channels.values().map(ChannelReplica::message_count).sum(),
        tables: chunker.finish()?,
        packs: Packer { source, writer, slot, channels: &channels, finder: None }
            .build_packs(writer.previous_packs(slot)?)?,
    };
    Ok((catalog, channels.values().map(|channel| channel.last_seq).max().unwrap_or(0)))
}

/// Writes the manifest of a backup that consists of `slots`. Returns the manifest, and the total size in bytes of the
/// objects that `writer` has written. `level_min` is the feature level of the data that does not come from `source`.
pub fn finish_backup(
    source: &Source<'_>,
    repository: &Repository,
    writer: BackupWriter<'_>,
    slots: Vec<SlotBackup>,
    is_incomplete: bool,
    level_min: u16,
) -> Result<(Manifest, u64)> {
    let (slots, catalogs, last_seqs): (Vec<_>, Vec<_>, Vec<_>) =
        slots.into_iter().map(|slot| (slot.object, slot.catalog, slot.last_seq)).collect();
    let plugins = source.info.plugins.as_ref().map(postcard::to_allocvec).transpose()?;
    let manifest = Manifest {
        format: FORMAT,
        name: repository.next_name(source.info.taken_ms)?,
        version: VERSION.to_owned(),
        feature_level: read_level(source)?.max(level_min),
        cluster: source.info.cluster.clone(),
        taken_ms: source.info.taken_ms,
        reserved_ms: read_reserved_ms(source)?,
        downtime: read_downtime(source)?,
        restore_history: source.info.restore_history,
        messages: catalogs.iter().map(|catalog| catalog.messages).sum(),
        bytes: catalogs.iter().flat_map(Catalog::objects).chain(&slots).map(|object| object.bytes).sum(),
        plugins: plugins.map(|encoded| writer.put(&encoded)).transpose()?,
        slots,
        last_seqs,
        is_incomplete,
        key_check: None,
    };
    writer.finish(manifest, &catalogs)
}

/// Returns the highest feature level of the stores in `source`. A store whose level markers are corrupt is skipped. If
/// that applies to all stores, the result is the level of this version, which is never too low.
fn read_level(source: &Source<'_>) -> Result<u16> {
    let mut level = None;
    for &store in &source.layout.stores {
        match source.read([(store, KeyRange::table(Family::Raft, NODE_SLOT, table::LEVEL_MARKER))]).last_row() {
            Err(Error::Corrupt(_)) => {}
            marker => level = level.max(Some(marker?.map_or(FIRST_LEVEL, |row| marker_level(&row.key)))),
        }
    }
    Ok(level.unwrap_or(FEATURE_LEVEL))
}

/// Returns the downtime of the nodes in `source`, up to the time of the backup. If no node has a readable stored time,
/// the result is the longest possible downtime.
fn read_downtime(source: &Source<'_>) -> Result<Downtime> {
    let mut downtime = Downtime::NONE;
    let mut stored_ms = 0;
    for &store in &source.layout.stores {
        let row = source.read([(store, KeyRange::table(Family::Raft, NODE_SLOT, table::CLOCK))]).last_row();
        let clock = match row.and_then(|row| row.map(|row| row.decode::<ClockRow>()).transpose()) {
            Err(Error::Corrupt(_)) => continue,
            clock => clock?.unwrap_or_default(),
        };
        downtime.merge(clock.downtime);
        stored_ms = clock.steady_ms.max(stored_ms);
    }
    // A restored server continues from `taken_ms`, which comes from a system clock that no node has checked.
    downtime.record(stored_ms, source.info.taken_ms);
    Ok(downtime)
}

/// Returns the highest message id reservation of all nodes in `source`, in milliseconds since the Unix epoch. A message
/// id contains a timestamp, so a node reserves ids by storing the time up to which it may generate them.
///
/// A node whose rows are corrupt is skipped, like a node that is not in `source`. Of running nodes, only one of three
/// or more may be skipped. A restore also checks the ids of the stored messages.
fn read_reserved_ms(source: &Source<'_>) -> Result<u64> {
    let store_count = source.layout.stores.len();
    let mut skips_left = if source.is_running() { usize::from(store_count > 2) } else { store_count };
    let mut reserved_ms = 0;
    for &store in &source.layout.stores {
        let mut blocks = source.read([(store, KeyRange::table(Family::Raft, NODE_SLOT, table::ID_BLOCK))]);
        let mut read_blocks = || -> Result<()> {
            while let Some(row) = blocks.next_row()? {
                reserved_ms = reserved_ms.max(row.decode::<Counter>()?.value);
            }
            Ok(())
        };
        match read_blocks() {
            Err(Error::Corrupt(_)) if skips_left > 0 => skips_left -= 1,
            result => result?,
        }
    }
    Ok(reserved_ms)
}
