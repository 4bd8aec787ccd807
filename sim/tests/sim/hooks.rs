//! The oracles of hooks object when what receivers and checkers saw in a good run is falsified.

use wukong_check::clock::SEC;
use wukong_check::history::hooks::Exchange;
use wukong_check::history::{Event, History};
use wukong_core::Shard;
use wukong_core::api::hooks::{Asked, HookAnswer, Item};
use wukong_core::ids::FeedKind;
use wukong_core::store::hooks::Cause;
use wukong_proto::ReasonCode;
use wukong_sim::cli::{load, scenarios_in};
use wukong_sim::run::finish;
use wukong_sim::world::{Mode, World};

fn items(h: &mut History) -> impl Iterator<Item = &mut Item> {
    h.hooks.exchanges.iter_mut().flat_map(|x| match &mut x.call.what {
        Asked::Tell { items, .. } => &mut items[..],
        _ => &mut [],
    })
}

fn tells(x: &Exchange, kind: FeedKind) -> bool {
    matches!(x.call.what, Asked::Tell { feed, .. } if feed.kind == kind)
}

#[test]
fn falsified_histories_are_noticed() {
    let file = scenarios_in("").into_iter().find(|file| file.ends_with("hooks.scn")).expect("it is kept");
    let mut world = World::<Shard>::new(load(&file).unwrap(), Mode::default());
    world.run();
    assert_eq!(finish(&mut world).violations, []);
    let good = world.history.clone();
    let mut noticed = |name: &str, words: &str, falsify: &dyn Fn(&mut History)| {
        world.history = good.clone();
        falsify(&mut world.history);
        let found = finish(&mut world).violations;
        assert!(found.iter().any(|v| v.invariant == name && v.what.contains(words)), "{name} {words}: {found:?}");
    };
    for (kind, name) in FeedKind::ALL.into_iter().zip(["INV-23", "INV-22", "STATUS", "ENDED"]) {
        noticed(name, "", &|h| h.hooks.exchanges.retain(|x| !tells(x, kind)));
        noticed(name, "again", &|h| {
            let twice = |x: &Exchange| vec![x.clone(); 1 + usize::from(tells(x, kind))];
            h.hooks.exchanges = h.hooks.exchanges.iter().flat_map(twice).collect();
        });
    }
    for (name, words) in [("STATUS", "by the lines"), ("ENDED", "readers see")] {
        noticed(name, words, &|h| {
            items(h).for_each(|item| match item {
                Item::Status { line, .. } => line.of_user += 1,
                Item::Stream(ended) => ended.snapshot = "other".into(),
                _ => {}
            });
        });
    }
    noticed("INV-23", "before an earlier", &|h| {
        for x in &mut h.hooks.exchanges {
            if let Asked::Tell { items, .. } = &mut x.call.what {
                items.reverse();
            }
        }
    });
    noticed("LETTER", "gone", &|h| h.hooks.left.clear());
    noticed("LETTER", "not earned", &|h| h.hooks.letters.values_mut().for_each(|l| l.letter.cause = Cause::Rejected));
    noticed("LETTER", "not earned", &|h| h.hooks.feeds.iter_mut().for_each(|f| f.horizon.0 *= 100));
    noticed("INV-52", "verdicts allow", &|h| {
        let last = h.hooks.exchanges.iter_mut().filter(|x| x.call.to.0 == 17);
        last.flat_map(|x| &mut x.heard).for_each(|(_, answer)| *answer = HookAnswer::Denied(ReasonCode::BAN));
    });
    noticed("INV-52", "asked as ever", &|h| h.hooks.exchanges.iter_mut().for_each(|x| x.heard = None));
    noticed("INV-52", "for others", &|h| {
        h.events.iter_mut().filter(|(_, e)| matches!(e, Event::AckOut { .. })).for_each(|(at, _)| *at += 2 * SEC);
    });
}
