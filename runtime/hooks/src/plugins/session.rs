//! Serves one plugin connection: the handshake, the socket I/O, request dispatch and shutdown (backend-integration
//! 3.3).

use super::conn::{CloseReason, PluginConn, QueuedFrame};
use super::error::{PluginError, Result};
use super::frame::{self, Frame, Request};
use super::host::HostApi;
use super::process::{self, Process};
use super::proto::{PluginInfo, StartupResp};
use super::records::check_plugin_no;
use super::socket::create_private_dir;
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
use wukong_util::token_bucket::TokenBucket;

/// Minimum free space in the input buffer before each socket read, in bytes.
const READ_BUFFER_BYTES: usize = 16 * 1_024;

/// A request, and the permit that counts its size against `limits::QUEUED_REQUEST_BYTES_MAX`.
type QueuedRequest = (Request, OwnedSemaphorePermit);

struct FrameReader {
    socket_reader: OwnedReadHalf,
    input: BytesMut,
}

impl FrameReader {
    async fn next(&mut self) -> Result<Frame, CloseReason> {
        loop {
            if let Some(frame) = frame::decode(&mut self.input).map_err(|e| CloseReason::Fault(e.to_string()))? {
                return Ok(frame);
            }
            self.input.reserve(READ_BUFFER_BYTES);
            self.socket_reader
                .read_buf(&mut self.input)
                .await
                .ok()
                .filter(|bytes_read| *bytes_read > 0)
                .ok_or(CloseReason::Closed)?;
        }
    }
}

struct Session {
    plugins: Arc<Plugins>,
    conn: Arc<PluginConn>,
    /// The plugin's process, or `None` if the server did not start it.
    process: Option<Arc<Process>>,
}

/// Serves a connection until it closes. Accepts only processes that run as root or as the same OS user as the server.
pub async fn serve(plugins: Arc<Plugins>, stream: UnixStream) {
    let trusted_uids = [0, rustix::process::geteuid().as_raw()];
    let Some(peer) = stream.peer_cred().ok().filter(|peer| trusted_uids.contains(&peer.uid())) else { return };
    let process = peer.pid().and_then(|pid| process::find_by_pid(&plugins, pid));
    let (socket_reader, socket_writer) = stream.into_split();
    let mut frames = FrameReader { socket_reader, input: BytesMut::new() };
    let Ok(Ok(Frame::Connect { id, uid })) = timeout(limits::HANDSHAKE_TIMEOUT, frames.next()).await else { return };
    let (conn, queued_frames) = PluginConn::new(uid);
    conn.try_write(frame::connack(id));
    let conn = Arc::new(conn);
    let host = Arc::new(HostApi::new(plugins.clone()));
    let session = Session { plugins, conn: conn.clone(), process };
    let (requests, queued_requests) = mpsc::channel(limits::QUEUED_REQUESTS_MAX);
    let close_reason = tokio::select! {
        close_reason = read_loop(&conn, frames, requests) => close_reason,
        close_reason = write_loop(socket_writer, queued_frames) => close_reason,
        close_reason = session.serve_requests(&host, queued_requests) => close_reason,
        close_reason = session.watch_for_stop() => close_reason,
        close_reason = conn.closed() => close_reason,
    };
    // Log a fault only for a manually started plugin. If the server started the plugin, `process::supervise` logs the
    // fault.
    if let (CloseReason::Fault(reason), None) = (&close_reason, &session.process) {
        let plugin_no = output::printable(conn.plugin_no.as_bytes());
        tracing::warn!(plugin = %plugin_no, error = %reason, "plugin disconnected after a fault");
    }
    conn.close(close_reason);
    if session.is_current() {
        session.plugins.update(|state| state.conns.remove(&conn.plugin_no));
    }
    host.abandon_streams().await;
}

