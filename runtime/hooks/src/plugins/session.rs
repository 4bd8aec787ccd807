//! One connection, from its first frame to its end (backend-integration 3.3).

use super::frame::{self, Frame, Request};
use super::host::Host;
use super::link::{End, Link, Unwritten};
use super::process::{self, Process};
use super::proto::{PluginInfo, StartupResp};
use super::rate::Rate;
use super::records::{check_number, unknown};
use super::socket::make_private_folder;
use super::{Plugins, limits, output};
use bytes::{Bytes, BytesMut};
use prost::Message as _;
use std::sync::Arc;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use wukong_util::sync::lock;

/// Room for one read.
const READ: usize = 16 * 1_024;

/// A request with its share of `limits::WAITING_BYTES`.
type Waiting = (Request, OwnedSemaphorePermit);

struct Frames {
    from: OwnedReadHalf,
    input: BytesMut,
}

impl Frames {
    async fn next(&mut self) -> Result<Frame, End> {
        loop {
            if let Some(frame) = frame::decode(&mut self.input).map_err(End::Fault)? {
                return Ok(frame);
            }
            self.input.reserve(READ);
            self.from.read_buf(&mut self.input).await.ok().filter(|read| *read > 0).ok_or(End::Closed)?;
        }
    }
}

struct Session {
    plugins: Arc<Plugins>,
    link: Arc<Link>,
    /// `None`: the server did not start it.
    process: Option<Arc<Process>>,
}

pub async fn serve(plugins: Arc<Plugins>, stream: UnixStream) {
    let trusted = [0, rustix::process::geteuid().as_raw()];
    let Some(peer) = stream.peer_cred().ok().filter(|peer| trusted.contains(&peer.uid())) else { return };
    let process = peer.pid().and_then(|pid| process::find(&plugins, pid));
    let (from, to) = stream.into_split();
    let mut frames = Frames { from, input: BytesMut::new() };
    let Ok(Ok(Frame::Connect { id, uid })) = timeout(limits::HANDSHAKE, frames.next()).await else { return };
    let (link, unwritten) = Link::new(uid);
    link.offer(frame::connack(id));
    let link = Arc::new(link);
    let host = Arc::new(Host::new(plugins.clone()));
    let session = Session { plugins, link: link.clone(), process };
    let (requests, waiting) = mpsc::channel(limits::WAITING_MAX);
    let end = tokio::select! {
        end = read(&link, frames, requests) => end,
        end = write(to, unwritten) => end,
        end = session.answer(&host, waiting) => end,
        end = session.see_out() => end,
        end = link.closed() => end,
    };
    if let (End::Fault(why), None) = (&end, &session.process) {
        tracing::warn!("the plugin {} is disconnected: {why}", output::printable(link.no.as_bytes()));
    }
    link.close(end);
    if session.is_current() {
        session.plugins.update(|state| state.links.remove(&link.no));
    }
    host.abandon_streams().await;
}

/// Never waits for anything but the socket, so heartbeats and answers get through however many requests wait.
async fn read(link: &Link, mut frames: Frames, requests: mpsc::Sender<Waiting>) -> End {
    let mut noise = Rate::per_second(limits::NOISE_PER_SECOND);
    let room = Arc::new(Semaphore::new(limits::WAITING_BYTES));
    loop {
        let useful = match frames.next().await {
            Err(end) => return end,
            Ok(Frame::Request(request)) => {
                let share = room.clone().try_acquire_many_owned((request.path.len() + request.body.len()) as u32);
                if !share.is_ok_and(|share| requests.try_send((request, share)).is_ok()) {
                    return End::Fault(
                        "it floods the server with requests, without waiting for the answers".to_owned(),
                    );
                }
                true
            }
            Ok(Frame::Response { id, status, body }) => link.answered(id, status, body),
            Ok(Frame::Heartbeat) => {
                link.offer(frame::heartbeat());
                false
            }
            Ok(Frame::Connect { .. } | Frame::Other) => false,
        };
        if !useful && !noise.take(1) {
            return End::Fault("it floods the server with frames that nobody asked for".to_owned());
        }
    }
}

async fn write(mut to: OwnedWriteHalf, mut unwritten: mpsc::Receiver<Unwritten>) -> End {
    while let Some((frame, tell)) = unwritten.recv().await {
        match timeout(limits::CALL, to.write_all(&frame)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => break,
            Err(_) => return End::Fault(format!("it hangs: it has not read a frame within {:?}", limits::CALL)),
        }
        if let Some(tell) = tell {
            let _ = tell.send(());
        }
    }
    End::Closed
}

