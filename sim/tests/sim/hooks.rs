//! Tests the oracles that check hook calls. The test falsifies the recorded history of a passing run in several ways,
//! and each time the matching oracle must report a violation.

use wukong_check::clock::SEC;
use wukong_check::history::hooks::HookExchange;
use wukong_check::history::{Event, History};
use wukong_core::Shard;
use wukong_core::api::hooks::{HookItem, HookPayload, HookResult};
use wukong_core::ids::FeedKind;
use wukong_core::store::hooks::DeadLetterCause;
use wukong_proto::ReasonCode;
use wukong_sim::cli::{load, scenarios_in};
use wukong_sim::run::finish;
use wukong_sim::world::{RunOptions, World};

fn items(h: &mut History) -> impl Iterator<Item = &mut HookItem> {
    h.hooks.exchanges.iter_mut().flat_map(|x| match &mut x.call.payload {
        HookPayload::Notify { items, .. } => &mut items[..],
        _ => &mut [],
    })
}

fn is_notify_for(x: &HookExchange, kind: FeedKind) -> bool {
    matches!(x.call.payload, HookPayload::Notify { feed, .. } if feed.kind == kind)
}

#[test]
fn hook_oracles_detect_falsified_histories() {
    let name = "hook_faults_with_crash_and_shutdown.scn";
    let file = scenarios_in("").into_iter().find(|file| file.ends_with(name)).expect("scenario file exists");
    let mut world = World::<Shard>::new(load(&file).unwrap(), RunOptions::default());
    world.run();
    assert_eq!(finish(&mut world).violations, []);
    let original = world.history.clone();
    let mut assert_detected = |invariant: &str, text: &str, falsify: &dyn Fn(&mut History)| {
        world.history = original.clone();
        falsify(&mut world.history);
        let violations = finish(&mut world).violations;
        assert!(
            violations.iter().any(|v| v.invariant == invariant && v.message.contains(text)),
            "{invariant} {text}: {violations:?}"
        );
    };
    for (kind, invariant) in FeedKind::ALL.into_iter().zip(["INV-23", "INV-22", "ONLINE-STATUS", "STREAM-END"]) {
        assert_detected(invariant, "", &|h| h.hooks.exchanges.retain(|x| !is_notify_for(x, kind)));
        assert_detected(invariant, "duplicate", &|h| {
            let duplicate = |x: &HookExchange| vec![x.clone(); 1 + usize::from(is_notify_for(x, kind))];
            h.hooks.exchanges = h.hooks.exchanges.iter().flat_map(duplicate).collect();
        });
    }
    for (invariant, text) in [("ONLINE-STATUS", "wrong online counts"), ("STREAM-END", "the final read returned")] {
        assert_detected(invariant, text, &|h| {
            items(h).for_each(|item| match item {
                HookItem::Status { line, .. } => line.total_online_count += 1,
                HookItem::Stream(ended) => ended.snapshot = "other".into(),
                _ => {}
            });
        });
    }
    assert_detected("INV-23", "before an earlier", &|h| {
        for x in &mut h.hooks.exchanges {
            if let HookPayload::Notify { items, .. } = &mut x.call.payload {
                items.reverse();
            }
        }
    });
    assert_detected("DEAD-LETTER", "disappeared", &|h| {
        h.hooks.remaining_dead_letters.clear();
        for record in h.hooks.dead_letters.values_mut().filter(|record| record.retried.is_none()) {
            record.dropped = false;
        }
    });
    for cause in [DeadLetterCause::Rejected, DeadLetterCause::Unreadable] {
        assert_detected("DEAD-LETTER", "not justified", &|h| {
            h.hooks.dead_letters.values_mut().for_each(|l| l.dead_letter.cause = cause)
        });
    }
    assert_detected("DEAD-LETTER", "not justified", &|h| {
        h.hooks.feeds.iter_mut().for_each(|f| f.max_retry_age.0 *= 100)
    });
    assert_detected("INV-52", "verdicts allow", &|h| {
        // Receiver 17 is the last interceptor in the scenario file.
        let last = h.hooks.exchanges.iter_mut().filter(|x| x.call.to.0 == 17);
        last.flat_map(|x| &mut x.result).for_each(|(_, result)| *result = HookResult::Denied(ReasonCode::BAN));
    });
    assert_detected("INV-52", "breaker did not open", &|h| h.hooks.exchanges.iter_mut().for_each(|x| x.result = None));
    assert_detected("INV-52", "late SENDACK", &|h| {
        h.events.iter_mut().filter(|(_, e)| matches!(e, Event::AckOut { .. })).for_each(|(at, _)| *at += 2 * SEC);
    });
}
