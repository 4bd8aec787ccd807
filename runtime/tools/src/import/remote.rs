//! Calls to either server, which are repeated while it cannot answer.

use super::limits;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt;
use std::time::{Duration, Instant};
use wukong_client::ApiError;
use wukong_client::blocking::Api;

/// Why something was not done.
#[derive(Debug)]
pub enum Error {
    /// Nothing else can be done either.
    Fatal(String),
    /// A healthy server refused for as long as it was asked.
    Refused(String),
    /// This person or channel cannot be taken as it is; others can.
    Unfit(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Fatal(why) | Self::Refused(why) | Self::Unfit(why)) = self;
        f.write_str(why)
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// As a part of a path or a query.
pub fn escaped(text: &str) -> impl fmt::Display {
    utf8_percent_encode(text, NON_ALPHANUMERIC)
}

/// The HTTP API of one server.
pub struct Remote {
    api: Api,
    /// The option that names it.
    option: &'static str,
    addr: String,
    patience: Duration,
}

impl Remote {
    pub fn new(option: &'static str, addr: &str, token: Option<&str>, patience: Duration) -> Self {
        let api = Api::new(addr).with_manager_token(token.unwrap_or_default());
        Self { api, option, addr: addr.to_owned(), patience }
    }

    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let answer = self.repeat(path, |api| Ok(api.get(path)))?;
        self.parse(path, answer.as_bytes())
    }

    pub fn post<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T> {
        self.parse(path, &self.repeat(path, |api| Ok(api.post_for_bytes(path, body)))?)
    }

    /// A POST whose answer says only that it is done.
    pub fn order(&self, path: &str, body: &Value) -> Result<()> {
        match self.post::<Value>(path, body)? {
            answer if answer["status"] == 200 => Ok(()),
            answer => Err(Error::Unfit(self.about(path, &answer))),
        }
    }

    /// Makes attempts until one succeeds, or patience ends. An outer error of an attempt ends them at once.
    pub fn repeat<T>(
        &self,
        path: &str,
        mut attempt: impl FnMut(&Api) -> Result<std::result::Result<T, ApiError>>,
    ) -> Result<T> {
        let (began, mut pause) = (Instant::now(), limits::PAUSE);
        loop {
            let error = match attempt(&self.api)? {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            // Both servers say 400 also when they have no leader just now (http-api 2.1).
            let may_pass = matches!(error, ApiError::Unreachable(_) | ApiError::Status(400 | 408 | 429 | 500.., _));
            let why = self.about(path, &error);
            match error {
                ApiError::Status(401, _) => {
                    return Err(Error::Fatal(format!("{why}: give its manager token with {}-token", self.option)));
                }
                _ if !may_pass => return Err(Error::Unfit(why)),
                _ if began.elapsed() < self.patience => std::thread::sleep(pause),
                _ if self.api.get("/health").is_ok() => return Err(Error::Refused(why)),
                _ => return Err(Error::Fatal(why)),
            }
            pause = limits::PAUSE_MAX.min(pause * 2);
        }
    }

    fn parse<T: DeserializeOwned>(&self, path: &str, answer: &[u8]) -> Result<T> {
        serde_json::from_slice(answer).map_err(|e| Error::Unfit(self.about(path, &e)))
    }

    fn about(&self, path: &str, what: &dyn fmt::Display) -> String {
        format!("{} {}, {}: {what}", self.option, self.addr, path.split('?').next().unwrap_or(path))
    }
}
