//! Tests the command that changes hook tasks and dead letters.

use wukong_base::ids::{ConnId, ConnRef, Feed, FeedKind, Receiver, ShardAddr, SlotId};
use wukong_store::hooks::{DeadLetter, DeadLetterCause, HookTask, StatusLine, TaskSubject};
use wukong_store::rows::RowFormat;
use wukong_store::tables::hooks::{HookChange, HookCommand};
use wukong_store::tables::{Command, Outcome};

#[test]
fn status_lines_are_replayed_only_while_their_dead_letter_exists() {
    let conn = ConnRef { shard: ShardAddr(1), id: ConnId(1) };
    let line = StatusLine { conn, device_flag: 0, online: false, device_online_count: 0, total_online_count: 0 };
    let feed = Feed { to: Receiver::WEBHOOK, kind: FeedKind::Status };
    let subject = TaskSubject::Status { uid: "u".into(), lines: vec![line] };
    let task = HookTask { feed, delivered_to: 0, pending_to: 1, since_ms: 0, subject };
    let dead_letter = DeadLetter { task: task.clone(), cause: DeadLetterCause::Rejected, at_ms: 0, error: "e".into() };
    let removal = HookChange::RemoveDeadLetter { index: 1, part: 0, retry: false };
    let retry = Command::Hooks(HookCommand { now_ms: 1, changes: vec![removal, HookChange::ReplayStatus(task)] });
    for (row, expected) in [(Some(dead_letter.to_bytes()), (Outcome::Done, 2)), (None, (Outcome::Stale, 0))] {
        let result = retry.apply(SlotId(0), 2, &[row, None, None]);
        assert_eq!((result.outcome, result.written.len()), expected);
    }
}
