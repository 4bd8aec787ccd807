//! The `messenger` workload: the load of a chat app on a server with JWT login, read receipts, a webhook, push
//! notifications and search.
//!
//! Each chat gets one message at a time, so messages cannot share their bookkeeping. A *round* sends as fast as the
//! server responds, because at a lower rate the batches would shrink until they use the free CPU time. The round ends
//! when the server has finished its deferred work, so its costs include that work.

mod backend;
mod drain;
mod limits;
mod population;

use anyhow::{Result, bail};
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};
use wukong_client::Api;

use super::args::Args;
use super::callers::Callers;
use super::channels::{CREATE_UNACKED_MAX, ChannelLoad};
use super::costs::CostMeter;
use super::message::MessageFactory;
use super::offline::check_conversations;
use super::phase::Pacing;
use super::plan::PERSON;
use super::report::Report;
use super::self_host::LocalServer;
use super::steady;
use super::target::Target;
pub use backend::Backend;
use backend::{Notification, PushCounts, WebhookEvent};
use drain::Missing;
use limits::{ONLINE_MESSAGES_PER_ROUND, PROGRESS_INTERVAL};
use population::{Chat, Layer, Population};
pub use population::{check_args, online_users};

/// A part of the workload whose costs are reported separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Phase {
    /// Each offline user syncs all conversations for the first time
    Sync,
    /// Online users get direct messages, and mark them as read
    Online,
    /// Each offline user gets a direct message and its notification
    Offline,
    /// Each user's group gets a message. The online members mark it as read, and the others get a notification
    Group,
    /// Like group, but no member reads the message, so the costs are almost only those of the notifications
    Burst,
}

/// The state of a run.
struct Messenger<'a> {
    args: &'a Args,
    target: Target,
    backend: &'a Backend,
    population: &'a Population,
    messages: MessageFactory,
    load: ChannelLoad,
    /// The address of each node's client API.
    client_apis: Vec<String>,
    /// The seq of the last message of each channel.
    last_seqs: Vec<u64>,
    report: Report,
}

/// Creates the conversations on the local nodes `servers`, and measures each of `--phases`.
///
/// # Errors
/// Fails if a login, a restart or an API request fails.
pub fn run(
    args: &Args,
    target: &Target,
    messages: &MessageFactory,
    backend: &Backend,
    servers: &mut [LocalServer],
    pin_cpu: Option<usize>,
) -> Result<Report> {
    let population = Population::new(args);
    let target = Target { jwt_secret: Some(backend.jwt_secret.clone()), token_auth: false, ..target.clone() };
    let messages = messages.clone().with_text_payloads();
    let mut report = Report::new("messenger");
    let offline = args.users() - population.online;
    report.add_row("users", format!("{} online, {offline} offline; all have a phone", population.online));
    let groups = format!("{} of them groups of {}", args.groups, args.members());
    report.add_row("conversations", format!("{} per offline user, {groups}", args.conversations));
    target.create_groups(&population.groups())?;
    let mut messenger = Messenger {
        load: ChannelLoad::connect(&target, messages.clone(), population.plan(), args.payload)?,
        client_apis: servers.iter().map(|server| server.client_api.to_string()).collect(),
        last_seqs: vec![0; population.chats.len()],
        population: &population,
        args,
        target,
        backend,
        messages,
        report,
    };
    let results = messenger.set_up(servers, pin_cpu).and_then(|()| messenger.measure_phases());
    let Messenger { target, messages, load, mut report, .. } = messenger;
    match results {
        Ok(results) => report.set("results", results),
        Err(error) => {
            let missing: Missing = error.downcast()?;
            report.add_violation(missing.kind, missing.count, missing.example);
        }
    }
    steady::finish(args, &target, &messages, load, &mut report)?;
    Ok(report)
}

/// Returns the device token of the phone of the user with the index `user`.
fn phone_token(user: usize) -> String {
    format!("{user:064x}")
}

