//! `wukongim import`: copies the data of a running upstream WuKongIM v2 server (the source) to this server (the
//! target), through the HTTP APIs of both (docs/operations/import.md).
//!
//! A *pass* is one run of the command. It discovers all users and channels, and then copies and verifies the data that
//! has changed on the source since the previous pass. Discovery starts from the source's listings, which are paginated
//! lists of users, devices and channels. The `worker` module defines the order of operations for each user and channel.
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
use std::time::{Duration, Instant};

const NOT_IMPORTED_TEXT: &str = "\
Not imported, because the source server's API does not expose them:
- the flags send_ban, allow_stranger and large: users muted by send_ban can send until your backend sets it again
- the header (red_dot) of the first message of each channel
- deletions of conversations that have received 20 or more messages since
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
/// Messages keep their seqs, IDs and timestamps. Run the same command again to resume an interrupted import, or to copy
/// what has changed on the source. Do not write to the target server until the last pass has finished.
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

    /// The file that records what has been copied, so that later passes skip unchanged data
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

    /// Compare all data again, including the data that earlier passes have verified
    #[arg(long)]
    full: bool,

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

/// Runs one pass and returns the number of problems found.
fn import(args: &Args) -> Result<u64> {
    let (source, target) = args.servers(0);
    // Requests are not retried here, so that a wrong address is reported immediately.
    let listings =
        source.listing_paths().map_err(with_remedy("--from must be the HTTP API of a WuKongIM v2 server"))?;
    // A dry run must not change the state file. SQLite treats an empty path as a temporary database.
    let state = if args.dry_run { State::open("".as_ref())? } else { open_state(args, &target)? };
    print_line(NOT_IMPORTED_TEXT);
    let (source, target) = args.servers(args.retry_timeout);
    let start = Instant::now();
    discover(args, &state, &listings)?;
    print_line(format!("On the source: {}.", totals(&state, Stage::Copy)?));
    if args.dry_run {
        return report(&state);
    }
    records::copy_system_uids(&source, &target, &state)?;
    let mut time_if_unchanged = start.elapsed();
    for (label, users) in [("Copying channels and messages", false), ("Copying users", true)] {
        let filter = WorkFilter { stage: Stage::Copy, users };
        let (count, messages) = state.count(filter)?;
        let progress = Progress::new(label, Some(count + messages));
        time_if_unchanged += worker::run(args, &state, filter, &progress)?;
        progress.finish();
    }
    report_new_messages(&source, &state, &listings)?;
    let problems = report(&state)?;
    print_line(format!(
        "Expected downtime: another pass takes about {} s, plus the time to copy what changes until then.",
        time_if_unchanged.as_secs() + 1
    ));
    let summary =
        if problems == 0 { "No differences.".to_owned() } else { format!("Problems (listed above): {problems}.") };
    print_line(format!("Copied and checked: {}. {summary}", totals(&state, Stage::Done)?));
    Ok(problems)
}

/// Returns a function that makes an error fatal, and adds `remedy` to it, if the server responded unexpectedly.
fn with_remedy(remedy: &str) -> impl Fn(Error) -> Error {
    move |error| match error {
        Error::Unimportable(message) => Error::Fatal(format!("{message}: {remedy}")),
        other => other,
    }
}

/// Opens the state file, and checks that it describes the data that the target server has now. Otherwise the pass would
/// skip data that the target lacks.
fn open_state(args: &Args, target: &ServerApi) -> Result<State> {
    let remedy = "--to must be the HTTP API address of a server with the same version as this command";
    let settings: serde_json::Value = target.get("/varz/setting").map_err(with_remedy(remedy))?;
    let data_id = settings["data_id"].as_str().ok_or_else(|| Error::Fatal(remedy.to_owned()))?;
    if target.get::<serde_json::Value>("/restore")?["skipped_seqs"].as_u64().is_some_and(|skipped| skipped > 0) {
        return Err(Error::Fatal(
            "the target server was restored from a backup and skips seqs, so messages cannot keep their seqs; import \
             into a new server, or restore with --seq-skip 0"
                .to_owned(),
        ));
    }
    let state = State::open(&args.state)?;
    let file = args.state.display();
    let servers = format!("from {} to the data directories with ID {data_id}", args.from);
    match state.servers()? {
        None => state.set_servers(&servers)?,
        Some(saved) if saved != servers => {
            return Err(Error::Fatal(format!(
                "{file} records an import {saved}, but this import is {servers}; delete the file, or pass a different \
                 --state"
            )));
        }
        Some(_) if args.full => {}
        Some(_) => print_line(format!("Skipping the data that is unchanged since it was recorded in {file}.")),
    }
    state.add_verified_subjects()?;
    if args.full {
        state.invalidate_all()?;
    }
    Ok(state)
}

/// Records all users and channels of the source server in the state file.
fn discover(args: &Args, state: &State, listings: &[String]) -> Result<()> {
    let source = args.servers(args.retry_timeout).0;
    let progress = Progress::new("Listing users and channels", None);
    for path in listings {
        source.scan_listing(path, |rows| {
            progress.add(rows.len() as u64);
            state.add_users(rows.iter().filter_map(source::Row::user_uid))?;
            let channels = rows.iter().filter(|row| row.user_uid().is_none());
            state.add_subjects(channels.map(|row| (row.subject(), row.last_message_seq)))
        })?;
    }
    progress.finish();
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

/// Reports a problem if the source has stored messages that this pass has not seen. In the final pass, this shows that
/// clients or backends can still reach the source.
fn report_new_messages(source: &Source, state: &State, listings: &[String]) -> Result<()> {
    let mut active = None;
    for path in listings.iter().filter(|path| path.starts_with("/cluster/nodes/")) {
        source.scan_listing(path, |rows| {
            for (row, channel) in rows.iter().map(|row| (row, row.subject())) {
                if channel.omission_category().is_none() && row.last_message_seq > state.last_seq(&channel)? {
                    active.get_or_insert(channel);
                }
            }
            Ok(())
        })?;
    }
    active.map_or(Ok(()), |channel| {
        state.add_problem(&format!(
            "the source server stored new messages during this pass, for example in {channel}; block access to it and \
             run the import again"
        ))
    })
}

/// Prints the omitted data and the problems. Returns the number of problems.
fn report(state: &State) -> Result<u64> {
    for (category, count, example) in state.omissions()? {
        print_line(format!("Omitted {category}: {count}, for example {example}."));
    }
    state.for_each_problem(print_line)
}

/// Formats the number of users, channels and messages that are in `stage`.
fn totals(state: &State, stage: Stage) -> Result<String> {
    let (users, _) = state.count(WorkFilter { stage, users: true })?;
    let (channels, messages) = state.count(WorkFilter { stage, users: false })?;
    Ok([(users, "user"), (channels, "channel"), (messages, "message")]
        .map(|(count, noun)| crate::pluralize(count, noun))
        .join(", "))
}
