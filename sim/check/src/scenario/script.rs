//! The `device` and `at` lines of a scenario, which declare named devices and script their actions.

use super::line::{Line, Nanos, Value, lines, parse_fields, words};
use anyhow::{Context, Result, anyhow};

/// An action of a scripted device. Parameters such as `times` and `to` are fields of [`StepFields`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Action {
    /// Opens a connection and logs in.
    #[default]
    Connect,
    /// Sends `times` messages to the user `to`.
    Send,
    /// Enables automatic RECVACKs, or disables them with `on=off`.
    Acks,
    /// Sends a PING.
    Ping,
    /// Aborts the connection. The device then reconnects, unless `on=off`.
    Abort,
    /// Sends DISCONNECT and stays disconnected.
    Disconnect,
    /// Sends a malformed frame.
    Garbage,
    /// Stops reading from the connection.
    Freeze,
    /// Resumes reading from the connection.
    Unfreeze,
    /// Syncs the messages of the person channel with the user `to`.
    Sync,
    /// Syncs the user's conversations.
    Conversations,
}

words! {
    Action:
        "connect" = Action::Connect,
        "send" = Action::Send,
        "acks" = Action::Acks,
        "ping" = Action::Ping,
        "abort" = Action::Abort,
        "disconnect" = Action::Disconnect,
        "garbage" = Action::Garbage,
        "freeze" = Action::Freeze,
        "unfreeze" = Action::Unfreeze,
        "sync" = Action::Sync,
        "conversations" = Action::Conversations;
}

impl Value for String {
    fn parse(word: &str) -> Result<Self> {
        Ok(word.to_owned())
    }
    fn show(&self) -> String {
        self.clone()
    }
}

lines! {
    /// The keys of a `device` line.
    DeviceFields "device" {
        /// The uid to log in as. Defaults to the name of the device.
        uid: String = String::new(),
        /// The device ID. Defaults to the name of the device.
        id: String = String::new(),
        /// The device flag (0 app, 1 web, 2 PC).
        flag: u8 = 0,
        /// The protocol version to request in CONNECT.
        version: u8 = 5,
        /// Whether the device uses JSON-RPC instead of the binary protocol.
        json: bool = false,
        /// Zero-based index of the shard that accepts the device's connections. 255 means a random shard.
        shard: u8 = 255,
        /// Zero-based index of the node that the device connects to. 255 means any node.
        node: u8 = 255,
    }
}

/// A scripted device, written as `device NAME key=value ...`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeviceLine {
    /// The name by which `at` lines refer to the device.
    pub name: String,
    /// The login and connection settings.
    pub fields: DeviceFields,
}

impl DeviceLine {
    /// Parses the words that follow `device` on a scenario line.
    ///
    /// # Errors
    ///
    /// Returns an error if the name is missing or a `key=value` pair is invalid.
    pub fn parse(words: &[&str]) -> Result<Self> {
        let (name, rest) = words.split_first().context("device: missing name; expected `device NAME key=value ...`")?;
        let mut fields: DeviceFields = parse_fields(rest)?;
        if fields.uid.is_empty() {
            (*name).clone_into(&mut fields.uid);
        }
        Ok(Self { name: (*name).to_owned(), fields })
    }

    /// Formats the device as a scenario line.
    #[must_use]
    pub fn line(&self) -> String {
        self.fields.line().replacen("device", &format!("device {}", self.name), 1)
    }
}

lines! {
    /// The keys of an `at` line. Each [`Action`] uses only some of them.
    StepFields "step" {
        /// The uid of the other user in `send` and `sync`. Defaults to the device's own user.
        to: String = String::new(),
        /// The `client_msg_no` in `send`. If empty, a unique one is generated for each message.
        msg_no: String = String::new(),
        /// In `acks`, whether to acknowledge RECVs. In `abort`, whether to reconnect.
        on: bool = true,
        /// Payload size in `send`, in bytes (at least 8).
        bytes: u32 = 8,
        /// Number of messages in `send`.
        times: u32 = 1,
        /// The message sequence number (seq) at which `sync` starts.
        start: u64 = 0,
        /// The end seq in `sync`. 0 means no bound.
        end: u64 = 0,
        /// Maximum number of messages in `sync`, or of recent messages per conversation in `conversations`.
        limit: i64 = 100,
        /// Whether `sync` reads toward higher seqs (`pull_mode` 1).
        up: bool = false,
    }
}

/// One scripted action, written as `at TIME DEVICE ACTION key=value ...`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptStep {
    /// Time of the action, as a duration since the start of the run.
    pub at: Nanos,
    /// Name of the device that acts.
    pub device: String,
    /// The action to perform.
    pub action: Action,
    /// The parameters of the action.
    pub fields: StepFields,
}

impl ScriptStep {
    /// Parses the words that follow `at` on a scenario line.
    ///
    /// # Errors
    ///
    /// Returns an error if the time, the device or the action is missing, or if a word is invalid.
    pub fn parse(words: &[&str]) -> Result<Self> {
        let [at, device, action, rest @ ..] = words else {
            return Err(anyhow!("at: incomplete line; expected `at TIME DEVICE ACTION key=value ...`"));
        };
        Ok(Self {
            at: Nanos::parse(at)?,
            device: (*device).to_owned(),
            action: Action::parse(action)?,
            fields: parse_fields(rest)?,
        })
    }

    /// Formats the step as a scenario line.
    #[must_use]
    pub fn line(&self) -> String {
        let head = format!("at {} {} {}", self.at.show(), self.device, self.action.show());
        self.fields.line().replacen("step", &head, 1)
    }
}
