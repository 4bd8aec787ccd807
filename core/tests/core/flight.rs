//! Tests the flight recorder, which records all inputs of a shard, together with hashes of the shard's outputs.
//! Replaying the recordings of two shards must reproduce their outputs, and must fail if an output differs.

use crate::support::{Disk, connect_frame, send_frame_with_seq};
use bytes::Bytes;
use std::collections::VecDeque;
use wukong_core::api::{
    ApiRequest, CloseConn, ConversationSync, EventRequest, EventSync, MessageSync, ReadChannel, SetToken, UserChannels,
};
use wukong_core::error::StoreFault;
use wukong_core::ids::ShardAddr;
use wukong_core::ids::{
    CallId, ChannelKey, ConnId, ConnRef, Incarnation, LinkEnd, NodeId, OpId, PeerProcess, ShardId, StoreId,
};
use wukong_core::rng::Seed;
use wukong_core::store::{QueryResult, execute_load};
use wukong_core::time::{Instant, Now, WallTime};
use wukong_core::{BootInfo, CloseCause, Completion, Effect, Input, Output, Shard, ShardConfig, Transport};
use wukong_flight::{
    Encoder, Header, ItemReader, OutputHash, RecordedInput, RecorderKey, Recording, RecordingError, RecordingItem,
    ReplayError, ReplayEvent, ReplaySummary, replay,
};
use wukong_proto::{Actor, Text};

const KEY: RecorderKey = RecorderKey([9; 32]);

fn header(shard: u8, shards: u8) -> Header {
    Header {
        config: ShardConfig {
            shard: ShardId(shard),
            shards,
            manager_token: Some(Text::from("top secret")),
            ..ShardConfig::default()
        },
        boot: BootInfo { store: StoreId(7 << 64), incarnation: Incarnation(3) },
        seed: Seed { keys: [0xA0 + shard; 32], jitter: [0xB0 + shard; 32] },
        started_at: Now { mono: Instant(5), wall: WallTime(1_700_000_000_000) },
    }
}

/// A shard with the recording of its inputs and output hashes.
struct RecordedShard {
    shard: Shard,
    encoder: Encoder,
    recording: Vec<u8>,
}

/// A set of recorded shards. Shard messages and disk operations complete without delay.
struct RecordedRun {
    shards: Vec<RecordedShard>,
    inputs: VecDeque<(usize, Input)>,
    disk: Disk,
    now: Now,
    received: Vec<(ConnId, Bytes)>,
}

impl RecordedRun {
    fn new(shards: u8) -> RecordedRun {
        let new_shard = |n| {
            let header = header(n, shards);
            let mut recording = Vec::new();
            let encoder = Encoder::start(&header, &KEY, &mut recording);
            let shard = Shard::new(header.config, header.boot, header.seed, header.started_at);
            RecordedShard { shard: shard.unwrap(), encoder, recording }
        };
        RecordedRun {
            shards: (0..shards).map(new_shard).collect(),
            inputs: VecDeque::new(),
            disk: Disk::default(),
            now: header(0, shards).started_at,
            received: Vec::new(),
        }
    }

    fn feed(&mut self, shard: usize, input: Input) {
        self.inputs.push_back((shard, input));
        self.run_until_idle();
    }

    fn run_until_idle(&mut self) {
        (0..self.shards.len()).for_each(|s| self.drain(s));
        while let Some((s, input)) = self.inputs.pop_front() {
            self.now.mono.0 += 1_000;
            let RecordedShard { shard, encoder, recording } = &mut self.shards[s];
            encoder.encode_input(self.now, &input, recording);
            shard.handle(self.now, input);
            self.drain(s);
            let timeout = self.shards[s].shard.poll_timeout();
            if timeout.is_some_and(|(deadline, _)| deadline <= self.now.mono) {
                self.inputs.push_back((s, Input::Deadline));
            }
        }
    }

