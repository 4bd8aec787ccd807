//! Tests that the text of open streams survives shutdowns and idle periods, and that its loss in a crash is reported.

use crate::events::{Producer, delta, event, lane_text};
use crate::support::{Node, config};
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ApiResponse, EventSync};
use wukong_core::store::events::LaneStatus::{self, Cancelled, Closed, Error, Open};
use wukong_proto::Actor;

/// Returns a node on which the message "m" has the open text "ab".
fn node_with_open_stream() -> Node {
    let mut n = Node::new(config(2));
    n.start_stream();
    n.append_event(delta("1", "a")).unwrap();
    n.append_event(delta("2", "b")).unwrap();
    n
}

/// Returns the status, the text and the incomplete mark of the lane `main`.
fn main_lane(n: &mut Node) -> (LaneStatus, String, bool) {
    let lane = n.sync_message_events().lanes.remove(0);
    (lane.status, lane_text(&lane).unwrap_or_default().to_string(), lane.incomplete)
}

fn is_stopped(n: &Node) -> bool {
    n.shards.iter().flatten().all(|shard| shard.view().is_stopped())
}

/// Shuts the node down gracefully and starts it again.
fn restart(mut n: Node) -> Node {
    n.hold_writes = true;
    (0..2).for_each(|shard| n.feed_and_run(shard, Input::Shutdown));
    assert!(!is_stopped(&n), "the shutdown must wait until the text is durable");
    n.release_writes();
    n.idle_for_secs(1);
    assert!(is_stopped(&n));
    n.crash_and_restart()
}

#[test]
fn graceful_restart_keeps_text_and_delta_ids() {
    let mut n = restart(node_with_open_stream());
    assert_eq!(main_lane(&mut n), (Open, "ab".into(), false));
    for (id, text) in [("2", "b"), ("3", "c"), ("1", "a")] {
        assert_eq!(n.append_event(delta(id, text)), Ok((0, Open)));
    }
    let mut n = restart(n);
    assert_eq!(n.append_event(event("stream.close", "4", "")), Ok((1, Closed)));
    assert_eq!(main_lane(&mut n), (Closed, "abc".into(), false));
}

#[test]
fn shutdown_saves_delta_that_is_in_flight() {
    let mut n = Node::new(config(1));
    n.start_stream();
    n.hold_writes = true;
    assert_eq!(n.call_on_shard(0, ApiRequest::AppendEvent(delta("1", "a").into())), None);
    n.feed_and_run(0, Input::Shutdown);
    n.release_writes();
    n.idle_for_secs(1);
    assert!(is_stopped(&n) && matches!(n.responses.pop(), Some(ApiResponse::Event(_))));
    assert_eq!(main_lane(&mut n.crash_and_restart()), (Open, "a".into(), false));
}

#[test]
fn idle_text_is_saved_and_leaves_memory() {
    let mut n = node_with_open_stream();
    n.idle_for_secs(700);
    assert!(n.shards.iter().flatten().all(|shard| shard.view().stream_bytes() == 0));
    let mut n = n.crash_and_restart();
    n.append_event(delta("3", "c")).unwrap();
    assert_eq!(main_lane(&mut n), (Open, "abc".into(), false));
}

#[test]
fn every_ending_is_accepted_after_crash_and_marks_text() {
    for (end, status) in [("close", Closed), ("error", Error), ("cancel", Cancelled), ("finish", Closed)] {
        let mut n = node_with_open_stream().crash_and_restart();
        assert_eq!(main_lane(&mut n), (Open, String::new(), true));
        let response = n.call(ApiRequest::AppendEvent(event(&format!("stream.{end}"), "3", "").into()));
        assert!(matches!(&response, ApiResponse::Event(e) if e.incomplete), "{end}: {response:?}");
        assert_eq!(main_lane(&mut n), (status, String::new(), true));
        assert!(n.sync_lanes(EventSync::new(Actor::Backend)).0.iter().all(|lane| lane.incomplete));
    }
}

#[test]
fn duplicate_delta_and_custom_event_report_lost_text() {
    let mut n = restart(node_with_open_stream());
    n.append_event(delta("3", "c")).unwrap();
    let mut n = n.crash_and_restart();
    for e in [delta("2", "b"), event("tool.call", "4", "")] {
        let response = n.call(ApiRequest::AppendEvent(e.into()));
        assert!(matches!(&response, ApiResponse::Event(e) if e.incomplete), "{response:?}");
    }
}

#[test]
fn text_with_hole_stays_marked_over_later_deltas_and_restarts() {
    let mut n = restart(node_with_open_stream());
    n.append_event(delta("3", "c")).unwrap();
    let mut n = n.crash_and_restart();
    n.append_event(delta("4", "d")).unwrap();
    let mut n = restart(n);
    n.append_event(event("stream.close", "5", "")).unwrap();
    assert_eq!(main_lane(&mut n), (Closed, "abd".into(), true));
}

#[test]
fn snapshot_clears_incomplete_mark() {
    let text = r#"{"kind":"text","text":"abc"}"#;
    let repairs = [
        (event("stream.snapshot", "4", text), Open),
        (event("stream.close", "4", &format!(r#"{{"snapshot":{text}}}"#)), Closed),
    ];
    for (repair, status) in repairs {
        let mut n = node_with_open_stream().crash_and_restart();
        n.append_event(delta("3", "c")).unwrap();
        assert_eq!(main_lane(&mut n), (Open, "c".into(), true));
        n.append_event(repair).unwrap();
        assert_eq!(main_lane(&mut n.crash_and_restart()), (status, "abc".into(), false));
    }
}
