//! Tests the choice between the earlier and the new default of a setting.

use wukong_base::ids::{NodeId, StoreId};
use wukong_store::bootstrap::{BootstrapPlan, BootstrapState, Member, NodeInfo, SharedSettings};
use wukong_store::defaults::{ChangedDefault, DefaultsChoice, KnownSettings};

fn settings(value: &str) -> SharedSettings {
    [("key".to_owned(), value.to_owned())].into()
}

/// Returns the choice of a node with settings revision 1. `stored` is the stored revision and value.
fn choice(level: u16, stored: Option<(u64, &str)>) -> DefaultsChoice {
    let changed = vec![ChangedDefault { key: "key", level: 2, previous: "old".to_owned(), effect: "" }];
    let (revision, value) = stored.unzip();
    let known = KnownSettings { level, revision, settings: value.map(settings).unwrap_or_default() };
    DefaultsChoice { changed, revision: 1, known }
}

fn running_member(feature_level: u16, settings_revision: u64, value: &str) -> NodeInfo {
    let member = Member { node: NodeId(2), store: StoreId(2), addr: String::new() };
    let info = NodeInfo::new(member, BootstrapPlan::Join, settings(value), BootstrapState::Free);
    NodeInfo { feature_level, settings_revision, running: true, ..info }
}

#[test]
fn stored_default_is_kept_until_a_revision_at_the_new_level() {
    for (level, stored, is_kept) in [
        (1, None, true),
        (2, None, false),
        (1, Some((1, "old")), true),
        (1, Some((0, "old")), true),
        (1, Some((1, "new")), false),
        (1, Some((0, "new")), false),
        (2, Some((1, "old")), true),
        (2, Some((0, "old")), false),
        (2, Some((1, "new")), false),
    ] {
        assert_eq!(choice(level, stored).kept().count(), usize::from(is_kept), "level {level}, stored {stored:?}");
    }
}

#[test]
fn empty_node_takes_the_defaults_of_a_running_member() {
    let (empty, member) = (choice(2, None), running_member(1, 0, "old"));
    assert_eq!(empty.revised_by(&member), Some(choice(1, Some((0, "old")))));
    assert_eq!(empty.revised_by(&NodeInfo { running: false, ..member }), None);
    assert_eq!(empty.revised_by(&running_member(2, 1, "new")), None);
    assert_eq!(empty.revised_by(&running_member(1, 2, "old")), None, "a later revision does not bind this node");
}

#[test]
fn members_that_differ_do_not_make_a_node_alternate() {
    let members = [running_member(2, 0, "old"), running_member(2, 1, "old"), running_member(2, 1, "new")];
    let revised = choice(2, Some((0, "old"))).revised_by(&members[1]).unwrap();
    assert_eq!(revised.kept().count(), 1);
    assert!(members.iter().all(|member| revised.revised_by(member).is_none()));
}
