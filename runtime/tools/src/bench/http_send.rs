//! The `http-send` workload: concurrent backends send messages to offline users with `POST /message/send`.
//!
//! A channel has at most one call in flight, so its messages must be stored in the order of the calls. The workload
//! checks each response like a SENDACK, and always reads all messages back.

use anyhow::{Result, bail};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;

use serde_json::json;
use wukong_client::{Api, ApiError, Channel, Draft};
use wukong_proto::{Flags, ReasonCode, SendAck};

use super::args::Args;
use super::callers::Callers;
use super::check::{ChannelCheck, Violations};
use super::message::MessageFactory;
use super::plan::{self, ChannelSpec};
use super::report::Report;
use super::target::Target;
use super::verify::{ExpectedChannel, verify_and_report};

/// The state that the callers share.
struct Sends<'a> {
    messages: &'a MessageFactory,
    /// The payload size in bytes.
    payload: usize,
    specs: Vec<ChannelSpec>,
    /// The channels without a call in flight, as (channel index, check). The least recently used one is first.
    available: RefCell<VecDeque<(u32, ChannelCheck)>>,
    violations: RefCell<Violations>,
}

impl Sends<'_> {
    /// Sends a message to the least recently used channel, and checks the response.
    async fn send(&self, api: &Api) -> Result<(), ApiError> {
        let next = self.available.borrow_mut().pop_front();
        let (index, mut check) = next.expect("there are at least as many channels as callers");
        let spec = &self.specs[index as usize];
        let no = check.on_send(0);
        let mut payload = vec![0; self.payload];
        self.messages.fill_payload(index, no, &mut payload);
        let draft = Draft {
            to: Channel::person(spec.send_channel_id.as_str()),
            payload: payload.into(),
            client_msg_no: self.messages.client_msg_no(index, no).to_string(),
            flags: Flags::RED_DOT,
        };
        let result = api.send(spec.recv_channel_id.as_str(), &draft).await;
        let (reason, message_id, message_seq) = match &result {
            Ok(receipt) => (ReasonCode::SUCCESS, receipt.message_id, receipt.message_seq),
            Err(ApiError::Refused(reason)) => (*reason, 0, 0),
            // After any other error, the message may or may not be stored.
            Err(_) => (ReasonCode::SYSTEM_ERROR, 0, 0),
        };
        let ack = SendAck { message_id, message_seq, reason, ..SendAck::default() };
        check.on_ack(no, &ack, &mut self.violations.borrow_mut());
        self.available.borrow_mut().push_back((index, check));
        result.map(drop)
    }
}

/// Creates `--channels` person channels, measures `--callers` callers, and reads the channels back.
///
/// # Errors
/// Fails if the channels cannot be created, or if a request gets no response.
pub fn run(args: &Args, target: &Target, messages: &MessageFactory) -> Result<Report> {
    let specs = plan::offline_pairs(&messages.run_id(), args.channels()).channels;
    let available = RefCell::new((0..).zip(specs.iter().map(ChannelSpec::new_check)).collect());
    let sends = Sends { messages, payload: args.payload, specs, available, violations: RefCell::default() };
    let callers = Callers::new(target, args.callers, "/message/send")?;
    let send = async |api: &Api| sends.send(api).await;
    if let Some(error) = callers.run(args.channels() as u64, Duration::MAX, &send)?.first_rejection {
        bail!("failed to create a channel with POST /message/send: {error}");
    }

    let mut report = Report::new("http-send");
    report.add_row("channels", format!("{} person channels with offline recipients", args.channels()));
    let results = callers.measure(args, target, &mut report, &send)?;
    report.set("results", results);

    let expect = |(index, check): &(u32, _)| ExpectedChannel::from_check(*index, &sends.specs[*index as usize], check);
    let expected: Vec<ExpectedChannel> = sends.available.borrow().iter().map(expect).collect();
    report.set("accepted", json!(expected.iter().map(ExpectedChannel::accepted).sum::<u64>()));
    let mut violations = sends.violations.take();
    verify_and_report(target, messages, &expected, &mut violations, &mut report)?;
    report.add_violations(&violations);
    Ok(report)
}
