//! Tests that a recording is readable only by its owner and can be replayed.

use super::{KEY_FILE, Recorder, RecordingStateMachine};
use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use wukong_api::ids::{Incarnation, StoreId};
use wukong_api::rng::Seed;
use wukong_api::state_machine::StateMachine;
use wukong_api::store::{Query, QueryResult};
use wukong_api::time::{Instant, Now, WallTime};
use wukong_api::{BootInfo, Completion, Effect, Input, Output, ShardConfig};
use wukong_core::Shard;
use wukong_flight::{Header, RecorderKey, Recording, replay};

#[test]
fn startup_recording_is_private_and_replays_with_its_key() {
    let dir = tempfile::tempdir().unwrap();
    let parent = dir.path().join("flight");
    let recorder = Recorder::create(&parent, Incarnation(4)).unwrap();
    let header = Header {
        config: ShardConfig::default(),
        boot: BootInfo { store: StoreId(1), incarnation: Incarnation(4) },
        seed: Seed { keys: [3; 32], jitter: [4; 32] },
        started_at: Now { mono: Instant(1), wall: WallTime(1_700_000_000_000) },
    };
    let Header { config, boot, seed, started_at } = header.clone();
    let shard = Shard::new(config, boot, seed, started_at).unwrap();
    let mut state_machine = RecordingStateMachine::new(shard, recorder.start_recording(&header).unwrap());
    // A second recorder for the same incarnation must not overwrite the files.
    assert!(Recorder::create(&parent, Incarnation(4)).is_err());

    let (mut now, mut inputs) = (started_at, VecDeque::new());
    loop {
        while let Some(output) = state_machine.poll_output() {
            let Output::Start { op, effect } = output else { continue };
            let completion = match effect {
                Effect::Persist { .. } => Completion::Persisted(Ok(())),
                Effect::Load(load) => Completion::Loaded(Ok(load.queries.iter().map(empty_result).collect())),
            };
            inputs.push_back(Input::Completed { op, completion });
        }
        now.mono.0 += 1_000_000;
        match inputs.pop_front() {
            Some(input) => state_machine.handle(now, input),
            None if !state_machine.state().ready => state_machine.handle(now, Input::Deadline),
            None => break,
        }
    }
    drop(state_machine);

    let file = recorder.folder.join("flight-0.rec");
    for path in [&file, &recorder.folder.join(KEY_FILE)] {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
    }
    let hex = fs::read_to_string(recorder.folder.join(KEY_FILE)).unwrap();
    let key = RecorderKey::from_hex(&hex).unwrap();
    let recording = Recording::open(fs::read(&file).unwrap().into(), &key).unwrap();
    let summary = replay(vec![recording], &mut |_, _, _| {}).unwrap();
    assert!(summary.inputs > 0 && summary.drains > 1, "{summary:?}");
}

fn empty_result(query: &Query) -> QueryResult {
    match query {
        Query::Get { .. } => QueryResult::Point(None),
        Query::Range { .. } => QueryResult::Page { rows: Vec::new(), more: false },
    }
}
