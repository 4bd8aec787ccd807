//! Whose fault it is: the peer's (`Violation`, in proto), policy (`Refusal`), the environment (`Fault`), or ours (assertion).

use core::fmt;
use serde::{Deserialize, Serialize};
use wukong_proto::{ReasonCode, Text};

/// The store failed. After a failed `Persist` the shard makes no further promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum StoreFault {
    /// An IO error, or the outcome of a sync is unknown.
    Io,
    /// No space left; reads go on.
    Full,
    /// What was asked for is damaged for good: a block or a row that fails its checksum, a format this version does not know.
    Corrupt,
    /// A limit of the process or the system was reached, such as that of open files; the disk is well.
    ResourceLimit,
}

impl fmt::Display for StoreFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Io => "the store reported an IO error",
            Self::Full => "the disk is full",
            Self::Corrupt => "what is stored there is damaged",
            Self::ResourceLimit => "the server may not open more files",
        })
    }
}

/// Why a shard cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootError {
    NodeOutOfRange,
    ShardOutOfRange,
    SlotsOutOfRange,
}

impl core::error::Error for BootError {}

impl fmt::Display for BootError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NodeOutOfRange => "the node id must be between 1 and 1023",
            Self::ShardOutOfRange => "the shard must be below the shard count, which must be between 1 and 16",
            Self::SlotsOutOfRange => "the slot count must be between 1 and 65534",
        })
    }
}

/// Why the server says no to an API call, or could not tell.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// A field breaks a rule; the text says which and what to do.
    Invalid(Text),
    /// The deadline passed; the outcome is unknown.
    Timeout,
    /// A queue is full or the shard is not ready.
    Busy,
    /// The store failed.
    Store(StoreFault),
    /// The event key is closed, in error or cancelled.
    StreamClosed,
    /// What its deltas added up to went with a restart, or was idle for long: it takes a snapshot.
    StreamLost,
    /// The message, or this shard, has as much of it in memory as it may have.
    StreamFull,
    /// A policy said no, with the reason code to return (http-api 2.6).
    Reason(ReasonCode),
}

impl Refusal {
    /// [`Self::Invalid`] with a constant text.
    #[must_use]
    pub const fn invalid(message: &'static str) -> Self {
        Self::Invalid(Text::from_static(message))
    }
}

/// Why a login was refused. The text is for a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginError {
    /// The token is not that of the device.
    WrongToken,
    /// There is a token, but none is registered for this device flag, which the client announces.
    NoTokenRegistered(u8),
    /// The token is that of another device flag of the same user.
    WrongDeviceFlag {
        announced: u8,
        registered: u8,
    },
    /// The client sent none.
    NoToken,
    Banned,
    /// The uid, the token or the device id is none that can be.
    InvalidFields,
    NoClientKey,
    /// No secret can be agreed on with the client's key.
    InvalidClientKey,
}

impl LoginError {
    /// What the client is told.
    #[must_use]
    pub const fn reason(self) -> ReasonCode {
        match self {
            Self::Banned => ReasonCode::BAN,
            Self::NoClientKey => ReasonCode::CLIENT_KEY_IS_EMPTY,
            _ => ReasonCode::AUTH_FAIL,
        }
    }

    /// Its kind, as a label of metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::WrongToken | Self::NoTokenRegistered(_) | Self::WrongDeviceFlag { .. } => "wrong_token",
            Self::NoToken => "no_token",
            Self::Banned => "banned",
            Self::InvalidFields => "invalid_fields",
            Self::NoClientKey | Self::InvalidClientKey => "invalid_client_key",
        }
    }

    /// Whether somebody who guesses tokens would do the same.
    #[must_use]
    pub const fn is_wrong_token(self) -> bool {
        matches!(self, Self::WrongToken | Self::NoTokenRegistered(_) | Self::WrongDeviceFlag { .. })
    }
}

impl fmt::Display for LoginError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WrongToken => f.write_str("wrong token"),
            Self::NoTokenRegistered(flag) => write!(f, "wrong token: none is registered for device_flag {flag}"),
            Self::WrongDeviceFlag { announced, registered } => {
                write!(f, "wrong token: it is that of device_flag {registered}, and the client announces {announced}")
            }
            Self::NoToken => f.write_str("no token"),
            Self::Banned => f.write_str("banned"),
            Self::InvalidFields => f.write_str("impossible uid, token or device id"),
            Self::NoClientKey => f.write_str("no client key"),
            Self::InvalidClientKey => f.write_str("unusable client key"),
        }
    }
}

/// Why the core closes a connection. Shown in logs and counted by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CloseReason {
    /// The peer broke the protocol.
    Violation,
    /// CONNECT was refused; the CONNACK precedes the close.
    ConnectRefused,
    /// A transient fault: closed without CONNACK, so that clients come back (decisions D6).
    ConnectUnavailable,
    FirstFrameTimeout,
    AuthTimeout,
    Idle,
    /// Replaced by another login, or kicked.
    Kicked,
    /// The peer sent DISCONNECT.
    PeerDisconnect,
    /// Too many bytes waited to be written.
    SlowReader,
    /// Too many bytes waited to be written to all connections, and most to this one.
    OutputBufferFull,
    /// It missed more messages than it could be given later.
    Lagging,
    /// It was out of reach of the authority of its user, and may have missed messages.
    Partitioned,
    /// Too many connections.
    TooMany,
    Stopping,
}

impl CloseReason {
    /// What waits to be written is useless to a client that does not read, and goes at once.
    #[must_use]
    pub const fn discards_output(self) -> bool {
        matches!(self, Self::SlowReader | Self::OutputBufferFull)
    }
}
