//! The `wukongim hooks` command: a terminal client for the `/hooks` routes of the HTTP API.
//!
//! A hook *receiver* is a target that the server calls: a webhook, a plugin or the search index.

use super::api_client::{ApiArgs, format_table, printable};
use anyhow::Result;
use serde_json::json;
use std::process::ExitCode;
use wukong_api::ids::DeadLetterId;
use wukong_client::ApiError;
use wukong_client::blocking::Api;
use wukong_types::hooks::HookStatus;
use wukong_types::hooks::dead_letters::{
    DeadLetterCount, DeadLetterQuery, DeadLetterSelection, DeadLetterSubject, DeadLettersQuery,
};
use wukong_types::op;
use wukong_types::operation::Operation;

/// Show the delivery status of webhooks and other receivers, and manage dead letters
///
/// A dead letter holds events whose delivery failed repeatedly. The server keeps it, but does not
/// retry it until you request that:
///
///   wukongim hooks list
///   wukongim hooks show 12-3456-0
///   wukongim hooks retry --all
///
/// The server must be running.
///
/// Exit codes: 0 success, 1 request rejected or server unreachable, 2 invalid options.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    #[command(subcommand)]
    action: Option<Action>,

    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Action {
    /// Show each receiver's pending events and last error (default)
    Status,
    /// List dead letters
    List {
        /// Maximum number of dead letters to list
        #[arg(long, value_name = "1..1000", default_value_t = 100,
              value_parser = clap::value_parser!(u16).range(1..=1000))]
        limit: u16,
        /// Start after the dead letter with this ID
        #[arg(long, value_name = "ID")]
        after: Option<DeadLetterId>,
    },
    /// Print a dead letter as JSON, including the undelivered events
    Show {
        /// Dead letter ID, as shown by `wukongim hooks list`
        id: DeadLetterId,
    },
    /// Retry the delivery of dead letters
    Retry(DeadLetterSelector),
    /// Delete dead letters permanently; the stored messages are not affected
    Drop(DeadLetterSelector),
}

#[derive(Clone, Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct DeadLetterSelector {
    /// Dead letter ID, as shown by `wukongim hooks list`
    id: Option<DeadLetterId>,
    /// Select all dead letters
    #[arg(long)]
    all: bool,
}

/// Runs `wukongim hooks` and prints the result.
pub fn run(args: &Args) -> Result<ExitCode> {
    let text = args.api.call(|api| match &args.action {
        None | Some(Action::Status) => status(api),
        Some(Action::List { limit, after }) => list(api, *limit, *after),
        Some(Action::Show { id }) => {
            let details = api.call::<op::GetDeadLetter>(&DeadLetterQuery { id: id.to_string().as_str().into() })?;
            Ok(format!("{:#}", json!(details)))
        }
        Some(Action::Retry(selector)) => {
            update_dead_letters::<op::RetryDeadLetters>(api, selector).map(|n| format!("{n} will be retried"))
        }
        Some(Action::Drop(selector)) => {
            update_dead_letters::<op::DropDeadLetters>(api, selector).map(|n| format!("{n} dropped"))
        }
    })?;
    super::print_line(text.trim());
    Ok(ExitCode::SUCCESS)
}

/// Formats the state of all hook receivers as two tables. The first lists the feeds, each of which is one kind of event
/// for one receiver. The second lists the interceptors, which are receivers that can reject a message.
fn status(api: &Api) -> Result<String, ApiError> {
    let HookStatus { feeds, interceptors, warnings } = api.call::<op::GetHookStatus>(&())?;
    let feeds = feeds.iter().map(|f| {
        // If `more` is set, `waiting` is only a lower bound.
        let waiting = format!("{}{}", f.waiting, if f.more { "+" } else { "" });
        json!([f.receiver, f.event, waiting, f.accepted, f.dead, f.lost, f.calls, f.failed_calls, f.error])
    });
    let feeds = format_table(feeds, "receiver event waiting accepted dead lost calls failed_calls error");
    let rows =
        interceptors.iter().map(|i| json!([i.receiver, i.allowed, i.denied, i.unanswered, i.breaker_open, i.error]));
    let interceptors = format_table(rows, "receiver allowed denied unanswered breaker_open error");
    let mut parts: Vec<String> = [feeds, interceptors].into_iter().flatten().collect();
    if parts.is_empty() {
        parts.push(
            "No receivers are configured. Start the server with --webhook-http-addr or --webhook-grpc-addr.".into(),
        );
    }
    parts.extend(warnings.iter().map(|text| format!("Warning: {}.", printable(text))));
    // The `dead` counters in the table reset on restart, but dead letters persist. The counters therefore cannot tell
    // whether dead letters exist, so ask the server.
    if !api.call::<op::ListDeadLetters>(&DeadLettersQuery { limit: 1, after: String::new() })?.items.is_empty() {
        parts.push("There are dead letters. Run `wukongim hooks list` to see them.".into());
    }
    Ok(parts.join("\n\n"))
}

fn list(api: &Api, limit: u16, after: Option<DeadLetterId>) -> Result<String, ApiError> {
    let after = after.map(|id| id.to_string()).unwrap_or_default();
    let page = api.call::<op::ListDeadLetters>(&DeadLettersQuery { limit: limit.into(), after })?;
    let rows = page.items.iter().map(|item| {
        let subject = match &item.subject {
            DeadLetterSubject::Log { channel_id, .. }
            | DeadLetterSubject::Stream { channel_id, .. }
            | DeadLetterSubject::Members { channel_id, .. } => channel_id,
            DeadLetterSubject::Status { uid } => uid,
            DeadLetterSubject::Report { report_id } => report_id,
        };
        json!([item.id, item.at, item.receiver, item.event, item.count, item.cause, subject, item.error])
    });
    Ok(match format_table(rows, "id at receiver event count cause subject error") {
        None => "There are no dead letters.".to_owned(),
        Some(table) if page.next.is_empty() => table,
        Some(table) => format!("{table}\n\nThere may be more. Continue with --after {}", printable(&page.next)),
    })
}

/// Applies `O` (retry or drop) to the selected dead letters, with one request per page. Returns the number of processed
/// dead letters.
fn update_dead_letters<O>(api: &Api, selector: &DeadLetterSelector) -> Result<usize, ApiError>
where
    O: Operation<Subject = (), Request = DeadLetterSelection, Response = DeadLetterCount>,
{
    let mut count = 0;
    let mut after = String::new();
    loop {
        let id = selector.id.map(|id| id.to_string()).unwrap_or_default();
        let response = api.call::<O>(&DeadLetterSelection { id, all: selector.all, after })?;
        count += response.count;
        after = response.next;
        if after.is_empty() {
            return Ok(count);
        }
    }
}
