//! Tests that reads of a deleted and recreated channel are checked against the correct generation.

use super::*;
use crate::clock::SEC;
use crate::oracle::synthetic::*;
use wukong_api::api::{MessagePage, MessageSync};

/// Returns whether the `message_sync` oracle rejects a read that runs from `started` to `ended` (in seconds) and
/// returns `messages`.
///
/// In the history, seqs 1 and 2 are acknowledged, the channel is deleted between 10 s and 12 s, and seq 1 of the new
/// generation is acknowledged at 20 s.
fn is_violation(started: u64, ended: u64, messages: Vec<Record>) -> bool {
    let again = Event::AckOut {
        conn: 0,
        intent: 2,
        id: recreated_record().message_id,
        seq: 1,
        reason: 1,
        violations: <_>::default(),
    };
    let mut h = history(&[(1, ack(0, 1)), (2, ack(1, 2)), (20, again)]);
    let delete = ApiRequest::DeleteChannel { channel_id: h.channels[0].key.id.clone(), channel_type: 1 };
    add_call(&mut h, 10, 12, delete, ApiResponse::Done);
    let page = MessagePage { messages, ..MessagePage::default() };
    add_call(&mut h, started, ended, ApiRequest::MessageSync(MessageSync::default()), ApiResponse::Messages(page));
    h.calls[1].bounds = vec![(0, 2, if started < 10 { 2 } else { u64::from(started > 20) })];
    let mut logs = vec![vec![recreated_record()]];
    split(&mut h, &mut logs, vec![EndedGeneration { channel: 0, at: 11 * SEC, log: log(2).remove(0) }]);
    crate::oracle::message_sync::check(&h, &logs).is_err()
}

fn recreated_record() -> Record {
    Record { seq: 1, ..record(2) }
}

#[test]
fn read_is_checked_against_generation_it_saw() {
    let old = || log(2).remove(0);
    assert!(!is_violation(3, 4, old()) && is_violation(3, 4, vec![record(0)]) && is_violation(3, 4, vec![]));
    assert!(!is_violation(10, 11, old()) && !is_violation(10, 11, vec![]) && is_violation(10, 11, vec![record(0)]));
    assert!(
        !is_violation(21, 22, vec![recreated_record()])
            && is_violation(21, 22, vec![])
            && is_violation(21, 22, vec![recreated_record(), record(1)])
    );
}
