//! The options, error messages and table formatting of the commands that call the HTTP API of a running server.

use anyhow::{Result, anyhow};
use serde_json::Value;
use wukong_client::ApiError;
use wukong_client::blocking::Api;

// The options that select the server. A doc comment would replace the description of the command that includes them.
#[derive(Clone, Debug, clap::Args)]
pub struct ApiArgs {
    /// HTTP API address of the server, or of any node of a cluster
    #[arg(long, global = true, value_name = "HOST:PORT", default_value = "127.0.0.1:5001")]
    http: String,
    /// Manager token, if the HTTP API requires one
    #[arg(long, global = true, value_name = "TOKEN", env = "WK_MANAGERTOKEN", hide_env_values = true)]
    manager_token: Option<String>,
}

impl ApiArgs {
    /// Runs `requests` with a client for the server, and converts an error to a message for the operator.
    pub fn call<T>(&self, requests: impl FnOnce(&Api) -> Result<T, ApiError>) -> Result<T> {
        let api = Api::new(&self.http).with_manager_token(self.manager_token.as_deref().unwrap_or_default());
        requests(&api).map_err(|error| anyhow!(format_api_error(&error, &self.http)))
    }
}

/// Converts an error of the HTTP API at address `http` to a message for the operator.
pub fn format_api_error(error: &ApiError, http: &str) -> String {
    match error {
        ApiError::Status(401, _) => "the manager token is missing or wrong: set WK_MANAGERTOKEN".to_owned(),
        ApiError::Status(_, body) => {
            let envelope: Value = serde_json::from_str(body).unwrap_or_default();
            envelope.get("msg").map_or_else(|| error.to_string(), format_cell)
        }
        _ => format!("{error}. Check that the server is running with its HTTP API at {http}, or set --http."),
    }
}

/// Sends a GET request and parses the response as JSON.
pub fn get_json(api: &Api, path: &str) -> Result<Value, ApiError> {
    serde_json::from_str(&api.get(path)?).map_err(|_| ApiError::Malformed("the body is not JSON"))
}

/// Formats a JSON value as a table cell. An object is shown as its `channel_id` or `uid`.
///
/// Control characters are replaced with spaces, because users choose their IDs and could inject terminal escape
/// sequences.
pub fn format_cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.replace(char::is_control, " "),
        Value::Object(object) => object.get("channel_id").or(object.get("uid")).map(format_cell).unwrap_or_default(),
        other => other.to_string(),
    }
}

/// Formats an array of JSON objects as an aligned table. `columns` lists the field names, separated by spaces. Returns
/// `None` if there are no rows.
pub fn format_table(rows: &Value, columns: &str) -> Option<String> {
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