impl Messenger<'_> {
    /// Sends the first message of each channel. Registers the phones afterwards, so that it causes no notification.
    fn set_up(&mut self, servers: &mut [LocalServer], pin_cpu: Option<usize>) -> Result<()> {
        let Population { uids, chats, .. } = self.population;
        eprintln!("creating {} conversations", chats.len());
        self.send(0..chats.len(), Pacing::InFlight(CREATE_UNACKED_MAX))?;
        self.drain(false)?;
        let phone = |user| (user, json!({ "device_id": "phone", "platform": "ios", "token": phone_token(user) }));
        self.call_as_users("/notifications/register", &Vec::from_iter((0..uids.len()).map(phone)), |_, _| {})?;
        if self.args.idle > 0 {
            eprintln!("restarting the server after {} s, so that no channel is in memory", self.args.idle);
            self.load.idle(Duration::from_secs(self.args.idle))?;
            self.load.disconnect()?;
            LocalServer::restart(servers, self.args.kill, pin_cpu)?;
            self.target.attach(servers, self.args)?;
            self.load.reconnect(&self.target)?;
        }
        if self.args.warmup > 0 {
            eprintln!("waiting {} s for the maintenance that follows a start", self.args.warmup);
        }
        self.load.idle(Duration::from_secs(self.args.warmup))
    }

    fn measure_phases(&mut self) -> Result<Value> {
        let mut results = json!({});
        for phase in <Phase as clap::ValueEnum>::value_variants() {
            if self.args.phases.contains(phase) {
                let name = format!("{phase:?}").to_lowercase();
                results[&name] = self.measure(*phase, &name)?;
            }
        }
        results["resident_bytes"] = json!(self.report.add_memory(self.target.process));
        Ok(results)
    }

    /// Runs the rounds of `phase`, adds their costs to the report, and returns them as JSON.
    fn measure(&mut self, phase: Phase, name: &str) -> Result<Value> {
        let rounds = if phase == Phase::Sync { 1 } else { self.args.repeat() };
        let unit = if phase == Phase::Sync { "sync" } else { "message" };
        let meter = CostMeter::start(&self.target);
        let start = Instant::now();
        let mut count = 0;
        for round in 0..rounds {
            eprintln!("{name}: round {} of {rounds}", round + 1);
            count += self.run_round(phase, round)?;
        }
        let seconds = start.elapsed().as_secs_f64();
        let costs = meter.stop();
        let PushCounts { requests, notifications, badges, unexpected } =
            std::mem::take(&mut self.backend.calls().push_counts);
        self.report.add_row(name, format!("{} in {seconds:.1} s", crate::pluralize(count, unit)));
        let mut results = json!({
            "seconds": seconds, "costs": costs.report(&mut self.report, count, unit),
            "notifications": notifications, "unexpected_notifications": unexpected, "push_requests": requests,
            "server_counters": costs.counter_deltas(),
        });
        if unexpected > 0 {
            self.report.add_note(format!("{name}: {unexpected} notifications were repeated, or preceded a late read"));
        }
        if notifications > unexpected {
            let share = badges as f64 / notifications as f64;
            let text = format!("{notifications} in {requests} requests, {:.1} % with a badge", 100.0 * share);
            self.report.add_row("notifications", text);
            results["badge_share"] = json!(share);
            results["per_notification"] = costs.report_counts(&mut self.report, notifications, "notification").into();
        }
        Ok(results)
    }

    /// Returns the number of syncs or messages.
    fn run_round(&mut self, phase: Phase, round: usize) -> Result<u64> {
        let Population { online_layers, offline_layers, group_layers, .. } = self.population;
        let (layers, per_round) = match phase {
            Phase::Sync => return self.sync(),
            Phase::Online => (online_layers, ONLINE_MESSAGES_PER_ROUND.min(online_layers.len())),
            Phase::Offline => (offline_layers, 1),
            Phase::Group | Phase::Burst => (group_layers, 1),
        };
        let is_read = matches!(phase, Phase::Online | Phase::Group);
        let accepted_before = self.load.accepted();
        for layer in layers.iter().cycle().skip(round % layers.len() * per_round).take(per_round) {
            self.expect_notifications(layer.clone(), is_read);
            self.send(layer.clone(), self.args.pacing())?;
            if is_read {
                self.mark_read(layer.clone())?;
            }
        }
        self.drain(is_read)?;
        Ok(self.load.accepted() - accepted_before)
    }

    /// Syncs the conversations of each offline user, and checks the responses. Returns the number of users.
    fn sync(&mut self) -> Result<u64> {
        let Population { uids, online, chats, .. } = self.population;
        let mut conversations = vec![Vec::new(); uids.len()];
        for (Chat { spec, recipients }, channel) in chats.iter().zip(self.load.expected()) {
            let channel = if spec.channel_type == PERSON { channel.for_other_user() } else { channel };
            recipients.iter().for_each(|user| conversations[*user].push(channel.clone()));
        }
        let requests = Vec::from_iter((*online..uids.len()).map(|user| (user, json!({ "msg_count": 1 }))));
        let messages = self.messages.clone();
        let violations = RefCell::default();
        self.call_as_users("/conversation/sync", &requests, |user, response| {
            check_conversations(&response, &messages, &conversations[user], 0, &mut violations.borrow_mut());
        })?;
        self.report.add_violations(&violations.borrow());
        self.drain(false)?;
        Ok(requests.len() as u64)
    }

    /// Expects a notification of the next message of each channel in `layer`. If `is_read`, online users get none.
    fn expect_notifications(&self, layer: Layer, is_read: bool) {
        let mut calls = self.backend.calls();
        for index in layer {
            let Chat { spec, recipients } = &self.population.chats[index];
            let notified = recipients.iter().filter(|user| !is_read || **user >= self.population.online);
            calls.missing_notifications.extend(notified.map(|user| Notification {
                token: phone_token(*user),
                channel_id: spec.recv_channel_id.to_string(),
                message_seq: self.last_seqs[index] + 1,
            }));
        }
    }

    /// Sends one message to each of `channels`, expects its webhook events, and waits for all deliveries.
    fn send(&mut self, channels: Layer, pacing: Pacing) -> Result<()> {
        let Population { uids, online, chats, .. } = self.population;
        for index in channels.clone() {
            let client_msg_no = self.messages.client_msg_no(index as u32, self.last_seqs[index]);
            let offline = chats[index].recipients.iter().filter(|user| *user >= online);
            let event = |offline_uid| WebhookEvent { client_msg_no: client_msg_no.to_string(), offline_uid };
            let events = offline.map(|user| Some(uids[*user].clone())).chain([None]).map(event);
            self.backend.calls().missing_events.extend(events);
            self.last_seqs[index] += 1;
        }
        let count = channels.len() as u64;
        self.load.selected = channels;
        let stats = self.load.send_batch(count, pacing, &mut |sent| eprintln!("  {sent} of {count} messages sent"))?;
        if let Some(example) = stats.abort_reason {
            bail!(Missing { kind: "no response", count: self.load.outstanding(), example });
        }
        if let Some((reason, count)) = stats.refused.first_key_value() {
            bail!(Missing { kind: "message rejected", count: *count, example: format!("{reason}; lower --in-flight") });
        }
        Ok(())
    }

    /// Lets the online recipients in `layer` mark the last message as read.
    fn mark_read(&mut self, layer: Layer) -> Result<()> {
        let mut requests = Vec::new();
        for index in layer {
            let spec = &self.population.chats[index].spec;
            let body = json!({
                "channel_id": spec.recv_channel_id.as_str(), "channel_type": spec.channel_type,
                "message_seq": self.last_seqs[index],
            });
            requests.extend(spec.receivers.iter().map(|user| (*user, body.clone())));
        }
        self.call_as_users("/conversations/read", &requests, |_, _| {})
    }

    /// Posts `requests`, as (user, body), to the client API from `--callers` connections. Passes each user and response
    /// to `on_response`.
    fn call_as_users(
        &mut self,
        route: &'static str,
        requests: &[(usize, Value)],
        on_response: impl Fn(usize, Bytes),
    ) -> Result<()> {
        let callers = Callers::at(&self.client_apis, "", self.args.callers, route)?;
        let next = Cell::new(0);
        let call = async |api: &Api| {
            let (user, body) = &requests[next.replace(next.get() + 1)];
            // Both tokens are bearer tokens. Unlike `UserApi`, this lets the users share the caller's connection.
            let jwt = self.target.jwt(&self.population.uids[*user]).unwrap_or_default();
            on_response(*user, api.clone().with_manager_token(&jwt).post(route, body).await?);
            Ok(())
        };
        loop {
            let stats = callers.run((requests.len() - next.get()) as u64, PROGRESS_INTERVAL, &call)?;
            if let Some(error) = stats.first_rejection {
                bail!("the server rejected POST {route}: {error}");
            }
            if next.get() == requests.len() {
                return Ok(());
            }
            eprintln!("  {} of {} calls of {route}", next.get(), requests.len());
            self.load.idle(Duration::ZERO)?;
        }
    }
}
