//! The `first-ack` workload: measures the SENDACK latency of the first message in new channels, one at a time.

use anyhow::{Context, Result, bail};
use std::time::{Duration, Instant};

use serde_json::json;
use wukong_client::{Event, OutgoingMessage};
use wukong_proto::{Flags, ReasonCode, SendAck, Text};

use super::message::MessageFactory;
use super::net::{ConnPool, NetEventKind};
use super::phase::new_latency;
use super::report::{Report, latency_json, latency_row};
use super::server::Counters;
use super::target::Target;

const ACK_TIMEOUT: Duration = Duration::from_secs(20);

/// Sends `message` on the first connection of `net`. Returns the SENDACK and its arrival time, or `None` on timeout.
///
/// # Errors
/// Fails if the message cannot be encoded, polling fails or the connection is lost.
pub fn send_and_wait(
    net: &mut ConnPool,
    message: &OutgoingMessage<'_>,
    timeout: Duration,
) -> Result<Option<(SendAck, Instant)>> {
    let start = Instant::now();
    let mut events = Vec::new();
    net.send(0, message)?;
    net.flush();
    while start.elapsed() < timeout {
        net.poll(Duration::from_secs(1), &mut events).context("cannot poll the sockets")?;
        for event in events.drain(..) {
            match event.kind {
                NetEventKind::Event(Event::SendAck(ack)) => return Ok(Some((ack, event.at))),
                NetEventKind::Lost(reason) => bail!(reason),
                NetEventKind::Event(_) => {}
            }
        }
    }
    Ok(None)
}

/// Sends one message from a single user to each of `count` new recipients, so that every message creates a person
/// channel. Waits for each SENDACK before sending the next message. `payload` is the payload size in bytes.
///
/// # Errors
/// Fails if the user cannot log in or the connection is lost.
pub fn run(target: &Target, messages: &MessageFactory, count: usize, payload: usize) -> Result<Report> {
    let uid = format!("f{}s", messages.run_id());
    let mut net = target.log_in_all(&[uid])?;
    let mut report = Report::new("first-ack");
    let metrics = target.metrics();
    let before = metrics.as_deref().and_then(Counters::read);
    let mut latency = new_latency();
    let mut body = vec![0; payload];
    let first_seq = target.skipped_seqs() + 1;
    for no in 0..count as u64 {
        messages.fill_payload(0, no, &mut body);
        let message = OutgoingMessage {
            client_seq: no as u32 + 1,
            client_msg_no: &messages.client_msg_no(0, no),
            channel_id: &Text::from(format!("f{}r{no:06}", messages.run_id())),
            channel_type: 1,
            flags: Flags::RED_DOT,
            payload: &body,
        };
        let start = Instant::now();
        match send_and_wait(&mut net, &message, ACK_TIMEOUT).with_context(|| format!("message {no}"))? {
            Some((ack, at))
                if ack.reason == ReasonCode::SUCCESS
                    && ack.message_seq == first_seq
                    && u64::from(ack.client_seq) == no + 1 =>
            {
                latency.saturating_record((at.duration_since(start).as_micros() as u64).max(1));
            }
            Some((ack, _)) => {
                report.add_violation("wrong SENDACK", 1, format!("message {no}: {ack:?}, expected seq {first_seq}"))
            }
            None => {
                report.add_violation("no SENDACK", 1, format!("message {no} after {} s", ACK_TIMEOUT.as_secs()));
                return Ok(report);
            }
        }
    }
    report.set("channels", json!(count));
    report.add_row("channels", format!("{count} new channels, one message each, one at a time (closed loop)"));
    report.add_row("first SENDACK", latency_row(&latency));
    let mut results = json!({ "first_ack": latency_json(&latency) });
    if let (Some(before), Some(after)) = (before, metrics.as_deref().and_then(Counters::read)) {
        results["server_counters"] = report.add_counters(&after.since(&before), count as u64);
    }
    report.set("results", results);
    Ok(report)
}