/// Reads and dispatches frames. This loop waits only for the socket, never for space in the request queue, so queued
/// requests cannot delay heartbeats and responses.
async fn read_loop(conn: &PluginConn, mut frames: FrameReader, requests: mpsc::Sender<QueuedRequest>) -> CloseReason {
    let mut unsolicited_limiter =
        TokenBucket::new(limits::UNSOLICITED_FRAMES_PER_SECOND, limits::BURST, std::time::Instant::now());
    let queue_bytes = Arc::new(Semaphore::new(limits::QUEUED_REQUEST_BYTES_MAX));
    loop {
        let is_expected = match frames.next().await {
            Err(close_reason) => return close_reason,
            Ok(Frame::Request(request)) => {
                let permit =
                    queue_bytes.clone().try_acquire_many_owned((request.path.len() + request.body.len()) as u32);
                if !permit.is_ok_and(|permit| requests.try_send((request, permit)).is_ok()) {
                    return CloseReason::Fault(
                        "the plugin floods the server with requests without waiting for responses".to_owned(),
                    );
                }
                true
            }
            Ok(Frame::Response { id, status, body }) => conn.on_response(id, status, body),
            Ok(Frame::Heartbeat) => {
                conn.try_write(frame::heartbeat());
                false
            }
            Ok(Frame::Connect { .. } | Frame::Other) => false,
        };
        if !is_expected && !unsolicited_limiter.try_acquire(std::time::Instant::now()) {
            return CloseReason::Fault("the plugin floods the server with frames that were not requested".to_owned());
        }
    }
}

async fn write_loop(mut socket_writer: OwnedWriteHalf, mut queued_frames: mpsc::Receiver<QueuedFrame>) -> CloseReason {
    while let Some((frame, written_tx)) = queued_frames.recv().await {
        match timeout(limits::CALL_TIMEOUT, socket_writer.write_all(&frame)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => break,
            Err(_) => {
                return CloseReason::Fault(format!(
                    "the plugin hangs: it did not read a frame within {:?}",
                    limits::CALL_TIMEOUT
                ));
            }
        }
        if let Some(written_tx) = written_tx {
            let _ = written_tx.send(());
        }
    }
    CloseReason::Closed
}

/// Writes the response to request `id`. A `result` of `None` means that the path is unknown.
async fn respond(conn: &PluginConn, id: u64, result: Option<Result<Vec<u8>>>) {
    let (status, body) = match result {
        Some(Ok(body)) => (frame::OK, body),
        Some(Err(reason)) => (frame::ERROR, reason.to_string().into_bytes()),
        None => (frame::NOT_FOUND, Vec::new()),
    };
    let _ = conn.write(frame::response(id, status, &body)).await;
}

impl Session {
    /// Returns `true` if this session's connection is the one that is registered for the plugin in `State::conns`.
    fn is_current(&self) -> bool {
        lock(&self.plugins.state).conns.get(&self.conn.plugin_no).is_some_and(|conn| Arc::ptr_eq(conn, &self.conn))
    }

    /// Waits until a stop is requested, sends `/stop` to the plugin, and returns after the stop timeout. Returns
    /// earlier if the plugin does not register with `/plugin/start` in time. In both cases, the caller then closes the
    /// connection.
    async fn watch_for_stop(&self) -> CloseReason {
        if timeout(limits::HANDSHAKE_TIMEOUT, self.conn.wait_for_stop_request()).await.is_err() && !self.is_current() {
            return CloseReason::Closed;
        }
        self.conn.wait_for_stop_request().await;
        // The plugin usually closes the connection before the timeout, after it has finished its current work.
        let stop_timeout = self.plugins.context.stop_timeout;
        let _ = tokio::join!(self.conn.request("/stop", &[], stop_timeout), sleep(stop_timeout));
        CloseReason::Closed
    }

