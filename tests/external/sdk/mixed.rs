//! Tests that use several SDKs at once.

use super::client::Client;
use super::helpers::{DEADLINE, assert_no_faults, hears, sleep, tokens};
use super::person::{Person, Received};
use super::proxy::Proxy;
use serde_json::json;
use std::collections::HashSet;
use std::time::Duration;
use wukong_tests::support::{Cluster, Server, ledger, wait_for};

/// The node of an SDK dies for good. The SDK asks for a route again, and goes on at another.
#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn the_sdk_goes_on_at_another_node_when_its_own_dies() {
    let mut cluster = Cluster::start(&tokens());
    // So ann's route names the first node, and it leads the chat too. Bob is at the third.
    cluster.operator(0).take_all_slots();
    let [own, back_end, third] = &mut cluster.nodes[..] else { unreachable!("three nodes") };
    ["ann", "bob"].iter().for_each(|uid| back_end.api().set_token(uid, "t", 1));
    let route = || back_end.api().get("/route?uid=ann").json();
    wait_for("the route", DEADLINE, || (route()["tcp_addr"] == own.tcp()).then_some(()));
    let ann = Person::with(Client::JavaScript, "ann", "t", back_end, None);
    let bob = Person::with(Client::OldJavaScript, "bob", "t", back_end, Some(&format!("ws://{}", third.ws())));
    let talk = |when: &str| {
        for n in 0..10 {
            sleep(0.02);
            ann.send("bob", &format!("{when} {n}"));
            bob.send("ann", &format!("{when} {n}"));
        }
    };
    let both = |wait: fn(&Person)| [&ann, &bob].into_iter().for_each(wait);
    both(Person::wait_connected);
    talk("acknowledged");
    both(Person::wait_settled);
    talk("under way");
    own.kill9();
    talk("meanwhile");
    ann.wait_connects(2);
    both(Person::wait_settled);
    talk("afterwards");
    both(Person::wait_settled);

    let stored = back_end.api().channel("ann", "bob", 1);
    let verdict = ledger::compare(&stored, &[&ann.told().account, &bob.told().account]);
    verdict.assert_clean("after a failover");
    assert_eq!((verdict.acked, verdict.stored), (80, 80));
    for person in [&ann, &bob] {
        wait_for("the last one", DEADLINE, || {
            person.told().received.iter().any(|r| r.text == "afterwards 9").then_some(())
        });
        assert_eq!(person.told().faults, [""; 0]);
    }
    // Bob stayed, and misses nothing. The next leader may push a message again, and says so (semantics 5.9.4).
    let (received, mut seen) = (bob.told().received.clone(), HashSet::new());
    let heard: Vec<i64> = received.iter().filter(|r| seen.insert(r.id) || !r.dup).map(|r| r.id).collect();
    assert_eq!(heard, stored.iter().filter(|s| s.from == "ann").map(|s| s.id).collect::<Vec<_>>());
    // Ann was away, and syncs.
    let page = ann.ask(&json!({"order": "messages", "peer": "bob", "start": 1, "end": 0, "limit": 100, "mode": 1}));
    let synced: Vec<i64> = page["rows"].as_array().expect("rows").iter().map(|row| Received::parse(row).id).collect();
    assert_eq!(synced, stored.iter().map(|s| s.id).collect::<Vec<_>>());
}

/// Two minutes behind a proxy with a limit of one minute, at half the time: proxies with 30 s exist, so no pause between two
/// words of the server may be longer. The SDKs and the server keep their own times. [`Client::Go`] cannot do this.
///
/// The minute cannot be shortened: the test also covers the heartbeats of the SDKs, and easyjssdk has constants for its
/// ping interval (25 s) and its pong timeout (10 s).
#[test]
#[ignore = "needs Node.js, Python and `scripts/clients.sh js python`; takes over a minute"]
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