    fn drain(&mut self, s: usize) {
        let mut hash = OutputHash::default();
        while let Some(output) = self.shards[s].shard.poll_output() {
            hash.add(&output);
            match output {
                Output::ShardMsg { to, msg } => {
                    let from = ShardId(s as u8);
                    self.inputs.push_back((usize::from(to.0), Input::ShardMsg { from, msg }));
                }
                Output::Start { op, effect: Effect::Persist { batch, .. } } => {
                    self.disk.write(&batch);
                    let completion = Completion::Persisted(Ok(()));
                    self.inputs.push_back((s, Input::Completed { op, completion }));
                }
                Output::Start { op, effect: Effect::Load(load) } => {
                    let completion = Completion::Loaded(execute_load(&self.disk, &load));
                    self.inputs.push_back((s, Input::Completed { op, completion }));
                }
                Output::Write { conn, frames } => {
                    for frame in frames {
                        let bytes = frame.len() as u32;
                        self.received.push((conn, frame));
                        self.inputs.push_back((s, Input::ConnDrained { conn, bytes }));
                    }
                }
                _ => {}
            }
        }
        let RecordedShard { encoder, recording, .. } = &mut self.shards[s];
        encoder.encode_drain(hash.finish(), recording);
    }

    fn recordings(&self) -> Vec<Vec<u8>> {
        self.shards.iter().map(|s| s.recording.clone()).collect()
    }
}

/// Records a run in which two users on two shards exchange messages, one API call is made, and one user disconnects.
fn record_sample_run() -> RecordedRun {
    let mut run = RecordedRun::new(2);
    run.run_until_idle();
    assert!(run.shards.iter().all(|s| wukong_testkit::is_ready(&s.shard)));
    for (shard, uid) in ["alice", "bob"].into_iter().enumerate() {
        let conn = ConnId(10 + shard as u64);
        let peer = "10.0.0.9:4000".parse().unwrap();
        let transport = Transport::Tcp;
        run.feed(shard, Input::ConnOpened { conn, transport, peer });
        let bytes = connect_frame(uid, "d", "");
        run.feed(shard, Input::ConnReceived { conn, bytes: bytes.freeze() });
    }
    for n in 0..20_u32 {
        let to = if n % 2 == 0 { "bob" } else { "alice" };
        let bytes = send_frame_with_seq(n, to, &format!("no-{n}"), "hello");
        let shard = (n % 2) as usize;
        let conn = ConnId(10 + shard as u64);
        run.feed(shard, Input::ConnReceived { conn, bytes: bytes.freeze() });
    }
    let request = ApiRequest::ConversationSync(ConversationSync {
        uid: Text::from("bob"),
        msg_count: 3,
        ..ConversationSync::default()
    });
    run.feed(0, Input::Call { call: CallId(1), request });
    run.feed(1, Input::ConnClosed { conn: ConnId(11), cause: CloseCause::Peer });
    run.feed(0, Input::Shutdown);
    run
}

fn open_recordings(recordings: Vec<Vec<u8>>) -> Vec<Recording> {
    let open = |recording: Vec<u8>| Recording::open(Bytes::from(recording), &KEY).unwrap();
    recordings.into_iter().map(open).collect()
}

fn replay_recordings(recordings: Vec<Vec<u8>>) -> Result<ReplaySummary, ReplayError> {
    replay(open_recordings(recordings), &mut |_, _, _| {})
}

#[test]
fn replay_reproduces_recorded_outputs() {
    let run = record_sample_run();
    assert!(
        run.received.iter().any(|(_, frame)| frame[0] >> 4 == 5),
        "the run must deliver at least one RECV (frame type 5)"
    );
    let (mut event_count, mut shard_msgs) = (0, 0);
    let summary = replay(open_recordings(run.recordings()), &mut |_, _, event| {
        event_count += 1;
        shard_msgs += u32::from(matches!(event, ReplayEvent::Input(Input::ShardMsg { .. })));
    })
    .unwrap();
    assert_eq!(summary.shards, 2);
    assert!(summary.inputs > 60 && summary.outputs > 60 && summary.drains > summary.shards as u64);
    assert_eq!(event_count, summary.inputs + summary.outputs);
    assert!(shard_msgs > 10, "the shards must exchange messages");
}

#[test]
fn torn_tail_is_not_reported_as_mismatch() {
    let run = record_sample_run();
    for truncated_bytes in 1..40 {
        let mut recordings = run.recordings();
        for recording in &mut recordings {
            recording.truncate(recording.len() - truncated_bytes);
        }
        match replay_recordings(recordings) {
            Ok(_) => {}
            // One shard's recording may end much earlier than the other's. The replay then lacks a shard message that
            // the other shard received.
            Err(ReplayError::MissingShardMsg { .. }) => {}
            Err(other) => panic!("truncated by {truncated_bytes} bytes: {other}"),
        }
    }
}

