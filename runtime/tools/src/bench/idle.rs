//! The `idle` workload: measures the server's memory and CPU usage for connections that only send pings.

use anyhow::{Context, Result, anyhow};
use std::time::{Duration, Instant};

use serde_json::json;
use wukong_client::Event;

use super::message::MessageFactory;
use super::net::NetEventKind;
use super::report::{Report, mib};
use super::server::kernel_socket_bytes;
use super::target::Target;

/// Opens `count` connections and leaves them idle for `idle_time`. Then sends a PING on each one and checks that it
/// gets a PONG.
///
/// # Errors
/// Fails if a login fails, or if the server's process is unknown or has exited.
pub fn run(target: &Target, messages: &MessageFactory, count: usize, idle_time: Duration) -> Result<Report> {
    let process =
        target.process.context("idle measures the server's memory: add --server-pid PID (or use --self-host)")?;
    let process_error = |e: std::io::Error| anyhow!("cannot read the server's process statistics: {e}");
    let run_id = messages.run_id();
    let uids: Vec<String> = (0..count).map(|i| format!("i{run_id}u{i:06}")).collect();
    let token = target.set_tokens(&uids)?;
    let logins = target.logins(&uids, &token);
    let before = process.resident_bytes().map_err(process_error)?;
    let kernel_before = kernel_socket_bytes();
    let start = Instant::now();
    let cpu_before = process.cpu_seconds().map_err(process_error)?;
    let mut net = target.log_in(logins)?;
    let elapsed = start.elapsed();
    let login_cpu = process.cpu_seconds().map_err(process_error)? - cpu_before;
    eprintln!("{count} connections are open; waiting {} s", idle_time.as_secs());

    let mut lost = 0_u64;
    let mut events = Vec::new();
    let deadline = Instant::now() + idle_time;
    let idle_cpu_before = process.cpu_seconds().map_err(process_error)?;
    while Instant::now() < deadline {
        net.flush();
        net.poll(Duration::from_millis(200), &mut events).context("cannot poll the sockets")?;
        lost += events.drain(..).filter(|h| matches!(h.kind, NetEventKind::Lost(_))).count() as u64;
    }
    let idle_cpu = process.cpu_seconds().map_err(process_error)? - idle_cpu_before;
    let after = process.resident_bytes().map_err(process_error)?;
    let kernel_after = kernel_socket_bytes();

    net.ping_all();
    let mut pongs = 0_u64;
    let deadline = Instant::now() + Duration::from_secs(20);
    while pongs + lost < count as u64 && Instant::now() < deadline {
        net.flush();
        net.poll(Duration::from_millis(200), &mut events).context("cannot poll the sockets")?;
        for event in events.drain(..) {
            match event.kind {
                NetEventKind::Event(Event::Pong) => pongs += 1,
                NetEventKind::Lost(_) => lost += 1,
                NetEventKind::Event(_) => {}
            }
        }
    }

    let mut report = Report::new("idle");
    let per_conn = |before: u64, after: u64| after.saturating_sub(before) as f64 / count as f64;
    let user_bytes = per_conn(before, after);
    // The kernel's total includes both ends of each local connection, so half of it is attributed to the server.
    let kernel_bytes = kernel_before.zip(kernel_after).map(|(before, after)| per_conn(before, after) / 2.0);
    report.set("connections", json!(count));
    report.set("transport", json!(if target.ws { "websocket" } else { "tcp" }));
    if pongs < count as u64 {
        report.add_violation(
            "no PONG",
            count as u64 - pongs,
            format!("{pongs} of {count} connections received a PONG, {lost} were lost"),
        );
        return Ok(report);
    }
    report.add_row("connections", format!("{count}, all received a PONG after {} s idle", idle_time.as_secs()));
    report.add_row("server memory", format!("{:.1} MiB before, {:.1} MiB after", mib(before), mib(after)));
    report.add_row("per connection", format!("{user_bytes:.0} bytes in the server"));
    if let Some(kernel_bytes) = kernel_bytes {
        report.add_row(
            "",
            format!(
                "about {kernel_bytes:.0} bytes in the kernel (half of the host-wide growth, as both ends are local)"
            ),
        );
    }
    let rate = count as f64 / elapsed.as_secs_f64();
    report.add_row(
        "logins",
        format!("{rate:.0}/s, {:.0} µs of server CPU time per login", login_cpu * 1e6 / count as f64),
    );
    report.add_row("idle CPU", format!("{:.2} % of one CPU", idle_cpu * 100.0 / idle_time.as_secs_f64().max(0.01)));
    report.set(
        "results",
        json!({
            "resident_before": before, "resident_after": after, "user_bytes_per_connection": user_bytes,
            "kernel_bytes_per_connection": kernel_bytes, "logins_per_second": rate, "login_cpu_seconds": login_cpu,
            "idle_cpu_seconds": idle_cpu, "idle_seconds": idle_time.as_secs_f64(),
        }),
    );
    Ok(report)
}
