//! A blocking HTTP client for the source or target server of an import. It retries requests that fail temporarily.

use super::limits;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt;
use std::time::{Duration, Instant};
use wukong_client::ApiError;
use wukong_client::blocking::Api;

/// An import error. The variant determines whether the import can continue.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The import cannot continue.
    #[error("{0}")]
    Fatal(String),
    /// A healthy server kept rejecting a request until the retry timeout. The import skips this user or channel, and
    /// stops if that happens too many times in a row.
    #[error("{0}")]
    Refused(String),
    /// This user or channel cannot be imported, but the import can continue with others.
    #[error("{0}")]
    Unimportable(String),
}

pub type Result<T> = std::result::Result<T, Error>;

/// Percent-encodes `text` for use in a URL path or query.
pub fn url_encode(text: &str) -> impl fmt::Display {
    utf8_percent_encode(text, NON_ALPHANUMERIC)
}

/// A client for the HTTP API of one server.
pub struct ServerApi {
    api: Api,
    /// The command-line flag that selects this server, for error messages.
    flag: &'static str,
    addr: String,
    retry_timeout: Duration,
}

impl ServerApi {
    pub fn new(flag: &'static str, addr: &str, token: Option<&str>, retry_timeout: Duration) -> Self {
        let api = Api::new(addr).with_manager_token(token.unwrap_or_default());
        Self { api, flag, addr: addr.to_owned(), retry_timeout }
    }

    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let response = self.with_retries(path, |api| Ok(api.get(path)))?;
        self.parse(path, response.as_bytes())
    }

    pub fn post<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T> {
        self.parse(path, &self.with_retries(path, |api| Ok(api.post_for_bytes(path, body)))?)
    }

    /// Like [`Self::post`], but retries only if the server is unreachable.
    pub fn post_once<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T> {
        let response = self.with_retries(path, |api| match api.post_for_bytes(path, body) {
            Err(error @ ApiError::Status(..)) => Err(Error::Unimportable(self.error_message(path, &error))),
            result => Ok(result),
        })?;
        self.parse(path, &response)
    }

    /// Sends a POST request whose response contains only a status, and checks that the status is 200.
    pub fn post_ok(&self, path: &str, body: &Value) -> Result<()> {
        match self.post::<Value>(path, body)? {
            response if response["status"] == 200 => Ok(()),
            response => Err(Error::Unimportable(self.error_message(path, &response))),
        }
    }

    /// Calls `attempt` with exponential backoff until it succeeds, fails permanently, or the retry timeout expires.
    ///
    /// `attempt` returns a nested result. `Ok(Err(_))` is retried if the `ApiError` is temporary. `Err(_)` is returned
    /// immediately.
    pub fn with_retries<T>(
        &self,
        path: &str,
        mut attempt: impl FnMut(&Api) -> Result<std::result::Result<T, ApiError>>,
    ) -> Result<T> {
        let start = Instant::now();
        let mut backoff = limits::BACKOFF_MIN;
        loop {
            let error = match attempt(&self.api)? {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            // Status 400 counts as temporary, because both servers also use it while they have no leader (http-api
            // 2.1).
            let is_transient = matches!(error, ApiError::Unreachable(_) | ApiError::Status(400 | 408 | 429 | 500.., _));
            let message = self.error_message(path, &error);
            match error {
                ApiError::Status(401, _) => {
                    return Err(Error::Fatal(format!(
                        "{message}; pass the server's manager token with {}-token",
                        self.flag
                    )));
                }
                _ if !is_transient => return Err(Error::Unimportable(message)),
                _ if start.elapsed() < self.retry_timeout => std::thread::sleep(backoff),
                _ if self.api.get("/health").is_ok() => return Err(Error::Refused(message)),
                _ => return Err(Error::Fatal(message)),
            }
            backoff = limits::BACKOFF_MAX.min(backoff * 2);
        }
    }

    fn parse<T: DeserializeOwned>(&self, path: &str, response: &[u8]) -> Result<T> {
        serde_json::from_slice(response).map_err(|e| Error::Unimportable(self.error_message(path, &e)))
    }

    fn error_message(&self, path: &str, detail: &dyn fmt::Display) -> String {
        format!("{} {}, {}: {detail}", self.flag, self.addr, path.split('?').next().unwrap_or(path))
    }
}
