//! `wukongim import`: copies the data of a running upstream WuKongIM v2 server (the source) to this server (the
//! target), through the HTTP APIs of both (docs/operations/import.md).
//!
//! The import has three stages: it discovers all users and channels, copies them, and then compares both servers.
//! Discovery starts from the source's listings, which are paginated lists of users, devices and channels. The `worker`
//! module defines the order of operations within each stage.
//!
//! A problem is a difference between the servers, or data that cannot be imported. Problems do not stop the import, and
//! are printed at the end.

mod limits;
mod messages;
mod model;
mod progress;
mod records;
mod server_api;
mod source;
mod state;
mod users;
mod worker;

use progress::Progress;
use server_api::{Error, Result, ServerApi};
use source::Source;
use state::{Stage, State, WorkFilter};
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

const NOT_IMPORTED_TEXT: &str = "\
Not imported, because the source server's API does not expose them:
- the flags send_ban, allow_stranger and large: users muted by send_ban can send until your backend sets it again
- deletions of conversations: deleted conversations appear again
- members and lists that a datasource supplies, and the join times of members
- individual events of streamed messages (the resulting text is imported)
Also not imported:
- commands (sync_once) that have not been fetched yet, and temporary channels
- tokens of banned users
- settings and plugins
Expired messages (see `expire`) are hidden on the target server, although the source server still shows them.
";

/// Copy users, tokens, channels, lists, read positions and messages from a running WuKongIM v2 server
///
/// Messages keep their seqs, IDs and timestamps. If the import is interrupted, run the same command to resume it. After
/// a complete run, the same command copies what has changed since. Do not write to the target server until the last run
/// has finished.
///
/// Exit codes: 0 copied with no differences, 1 stopped early, 2 invalid options, 3 finished with problems (listed in
/// the output).
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The HTTP API of the source server (any node of a cluster)
    #[arg(long, value_name = "HOST:PORT")]
    from: String,

    /// The manager token of the source server, if it has one
    #[arg(long, env = "WK_IMPORT_FROM_TOKEN", value_name = "TOKEN", hide_env_values = true)]
    from_token: Option<String>,

    /// The HTTP API of the target server (any node of a cluster)
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5001")]
    to: String,

    /// The manager token of the target server, if it has one
    #[arg(long, env = "WK_MANAGERTOKEN", value_name = "TOKEN", hide_env_values = true)]
    to_token: Option<String>,

    /// The file that records progress, so that an interrupted import can resume
    #[arg(long, value_name = "FILE", default_value = "wukongim-import.db")]
    state: PathBuf,

    /// The number of users or channels to process concurrently
    #[arg(
        long,
        value_name = "N",
        default_value_t = 16,
        value_parser = clap::value_parser!(u16).range(1..=limits::JOBS_MAX)
    )]
    jobs: u16,

    /// How long to retry a failing request
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    retry_timeout: u32,

    /// Only report how much data there is and what cannot be imported
    #[arg(long)]
    dry_run: bool,
}

impl Args {
    /// Creates clients for the source and target servers. `retry_timeout` is in seconds.
    fn servers(&self, retry_timeout: u32) -> (Source, ServerApi) {
        let retry_timeout = Duration::from_secs(retry_timeout.into());
        let source = ServerApi::new("--from", &self.from, self.from_token.as_deref(), retry_timeout);
        (Source(source), ServerApi::new("--to", &self.to, self.to_token.as_deref(), retry_timeout))
    }
}

/// Runs the import and prints the result. Returns one of the exit codes that [`Args`] documents.
#[must_use]
pub fn run(args: &Args) -> ExitCode {
    match import(args) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(3),
        Err(error) => {
            eprintln!("wukongim: {error}\nAfter fixing this, run the same command again to resume the import.");
            ExitCode::FAILURE
        }
    }
}

