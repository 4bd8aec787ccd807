//! The `connect-storm` workload: measures login throughput and latency when many users connect at once.

use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::json;
use wukong_client::Event;

use super::login::LoginResult;
use super::message::MessageFactory;
use super::net::{ConnPool, NetEventKind};
use super::phase::Pacing;
use super::report::{Report, latency_json, latency_row};
use super::target::Target;
use super::thresholds;

/// The maximum number of concurrent logins if no rate is given.
const LOGINS_IN_FLIGHT_MAX: usize = 256;

/// Logs in `count` users, and then checks that every logged-in connection gets a PONG in response to a PING.
///
/// Logins start at `rate` per second, regardless of how fast the server responds (open loop). If `rate` is `None`, a
/// new login starts whenever fewer than `LOGINS_IN_FLIGHT_MAX` are in flight (closed loop).
///
/// # Errors
/// Fails if the tokens cannot be set, polling fails, or the server has encryption disabled. A failed login is not an
/// error: it is counted in the report.
pub fn run(target: &Target, messages: &MessageFactory, count: usize, rate: Option<f64>) -> Result<Report> {
    let uids: Vec<String> = (0..count).map(|i| format!("c{}u{i:06}", messages.run_id())).collect();
    let token = target.set_tokens(&uids)?;
    eprintln!("connecting {count} users");
    let mut failures: BTreeMap<String, u64> = BTreeMap::new();
    let cpu = || target.process.and_then(|p| p.cpu_seconds().ok());
    let before = cpu();
    let limit = rate.map_or(Pacing::InFlight(LOGINS_IN_FLIGHT_MAX), Pacing::Rate);
    let LoginResult { mut net, latency, elapsed } =
        target.log_in_with_limit(target.logins(&uids, &token), limit, &mut |reason| {
            *failures.entry(reason).or_default() += 1;
            Ok(())
        })?;
    let cpu_used = before.zip(cpu()).map(|(before, after)| after - before);
    let logged_in = latency.len();
    let failed = count as u64 - latency.len();
    let pong_count = count_pongs(&mut net, logged_in)?;

    let mut report = Report::new("connect-storm");
    report.set("connections", json!(count));
    if pong_count < logged_in {
        report.add_violation(
            "no PONG",
            logged_in - pong_count,
            format!("{pong_count} of {logged_in} logged-in connections received a PONG"),
        );
    }
    let per_second = logged_in as f64 / elapsed.as_secs_f64();
    let mode = rate.map_or_else(
        || format!("{LOGINS_IN_FLIGHT_MAX} at a time (closed loop)"),
        |rate| format!("{rate:.0}/s offered"),
    );
    let auth = if target.token_auth { "with tokens" } else { "without tokens" };
    report
        .add_row("logins", format!("{logged_in} in {:.2} s, {per_second:.0}/s, {auth}, {mode}", elapsed.as_secs_f64()));
    report.add_row("CONNACK", latency_row(&latency));
    report.add_row("failures", failed.to_string());
    for (reason, occurrences) in failures.iter().take(5) {
        report.add_note(format!("{occurrences} × {reason}"));
    }
    if let Some(cpu_used) = cpu_used {
        report.add_row("server CPU", format!("{:.0} µs per login", cpu_used * 1e6 / logged_in.max(1) as f64));
    }
    let resident = report.add_memory(target.process);
    report.set(
        "results",
        json!({
            "logins": logged_in, "failures": failed, "seconds": elapsed.as_secs_f64(), "logins_per_second": per_second,
            "conn_ack": latency_json(&latency), "server_cpu_seconds": cpu_used, "resident_bytes": resident,
        }),
    );
    thresholds::check_storm(&mut report, rate, per_second, failed, count);
    Ok(report)
}

/// Pings all connections and returns the number of PONGs. Stops after `expected` PONGs or 20 s.
fn count_pongs(net: &mut ConnPool, expected: u64) -> Result<u64> {
    net.ping_all();
    let mut pongs = 0;
    let mut events = Vec::new();
    let deadline = Instant::now() + Duration::from_secs(20);
    while pongs < expected && Instant::now() < deadline {
        net.flush();
        net.poll(Duration::from_millis(200), &mut events).context("cannot poll the sockets")?;
        pongs += events.drain(..).filter(|h| matches!(h.kind, NetEventKind::Event(Event::Pong))).count() as u64;
    }
    Ok(pongs)
}