/// `None`: there is no such path.
async fn respond(link: &Link, id: u64, answer: Option<Result<Vec<u8>, String>>) {
    let (status, body) = match answer {
        Some(Ok(body)) => (frame::OK, body),
        Some(Err(why)) => (frame::ERROR, why.into_bytes()),
        None => (frame::NOT_FOUND, Vec::new()),
    };
    let _ = link.write(frame::response(id, status, &body)).await;
}

impl Session {
    /// Whether its number stands for this connection.
    fn is_current(&self) -> bool {
        lock(&self.plugins.state).links.get(&self.link.no).is_some_and(|link| Arc::ptr_eq(link, &self.link))
    }

    /// Ends a connection that does not start, or is dismissed.
    async fn see_out(&self) -> End {
        if timeout(limits::HANDSHAKE, self.link.dismissed()).await.is_err() && !self.is_current() {
            return End::Closed;
        }
        self.link.dismissed().await;
        // It mostly ends the connection by itself, once it has finished what it was doing.
        let stop_timeout = self.plugins.home.stop_timeout;
        let _ = tokio::join!(self.link.request("/stop", &[], stop_timeout), sleep(stop_timeout));
        End::Closed
    }

    /// Begins requests in the order in which they came.
    async fn answer(&self, host: &Arc<Host>, mut waiting: mpsc::Receiver<Waiting>) -> End {
        let (mut rate, mut served, mut started) =
            (Rate::per_second(limits::REQUESTS_PER_SECOND), JoinSet::new(), false);
        while let Some((Request { id, path, body }, share)) = waiting.recv().await {
            rate.pace(1).await;
            if path == "/plugin/start" {
                started |= self.start(id, body).await;
            } else if started {
                if served.len() >= limits::SERVED_MAX {
                    served.join_next().await;
                }
                let (host, link) = (host.clone(), self.link.clone());
                served.spawn(async move {
                    let _held = (share, host.turn(&path).await);
                    respond(&link, id, host.answer(&path, body).await).await;
                });
            } else {
                respond(&self.link, id, Some(Err("/plugin/start has to come first".to_owned()))).await;
            }
        }
        End::Closed
    }

    /// Answers `/plugin/start`. False: it is refused.
    async fn start(&self, id: u64, info: Bytes) -> bool {
        let answer = self.register(info).await;
        let refused = answer.as_ref().err().cloned();
        respond(&self.link, id, Some(answer)).await;
        sleep(limits::WARM_UP).await;
        let no = &self.link.no;
        if let Some(why) = refused {
            tracing::warn!("the plugin {} is refused: {why}", output::printable(no.as_bytes()));
            self.link.dismiss();
            return false;
        }
        self.plugins.update(|state| {
            self.link.begin_serving();
            state.awaited.retain(|other| other != no);
        });
        tracing::info!("the plugin {no} runs");
        true
    }

    async fn register(&self, info: Bytes) -> Result<Vec<u8>, String> {
        let Self { plugins, link, process } = self;
        if info.len() > limits::INFO_MAX {
            return Err(format!("PluginInfo must be at most {} bytes", limits::INFO_MAX));
        }
        let info = PluginInfo::decode(info).map_err(|e| e.to_string())?;
        check_number(&info.no)?;
        if info.no != link.no {
            return Err("the number in /plugin/start has to be the uid of connect".to_owned());
        }
        match process {
            Some(process) => process.attach(plugins, link)?,
            None if plugins.options.socket.is_some() => {}
            None => return Err("this server did not start it; set plugin.socketPath to run plugins by hand".to_owned()),
        }
        let sandbox = plugins.sandboxes().join(&link.no);
        // Many plugins keep nothing, and the directory may be mounted read-only.
        if let Err(e) = make_private_folder(&sandbox) {
            tracing::warn!("the plugin {} can keep no files: cannot make {}: {e}", link.no, sandbox.display());
        }
        let file = process.as_ref().map(|process| process.file.clone());
        let alone = plugins.home.cluster.is_none();
        plugins.store(move |records| records.install(info, file, alone)).await?;
        let config = plugins.update(|state| {
            state.seen.insert(link.no.clone(), Instant::now());
            if let Some(first) =
                state.links.insert(link.no.clone(), link.clone()).filter(|first| !Arc::ptr_eq(first, link))
            {
                first.dismiss();
            }
            state.records.installed.get(&link.no).map(|plugin| plugin.config_json().into()).ok_or_else(unknown)
        })?;
        let sandbox_dir = sandbox.to_string_lossy().into_owned();
        Ok(StartupResp { node_id: plugins.home.node_id, success: true, sandbox_dir, config }.encode_to_vec())
    }
}
