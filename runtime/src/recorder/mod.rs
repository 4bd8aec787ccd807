//! The flight recorder: writes what enters each shard, so that `sim replay FILE` can run it again.
//!
//! `--record DIR` makes a folder `DIR/run-<incarnation>` for each start, with one `flight-<shard>.rec` per shard (format:
//! `wukong_core::flight`) and `recorder.key`, the 32 bytes (in hex) that the secrets of these files are sealed with: a
//! recording without its key does not give the server's session keys away, but cannot be replayed either. What clients
//! and back ends sent is in clear, so all files have mode 0600.
//!
//! An input is written before the shard sees it: should the shard panic on it, it is in the file. When writing fails
//! the recording ends, not the server.

#[cfg(test)]
mod tests;

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use wukong_api::ids::{ConnId, Incarnation};
use wukong_api::route::Route;
use wukong_api::state_machine::{LifecycleState, MetricsSnapshot, StateMachine};
use wukong_api::status::ClusterReport;
use wukong_api::status::ConnStats;
use wukong_api::status::SlotReport;
use wukong_api::time::{Instant, Now};
use wukong_api::timeline::TimelineSnapshot;
use wukong_api::{Input, Output};
use wukong_core::flight::{Encoder, Header, OutputHash, RecorderKey};

pub const KEY_FILE: &str = "recorder.key";

/// The recordings of one start.
pub struct Recorder {
    folder: PathBuf,
    key: RecorderKey,
}

impl Recorder {
    /// Makes the folder of this start, and its key.
    ///
    /// # Errors
    /// The folder cannot be written.
    pub fn create(parent: &Path, incarnation: Incarnation) -> io::Result<Self> {
        let folder = parent.join(format!("run-{incarnation}"));
        DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(|e| io::Error::other(e.to_string()))?;
        let hex: String = key.iter().map(|b| format!("{b:02x}")).collect();
        create_new_file(&folder.join(KEY_FILE))?.write_all(format!("{hex}\n").as_bytes())?;
        Ok(Self { folder, key: RecorderKey(key) })
    }

    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Begins the recording of one shard.
    ///
    /// # Errors
    /// The file cannot be written.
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

/// A recording is never written over: what stands there was made by another start.
fn create_new_file(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))
}

/// The file of one shard.
pub struct RecordingWriter {
    path: PathBuf,
    /// None after a write failed.
    file: Option<File>,
    encoder: Encoder,
    buffer: Vec<u8>,
}

impl RecordingWriter {
    fn flush(&mut self) {
        if let Some(file) = &mut self.file
            && let Err(e) = file.write_all(&self.buffer)
        {
            tracing::error!("the flight recording {} ends here: {e}", self.path.display());
            self.file = None;
        }
        self.buffer.clear();
    }
}

/// A machine whose inputs and outputs are recorded.
pub struct RecordingStateMachine<M> {
    inner: M,
    writer: RecordingWriter,
    hash: OutputHash,
    /// Inputs or outputs since the last end of a drain.
    drain_pending: bool,
}

impl<M: StateMachine> RecordingStateMachine<M> {
    #[must_use]
    pub fn new(inner: M, writer: RecordingWriter) -> Self {
        // What the machine wants at its start comes with the first drain.
        Self { inner, writer, hash: OutputHash::default(), drain_pending: true }
    }
}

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
