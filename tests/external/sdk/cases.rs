//! What people do with every published SDK: the same cases for each of them.

use super::client::Client;
use super::helpers::{
    DEADLINE, assert_no_faults, assert_stays_disconnected, hears, ok, sleep, talk_through_a_crash, texts, tokens,
};
use super::person::Person;
use super::proxy::Proxy;
use serde_json::json;
use wukong_tests::support::{Server, ledger, wait_for};

/// Sends something. Users of [`Client::Go`] then wait until it was answered and heard; the others talk on.
fn turn(client: Client, from: &Person, hearers: &[&Person], send: impl FnOnce()) {
    let heard: Vec<usize> = hearers.iter().map(|p| p.told().received.len()).collect();
    send();
    if client == Client::Go {
        from.wait_settled();
        hearers.iter().zip(heard).for_each(|(person, count)| hears(person, count + 1));
    }
}

/// A new leader pushes out of turn, which [`Client::Go`] cannot read. So nobody dies while its users talk.
fn before_turns(server: &Server, client: Client) {
    if client == Client::Go {
        server.victim.spare();
    }
}

/// Users of one SDK with tokens, connected.
fn people<const N: usize>(server: &Server, client: Client, uids: [&str; N]) -> [Person; N] {
    let all = uids.map(|uid| {
        server.api().set_token(uid, "t", client.device_flag());
        Person::with(client, uid, "t", server, None)
    });
    all.iter().for_each(Person::wait_connected);
    all
}

fn group(server: &Server, members: &[&str]) {
    ok(server, "/channel", &json!({"channel_id": "g", "channel_type": 2, "subscribers": members}));
}

pub fn two_people_chat(client: Client) {
    let server = Server::service(tokens());
    let [ann, bob] = people(&server, client, ["ann", "bob"]);
    before_turns(&server, client);
    for n in 0..20 {
        for (from, to) in [(&ann, &bob), (&bob, &ann)] {
            let text = format!("{n}: 你好 \u{1F600} \"<&>\" from {}", from.uid());
            turn(client, from, &[to], || from.send(to.uid(), &text));
        }
    }
    for (from, to) in [(&ann, &bob), (&bob, &ann)] {
        from.wait_settled();
        hears(to, 20);
        let (sent, received) = (from.told().account.sent.clone(), to.told().received.clone());
        assert_eq!(received.len(), 20, "each of them once");
        for (n, (s, r)) in sent.iter().zip(&received).enumerate() {
            assert_eq!((r.from.as_str(), r.client_msg_no.as_str()), (from.uid(), s.client_msg_no.as_str()));
            assert_eq!(Some((r.id, r.seq)), s.ack, "message {n}");
            assert_eq!(r.text, format!("{n}: 你好 \u{1F600} \"<&>\" from {}", from.uid()));
        }
    }
    let stored = server.api().channel("ann", "bob", 1);
    let (a, b) = (ann.told().account.clone(), bob.told().account.clone());
    ledger::compare(&stored, &[&a, &b]).assert_clean("a chat");
    assert_no_faults(&[&ann, &bob]);
}

pub fn a_group_talks(client: Client) {
    let server = Server::service(tokens());
    group(&server, &["ann", "bob", "cid"]);
    let [ann, bob, cid] = people(&server, client, ["ann", "bob", "cid"]);
    before_turns(&server, client);
    for n in 0..10 {
        turn(client, &ann, &[&bob, &cid], || ann.send_to("g", 2, &format!("ann {n}")));
        turn(client, &bob, &[&ann, &cid], || bob.send_to("g", 2, &format!("bob {n}")));
    }
    ann.wait_settled();
    bob.wait_settled();
    let said = |who: &str| (0..10).map(|n| format!("{who} {n}")).collect::<Vec<_>>();
    hears(&ann, 10);
    hears(&bob, 10);
    hears(&cid, 20);
    assert_eq!(texts(&ann), said("bob"));
    assert_eq!(texts(&bob), said("ann"));
    let seqs: Vec<u64> = cid.told().received.iter().map(|r| r.seq).collect();
    assert_eq!(seqs, (1..=20).collect::<Vec<_>>(), "all of both, in the order of the group");
    assert_no_faults(&[&ann, &bob, &cid]);
}

pub fn who_may_not_is_refused(client: Client) {
    let server = Server::service(tokens());
    group(&server, &["ann"]);
    let [ann, eve] = people(&server, client, ["ann", "eve"]);
    eve.send_to("g", 2, "let me in");
    eve.wait_settled();
    assert_eq!(eve.told().denied, [3], "not a member");
    ok(&server, "/channel/subscriber_add", &json!({"channel_id": "g", "channel_type": 2, "subscribers": ["eve"]}));
    eve.send_to("g", 2, "thank you");
    eve.wait_settled();
    hears(&ann, 1);
    assert_eq!(texts(&ann), ["thank you"]);
    // The wrong token is refused for good, and says why.
    let wrong = Person::with(client, "eve", "wrong", &server, None);
    let refused = wait_for("a refusal", DEADLINE, || wrong.told().statuses.first().copied());
    assert_eq!((refused.0, refused.1), (3, 2));
    assert_no_faults(&[&ann, &eve, &wrong]);
}

