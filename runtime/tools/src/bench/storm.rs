//! Workload `connect-storm`: everybody connects at once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::json;
use wukong_client::Event;

use super::login::{Entered, Pace};
use super::message::Messages;
use super::net::{Net, What};
use super::report::{Report, latency_json, latency_row};
use super::target::Target;
use super::targets;

/// Logins under way at a time, where no rate is given.
const IN_FLIGHT: usize = 256;

/// Logs `count` users in: `rate` a second (open loop), or as fast as they get in; then everybody must answer a ping.
///
/// # Errors
/// No run took place.
pub fn run(target: &Target, messages: &Messages, count: usize, rate: Option<f64>) -> Result<Report, String> {
    let uids: Vec<String> = (0..count).map(|i| format!("c{}u{i:06}", messages.run())).collect();
    let token = target.set_tokens(&uids)?;
    eprintln!("{count} users connect");
    let mut failures: BTreeMap<String, u64> = BTreeMap::new();
    let cpu = || target.process.and_then(|p| p.cpu_seconds().ok());
    let before = cpu();
    let pace = rate.map_or(Pace::InFlight(IN_FLIGHT), Pace::Rate);
    let Entered { mut net, latency, took } = target.enter(target.logins(&uids, &token), pace, &mut |why| {
        *failures.entry(why).or_default() += 1;
        Ok(())
    })?;
    let spent = before.zip(cpu()).map(|(before, after)| after - before);
    let (entered, failed) = (latency.len(), count as u64 - latency.len());
    let answered = pongs(&mut net, entered)?;

    let mut report = Report::new("connect-storm");
    report.set("connections", json!(count));
    if answered < entered {
        report.flaw("no PONG", entered - answered, format!("{answered} of {entered} who got in answer a ping"));
    }
    let per_second = entered as f64 / took.as_secs_f64();
    let how = rate.map_or_else(|| format!("{IN_FLIGHT} at a time (closed loop)"), |rate| format!("{rate:.0}/s due"));
    let auth = if target.token_auth { "with tokens" } else { "without tokens" };
    report.row("logins", format!("{entered} in {:.2} s, {per_second:.0}/s, {auth}, {how}", took.as_secs_f64()));
    report.row("CONNACK", latency_row(&latency));
    report.row("failures", failed.to_string());
    for (why, times) in failures.iter().take(5) {
        report.note(format!("{times} × {why}"));
    }
    if let Some(spent) = spent {
        report.row("server processor", format!("{:.0} µs each", spent * 1e6 / entered.max(1) as f64));
    }
    let resident = report.memory(target.process);
    report.set(
        "figures",
        json!({
            "logins": entered, "failures": failed, "seconds": took.as_secs_f64(), "logins_per_second": per_second,
            "conn_ack": latency_json(&latency), "server_cpu_seconds": spent, "resident_bytes": resident,
        }),
    );
    targets::storm(&mut report, rate, per_second, failed, count);
    Ok(report)
}

/// How many connections answer a ping within 20 s.
fn pongs(net: &mut Net, expected: u64) -> Result<u64, String> {
    net.ping_all();
    let (mut pongs, mut happened, end) = (0, Vec::new(), Instant::now() + Duration::from_secs(20));
    while pongs < expected && Instant::now() < end {
        net.flush();
        net.poll(Duration::from_millis(200), &mut happened).map_err(|e| format!("epoll: {e}"))?;
        pongs += happened.drain(..).filter(|h| matches!(h.what, What::Event(Event::Pong))).count() as u64;
    }
    Ok(pongs)
}