/// Prints a line to stdout and ignores errors, so that the import continues if stdout is closed.
fn print_line(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Runs all stages and returns the number of problems found.
fn import(args: &Args) -> Result<u64> {
    let listings = check_servers(args)?;
    // A dry run must not change the state file. SQLite treats an empty path as a temporary database.
    let state = State::open(if args.dry_run { "".as_ref() } else { &args.state })?;
    print_line(NOT_IMPORTED_TEXT);
    // If the state file contains an interrupted run, first finish the discovery and copy stages of that run.
    if state.listed_servers()?.is_some() {
        discover(args, &state, &listings)?;
        run_stage(args, &state, "Copying", Stage::Copy)?;
        // The saved state may be days old, but the final check must cover the source's current data. So after finishing
        // the copy stage of the interrupted run, start a complete new run.
        print_line("Finished copying the interrupted run. Now importing the changes since it started.");
        state.clear()?;
    }
    discover(args, &state, &listings)?;
    print_line(format!("To copy: {}.", totals(&state, Stage::Copy)?));
    if args.dry_run {
        return state.for_each_problem(print_line);
    }
    let (source, target) = args.servers(args.retry_timeout);
    records::copy_system_uids(&source, &target, &state)?;
    run_stage(args, &state, "Copying", Stage::Copy)?;
    run_stage(args, &state, "Checking", Stage::Check)?;
    let problems = state.for_each_problem(print_line)?;
    let summary =
        if problems == 0 { "No differences.".to_owned() } else { format!("Problems (listed above): {problems}.") };
    print_line(format!("Copied and checked: {}. {summary}", totals(&state, Stage::Done)?));
    state.clear()?;
    Ok(problems)
}

/// Runs a stage for all channels and then for all users. `action` is the verb in the progress label.
fn run_stage(args: &Args, state: &State, action: &str, stage: Stage) -> Result<()> {
    for (subject, users) in [("channels and messages", false), ("users", true)] {
        let (count, messages) = state.count(WorkFilter { stage, users })?;
        let progress = Progress::new(&format!("{action} {subject}"), Some(count + messages));
        worker::run(args, state, WorkFilter { stage, users }, &progress)?;
        progress.finish();
    }
    Ok(())
}

/// Checks that both servers are reachable and have the required API. Requests are not retried, so that a wrong address
/// is reported immediately. Returns the URL paths of the source server's listings.
fn check_servers(args: &Args) -> Result<Vec<String>> {
    let with_remedy = |error, remedy| match error {
        Error::Unimportable(message) => Error::Fatal(format!("{message}: {remedy}")),
        other => other,
    };
    let (source, target) = args.servers(0);
    let listings = source
        .listing_paths()
        .map_err(|e| with_remedy(e, "--from must be the HTTP API address of a WuKongIM v2 server"))?;
    if !args.dry_run {
        let remedy = "--to must be the HTTP API address of a server with the same version as this command";
        let routes: serde_json::Value = target.get("/openapi.json").map_err(|e| with_remedy(e, remedy))?;
        if routes["paths"]["/message/import"].is_null() {
            return Err(Error::Fatal(remedy.to_owned()));
        }
        // This route requires the manager token, so it verifies `--to-token`.
        target.get::<serde_json::Value>("/varz/setting")?;
    }
    Ok(listings)
}

/// Records all users and channels of the source server in the state file.
fn discover(args: &Args, state: &State, listings: &[String]) -> Result<()> {
    let servers = format!("--from {} --to {}", args.from, args.to);
    match state.listed_servers()? {
        Some(saved) if saved == servers => {
            print_line(format!("Resuming the import recorded in {}.", args.state.display()))
        }
        Some(saved) => {
            let file = args.state.display();
            return Err(Error::Fatal(format!(
                "{file} belongs to another import ({saved}); delete it, or pass a different --state"
            )));
        }
        None => {
            state.clear()?;
            let (source, progress) =
                (args.servers(args.retry_timeout).0, Progress::new("Listing users and channels", None));
            for path in listings {
                source.scan_listing(path, |rows| {
                    progress.add(rows.len() as u64);
                    state.add_users(rows.iter().filter_map(source::Row::user_uid))?;
                    let channels = rows.iter().filter(|row| row.user_uid().is_none());
                    state.add_subjects(channels.map(|row| (row.subject(), row.last_message_seq)))
                })?;
            }
            state.set_listed_servers(&servers)?;
            progress.finish();
        }
    }
    let progress = Progress::new("Discovering users and channels", None);
    let [channels, users] = [false, true].map(|users| WorkFilter { stage: Stage::Discover, users });
    // A channel can reveal more users, and a user can reveal more channels. Repeat until nothing new is found.
    while state.count(channels)?.0 + state.count(users)?.0 > 0 {
        worker::run(args, state, channels, &progress)?;
        worker::run(args, state, users, &progress)?;
    }
    progress.finish();
    Ok(())
}

/// Formats the number of users, channels and messages that are in `stage`.
fn totals(state: &State, stage: Stage) -> Result<String> {
    let (users, _) = state.count(WorkFilter { stage, users: true })?;
    let (channels, messages) = state.count(WorkFilter { stage, users: false })?;
    Ok([(users, "user"), (channels, "channel"), (messages, "message")]
        .map(|(count, noun)| crate::pluralize(count, noun))
        .join(", "))
}
