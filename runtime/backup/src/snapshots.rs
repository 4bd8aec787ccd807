//! The server side of a backup: opens RocksDB snapshots and serves key ranges from them.
//!
//! Each open snapshot has its own low-priority thread.

use crate::rows::{self, END_OF_RANGE, KeyRange, ReadMode, UNREADABLE};
use crate::{Error, Result, limits, lower_thread_priority};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use tokio::sync::oneshot;
use wukong_api::ids::NodeId;
use wukong_api::store::Family;
use wukong_api::store::keys::{self, NODE_SLOT, table};
use wukong_api::store::rows::{Replica, RowFormat};
use wukong_api::store::versions::StoreVersions;
use wukong_net::rpc::{Base64Bytes, Rpc, RpcClass};
use wukong_storage::{DbSnapshot, Storage};
use wukong_util::sync::lock;

const STORE_EXCLUDED: &str =
    "the data directory of this node is an older copy or corrupt; create the backup through another node";
const INVALID_RANGES: &str = "ranges is invalid: expected the encoding that `wukongim backup` sends";

/// The node RPC methods for backups.
#[derive(Debug, Serialize, Deserialize)]
pub enum BackupRpc {
    /// Executes a snapshot request. The response is the result of [`BackupSnapshots::handle`] as [`Base64Bytes`].
    Backup(SnapshotRequest),
}

impl Rpc for BackupRpc {
    fn class(&self) -> RpcClass {
        if matches!(self, Self::Backup(SnapshotRequest::Read(_))) { RpcClass::Slow } else { RpcClass::General }
    }
}

/// An operation on one node's snapshot. The `String` is the snapshot name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SnapshotRequest {
    /// Opens the snapshot and pauses writes until `ResumeWrites` arrives, for at most one second.
    Open(String),
    /// Resumes writes. Fails if the pause has already timed out, because the snapshots of the different nodes may then
    /// be inconsistent with each other.
    ResumeWrites(String),
    /// Reads one page of rows from the snapshot.
    Read(ReadRequest),
    /// Releases the snapshot. Succeeds even if the snapshot does not exist.
    Close(String),
}

/// The request body of `POST /backup/read`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadRequest {
    /// The snapshot name returned by `POST /backup/begin`.
    pub snapshot: String,
    /// The node to read from.
    pub node_id: NodeId,
    /// The key ranges to read, as a postcard-encoded list of at most 1,024 ranges.
    pub ranges: Base64Bytes,
}

/// A request to a snapshot thread: the ranges to read and the sender for the response.
///
/// `ResumeWrites` is sent as a job without ranges. The thread assumes that its first job is this request, and resumes
/// writes instead of reading.
type ReadJob = (Vec<KeyRange>, oneshot::Sender<Result<Vec<u8>>>);

