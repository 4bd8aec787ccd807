//! The `sync` workload: a reconnect storm, in which many users load their conversations with `POST /conversation/sync`.
//!
//! The users first exchange messages in person channels and disconnect. Concurrent callers then sync one user after
//! the other, round-robin. Every response is checked.

use anyhow::{Result, bail};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use wukong_client::Api;

use super::args::Args;
use super::callers::Callers;
use super::channels::ChannelLoad;
use super::message::MessageFactory;
use super::offline::{check_conversations, sync_request};
use super::report::Report;
use super::target::Target;
use super::verify::ExpectedChannel;
use super::{plan, steady};

const ROUTE: &str = "/conversation/sync";

/// A user and the conversations that a sync must return.
#[derive(Default)]
struct User {
    conversations: Vec<ExpectedChannel>,
    /// The CRC-32 of the last response that was checked. An identical response is not parsed again, because the
    /// generator would then need almost as much CPU time as the server.
    checked_crc: Cell<Option<u32>>,
}

/// Returns the users of the person channels `channels` by uid. Each channel is a conversation of two users.
fn users_of(channels: Vec<ExpectedChannel>) -> Vec<(String, User)> {
    let mut users: BTreeMap<String, User> = BTreeMap::new();
    for conversation in channels.into_iter().flat_map(|channel| [channel.for_other_user(), channel]) {
        users.entry(conversation.reader().to_owned()).or_default().conversations.push(conversation);
    }
    users.into_iter().collect()
}

/// Writes `--messages` messages to `--channels` channels among `--users` users, and then measures `--callers` callers.
///
/// # Errors
/// Fails if the messages cannot be written, or if a request gets no response.
pub fn run(args: &Args, target: &Target, messages: &MessageFactory) -> Result<Report> {
    let mut report = Report::new("sync");
    let channels = fill(args, target, messages)?;
    let expected = steady::finish(args, target, messages, channels, &mut report)?;
    std::thread::sleep(Duration::from_secs(args.idle));
    let results = measure(args, target, messages, expected, &mut report)?;
    report.set("results", results);
    Ok(report)
}

/// Logs in the users, and writes their messages.
///
/// # Errors
/// Fails if a login fails, or if the server does not accept all messages.
pub fn fill(args: &Args, target: &Target, messages: &MessageFactory) -> Result<ChannelLoad> {
    let channel_count = args.channels();
    let message_count = args.messages();
    let plan = plan::shared_pairs(&messages.run_id(), args.users(), channel_count);
    let mut channels = steady::start(args, target, messages, plan)?;
    // `steady::start` has already sent one message to each channel.
    channels.fill(message_count - channel_count as u64, &mut |sent| eprintln!("{sent} more messages written"))?;
    if channels.accepted() < message_count && channels.violations().is_empty() {
        bail!("the server accepted only {} of {message_count} messages; check its rate limits", channels.accepted());
    }
    Ok(channels)
}

/// Syncs the users of `channels`. Adds the results and the violations to `report`, and returns the results as JSON.
///
/// # Errors
/// Fails if a request gets no response.
pub fn measure(
    args: &Args,
    target: &Target,
    messages: &MessageFactory,
    channels: Vec<ExpectedChannel>,
    report: &mut Report,
) -> Result<Value> {
    let channel_count = channels.len();
    let users = users_of(channels);
    let per_user = 2.0 * channel_count as f64 / users.len() as f64;
    report.add_row("users", format!("{} with {per_user:.1} conversations each, msg_count 1", users.len()));

    let next_user = Cell::new(0);
    let violations = RefCell::default();
    let skipped_seqs = target.skipped_seqs();
    let sync = async |api: &Api| {
        let (uid, user) = &users[next_user.replace(next_user.get() + 1) % users.len()];
        let response = api.post(ROUTE, &sync_request(uid)).await?;
        let crc = Some(crc32fast::hash(&response));
        if user.checked_crc.replace(crc) != crc {
            check_conversations(&response, messages, &user.conversations, skipped_seqs, &mut violations.borrow_mut());
        }
        Ok(())
    };
    let mut results = Callers::new(target, args.callers, ROUTE)?.measure(args, target, report, &sync)?;
    results["conversations_per_user"] = json!(per_user);
    results["users_checked"] = json!(users.iter().filter(|(_, user)| user.checked_crc.get().is_some()).count());
    report.add_violations(&violations.borrow());
    Ok(results)
}
