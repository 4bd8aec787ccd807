//! The `wukongim search` command: shows or rebuilds the search index of a running server through its HTTP API.

use super::api_client::ApiArgs;
use anyhow::Result;
use std::process::ExitCode;
use std::time::Duration;
use wukong_client::ApiError;
use wukong_client::blocking::Api;
use wukong_search::Status;
use wukong_types::op;

/// Interval at which the progress of a rebuild is polled.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Show or rebuild the search index of a running server
///
/// Exit codes: 0 success, 1 request rejected or server unreachable, 2 invalid options.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    action: Action,

    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Show the number of indexed and pending messages
    Status,
    /// Clear the index and rebuild it from stored messages; Ctrl-C does not stop the rebuild
    Rebuild,
}

/// Runs `wukongim search` and prints the result.
pub fn run(args: &Args) -> Result<ExitCode> {
    match args.action {
        Action::Status => println!("{}", format_status(&args.api.call(fetch_status)?)),
        Action::Rebuild => args.api.call(rebuild)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn fetch_status(api: &Api) -> Result<Status, ApiError> {
    api.call::<op::GetSearchStatus>(&())
}

/// Starts a rebuild and prints its progress until it is finished.
fn rebuild(api: &Api) -> Result<(), ApiError> {
    api.call::<op::RebuildSearchIndex>(&())?;
    let mut last_printed = None;
    loop {
        let current = fetch_status(api)?;
        if last_printed.as_ref() != Some(&current) {
            println!("{}", format_status(&current));
        }
        if !current.rebuilding {
            return Ok(());
        }
        last_printed = Some(current);
        std::thread::sleep(PROGRESS_INTERVAL);
    }
}

fn format_status(status: &Status) -> String {
    let Status { slots_done, slots, messages, waiting, error, .. } = status;
    let state = if status.rebuilding {
        format!("rebuilding ({slots_done} of {slots} slots listed)")
    } else {
        "ready".to_owned()
    };
    let mib = status.bytes as f64 / f64::from(1 << 20);
    let more = if status.more_waiting { " or more" } else { "" };
    let separator = if error.is_empty() { "" } else { "; " };
    format!("{state}: {messages} messages in {mib:.1} MiB, {waiting}{more} waiting{separator}{error}")
}