/// The backup snapshots that are open on this node.
pub struct BackupSnapshots {
    pub(crate) storage: Arc<Storage>,
    /// The name and job queue of each snapshot, least recently used first.
    active: Mutex<Vec<(String, SyncSender<ReadJob>)>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl BackupSnapshots {
    /// Creates an empty set of snapshots for `storage`. Threads are only started when a snapshot is opened.
    pub fn new(storage: Arc<Storage>) -> Self {
        Self { storage, active: Mutex::default(), threads: Mutex::default() }
    }

    /// Executes `request` on this node. For a read, returns the encoded rows and their checksum. For `Open`, returns
    /// this node's [`Replica`] in the postcard encoding. Returns no bytes for other requests.
    ///
    /// # Errors
    /// Fails if the snapshot is closed, if too many snapshots or reads are pending, or if the ranges are invalid.
    /// Opening, reading and closing fail if the data directory may be an older copy, which must not count toward
    /// a majority.
    pub async fn handle(&self, request: SnapshotRequest) -> Result<Vec<u8>> {
        match request {
            SnapshotRequest::Open(snapshot) => {
                self.open(snapshot)?.await.map_err(|_| Error::SnapshotClosed)??;
                let identity = self.storage.dir().identity();
                return Ok(postcard::to_allocvec(&Replica { node: identity.node, store: identity.store })?);
            }
            SnapshotRequest::ResumeWrites(snapshot) => return self.read(&snapshot, Vec::new()).await,
            SnapshotRequest::Read(ReadRequest { snapshot, ranges, .. }) => {
                // Postcard encodes the length first, so the limit can be checked before decoding the ranges.
                let is_within_limit =
                    |bytes: &Vec<u8>| postcard::from_bytes::<usize>(bytes).is_ok_and(|n| n <= limits::RANGES_MAX);
                let invalid = || Error::Rejected(INVALID_RANGES.to_owned());
                let request = ranges.decode().filter(is_within_limit).ok_or_else(invalid)?;
                let ranges = postcard::from_bytes(&request).map_err(|_| invalid())?;
                let mut page = match self.read(&snapshot, ranges).await {
                    // An error response would be retried, but the command must use another replica instead.
                    Err(Error::Database(error)) => [&[UNREADABLE][..], error.to_string().as_bytes()].concat(),
                    page => page?,
                };
                let checksum = rows::page_checksum(&request, &page);
                page.extend(checksum);
                return Ok(page);
            }
            SnapshotRequest::Close(snapshot) => {
                lock(&self.active).retain(|(name, _)| *name != snapshot);
                // A new backup uses only the nodes on which this request succeeds.
                let storage = self.storage.clone();
                tokio::task::spawn_blocking(move || check_store(&storage))
                    .await
                    .map_err(|_| Error::SnapshotClosed)??;
            }
        }
        Ok(Vec::new())
    }

    /// Spawns the thread for a new snapshot. The returned receiver completes when the snapshot is open.
    fn open(&self, snapshot: String) -> Result<oneshot::Receiver<Result<()>>> {
        let mut active = lock(&self.active);
        let mut threads = lock(&self.threads);
        threads.retain(|thread| !thread.is_finished());
        // The limit is above `SNAPSHOTS_MAX`, because the thread of a closed snapshot may not have exited yet.
        if threads.len() >= 2 * limits::SNAPSHOTS_MAX {
            return Err(Error::Unavailable("too many backups are starting at the same time".to_owned()));
        }
        let (jobs, jobs_rx) = sync_channel(limits::QUEUED_READS_MAX);
        let (opened_tx, opened_rx) = oneshot::channel();
        let storage = self.storage.clone();
        let thread =
            thread::Builder::new().name("backup".to_owned()).spawn(move || serve(&storage, opened_tx, &jobs_rx));
        threads.push(thread.map_err(|e| Error::System("start the backup thread", e))?);
        if active.len() == limits::SNAPSHOTS_MAX {
            active.remove(0);
        }
        active.push((snapshot, jobs));
        Ok(opened_rx)
    }

    async fn read(&self, snapshot: &str, ranges: Vec<KeyRange>) -> Result<Vec<u8>> {
        let (reply_to, response) = oneshot::channel();
        {
            let mut active = lock(&self.active);
            let index = active.iter().position(|(name, _)| name == snapshot).ok_or(Error::SnapshotClosed)?;
            active[index].1.try_send((ranges, reply_to)).map_err(|e| match e {
                TrySendError::Full(_) => Error::Unavailable("too many reads are queued for this snapshot".to_owned()),
                TrySendError::Disconnected(_) => Error::SnapshotClosed,
            })?;
            // Move the snapshot to the end of the list, as the most recently used.
            active[index..].rotate_left(1);
        }
        response.await.map_err(|_| Error::SnapshotClosed)?
    }
}

impl Drop for BackupSnapshots {
    /// Joins the snapshot threads, because the storage cannot close while they hold references to it.
    fn drop(&mut self) {
        lock(&self.active).clear();
        lock(&self.threads).drain(..).for_each(|thread| drop(thread.join()));
    }
}

/// Runs a snapshot thread: opens the snapshot, waits for `ResumeWrites`, and serves reads until the snapshot is closed
/// or its idle timeout expires.
fn serve(storage: &Storage, opened_tx: oneshot::Sender<Result<()>>, jobs: &Receiver<ReadJob>) {
    if let Err(error) = check_store(storage) {
        return drop(opened_tx.send(Err(error)));
    }
    let (snapshot, write_guard) = storage.pause_writes_and_snapshot();
    let Some((_, resume_reply)) =
        opened_tx.send(Ok(())).ok().and_then(|()| jobs.recv_timeout(limits::WRITE_PAUSE_MAX).ok())
    else {
        return;
    };
    drop(write_guard);
    // A failed send means that the requester is gone. It retries if it still needs the response.
    let _ = resume_reply.send(Ok(Vec::new()));
    lower_thread_priority();
    while let Ok((ranges, reply_to)) = jobs.recv_timeout(limits::SNAPSHOT_IDLE_TIMEOUT) {
        if !reply_to.is_closed() {
            let _ = reply_to.send(check_store(storage).and_then(|()| read_page(&snapshot, &ranges)));
        }
    }
}

/// Fails if the cluster excludes this store: its versions show a rollback, or cannot be read. A rollback can be
/// detected at any time, so the check reads the latest row instead of the snapshot.
fn check_store(storage: &Storage) -> Result<()> {
    let key = keys::singleton(NODE_SLOT, table::STORE_VERSIONS);
    match storage.inspect(|store| store.get(Family::Raft, &key)) {
        Ok(row) if row.as_ref().is_none_or(|row| StoreVersions::decode(row).is_ok_and(|v| !v.is_rolled_back)) => Ok(()),
        _ => Err(Error::Rejected(STORE_EXCLUDED.to_owned())),
    }
}

/// Reads `ranges` in order until the response is full. Each completed range is followed by `END_OF_RANGE`. Bytes that
/// are hashed for a digest count toward the size limit too.
pub fn read_page(snapshot: &DbSnapshot<'_>, ranges: &[KeyRange]) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    let mut digested_bytes = 0;
    if let Some(first) = ranges.first().filter(|range| range.family == Family::Log as u8) {
        snapshot.warm_cache(&first.from);
    }
    for KeyRange { family, from, to, mode } in ranges {
        let family = *Family::ALL
            .get(usize::from(*family))
            .ok_or_else(|| Error::Rejected("unknown column family".to_owned()))?;
        if let ReadMode::Digest = mode {
            let mut digest = Sha256::new();
            let bytes_max = digested_bytes + limits::DIGEST_BYTES_MAX;
            snapshot.scan(family, (from, to), false, |_, value| {
                rows::digest_value(&mut digest, value);
                digested_bytes += value.len();
                digested_bytes < bytes_max
            })?;
            rows::encode_row(&mut out, family, &[], &digest.finalize());
        } else {
            let last_only = matches!(mode, ReadMode::LastRow);
            let reached_end = snapshot.scan(family, (from, to), last_only, |key, value| {
                rows::encode_row(&mut out, family, key, value);
                !last_only && out.len() < limits::PAGE_BYTES
            })?;
            if !reached_end && !last_only {
                break;
            }
        }
        out.push(END_OF_RANGE);
        if out.len() + digested_bytes >= limits::PAGE_BYTES {
            break;
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;
    use std::time::Duration;
    use wukong_api::PersistClass;
    use wukong_api::ids::OpId;
    use wukong_api::store::WriteBatch;
    use wukong_storage::{DataDir, StorageOptions};

    #[test]
    fn writes_are_paused_from_open_until_resume() {
        let (dir, (completed_tx, completed)) = (tempfile::tempdir().unwrap(), channel());
        let data_dir = DataDir::open(dir.path(), NodeId(1), None).unwrap();
        let sink = Box::new(move |_, _| _ = completed_tx.send(()));
        let (storage, mut stores) = Storage::start(data_dir, 1, StorageOptions::default(), sink).unwrap();
        let snapshots = BackupSnapshots::new(Arc::new(storage));
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let handle = |request| runtime.block_on(snapshots.handle(request));
        // On a slow machine the pause can time out. `ResumeWrites` then fails, and the attempt shows nothing.
        let was_written = (1..=20).find_map(|attempt: u64| {
            let (name, key, mut batch) = (attempt.to_string(), attempt.to_be_bytes(), WriteBatch::new());
            batch.put(Family::Meta, &key, b"row");
            handle(SnapshotRequest::Open(name.clone())).unwrap();
            stores[0].persist(OpId(attempt), batch, PersistClass::Sync);
            thread::sleep(Duration::from_millis(100));
            let was_written = snapshots.storage.inspect(|store| store.get(Family::Meta, &key)).unwrap().is_some();
            let resumed = handle(SnapshotRequest::ResumeWrites(name));
            completed.recv().unwrap();
            resumed.ok().map(|_| was_written)
        });
        assert_eq!(was_written, Some(false));
    }

    #[test]
    fn store_with_corrupt_versions_serves_no_snapshot() {
        let (dir, (completed_tx, completed)) = (tempfile::tempdir().unwrap(), channel());
        let data_dir = DataDir::open(dir.path(), NodeId(1), None).unwrap();
        let sink = Box::new(move |_, _| _ = completed_tx.send(()));
        let (storage, mut stores) = Storage::start(data_dir, 1, StorageOptions::default(), sink).unwrap();
        let mut batch = WriteBatch::new();
        batch.put(Family::Raft, &keys::singleton(NODE_SLOT, table::STORE_VERSIONS), b"no valid row");
        stores[0].persist(OpId(1), batch, PersistClass::Sync);
        completed.recv().unwrap();
        let snapshots = BackupSnapshots::new(Arc::new(storage));
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let result = runtime.block_on(snapshots.handle(SnapshotRequest::Open("a".to_owned())));
        assert!(matches!(&result, Err(Error::Rejected(reason)) if reason == STORE_EXCLUDED), "{result:?}");
    }
}
