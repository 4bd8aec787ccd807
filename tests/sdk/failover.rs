//! The node of an SDK dies for good. The SDK asks for a route again, and goes on at another.

use super::client::Client;
use super::person::{Person, Received};
use super::{sleep, tokens};
use serde_json::json;
use std::collections::HashSet;
use std::time::Duration;
use wukong_tests::support::{Cluster, ledger, wait_for};

const WAIT: Duration = Duration::from_secs(60);

#[test]
fn the_sdk_goes_on_at_another_node_when_its_own_dies() {
    let mut cluster = Cluster::start(&tokens());
    // So ann's route names the first node, and it leads the chat too. Bob is at the third.
    cluster.operator(0).take_all_slots();
    let [own, back_end, third] = &mut cluster.nodes[..] else { unreachable!("three nodes") };
    ["ann", "bob"].iter().for_each(|uid| back_end.api().set_token(uid, "t", 1));
    let route = || back_end.api().get("/route?uid=ann").json();
    wait_for("the route", WAIT, || (route()["tcp_addr"] == own.tcp()).then_some(()));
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
    ann.wait_connects(2, WAIT);
    both(Person::wait_settled);
    talk("afterwards");
    both(Person::wait_settled);

    let stored = back_end.api().channel("ann", "bob", 1);
    let verdict = ledger::compare(&stored, &[&ann.told().account, &bob.told().account]);
    verdict.assert_clean("after a failover");
    assert_eq!((verdict.acked, verdict.stored), (80, 80));
    for person in [&ann, &bob] {
        wait_for("the last one", WAIT, || {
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
