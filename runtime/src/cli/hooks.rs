//! `wukongim hooks`: the routes below /hooks for a terminal.

use serde_json::{Value, json};
use std::io::Write as _;
use std::process::ExitCode;
use wukong_api::ids::DeadLetterId;
use wukong_client::ApiError;
use wukong_client::blocking::Api;

/// Shows how webhooks and other receivers do, and handles their dead letters
///
/// A dead letter is something that a receiver failed on again and again. It is kept, and not tried any more until you say so:
///
///   wukongim hooks list
///   wukongim hooks show 12-3456-0
///   wukongim hooks retry --all
///
/// The server has to run. Exit codes: 0 done, 1 the server refused or cannot be reached, 2 wrong options.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    #[command(subcommand)]
    action: Option<Action>,

    /// The server's HTTP API
    #[arg(long, global = true, value_name = "HOST:PORT", default_value = "127.0.0.1:5001")]
    http: String,

    /// The manager token, where the HTTP API asks for one
    #[arg(long, global = true, value_name = "TOKEN", env = "WK_MANAGERTOKEN", hide_env_values = true)]
    manager_token: Option<String>,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Action {
    /// What waits for each receiver, and why its last call failed (the default)
    Status,
    /// Lists dead letters
    List {
        /// At most so many
        #[arg(long, value_name = "1..1000", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
        limit: u16,
        /// Those behind this one
        #[arg(long, value_name = "ID")]
        after: Option<DeadLetterId>,
    },
    /// Shows a dead letter as JSON, with what the receiver was to be told
    Show { id: DeadLetterId },
    /// Has dead letters tried again
    Retry(DeadLetterSelector),
    /// Forgets dead letters for good; the messages themselves stay
    Drop(DeadLetterSelector),
}

#[derive(Clone, Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct DeadLetterSelector {
    /// As `list` shows it
    id: Option<DeadLetterId>,
    /// Every dead letter
    #[arg(long)]
    all: bool,
}

pub fn run(args: &Args) -> ExitCode {
    let api = Api::new(&args.http).with_manager_token(args.manager_token.as_deref().unwrap_or_default());
    let result = match &args.action {
        None | Some(Action::Status) => status(&api),
        Some(Action::List { limit, after }) => list(&api, *limit, *after),
        Some(Action::Show { id }) => {
            get_json(&api, &format!("/hooks/dead_letter?id={id}")).map(|dead_letter| format!("{dead_letter:#}"))
        }
        Some(Action::Retry(selector)) => {
            update_dead_letters(&api, "/hooks/retry", selector).map(|n| format!("{n} will be tried again"))
        }
        Some(Action::Drop(selector)) => {
            update_dead_letters(&api, "/hooks/drop", selector).map(|n| format!("{n} dropped"))
        }
    };
    // Whoever has read enough of it may be gone.
    let _ = match &result {
        Ok(text) => writeln!(std::io::stdout(), "{}", text.trim()),
        Err(error) => writeln!(std::io::stderr(), "wukongim: {}", format_api_error(error, &args.http)),
    };
    ExitCode::from(u8::from(result.is_err()))
}

pub(super) fn format_api_error(error: &ApiError, http: &str) -> String {
    match error {
        ApiError::Status(401, _) => "the server wants its manager token: set WK_MANAGERTOKEN to it".to_owned(),
        ApiError::Status(_, body) => {
            serde_json::from_str::<Value>(body).map_or_else(|_| error.to_string(), |v| format_cell(&v["msg"]))
        }
        _ => format!("{error}. Does the server run, with its HTTP API at {http}? --http names another address."),
    }
}

pub(super) fn get_json(api: &Api, path: &str) -> Result<Value, ApiError> {
    serde_json::from_str(&api.get(path)?).map_err(|_| ApiError::Malformed("it is no JSON"))
}

fn status(api: &Api) -> Result<String, ApiError> {
    let mut state = get_json(api, "/hooks")?;
    for feed in state.get_mut("feeds").and_then(Value::as_array_mut).into_iter().flatten().filter(|f| f["more"] == true)
    {
        feed["waiting"] = format!("{}+", feed["waiting"]).into();
    }
    let feeds = format_table(&state["feeds"], "receiver event waiting accepted dead lost calls failed_calls error");
    let interceptors = format_table(&state["interceptors"], "receiver allowed denied unanswered breaker_open error");
    let mut parts: Vec<String> = [feeds, interceptors].into_iter().flatten().collect();
    if parts.is_empty() {
        parts.push(
            "Nobody is told or asked. --webhook-http-addr or --webhook-grpc-addr of the server names a back end."
                .into(),
        );
    }
    parts.extend(
        state["warnings"].as_array().into_iter().flatten().map(|text| format!("Warning: {}.", format_cell(text))),
    );
    // The counts above begin with the process, and letters outlive it.
    if !get_json(api, "/hooks/dead_letters?limit=1")?["items"][0].is_null() {
        parts.push("There are dead letters: `wukongim hooks list` shows them.".into());
    }
    Ok(parts.join("\n\n"))
}

fn list(api: &Api, limit: u16, after: Option<DeadLetterId>) -> Result<String, ApiError> {
    let after = after.map(|id| id.to_string()).unwrap_or_default();
    let page = get_json(api, &format!("/hooks/dead_letters?limit={limit}&after={after}"))?;
    Ok(
        match (
            format_table(&page["items"], "id at receiver event count cause subject error"),
            format_cell(&page["next"]),
        ) {
            (None, _) => "There are no dead letters.".to_owned(),
            (Some(table), next) if next.is_empty() => table,
            (Some(table), next) => format!("{table}\n\nThere may be more: --after {next}"),
        },
    )
}

/// Gives how many letters it were.
fn update_dead_letters(api: &Api, path: &str, selector: &DeadLetterSelector) -> Result<u64, ApiError> {
    let (mut count, mut after) = (0, String::new());
    loop {
        let response =
            api.post(path, &json!({"id": selector.id.map(|id| id.to_string()), "all": selector.all, "after": after}))?;
        count += response["count"].as_u64().unwrap_or(0);
        after = format_cell(&response["next"]);
        if after.is_empty() {
            return Ok(count);
        }
    }
}

/// Users choose ids, so nothing in them may steer a terminal.
pub(super) fn format_cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.replace(char::is_control, " "),
        Value::Object(object) => object.get("channel_id").or(object.get("uid")).map(format_cell).unwrap_or_default(),
        other => other.to_string(),
    }
}

/// These members of each row, below their names; nothing without rows.
pub(super) fn format_table(rows: &Value, columns: &str) -> Option<String> {
    let rows = rows.as_array().filter(|rows| !rows.is_empty())?;
    let mut lines = vec![String::new(); rows.len() + 1];
    for name in columns.split(' ') {
        let column: Vec<String> =
            [name.to_uppercase()].into_iter().chain(rows.iter().map(|r| format_cell(&r[name]))).collect();
        let width = column.iter().map(|text| text.chars().count()).max().unwrap_or(0);
        lines.iter_mut().zip(column).for_each(|(line, text)| *line += &format!("{text:width$}  "));
    }
    Some(lines.iter().map(|line| line.trim_end()).collect::<Vec<_>>().join("\n"))
}
