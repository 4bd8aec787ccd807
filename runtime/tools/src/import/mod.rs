//! `wukongim import`: takes over what a running WuKongIM v2 has, through the HTTP APIs of both servers (docs/operations/import.md).
//!
//! It finds all people and channels, copies them, and then compares both servers. `worker` has the order within each of these steps.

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
The API of the old server cannot tell these, so they are not imported:
  - the flags send_ban, allow_stranger and large: who was muted by send_ban can write, until your back end sets it again
  - which conversations people have deleted: these show again
  - members and lists that a datasource supplies, and when somebody joined
  - the single events of streamed messages (the text that they add up to is imported)
Not imported either:
  - commands (sync_once) that nobody has fetched yet, and temporary channels
  - tokens of people who are banned
  - settings and plugins
Messages whose `expire` is over are hidden here, although the old server still shows them.
";

/// Copies people, tokens, channels, lists, read positions and messages from a running WuKongIM v2
///
/// Messages keep their seqs, ids and times. If it is ended, the same command goes on where it was; after a whole run it fetches what
/// has changed since. Nobody should write to the new server until the last run is over.
///
/// Exit codes: 0 copied and found equal, 1 stopped before the end, 2 wrong options, 3 ended with problems, which are named.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The HTTP API of the old server, or of any of its nodes
    #[arg(long, value_name = "HOST:PORT")]
    from: String,

    /// The manager token of the old server, if it has one
    #[arg(long, env = "WK_IMPORT_FROM_TOKEN", value_name = "TOKEN", hide_env_values = true)]
    from_token: Option<String>,

    /// The HTTP API of the new server, or of any of its nodes
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5001")]
    to: String,

    /// The manager token of the new server, if it has one
    #[arg(long, env = "WK_MANAGERTOKEN", value_name = "TOKEN", hide_env_values = true)]
    to_token: Option<String>,

    /// Where it notes how far it is
    #[arg(long, value_name = "FILE", default_value = "wukongim-import.db")]
    state: PathBuf,

    /// So many people or channels are worked on at once
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=limits::JOBS_MAX))]
    jobs: u16,

    /// For how long a call that fails is made again
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    retry_timeout: u32,

    /// Only says what there is, and what cannot be imported
    #[arg(long)]
    dry_run: bool,
}

impl Args {
    fn servers(&self, retry_timeout: u32) -> (Source, ServerApi) {
        let retry_timeout = Duration::from_secs(retry_timeout.into());
        let source = ServerApi::new("--from", &self.from, self.from_token.as_deref(), retry_timeout);
        (Source(source), ServerApi::new("--to", &self.to, self.to_token.as_deref(), retry_timeout))
    }
}

/// Imports, and says what came of it.
#[must_use]
pub fn run(args: &Args) -> ExitCode {
    match import(args) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(3),
        Err(error) => {
            eprintln!("wukongim: {error}\nWhen that is mended, the same command goes on where this one was.");
            ExitCode::FAILURE
        }
    }
}

/// An import goes on when nobody reads its output any more.
fn print_line(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Returns how many problems there were.
fn import(args: &Args) -> Result<u64> {
    let listings = check_servers(args)?;
    // To SQLite an empty name is a temporary file.
    let state = State::open(if args.dry_run { "".as_ref() } else { &args.state })?;
    print_line(NOT_IMPORTED_TEXT);
    if state.listed_servers()?.is_some() {
        discover(args, &state, &listings)?;
        run_stage(args, &state, "Copying", Stage::Copy)?;
        // The verdict must be about the old server of now, and what is noted may be days old.
        print_line("That run is copied. Now for what has changed since it began.");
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
        if problems == 0 { "No differences.".to_owned() } else { format!("Problems, named above: {problems}.") };
    print_line(format!("Copied and checked: {}. {summary}", totals(&state, Stage::Done)?));
    state.clear()?;
    Ok(problems)
}

fn run_stage(args: &Args, state: &State, action: &str, stage: Stage) -> Result<()> {
    for (subject, users) in [("channels and messages", false), ("people", true)] {
        let (count, messages) = state.count(WorkFilter { stage, users })?;
        let progress = Progress::new(&format!("{action} {subject}"), Some(count + messages));
        worker::run(args, state, WorkFilter { stage, users }, &progress)?;
        progress.finish();
    }
    Ok(())
}

/// A wrong address is told at once. Returns the listings of the old server.
fn check_servers(args: &Args) -> Result<Vec<String>> {
    let with_remedy = |error, remedy| match error {
        Error::Unimportable(message) => Error::Fatal(format!("{message}: {remedy}")),
        other => other,
    };
    let (source, target) = args.servers(0);
    let listings =
        source.listing_paths().map_err(|e| with_remedy(e, "--from must name the HTTP API of a WuKongIM v2"))?;
    if !args.dry_run {
        let remedy = "--to must name the HTTP API of a server of this version";
        let routes: serde_json::Value = target.get("/openapi.json").map_err(|e| with_remedy(e, remedy))?;
        if routes["paths"]["/message/import"].is_null() {
            return Err(Error::Fatal(remedy.to_owned()));
        }
        // This one needs the token.
        target.get::<serde_json::Value>("/varz/setting")?;
    }
    Ok(listings)
}

/// Notes all people and channels of the old server.
fn discover(args: &Args, state: &State, listings: &[String]) -> Result<()> {
    let servers = format!("--from {} --to {}", args.from, args.to);
    match state.listed_servers()? {
        Some(saved) if saved == servers => print_line(format!("Going on where {} says.", args.state.display())),
        Some(saved) => {
            let file = args.state.display();
            return Err(Error::Fatal(format!("{file} is of an import {saved}: delete it, or name another --state")));
        }
        None => {
            state.clear()?;
            let (source, progress) = (args.servers(args.retry_timeout).0, Progress::new("Reading the listings", None));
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
    let progress = Progress::new("Finding people and channels", None);
    let [channels, users] = [false, true].map(|users| WorkFilter { stage: Stage::Discover, users });
    while state.count(channels)?.0 + state.count(users)?.0 > 0 {
        worker::run(args, state, channels, &progress)?;
        worker::run(args, state, users, &progress)?;
    }
    progress.finish();
    Ok(())
}

fn totals(state: &State, stage: Stage) -> Result<String> {
    let (users, _) = state.count(WorkFilter { stage, users: true })?;
    let (channels, messages) = state.count(WorkFilter { stage, users: false })?;
    Ok(format!("{users} people, {channels} channels, {messages} messages"))
}
