//! The `aged` workload: measures conversation syncs, history reads and sends on a store that exceeds the server's
//! caches. The server restarts after the store is filled, so that all rows are in SST files.

use anyhow::Result;
use std::cell::{Cell, RefCell};
use std::time::Duration;

use serde_json::{Value, json};
use wukong_client::{Api, HistoryRange};

use super::args::Args;
use super::callers::Callers;
use super::message::MessageFactory;
use super::report::Report;
use super::self_host::LocalServer;
use super::target::Target;
use super::verify::ExpectedChannel;
use super::{steady, sync};

/// The number of messages in one history read.
const PAGE_SIZE: u32 = 20;
/// The distance between the channels of two consecutive reads, a prime. Neighboring channels would share cached blocks.
const CHANNEL_STRIDE: usize = 7_919;

/// Fills the stores of the local nodes `servers`, restarts them, and measures each operation for `--seconds`.
///
/// # Errors
/// Fails if the messages cannot be written, if the restart fails, or if a request gets no response.
pub fn run(
    args: &Args,
    target: &Target,
    messages: &MessageFactory,
    servers: &mut [LocalServer],
    pin_cpu: Option<usize>,
) -> Result<Report> {
    let mut target = target.clone();
    let mut report = Report::new("aged");
    let mut channels = sync::fill(args, &target, messages)?;
    channels.idle(Duration::from_secs(args.idle))?;
    report.add_row("written", format!("{} messages in {} channels", channels.accepted(), args.channels()));
    let ready_seconds = LocalServer::restart(servers, args.kill, pin_cpu)?.elapsed().as_secs_f64();
    target.attach(servers, args)?;
    report.add_row("restart", format!("ready after {ready_seconds:.2} s"));

    report.add_row("sync", "the conversations of one user");
    let sync = sync::measure(args, &target, messages, channels.expected(), &mut report)?;
    report.add_row("history", format!("the oldest {PAGE_SIZE} messages of one channel"));
    let history = measure_history(args, &target, messages, &channels.expected(), &mut report)?;
    report.add_row("sends", "to one channel after the other");
    channels.reconnect(&target)?;
    steady::measure(args, &target, &mut channels, &mut report)?;
    let sends = report.take("results");
    report.set("results", json!({ "ready_seconds": ready_seconds, "sync": sync, "history": history, "sends": sends }));
    steady::finish(args, &target, messages, channels, &mut report)?;
    Ok(report)
}

fn measure_history(
    args: &Args,
    target: &Target,
    messages: &MessageFactory,
    channels: &[ExpectedChannel],
    report: &mut Report,
) -> Result<Value> {
    let next = Cell::new(0_usize);
    let violations = RefCell::default();
    let read = async |api: &Api| {
        let expected = &channels[next.replace((next.get() + CHANNEL_STRIDE) % channels.len())];
        let page = api.history(expected.reader(), &expected.channel(), HistoryRange::From(1), PAGE_SIZE).await?;
        expected.check_first_page(&page, PAGE_SIZE, messages, &mut violations.borrow_mut());
        Ok(())
    };
    let results = Callers::new(target, args.callers, "/channel/messagesync")?.measure(args, target, report, &read)?;
    report.add_violations(&violations.borrow());
    Ok(results)
}
