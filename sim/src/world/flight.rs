//! Writes flight recordings of node 0 as the runtime does, and replays them (`REPLAY`).
//!
//! The replay must produce the same outputs. Its shards have no timeline and no instrumentation, so this also shows
//! that neither affects a decision. Some recordings are cut off as by a killed process, or get a wrong hash.

use super::World;
use super::process::SimShard;
use crate::state_machine::SimStateMachine;
use wukong_check::rng::Rng;
use wukong_core::error::BootError;
use wukong_core::time::Now;
use wukong_core::{Input, Output};
use wukong_flight::{Encoder, Header, OutputHash, RecorderKey, Recording, ReplayError, replay};

/// The contents of `recorder.key`.
const KEY_FILE: &str = "00112233445566778899aabbccddeeff0123456789abcdef0f1e2d3c4b5a6978\n";

fn recorder_key() -> RecorderKey {
    RecorderKey::from_hex(KEY_FILE).expect("the key has 64 hexadecimal digits")
}

/// The recording of one shard.
pub(super) struct ShardRecording {
    encoder: Encoder,
    file: Vec<u8>,
    header_bytes: usize,
    /// The hash of the outputs of the current drain.
    hash: OutputHash,
    inputs: u64,
}

impl ShardRecording {
    fn start(header: &Header) -> Self {
        let mut file = Vec::new();
        let encoder = Encoder::start(header, &recorder_key(), &mut file);
        Self { encoder, header_bytes: file.len(), file, hash: OutputHash::default(), inputs: 0 }
    }

    pub fn add_input(&mut self, now: Now, input: &Input) {
        self.inputs += 1;
        self.encoder.encode_input(now, input, &mut self.file);
    }

    pub fn add_output(&mut self, output: &Output) {
        self.hash.add(output);
    }

    fn end_drain(&mut self) {
        self.encoder.encode_drain(std::mem::take(&mut self.hash).finish(), &mut self.file);
    }
}

/// The change that is made to the files before their replay.
#[derive(Clone, Copy, Debug)]
enum Alteration {
    None,
    /// The file of the first shard ends at a random byte.
    Truncated,
    /// The file of the first shard ends with a drain that has a wrong hash.
    WrongHash,
}

impl<M: SimStateMachine> World<M> {
    /// Starts a shard of node `n`, with the diagnostics that `run record=` selects.
    pub(super) fn start_shard(&self, n: usize, header: Header) -> Result<SimShard<M>, BootError> {
        let run = &self.scenario.run;
        let is_recorded = n == 0 && self.inputs < run.record && run.inject == 0 && self.runtime.is_none();
        let recording = is_recorded.then(|| ShardRecording::start(&header));
        let machine = M::start(header.config.clone(), header.boot, header.seed, header.started_at)?;
        let machine = if run.record > 0 { machine.with_diagnostics() } else { machine };
        let mut sim_shard = SimShard::new(machine, &header.config);
        sim_shard.recording = recording;
        Ok(sim_shard)
    }

    /// Records that a shard has no more outputs, and ends the recording if it is long enough.
    pub(super) fn end_recorded_drain(&mut self, n: usize, shard: u8) {
        let Some(recording) = &mut self.nodes[n].process.shards[usize::from(shard)].recording else { return };
        recording.end_drain();
        if self.inputs >= self.scenario.run.record {
            self.replay_recording(n);
        }
    }

    /// Ends and replays the recording of node `n`, if it has one.
    pub(super) fn replay_recording(&mut self, n: usize) {
        let shards = self.nodes[n].process.shards.iter_mut();
        let mut recordings: Vec<ShardRecording> = shards.filter_map(|shard| shard.recording.take()).collect();
        let inputs: u64 = recordings.iter().map(|recording| recording.inputs).sum();
        let Some(first) = recordings.first_mut() else { return };
        let mut rng = Rng::fork(self.scenario.seed, "recording", self.inputs);
        let alteration = *rng.pick(&[Alteration::None, Alteration::None, Alteration::Truncated, Alteration::WrongHash]);
        match alteration {
            Alteration::None => {}
            Alteration::Truncated => {
                first.file.truncate(rng.between(first.header_bytes as u64, first.file.len() as u64) as usize);
            }
            Alteration::WrongHash => first.encoder.encode_drain(0, &mut first.file),
        }
        let open = |recording: ShardRecording| Recording::open(recording.file.into(), &recorder_key());
        let files: Result<Vec<Recording>, _> = recordings.into_iter().map(open).collect();
        match (alteration, files.map(|files| replay(files, &mut |_, _, _| {}))) {
            (Alteration::None, Ok(Ok(summary))) if summary.inputs == inputs => self.coverage.hit("recording replayed"),
            (Alteration::Truncated, Ok(Ok(_) | Err(ReplayError::MissingShardMsg { .. })))
            | (Alteration::WrongHash, Ok(Err(ReplayError::OutputMismatch { recorded: 0, .. }))) => {
                self.coverage.hit("altered recording replayed");
            }
            (_, result) => {
                let message = format!("n{n} recorded {inputs} inputs (alteration: {alteration:?}), but got {result:?}");
                self.report_violation("REPLAY", message);
            }
        }
    }
}
