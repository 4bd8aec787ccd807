//! Tests the load generator against the fake server, with and without injected faults.

use super::fake::{self, Fault};
use std::ops::ControlFlow;

use super::channels::ChannelLoad;
use super::phase::{Pacing, PhaseStats, ProgressTick};
use super::*;

fn target(fault: Fault) -> Target {
    Target {
        nodes: None,
        addr: fake::start(fault),
        http: None,
        metrics: None,
        http_token: String::new(),
        token_auth: false,
        jwt_secret: None,
        ws: false,
        version: 5,
        process: None,
    }
}

/// A generous timeout that only a failing test reaches.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

fn twenty_pairs(fault: Fault) -> ChannelLoad {
    let messages = MessageFactory::new(random());
    let plan = plan::pairs(&messages.run_id(), 20);
    ChannelLoad::start(&target(fault), messages, plan, 100).unwrap()
}

/// Runs the `pairs` workload with 20 pairs of users and 200 messages in the measurement window. Returns the phase
/// statistics and the kinds of violations found.
fn run_pairs(fault: Fault) -> (PhaseStats, Vec<&'static str>) {
    let mut pairs = twenty_pairs(fault);
    let mut on_tick = |_: &ProgressTick| ControlFlow::Continue(());
    pairs.run(Pacing::Rate(400.0), Duration::from_millis(100), Duration::from_millis(500), None, &mut on_tick).unwrap();
    let never_drains = matches!(fault, Fault::NoAck | Fault::NoDelivery | Fault::Hangs);
    pairs.drain(if never_drains { Duration::from_millis(300) } else { DRAIN_TIMEOUT }).unwrap();
    let phase = pairs.last_phase();
    let (violations, ..) = pairs.finish();
    (phase, violations.counts().keys().copied().collect())
}

#[test]
fn correct_server_produces_results() {
    let (phase, violations) = run_pairs(Fault::None);
    assert_eq!(violations, [""; 0]);
    assert_eq!((phase.sent, phase.accepted, phase.delivered), (200, 200, 200));
    assert_eq!((phase.ack.len(), phase.recv.len(), phase.send_lag.len()), (200, 200, 200));
    assert!(phase.abort_reason.is_none() && phase.refused.is_empty());
    let mut report = Report::new("pairs");
    let results = report.add_phase(&phase);
    assert_eq!(results["rate_offered"], 400.0);
    assert!(report.text().contains("SENDACK"));
}

#[test]
fn messages_due_during_generator_pause_are_sent_after_phase_end() {
    let mut pairs = twenty_pairs(Fault::None);
    // The callback first runs after one second and pauses the generator until the phase is over. By then, more messages
    // are overdue than the generator sends in one iteration of its loop.
    let mut pause = |_: &ProgressTick| {
        std::thread::sleep(Duration::from_millis(500));
        ControlFlow::Continue(())
    };
    let phase = pairs.run(Pacing::Rate(400.0), Duration::ZERO, Duration::from_millis(1_500), None, &mut pause).unwrap();
    assert_eq!(phase.sent, 600);
    assert!(phase.send_lag.max() >= 490_000, "the send delay should include the pause: {} µs", phase.send_lag.max());
}

#[test]
fn faulty_server_produces_violations() {
    for (fault, expected) in [
        (Fault::NoAck, "no SENDACK"),
        (Fault::TwoAcks, "duplicate SENDACK"),
        (Fault::NoDelivery, "acked but not delivered"),
        (Fault::TwoDeliveries, "delivered twice"),
        (Fault::Gap, "gap"),
        (Fault::Tampered, "connection lost"),
        (Fault::Hangs, "no SENDACK"),
    ] {
        let (_, violations) = run_pairs(fault);
        assert!(violations.contains(&expected), "{fault:?}: {violations:?}");
    }
}