#[test]
fn changed_input_or_seed_fails_replay() {
    let recordings = record_sample_run().recordings();
    let mut altered = recordings.clone();
    let offset = find(&altered[0], b"hello");
    altered[0][offset] = b'j';
    let error = replay_recordings(altered).unwrap_err();
    assert!(matches!(error, ReplayError::OutputMismatch { shard: ShardId(0), .. }), "{error}");
    let mut other_seed = open_recordings(recordings);
    other_seed[0].header.seed.keys = [1; 32];
    other_seed[0].header.boot.incarnation = Incarnation(4);
    other_seed[1].header.boot.incarnation = Incarnation(4);
    assert!(replay(other_seed, &mut |_, _, _| {}).is_err());
}

fn find(haystack: &[u8], needle: &[u8]) -> usize {
    haystack.windows(needle.len()).position(|w| w == needle).unwrap()
}

#[test]
fn replay_requires_recordings_of_all_shards() {
    let recordings = record_sample_run().recordings();
    let duplicated = vec![recordings[0].clone(), recordings[0].clone()];
    assert_eq!(replay_recordings(duplicated), Err(ReplayError::RecordingSetMismatch));
    assert_eq!(replay_recordings(recordings[..1].to_vec()), Err(ReplayError::RecordingSetMismatch));
    assert_eq!(replay_recordings(Vec::new()), Err(ReplayError::RecordingSetMismatch));
}

#[test]
fn secrets_are_encrypted_in_recording() {
    let hex = "09".repeat(32);
    assert_eq!(RecorderKey::from_hex(&format!("{hex}\n")).unwrap().0, KEY.0);
    for invalid in ["", &hex[1..], &"zz".repeat(32), &"群".repeat(32)] {
        assert!(RecorderKey::from_hex(invalid).is_none());
    }
    let recording = &record_sample_run().recordings()[0];
    for secret in [&b"top secret"[..], &[0xA0; 32]] {
        assert!(!recording.windows(secret.len()).any(|w| w == secret));
    }
    let open = |key| Recording::open(Bytes::from(recording.clone()), &key);
    assert_eq!(open(RecorderKey([8; 32])).unwrap_err(), RecordingError::WrongKey);
    let header = open(KEY).unwrap().header;
    assert_eq!(header.config.manager_token, Some(Text::from("top secret")));
    assert_eq!(header.seed.keys, [0xA0; 32]);
    let mut other_format = recording.clone();
    other_format[8] = 1;
    let result = Recording::open(Bytes::from(other_format), &KEY);
    assert_eq!(result.unwrap_err(), RecordingError::UnsupportedFormat(1));
    let result = Recording::open(Bytes::from_static(b"WKFLIGHX"), &KEY);
    assert_eq!(result.unwrap_err(), RecordingError::NotARecording);
    let result = Recording::open(Bytes::from(recording[..40].to_vec()), &KEY);
    assert_eq!(result.unwrap_err(), RecordingError::TruncatedHeader);
}

