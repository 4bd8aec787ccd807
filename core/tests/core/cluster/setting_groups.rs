//! Tests setting groups, which store plugin settings and console sign-outs.

use super::leases::call_all;
use super::*;
use wukong_core::api::{ApiResponse, ChangeSettings, ClusterChange, ReadSettings, SettingsPage};
use wukong_core::error::Refusal;

fn change(group: &str, expected_version: u64, changes: &[(&str, Option<&'static str>)]) -> ApiRequest {
    let changes = changes.iter().map(|(key, value)| ((*key).into(), value.map(Into::into))).collect();
    ChangeSettings { group: group.into(), expected_version, changes }.into()
}

fn read(after: Option<&str>, known_version: Option<u64>) -> ApiRequest {
    ReadSettings { group: "g".into(), after: after.map(Into::into), known_version }.into()
}

fn page(version: u64, values: &[(&str, &'static str)], more: bool) -> ApiResponse {
    let values = values.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
    SettingsPage { version, values, more }.into()
}

fn call(c: &mut Cluster, n: usize, request: ApiRequest) -> ApiResponse {
    call_all(c, n, vec![request]).remove(0)
}

#[test]
fn change_needs_current_version_and_pages_stay_within_their_group() {
    let mut c = Cluster::with_config(3, 1, |config| config.page_sizes.rows = 2);
    c.advance(5 * SECOND);
    let all = ["a", "b", "c", "d"].map(|key| (key, Some("1")));
    for request in [change("g", 0, &all), change("h", 0, &all), change("g", 1, &[("a", Some("2")), ("b", None)])] {
        assert_eq!(call(&mut c, 0, request), ApiResponse::Done);
    }
    assert_eq!(call(&mut c, 1, change("g", 1, &all)), ApiResponse::Refused(Refusal::Busy));
    let duplicate = change("g", 2, &[("a", None), ("a", None)]);
    assert!(matches!(call(&mut c, 1, duplicate), ApiResponse::Refused(Refusal::Invalid(_))));
    assert_eq!(call(&mut c, 2, read(None, Some(1))), page(2, &[("a", "2"), ("c", "1")], true));
    assert_eq!(call(&mut c, 2, read(Some("c"), None)), page(2, &[("d", "1")], false));
    assert_eq!(call(&mut c, 2, read(None, Some(2))), page(2, &[], false));
}

#[test]
fn node_that_missed_a_change_never_reads_old_values_and_outlasts_the_other_nodes() {
    let mut c = Cluster::new(3, 1);
    c.advance(5 * SECOND);
    (1..3).for_each(|n| c.partition(0, n));
    c.advance(10 * SECOND);
    assert_eq!(call(&mut c, 1, change("g", 0, &[("a", Some("1"))])), ApiResponse::Done);
    assert!(matches!(call(&mut c, 0, read(None, None)), ApiResponse::Refused(_)));
    c.heal();
    c.advance(5 * SECOND);
    (3..5).for_each(|n| c.join(n));
    c.advance(10 * SECOND);
    c.change(&ClusterChange::Remove { nodes: vec![replica(1).node, replica(2).node] });
    c.advance(30 * SECOND);
    (1..3).for_each(|n| c.crash(n));
    c.advance(5 * SECOND);
    assert_eq!(call(&mut c, 0, read(None, None)), page(1, &[("a", "1")], false));
}
