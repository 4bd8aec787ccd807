//! What people do with every published SDK: the same cases for each of them.

use super::client::Client;
use super::groups::{SOON, hears, ok, talk_through_a_crash, texts};
use super::person::{Person, RECONNECT_MAX};
use super::proxy::{Proxy, without_duplicates};
use super::{sleep, tokens};
use serde_json::json;
use std::time::Duration;
use wukong_tests::support::{Server, ledger, wait_for};

macro_rules! cases {
    ($($sdk:ident: $client:ident),*) => {$(
        mod $sdk {
            use super::Client::$client;

            #[test]
            fn two_people_chat() {
                super::run($client, super::two_people_chat);
            }

            #[test]
            fn a_group_talks() {
                super::run($client, super::a_group_talks);
            }

            #[test]
            fn who_may_not_is_refused() {
                super::run($client, super::who_may_not_is_refused);
            }

            #[test]
            fn who_is_kicked_stays_away() {
                super::run($client, super::who_is_kicked_stays_away);
            }

            #[test]
            fn a_crash_loses_nothing() {
                super::run($client, super::a_crash_loses_nothing);
            }

            #[test]
            fn what_is_sent_again_is_there_once() {
                super::run($client, super::what_is_sent_again_is_there_once);
            }
        }
    )*};
}

cases!(
    wukongimjssdk_1_3_5: JavaScript,
    wukongimjssdk_1_0_4: OldJavaScript,
    easyjssdk_2_0_5: EasyJavaScript,
    wukong_easy_sdk_0_1_0: EasyPython,
    go_sdk_1_0_0: Go
);

fn run(client: Client, case: fn(Client)) {
    if !client.skipped() {
        case(client);
    }
}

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

/// Nothing went wrong that the SDK or its driver noticed.
fn assert_no_faults(people: &[&Person]) {
    for person in people {
        assert!(person.told().faults.is_empty(), "{}: {:?}", person.uid(), person.told().faults);
    }
}

fn two_people_chat(client: Client) {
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

fn a_group_talks(client: Client) {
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

fn who_may_not_is_refused(client: Client) {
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
    let refused = wait_for("a refusal", Duration::from_secs(60), || wrong.told().statuses.first().copied());
    assert_eq!((refused.0, refused.1), (3, 2));
    assert_no_faults(&[&ann, &eve, &wrong]);
}

fn who_is_kicked_stays_away(client: Client) {
    let server = Server::service(tokens());
    let [ann, bob] = people(&server, client, ["ann", "bob"]);
    // A new token of a device that only one may use.
    let token = json!({"uid": "ann", "token": "new", "device_flag": client.device_flag(), "device_level": 1});
    ok(&server, "/user/token", &token);
    // Who ignores it is closed after 10 s, tries again, and is refused.
    let (status, reason) = if client == Client::Go { (3, 2) } else { (4, 12) };
    let kicked = wait_for("the kick", 2 * SOON, || ann.told().statuses.iter().find(|s| s.0 == status).copied());
    assert_eq!(kicked.1, reason);
    // Whoever lost the connection would be back by then.
    sleep(4.0);
    assert_eq!(ann.told().connects(), 1, "kicked is not lost");
    let again = Person::with(client, "ann", "new", &server, None);
    again.wait_connected();
    bob.send("ann", "there again?");
    hears(&again, 1);
    assert!(bob.told().statuses.iter().all(|s| s.0 == 1), "nobody else is meant");
    assert_no_faults(&[&ann, &bob, &again]);
}

fn a_crash_loses_nothing(client: Client) {
    if client == Client::Go {
        return a_crash_loses_nothing_for_who_is_away(client);
    }
    let mut server = Server::service_to_end(tokens());
    let [ann, bob] = people(&server, client, ["ann", "bob"]);
    talk_through_a_crash(&mut server, [&ann, &bob], |person, text| {
        person.send(if person.uid() == "ann" { "bob" } else { "ann" }, text);
    });
    ann.send("bob", "goodbye");
    wait_for("the last message", SOON, || {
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

/// Nobody can take turns through a crash, so both write to a third, and get nothing but their answers. Who is back before the
/// arrears are handed on would get their own last messages too (semantics 4.10.5), so a proxy takes these out.
fn a_crash_loses_nothing_for_who_is_away(client: Client) {
    let mut server = Server::service_to_end(tokens());
    let proxy = without_duplicates(server.tcp());
    let [ann, bob] = ["ann", "bob"].map(|uid| {
        server.api().set_token(uid, "t", client.device_flag());
        Person::with(client, uid, "t", &server, Some(&proxy))
    });
    [&ann, &bob].into_iter().for_each(Person::wait_connected);
    talk_through_a_crash(&mut server, [&ann, &bob], |person, text| person.send("cid", text));
    for person in [&ann, &bob] {
        let stored = server.api().channel(person.uid(), "cid", 1);
        let verdict = ledger::compare(&stored, &[&person.told().account]);
        verdict.assert_clean("after a crash");
        assert_eq!((verdict.acked, verdict.stored), (60, 60), "each is there once");
    }
    ann.send("bob", "goodbye");
    hears(&bob, 1);
    assert_no_faults(&[&ann, &bob]);
}

fn what_is_sent_again_is_there_once(client: Client) {
    let server = Server::service(tokens());
    let (scheme, port) = if client == Client::Go { ("tcp", server.tcp()) } else { ("ws", server.ws()) };
    let proxy = Proxy::start(&port, Duration::from_secs(30));
    server.api().set_token("ann", "t", client.device_flag());
    let ann = Person::with(client, "ann", "t", &server, Some(&proxy.url(scheme)));
    ann.wait_connected();
    // The message arrives; its answer does not.
    proxy.mute(true);
    ann.send("bob", "hello");
    let stored = wait_for("the message to arrive", SOON, || server.api().channel("ann", "bob", 1).pop());
    sleep(0.2);
    assert_eq!(ann.told().account.open(), 1);
    proxy.cut();
    proxy.mute(false);
    ann.wait_connects(2, RECONNECT_MAX);
    ann.wait_settled();
    assert_eq!(ann.told().account.sent[0].ack, Some((stored.id, stored.seq)), "the answer that was lost");
    assert_eq!(server.api().channel("ann", "bob", 1), [stored]);
    assert_no_faults(&[&ann]);
}

/// Two minutes behind a proxy with a limit of one minute, at half the time: proxies with 30 s exist, so no pause between two
/// words of the server may be longer. The SDKs and the server keep their own times. [`Client::Go`] cannot do this.
#[test]
fn who_is_silent_behind_a_proxy_stays_connected() {
    let server = Server::service(tokens());
    let proxy = Proxy::start(&server.ws(), Duration::from_secs(30));
    let people = Client::OVER_WEBSOCKET.map(|client| {
        let uid = format!("{client:?}");
        server.api().set_token(&uid, "t", 1);
        Person::with(client, &uid, "t", &server, Some(&proxy.url("ws")))
    });
    people.iter().for_each(Person::wait_connected);
    sleep(60.0);
    server.api().set_token("ann", "t", 1);
    let ann = Person::with(Client::JavaScript, "ann", "t", &server, None);
    ann.wait_connected();
    for person in &people {
        ann.send(person.uid(), "still there?");
        hears(person, 1);
        assert_eq!(person.told().statuses.len(), 1, "{} was connected all the time", person.uid());
    }
    assert_eq!(proxy.silent(), 0);
    assert_no_faults(&people.each_ref());
}
