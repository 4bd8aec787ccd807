use super::*;
use crate::clock::SEC;
use crate::oracle::synthetic::*;
use wukong_api::api::{MessagePage, MessageSync};

/// Seqs 1 and 2 are acknowledged, the channel is deleted from 10 s to 12 s, and another seq 1 is acknowledged at 20 s.
fn broken(began: u64, ended: u64, messages: Vec<Record>) -> bool {
    let again = Event::AckOut { link: 0, intent: 2, id: anew().message_id, seq: 1, reason: 1, wrong: <_>::default() };
    let mut h = history(&[(1, ack(0, 1)), (2, ack(1, 2)), (20, again)]);
    let delete = ApiRequest::DeleteChannel { channel_id: h.channels[0].key.id.clone(), channel_type: 1 };
    call(&mut h, 10, 12, delete, ApiAnswer::Done);
    let page = MessagePage { messages, ..MessagePage::default() };
    call(&mut h, began, ended, ApiRequest::MessageSync(MessageSync::default()), ApiAnswer::Messages(page));
    h.calls[1].bounds = vec![(0, 2, if began < 10 { 2 } else { u64::from(began > 20) })];
    let mut logs = vec![vec![anew()]];
    split(&mut h, &mut logs, vec![Ended { channel: 0, at: 11 * SEC, log: log(2).remove(0) }]);
    crate::oracle::window::check(&h, &logs).is_err()
}

fn anew() -> Record {
    Record { seq: 1, ..record(2) }
}

#[test]
fn a_read_is_judged_by_the_generation_that_it_met() {
    let old = || log(2).remove(0);
    assert!(!broken(3, 4, old()) && broken(3, 4, vec![record(0)]) && broken(3, 4, vec![]));
    assert!(!broken(10, 11, old()) && !broken(10, 11, vec![]) && broken(10, 11, vec![record(0)]));
    assert!(!broken(21, 22, vec![anew()]) && broken(21, 22, vec![]) && broken(21, 22, vec![anew(), record(1)]));
}