    /// Starts handling the queued requests in arrival order, within the rate and concurrency limits.
    async fn serve_requests(
        &self,
        host: &Arc<HostApi>,
        mut queued_requests: mpsc::Receiver<QueuedRequest>,
    ) -> CloseReason {
        let mut rate_limiter = TokenBucket::new(limits::REQUESTS_PER_SECOND, limits::BURST, std::time::Instant::now());
        let mut in_flight = JoinSet::new();
        let mut started = false;
        while let Some((Request { id, path, body }, permit)) = queued_requests.recv().await {
            output::throttle(&mut rate_limiter, 1).await;
            if path == "/plugin/start" {
                started |= self.handle_start(id, body).await;
            } else if started {
                if in_flight.len() >= limits::CONCURRENT_REQUESTS_MAX {
                    in_flight.join_next().await;
                }
                let host = host.clone();
                let conn = self.conn.clone();
                in_flight.spawn(async move {
                    let _guards = (permit, host.lock_if_read(&path).await);
                    respond(&conn, id, host.handle_request(&path, body).await).await;
                });
            } else {
                respond(
                    &self.conn,
                    id,
                    Some(Err(PluginError::Invalid("/plugin/start must be the first request".to_owned()))),
                )
                .await;
            }
        }
        CloseReason::Closed
    }

    /// Handles `/plugin/start`. Returns `false` if the plugin is rejected.
    async fn handle_start(&self, id: u64, info: Bytes) -> bool {
        let result = self.register(info).await;
        let error = result.as_ref().err().map(PluginError::to_string);
        respond(&self.conn, id, Some(result)).await;
        sleep(limits::WARM_UP_DELAY).await;
        let plugin_no = &self.conn.plugin_no;
        if let Some(reason) = error {
            tracing::warn!(plugin = %output::printable(plugin_no.as_bytes()), error = %reason, "plugin rejected");
            self.conn.request_stop();
            return false;
        }
        self.plugins.update(|state| {
            self.conn.start_serving();
            state.pending_startup.retain(|other| other != plugin_no);
        });
        tracing::info!(plugin = %plugin_no, "plugin started");
        true
    }

    /// Validates and installs the plugin, and replaces any previous connection with the same plugin number (the string
    /// that identifies a plugin). Returns the encoded `StartupResp`.
    async fn register(&self, info: Bytes) -> Result<Vec<u8>> {
        let Self { plugins, conn, process } = self;
        if info.len() > limits::INFO_BYTES_MAX {
            return Err(PluginError::Limit(format!("PluginInfo must be at most {} bytes", limits::INFO_BYTES_MAX)));
        }
        let info = PluginInfo::decode(info)?;
        check_plugin_no(&info.no)?;
        if info.no != conn.plugin_no {
            return Err(PluginError::Invalid(
                "the plugin number in /plugin/start must equal the uid in the connect frame".to_owned(),
            ));
        }
        match process {
            Some(process) => process.attach(plugins, conn)?,
            None if plugins.options.socket.is_some() => {}
            None => {
                return Err(PluginError::Invalid(
                    "this server did not start the plugin; set plugin.socketPath to run plugins manually".to_owned(),
                ));
            }
        }
        let sandbox = plugins.sandbox_root().join(&conn.plugin_no);
        // A failure is not fatal: many plugins store no files, and the directory may be mounted read-only.
        if let Err(e) = create_private_dir(&sandbox) {
            tracing::warn!(
                plugin = %conn.plugin_no,
                path = %sandbox.display(),
                error = %e,
                "failed to create the plugin's sandbox directory; the plugin cannot store files"
            );
        }
        let file = process.as_ref().map(|process| process.file.clone());
        let standalone = plugins.context.cluster.is_none();
        plugins.update_records(move |records| records.install(info, file, standalone)).await?;
        let config = plugins.update(|state| {
            state.last_seen.insert(conn.plugin_no.clone(), Instant::now());
            if let Some(previous) =
                state.conns.insert(conn.plugin_no.clone(), conn.clone()).filter(|previous| !Arc::ptr_eq(previous, conn))
            {
                previous.request_stop();
            }
            state
                .records
                .installed
                .get(&conn.plugin_no)
                .map(|plugin| plugin.config_json().into())
                .ok_or(PluginError::UnknownPlugin)
        })?;
        let sandbox_dir = sandbox.to_string_lossy().into_owned();
        Ok(StartupResp { node_id: plugins.context.node_id, success: true, sandbox_dir, config }.encode_to_vec())
    }
}