pub fn who_is_kicked_stays_away(client: Client) {
    // The Go SDK ignores the kick. The server closes its connection, and rejects its next login.
    let server = Server::service(if client == Client::Go {
        tokens().shorten_timeout("token-kick-close", 500)
    } else {
        tokens()
    });
    let [ann, bob] = people(&server, client, ["ann", "bob"]);
    // A new token of a device that only one may use.
    let token = json!({"uid": "ann", "token": "new", "device_flag": client.device_flag(), "device_level": 1});
    ok(&server, "/user/token", &token);
    let (status, reason) = if client == Client::Go { (3, 2) } else { (4, 12) };
    let kicked = wait_for("the kick", DEADLINE, || ann.told().statuses.iter().find(|s| s.0 == status).copied());
    assert_eq!(kicked.1, reason);
    assert_stays_disconnected(&ann);
    let again = Person::with(client, "ann", "new", &server, None);
    again.wait_connected();
    bob.send("ann", "there again?");
    hears(&again, 1);
    assert!(bob.told().statuses.iter().all(|s| s.0 == 1), "nobody else is meant");
    assert_no_faults(&[&ann, &bob, &again]);
}

pub fn a_crash_loses_nothing(client: Client) {
    if client == Client::Go {
        return crash_loses_nothing_for_send_only_users(client);
    }
    let mut server = Server::service_to_end(tokens());
    let [ann, bob] = people(&server, client, ["ann", "bob"]);
    talk_through_a_crash(&mut server, [&ann, &bob], |person, text| {
        person.send(if person.uid() == "ann" { "bob" } else { "ann" }, text);
    });
    ann.send("bob", "goodbye");
    wait_for("the last message", DEADLINE, || {
        bob.told().received.last().is_some_and(|r| r.text == "goodbye").then_some(())
    });
    ann.wait_settled();
    let stored = server.api().channel("ann", "bob", 1);
    let (a, b) = (ann.told().account.clone(), bob.told().account.clone());
    let verdict = ledger::compare(&stored, &[&a, &b]);
    verdict.assert_clean("after a crash");
    assert_eq!((verdict.acked, verdict.stored), (121, 121), "what was not answered was sent again, and is there once");
    assert_no_faults(&[&ann, &bob]);
}

/// The crash case for [`Client::Go`], which works only with one inbound frame at a time (docs/integrating.md).
///
/// After a crash the server redelivers recent messages to all recipients at once, also to a sender who is one of them
/// (semantics 4.10.5). So the users send to an info channel of which they are not members, and receive only SENDACKs.
/// This test does not show that the SDK copes with redelivery: it does not.
fn crash_loses_nothing_for_send_only_users(client: Client) {
    const INFO: u8 = 6;
    let mut server = Server::service_to_end(tokens());
    ok(&server, "/channel", &json!({"channel_id": "news", "channel_type": INFO, "subscribers": ["cid"]}));
    let [ann, bob] = people(&server, client, ["ann", "bob"]);
    talk_through_a_crash(&mut server, [&ann, &bob], |person, text| person.send_to("news", INFO, text));
    let stored = server.api().log("cid", "news", INFO, 1);
    let verdict = ledger::compare(&stored, &[&ann.told().account, &bob.told().account]);
    verdict.assert_clean("after a crash");
    assert_eq!((verdict.acked, verdict.stored), (120, 120), "each message is acknowledged and stored once");
    ann.send("bob", "goodbye");
    hears(&bob, 1);
    assert_eq!(texts(&bob), ["goodbye"]);
    assert_no_faults(&[&ann, &bob]);
}

pub fn what_is_sent_again_is_there_once(client: Client) {
    let server = Server::service(tokens());
    let (scheme, port) = if client == Client::Go { ("tcp", server.tcp()) } else { ("ws", server.ws()) };
    let proxy = Proxy::start(&port, DEADLINE);
    server.api().set_token("ann", "t", client.device_flag());
    let ann = Person::with(client, "ann", "t", &server, Some(&proxy.url(scheme)));
    ann.wait_connected();
    // The message arrives; its answer does not.
    proxy.mute(true);
    ann.send("bob", "hello");
    let stored = wait_for("the message to arrive", DEADLINE, || server.api().channel("ann", "bob", 1).pop());
    sleep(0.2);
    assert_eq!(ann.told().account.open(), 1);
    proxy.cut();
    proxy.mute(false);
    ann.wait_connects(2);
    ann.wait_settled();
    assert_eq!(ann.told().account.sent[0].ack, Some((stored.id, stored.seq)), "the answer that was lost");
    assert_eq!(server.api().channel("ann", "bob", 1), [stored]);
    assert_no_faults(&[&ann]);
}