fn sample_inputs() -> Vec<Input> {
    let conn = ConnId(u64::MAX);
    let (v6, v4) = ("[2001:db8::1]:65535", "1.2.3.4:0");
    let opened = |transport, peer: &str| Input::ConnOpened { conn, transport, peer: peer.parse().unwrap() };
    let loaded = |results| Input::Completed { op: OpId(300), completion: Completion::Loaded(results) };
    let persisted = |result| Input::Completed { op: OpId(0), completion: Completion::Persisted(result) };
    let call = |request| Input::Call { call: CallId(7), request };
    let channel = ChannelKey { id: Text::from("g"), kind: 2 };
    let row = |n: u8| (Bytes::from(vec![n; 3]), Bytes::from(vec![n; 200]));
    vec![
        opened(Transport::WebSocket, v6),
        opened(Transport::Tcp, v4),
        Input::ConnReceived { conn, bytes: Bytes::from(vec![1; 70_000]) },
        Input::ConnDrained { conn, bytes: u32::MAX },
        Input::ConnClosed { conn, cause: CloseCause::Transport },
        persisted(Ok(())),
        persisted(Err(StoreFault::Full)),
        loaded(Err(StoreFault::Corrupt)),
        loaded(Ok(vec![
            QueryResult::Point(None),
            QueryResult::Point(Some(Bytes::new())),
            QueryResult::Page { rows: vec![row(1), row(2)], more: true },
        ])),
        call(ApiRequest::SetToken(SetToken {
            uid: Text::from("群"),
            token: Text::EMPTY,
            device_flag: 255,
            device_level: 1,
        })),
        call(ApiRequest::CloseConn(CloseConn {
            conn: ConnRef { shard: ShardAddr(15), id: ConnId(u64::MAX) },
            kick: true,
        })),
        call(ApiRequest::MessageSync(MessageSync {
            actor: Actor::from_login_uid("a"),
            channel_id: Text::from("b"),
            channel_type: 1,
            start: u64::MAX,
            end: 0,
            limit: i64::MIN,
            pull_up: true,
            floor: 0,
        })),
        call(ApiRequest::ConversationSync(ConversationSync {
            uid: Text::from("a"),
            version: -1,
            last_seqs: vec![(Text::from("x"), 2, 3), (Text::EMPTY, 0, u64::MAX)],
            msg_count: i64::MAX,
            only_unread: true,
            exclude_types: vec![1, 2],
            page: 1,
            page_size: 2,
            page_id: 7,
            is_small: true,
        })),
        call(ApiRequest::ReadChannel(ReadChannel { channel: channel.clone() })),
        call(ApiRequest::UserChannels(UserChannels { uid: Text::from("a"), after: None, limit: 1 })),
        call(ApiRequest::UserChannels(UserChannels { uid: Text::from("a"), after: Some(channel), limit: u32::MAX })),
        call(ApiRequest::AppendEvent(Box::new(EventRequest {
            channel_id: Text::from("a"),
            channel_type: 1,
            from_uid: Text::from("b"),
            message_id: -1,
            client_msg_no: Text::from("m"),
            event_id: Text::from("e"),
            event_type: Text::from("stream.delta"),
            event_key: Text::from("k"),
            visibility: Text::from("public"),
            occurred_at: i64::MIN,
            payload: Bytes::from_static(b"{}"),
        }))),
        call(ApiRequest::EventSync(Box::new(EventSync {
            after_seq: 7,
            limit: 8,
            include_private: true,
            ..EventSync::new(Actor::Backend)
        }))),
        Input::PeerUp {
            peer: PeerProcess {
                node: NodeId(2),
                store: StoreId(7 << 64),
                incarnation: Incarnation(3),
                shards: 16,
                shard_period: 48,
                wire_version: 1,
                link: u64::MAX,
            },
        },
        Input::PeerDown { node: NodeId(1023), incarnation: Incarnation(u64::MAX), end: LinkEnd::Lost },
        Input::PeerFrame { node: NodeId(1), incarnation: Incarnation(1), frame: Bytes::from_static(b"frame") },
        Input::DiskSpace { low: true },
        Input::DataCorrupt,
        Input::Deadline,
        Input::Shutdown,
        Input::Drain,
    ]
}

#[test]
fn all_inputs_round_trip_even_when_wall_clock_jumps() {
    let mut recording = Vec::new();
    let mut encoder = Encoder::start(&header(0, 1), &KEY, &mut recording);
    let wall_times = [u64::MAX, 0, 1_700_000_000_000];
    let time = |n: usize| Now { mono: Instant(5 + 1_000 * n as u64), wall: WallTime(wall_times[n % 3]) };
    for (n, input) in sample_inputs().iter().enumerate() {
        encoder.encode_input(time(n), input, &mut recording);
    }
    encoder.encode_drain(0x0123_4567_89ab_cdef, &mut recording);
    let (_, mut items) = ItemReader::open(Bytes::from(recording), &KEY).unwrap();
    for (n, input) in sample_inputs().iter().enumerate() {
        let item = items.next().unwrap().unwrap();
        let RecordingItem::Handled { now, input: RecordedInput::Input(decoded) } = item else {
            panic!("{item:?}");
        };
        assert_eq!((now, format!("{decoded:?}")), (time(n), format!("{input:?}")));
    }
    let last = items.next().unwrap().unwrap();
    assert!(matches!(last, RecordingItem::Drained { hash: 0x0123_4567_89ab_cdef }));
    assert!(items.next().is_none());
}

#[test]
fn corrupt_recording_never_panics() {
    let recordings = record_sample_run().recordings();
    for offset in (0..recordings[0].len()).step_by(7) {
        let mut corrupt = recordings[0].clone();
        corrupt[offset] ^= 0xFF;
        if let Ok((_, items)) = ItemReader::open(Bytes::from(corrupt), &KEY) {
            let mut errors = 0;
            for item in items {
                errors += u32::from(item.is_err());
            }
            assert!(errors <= 1);
        }
    }
}