#[test]
fn closed_loop_sends_exact_count_to_users_with_many_channels() {
    let run = |fault| {
        let messages = MessageFactory::new(random());
        let plan = plan::shared_pairs(&messages.run_id(), 11, 55);
        let mut load = ChannelLoad::start(&target(fault), messages, plan, 100).unwrap();
        let phase = load.send_batch(110, Pacing::InFlight(8), &mut |_| {}).unwrap();
        (phase, load.finish().0.counts().keys().copied().collect::<Vec<_>>())
    };
    let (phase, violations) = run(Fault::None);
    assert_eq!((phase.sent, phase.ack.len(), phase.recv.len(), violations), (110, 110, 110, vec![]));
    for (fault, expected) in [
        (Fault::TwoAcks, "duplicate SENDACK"),
        (Fault::TwoDeliveries, "delivered twice"),
        (Fault::Gap, "gap"),
        (Fault::DropsConnection, "no SENDACK"),
    ] {
        let (_, violations) = run(fault);
        assert!(violations.contains(&expected), "{fault:?}: {violations:?}");
    }
}

#[test]
fn refusal_is_reported_but_is_not_violation() {
    let (phase, violations) = run_pairs(Fault::RejectsSend);
    assert_eq!(violations, [""; 0]);
    assert_eq!(phase.refused.values().sum::<u64>(), 1);
    assert!(saturate::failure_reason(&phase, true).unwrap().contains("rejected"));
    let mut report = Report::new("pairs");
    report.add_phase(&phase);
    assert!(report.text().contains("1 messages were rejected"));
}

#[test]
fn login_errors_suggest_fix() {
    let messages = MessageFactory::new(random());
    let start = |target: &Target| {
        ChannelLoad::start(target, messages.clone(), plan::pairs("x", 1), 10).err().unwrap().to_string()
    };
    let refused_error = start(&target(Fault::RejectsLogins));
    assert!(refused_error.contains("--token-auth"), "{refused_error}");
    let unused_addr = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let target = Target { addr: unused_addr, ..target(Fault::None) };
    let unreachable_error = start(&target);
    assert!(
        unreachable_error.contains("wukongim run") && unreachable_error.contains("--self-host"),
        "{unreachable_error}"
    );
}

#[test]
fn idle_workload_produces_results() {
    let (messages, own_target) =
        (MessageFactory::new(random()), Target { process: Some(Process::current()), ..target(Fault::None) });
    let report = idle::run(&own_target, &messages, 100, Duration::from_millis(100)).unwrap();
    assert!(!report.has_failed() && report.json()["results"]["user_bytes_per_connection"].is_number());
}

#[test]
fn sustained_rate_requires_low_latency_and_no_backlog() {
    let mut phase = PhaseStats {
        sent: 200,
        deliveries_expected: 200,
        acked_in_window: 196,
        delivered_in_window: 196,
        ..PhaseStats::new(Pacing::Rate(400.0), 0.5)
    };
    phase.ack.record_n(1_000, 200).expect("in range");
    phase.recv.record_n(1_000, 200).expect("in range");
    assert_eq!(saturate::failure_reason(&phase, true), None);
    let reason = saturate::failure_reason(&phase, false).unwrap();
    assert!(reason.contains("outstanding"));
    let short = PhaseStats { sent: 1000, ..phase.clone() };
    let reason = saturate::failure_reason(&short, true).unwrap();
    assert!(reason.contains("1000 sent"));
    let mut slow = phase.clone();
    slow.recv.record_n(2 * saturate::P99_MAX_US, 100).expect("in range");
    let reason = saturate::failure_reason(&slow, true).unwrap();
    assert!(reason.contains("P99 of RECV"));
    let aborted = PhaseStats { abort_reason: Some("too slow".into()), ..phase };
    assert_eq!(saturate::failure_reason(&aborted, true).unwrap(), "too slow");
}

#[test]
fn report_names_workload_as_on_command_line() {
    assert_eq!(steady::workload_name(args::Workload::FanOut), "fan-out");
}
