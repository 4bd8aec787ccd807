//! A node's part in a backup: views of its database as it was at one moment, each with a thread that reads ranges of it.

use crate::rows::{self, END, Range, Wanted};
use crate::{Result, give_way, limits};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use tokio::sync::oneshot;
use wukong_api::ids::NodeId;
use wukong_api::store::Family;
use wukong_net::rpc::{Packed, Rpc, RpcClass};
use wukong_storage::{Frozen, Storage};
use wukong_util::sync::lock;

const GONE: &str = "the view of this backup is closed: the node was restarted, or nothing was read for too long";

/// The node RPC of backups.
#[derive(Debug, Serialize, Deserialize)]
pub enum BackupRpc {
    /// Response: the bytes that were read, as [`Packed`].
    Backup(Request),
}

impl Rpc for BackupRpc {
    fn class(&self) -> RpcClass {
        if matches!(self, Self::Backup(Request::Read(_))) { RpcClass::Slow } else { RpcClass::General }
    }
}

/// What a node is asked about the view of this name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// The node writes nothing from now until `Release`.
    Open(String),
    /// Fails if the node has not waited for it.
    Release(String),
    Read(Read),
    Close(String),
}

/// The body of `POST /backup/read`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Read {
    pub view: String,
    pub node_id: NodeId,
    pub ranges: Packed,
}

/// Ranges to read, and who waits for them. The first job of a view lets the node write again.
type Job = (Vec<Range>, oneshot::Sender<Result<Vec<u8>>>);

/// See the module.
pub struct Views {
    pub(crate) storage: Arc<Storage>,
    /// The one that was used last is last.
    open: Mutex<Vec<(String, SyncSender<Job>)>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Views {
    pub fn new(storage: Arc<Storage>) -> Self {
        Self { storage, open: Mutex::default(), threads: Mutex::default() }
    }

    /// Only the answer to a read has any bytes.
    pub async fn answer(&self, request: Request) -> Result<Vec<u8>> {
        match request {
            Request::Open(view) => self.open(view)?.await.map_err(|_| GONE)?,
            Request::Release(view) => return self.read(&view, Vec::new()).await,
            Request::Read(Read { view, ranges, .. }) => {
                // Their count stands before them.
                let few = |bytes: &Vec<u8>| postcard::from_bytes::<usize>(bytes).is_ok_and(|n| n <= limits::RANGES_MAX);
                let ranges = ranges.bytes().filter(few).and_then(|bytes| postcard::from_bytes(&bytes).ok());
                return self.read(&view, ranges.ok_or("ranges is not what `wukongim backup` sends")?).await;
            }
            Request::Close(view) => lock(&self.open).retain(|(name, _)| *name != view),
        }
        Ok(Vec::new())
    }

    fn open(&self, view: String) -> Result<oneshot::Receiver<()>> {
        let (mut open, mut threads) = (lock(&self.open), lock(&self.threads));
        threads.retain(|thread| !thread.is_finished());
        if threads.len() >= 2 * limits::VIEWS_MAX {
            return Err("too many backups begin at once".to_owned());
        }
        let ((jobs, waiting), (opened, told)) = (sync_channel(limits::READS_MAX), oneshot::channel());
        let storage = self.storage.clone();
        let thread = thread::Builder::new().name("backup".to_owned()).spawn(move || serve(&storage, opened, &waiting));
        threads.push(thread.map_err(|e| format!("cannot start a thread: {e}"))?);
        if open.len() == limits::VIEWS_MAX {
            open.remove(0);
        }
        open.push((view, jobs));
        Ok(told)
    }

    async fn read(&self, view: &str, ranges: Vec<Range>) -> Result<Vec<u8>> {
        let (back, answer) = oneshot::channel();
        {
            let mut open = lock(&self.open);
            let at = open.iter().position(|(name, _)| name == view).ok_or(GONE)?;
            open[at].1.try_send((ranges, back)).map_err(|e| match e {
                TrySendError::Full(_) => "too many reads wait for this view",
                TrySendError::Disconnected(_) => GONE,
            })?;
            open[at..].rotate_left(1);
        }
        answer.await.map_err(|_| GONE)?
    }
}

impl Drop for Views {
    /// The storage is closed only when nobody holds it.
    fn drop(&mut self) {
        lock(&self.open).clear();
        lock(&self.threads).drain(..).for_each(|thread| drop(thread.join()));
    }
}

fn serve(storage: &Storage, opened: oneshot::Sender<()>, jobs: &Receiver<Job>) {
    let (frozen, hold) = storage.freeze();
    let Some((_, released)) = opened.send(()).ok().and_then(|()| jobs.recv_timeout(limits::HOLD_MAX).ok()) else {
        return;
    };
    drop(hold);
    // Who has gone asks again.
    let _ = released.send(Ok(Vec::new()));
    give_way();
    while let Ok((ranges, back)) = jobs.recv_timeout(limits::VIEW_IDLE) {
        if !back.is_closed() {
            let _ = back.send(page(&frozen, &ranges));
        }
    }
}

/// As much of the ranges as one answer takes.
fn page(frozen: &Frozen<'_>, ranges: &[Range]) -> Result<Vec<u8>> {
    let (mut out, mut digested) = (Vec::new(), 0);
    if let Some(first) = ranges.first().filter(|range| range.family == Family::Log as u8) {
        frozen.warm(&first.from);
    }
    for Range { family, from, to, wanted } in ranges {
        let family = *Family::ALL.get(usize::from(*family)).ok_or("there is no such family")?;
        if let Wanted::Digest = wanted {
            let (mut digest, most) = (Sha256::new(), digested + limits::DIGESTED_MAX);
            frozen.scan(family, (from, to), false, |_, value| {
                rows::digest_value(&mut digest, value);
                digested += value.len();
                digested < most
            })?;
            rows::put(&mut out, family, &[], &digest.finalize());
        } else {
            let last = matches!(wanted, Wanted::Last);
            let ended = frozen.scan(family, (from, to), last, |key, value| {
                rows::put(&mut out, family, key, value);
                !last && out.len() < limits::PAGE_BYTES
            })?;
            if !ended && !last {
                break;
            }
        }
        out.push(END);
        if out.len() + digested >= limits::PAGE_BYTES {
            break;
        }
    }
    Ok(out)
}
