//! The flight recorder: writes every input of each shard to a file, so that `sim replay FILE` can reproduce the run.
//!
//! With `--record DIR`, each server start creates the directory `DIR/run-<incarnation>`. That directory contains one
//! `flight-<shard>.rec` per shard (see `wukong_flight` for the format). It also contains `recorder.key`, the
//! 32-byte key (in hex) that encrypts the secrets in the recordings. Without this key, a recording does not reveal the
//! server's session keys, but it cannot be replayed either. Data from clients and backends is not encrypted, so all
//! files have mode 0600.
//!
//! Each input is written before the shard handles it, so an input that causes a panic is in the file. A write error
//! ends the recording but does not stop the server.
//!
//! In a *drain*, the runtime polls a shard until the shard has no more outputs. The recorder ends each drain with a
//! *drain record*, which holds a hash of these outputs. A replay compares its own outputs with that hash.

#[cfg(test)]
mod tests;

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use wukong_api::ids::{ConnId, Incarnation, NodeId};
use wukong_api::route::Route;
use wukong_api::state_machine::{LifecycleState, MetricsSnapshot, StateMachine};
use wukong_api::status::ClusterReport;
use wukong_api::status::ConnStats;
use wukong_api::status::SlotReport;
use wukong_api::time::{Instant, Now};
use wukong_api::timeline::TimelineSnapshot;
use wukong_api::{Input, Output};
use wukong_flight::{Encoder, Header, OutputHash, RecorderKey};

/// The name of the file, next to the recordings, that holds their key in hex.
pub const KEY_FILE: &str = "recorder.key";

/// The directory and key for the recordings of one server start.
pub struct Recorder {
    folder: PathBuf,
    key: RecorderKey,
}

impl Recorder {
    /// Creates the directory `run-<incarnation>` under `parent` and writes a new random key into it.
    ///
    /// # Errors
    /// Fails if the directory or key file cannot be created, or if the key file already exists.
    pub fn create(parent: &Path, incarnation: Incarnation) -> io::Result<Self> {
        let folder = parent.join(format!("run-{incarnation}"));
        DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(|e| io::Error::other(e.to_string()))?;
        let hex: String = key.iter().map(|b| format!("{b:02x}")).collect();
        create_new_file(&folder.join(KEY_FILE))?.write_all(format!("{hex}\n").as_bytes())?;
        Ok(Self { folder, key: RecorderKey(key) })
    }

    /// Creates the recording file for one shard and writes `header` to it.
    ///
    /// # Errors
    /// Fails if the file already exists or cannot be written.
    pub fn start_recording(&self, header: &Header) -> io::Result<RecordingWriter> {
        let path = self.folder.join(format!("flight-{}.rec", header.config.shard));
        let mut buffer = Vec::new();
        let encoder = Encoder::start(header, &self.key, &mut buffer);
        let mut file = create_new_file(&path)?;
        file.write_all(&buffer)?;
        buffer.clear();
        Ok(RecordingWriter { path, file: Some(file), encoder, buffer })
    }
}

/// Creates a file with mode 0600. Fails if the file exists, so that the recording of an earlier server start is never
/// overwritten.
fn create_new_file(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))
}

/// The writer of one shard's recording file.
pub struct RecordingWriter {
    path: PathBuf,
    /// `None` after a write failed, which ends the recording.
    file: Option<File>,
    encoder: Encoder,
    buffer: Vec<u8>,
}

impl RecordingWriter {
    fn flush(&mut self) {
        if let Some(file) = &mut self.file
            && let Err(error) = file.write_all(&self.buffer)
        {
            tracing::error!(path = %self.path.display(), %error, "failed to write flight recording; recording stopped");
            self.file = None;
        }
        self.buffer.clear();
    }
}

/// A wrapper that records the inputs of a state machine and a hash of its outputs.
pub struct RecordingStateMachine<M> {
    inner: M,
    writer: RecordingWriter,
    /// The hash of the outputs since the last drain record.
    hash: OutputHash,
    /// `true` if there were inputs or outputs since the last drain record. A new drain record is then written as soon
    /// as `poll_output` returns `None`.
    drain_pending: bool,
}

impl<M: StateMachine> RecordingStateMachine<M> {
    /// Wraps `inner`, which must not have handled any input yet.
    #[must_use]
    pub fn new(inner: M, writer: RecordingWriter) -> Self {
        // The state machine has initial outputs, so the first drain is recorded even without an input.
        Self { inner, writer, hash: OutputHash::default(), drain_pending: true }
    }
}

// The default implementation of a method would hide the result of the inner state machine.
#[deny(clippy::missing_trait_methods)]
impl<M: StateMachine> StateMachine for RecordingStateMachine<M> {
    fn handle(&mut self, now: Now, input: Input) {
        self.writer.encoder.encode_input(now, &input, &mut self.writer.buffer);
        self.writer.flush();
        self.drain_pending = true;
        self.inner.handle(now, input);
    }

    fn poll_output(&mut self) -> Option<Output> {
        let output = self.inner.poll_output();
        match &output {
            Some(output) => {
                self.drain_pending = true;
                self.hash.add(output);
            }
            None if self.drain_pending => {
                self.drain_pending = false;
                let hash = std::mem::take(&mut self.hash).finish();
                self.writer.encoder.encode_drain(hash, &mut self.writer.buffer);
                self.writer.flush();
            }
            None => {}
        }
        output
    }

    fn poll_timeout(&self) -> Option<Instant> {
        self.inner.poll_timeout()
    }

    fn wants_input(&self) -> bool {
        self.inner.wants_input()
    }

    fn read_capacity(&self, conn: ConnId) -> usize {
        self.inner.read_capacity(conn)
    }

    fn wants_bytes(&self, conn: ConnId) -> bool {
        self.inner.wants_bytes(conn)
    }

    fn oldest_unauthenticated(&self) -> Option<ConnId> {
        self.inner.oldest_unauthenticated()
    }

    fn state(&self) -> LifecycleState {
        self.inner.state()
    }

    fn cluster(&self) -> Option<ClusterReport> {
        self.inner.cluster()
    }

    fn slot_reports(&self) -> Vec<SlotReport> {
        self.inner.slot_reports()
    }

    fn routes(&self) -> Vec<Route> {
        self.inner.routes()
    }

    fn withdrawn_peers(&self) -> Vec<NodeId> {
        self.inner.withdrawn_peers()
    }

    fn timeline(&self, from: u64) -> Option<TimelineSnapshot> {
        self.inner.timeline(from)
    }

    fn metrics(&self) -> MetricsSnapshot {
        self.inner.metrics()
    }

    fn connection(&self, conn: ConnId) -> Option<ConnStats> {
        self.inner.connection(conn)
    }
}
