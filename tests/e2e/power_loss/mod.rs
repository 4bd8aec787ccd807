//! Tests that a power loss does not lose acknowledged messages.
//!
//! `kill -9` alone cannot show this, because the page cache survives it. The test therefore discards all unsynced data
//! after the kill. A control test disables syncing and must detect data loss.
//!
//! `POWER_LOSS_ROUNDS` sets the number of consecutive power losses (default: 3).

mod disk;
mod sender;

use disk::LossStats;
use sender::{RoundState, Sender};
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;
use wukong_client::sys::random;
use wukong_tests::support::{
    ConsistencyReport, Options, SenderLog, Server, StoredMessage, TIMEOUT, TempDir, consistency, wait_for,
};

/// Number of pairs of users who send messages to each other.
const PAIRS: usize = 4;
/// Maximum number of power losses in the control test.
const CONTROL_ROUNDS: usize = 3;

struct World {
    server: Server,
    /// The file in which `shim.c`, preloaded into the server, records each sync. It is outside the server's directory.
    sync_log: PathBuf,
    _log_dir: TempDir,
    senders: Vec<Sender>,
}

impl World {
    fn new(extra_args: &[&str]) -> World {
        let log_dir = TempDir::new();
        let sync_log = log_dir.path().join("synced");
        let mut options = Options::default().env("LD_PRELOAD", disk::shim_path()).env("POWER_LOSS_LOG", &sync_log);
        options.args.extend(extra_args.iter().map(Into::into));
        let pair = |n: usize| {
            [Sender::new(&format!("a{n}"), &format!("b{n}")), Sender::new(&format!("b{n}"), &format!("a{n}"))]
        };
        World {
            server: Server::start(options),
            sync_log,
            _log_dir: log_dir,
            senders: (0..PAIRS).flat_map(pair).collect(),
        }
    }

    /// Runs all senders, kills the server at a random time, and discards its unsynced data.
    fn send_until_power_loss(&mut self) -> LossStats {
        let addr = self.server.tcp();
        let round_state = RoundState::default();
        std::thread::scope(|scope| {
            for sender in &mut self.senders {
                scope.spawn(|| sender.run(&addr, &round_state));
            }
            wait_for("an ack for every sender", TIMEOUT, || {
                (round_state.active_senders.load(Ordering::Relaxed) == PAIRS * 2).then_some(())
            });
            std::thread::sleep(Duration::from_millis(100 + u64::from(u16::from_be_bytes(random())) % 900));
            self.server.kill9();
        });
        disk::discard_unsynced(&self.server.data_dir(), &self.sync_log)
    }

    /// Resends the unacknowledged messages and waits for their acks.
    fn drain(&mut self) {
        let addr = self.server.tcp();
        let round_state = RoundState::default();
        round_state.draining.store(true, Ordering::Relaxed);
        std::thread::scope(|scope| {
            for sender in &mut self.senders {
                scope.spawn(|| sender.run(&addr, &round_state));
            }
        });
    }

    /// Compares the stored messages with the messages that the senders sent and received.
    fn check_consistency(&self) -> ConsistencyReport {
        let mut api = self.server.api();
        let mut report = ConsistencyReport::default();
        for pair in self.senders.chunks(2) {
            let sender_logs: Vec<&SenderLog> = pair.iter().map(|sender| &sender.log).collect();
            let stored = api.person_messages(&sender_logs[0].uid, &sender_logs[1].uid, 1);
            let mut pair_report = consistency::compare(&stored, &sender_logs);
            let unstored = pair.iter().flat_map(|sender| find_unstored(&sender.received, &stored));
            pair_report.altered.extend(unstored);
            report.merge(pair_report);
        }
        report
    }
}

/// Returns a description of each received message that is not stored exactly as it was delivered. The result must be
/// empty, because the server delivers a message only after it is committed.
fn find_unstored(received: &[StoredMessage], stored: &[StoredMessage]) -> Vec<String> {
    let by_id: HashMap<i64, &StoredMessage> = stored.iter().map(|s| (s.id, s)).collect();
    let missing = received.iter().filter(|r| by_id.get(&r.id) != Some(r));
    missing
        .map(|r| format!("message {} (seq {}, from {}) is not stored as it was delivered", r.id, r.seq, r.from))
        .collect()
}

#[test]
fn acked_messages_survive_power_loss() {
    assert_no_acked_message_is_lost(World::new(&[]));
}

#[test]
fn acked_messages_survive_power_loss_with_writer_threads() {
    let world = World::new(&["--shards=8", "--storage-writers=3", "--test-always-parallel"]);
    assert_no_acked_message_is_lost(world);
}

fn assert_no_acked_message_is_lost(mut world: World) {
    let rounds = std::env::var("POWER_LOSS_ROUNDS").map_or(3, |r| r.parse().expect("POWER_LOSS_ROUNDS is a number"));
    let (mut total_loss, mut acked) = (LossStats::default(), 0);
    for round in 1..=rounds {
        let loss = world.send_until_power_loss();
        total_loss.bytes += loss.bytes;
        total_loss.files_truncated += loss.files_truncated;
        total_loss.files_removed += loss.files_removed;
        world.server.launch();
        let report = world.check_consistency();
        report.assert_clean(&format!("after power loss {round}"));
        assert!(report.acked > acked, "no message was acknowledged in round {round}");
        acked = report.acked;
    }
    world.drain();
    let report = world.check_consistency();
    report.assert_clean("after draining");
    let sent: usize = world.senders.iter().map(|sender| sender.log.sent.len()).sum();
    assert_eq!((report.acked, report.stored), (sent, sent), "each message must be stored exactly once");
    println!(
        "power loss: {rounds} rounds; {report}; truncated {} bytes from {} files, removed {} files",
        total_loss.bytes, total_loss.files_truncated, total_loss.files_removed
    );
}

#[test]
fn data_loss_is_detected_when_sync_is_disabled() {
    let mut world = World::new(&["--test-unsafe-no-sync"]);
    for round in 1..=CONTROL_ROUNDS {
        let loss = world.send_until_power_loss();
        if let Err(error) = world.server.try_launch() {
            let log = world.server.log();
            assert!(log.contains("corrupt"), "{error}\n{}", world.server.log_tail());
            println!("control: {loss:?}; the server detected data loss and did not start in round {round}");
            return;
        }
        let report = world.check_consistency();
        println!("control, round {round}: {loss:?}; {report}");
        if !report.lost.is_empty() {
            return;
        }
    }
    panic!("no data loss was detected in {CONTROL_ROUNDS} power losses with sync disabled; the test is ineffective");
}
