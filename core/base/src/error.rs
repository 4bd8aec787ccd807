//! Error types shared by the core and the runtime.
//!
//! Errors are classified by cause. A `Violation` (in `wukong-proto`) is a protocol error by the remote side. A
//! [`Refusal`] is a request that the server rejects. A [`StoreFault`] is a failure of the environment. A bug in the
//! server itself is an assertion failure.

mod code;

pub use code::ErrorCode;

use crate::limits::{TOKEN_MAX, UID_MAX};
use alloc::string::ToString;
use serde::{Deserialize, Serialize};
use wukong_proto::{ReasonCode, Text};

/// A failed storage operation. After a failed write, the shard acknowledges no further writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum StoreFault {
    /// An IO error occurred, or the outcome of a sync is unknown.
    #[error("the storage engine reported an IO error")]
    Io,
    /// The disk is full. Reads still work.
    #[error("the disk is full")]
    Full,
    /// The requested data is permanently unreadable: a block or row fails its checksum, or this version does not know
    /// its format.
    #[error("the stored data is corrupt")]
    Corrupt,
    /// A process or system limit was reached, such as the file descriptor limit. The disk itself is healthy.
    #[error("the server reached a resource limit, such as the file descriptor limit")]
    ResourceLimit,
}

/// An invalid configuration that prevents a shard from starting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootError {
    /// The node id is not between 1 and 1023.
    #[error("the node id must be between 1 and 1023")]
    NodeOutOfRange,
    /// The shard count is not between 1 and 16, or the shard id is not below it.
    #[error("the shard count must be between 1 and 16, and the shard id must be below it")]
    ShardOutOfRange,
    /// The slot count is not between 1 and 65534.
    #[error("the slot count must be between 1 and 65534")]
    SlotsOutOfRange,
    /// The incarnation is below the lowest one that the cluster has assigned to the store, which is the second value.
    #[error("the incarnation is {0}, but the cluster requires at least {1}; replace the node's data directory")]
    IncarnationTooLow(u64, u64),
    /// The topology exceeds a limit, is inconsistent, or has another slot count.
    #[error("the cluster topology is invalid; it needs 1 to 7 nodes, 1, 3 or 5 replicas, and this node's slot count")]
    InvalidTopology,
    /// The data needs the first feature level, but the process supports only the second one.
    #[error("the data uses feature level {0}, but this process supports only level {1}; use a newer version")]
    UnsupportedLevel(u16, u16),
}

/// The reason why a uid or a channel id in a request is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    /// The uid is blank, is too long or contains a reserved character.
    #[error("a uid must be 1 to 120 bytes and must not contain @, # or &")]
    MalformedUid,
    /// The server uses the uid itself.
    #[error("this uid is reserved; choose a different one")]
    ReservedUid,
    /// The channel id is not valid for the channel type.
    #[error(
        "invalid channel_id or channel_type; an id has 1 to 255 bytes; for channel_type 1 and 11, give a uid or use an \
         id such as ann@bob"
    )]
    MalformedChannel,
    /// The channel is a chat in which the requesting user does not take part.
    #[error("invalid channel_id: the id names a chat between two other users; use a participant's uid")]
    ForeignChannel,
}

impl From<IdError> for Refusal {
    fn from(error: IdError) -> Self {
        Self::Invalid(error.to_string().into())
    }
}

/// The reason why an API call was rejected or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// A field is invalid. The text names the field and says how to fix it.
    Invalid(Text),
    /// The deadline passed. The outcome is unknown.
    Timeout,
    /// A queue is full or the shard is not ready.
    Busy,
    /// A storage operation failed.
    Store(StoreFault),
    /// The lane has already ended: it is closed, failed or canceled. A lane is one stream of updates to a message,
    /// identified by an event key.
    StreamClosed,
    /// The message that an event refers to is not in its channel's log. It may be stored later.
    MessageNotFound,
    /// The message or the shard has reached its limit for the data of lanes.
    StreamFull,
    /// A policy rejected the call. Holds the reason code to return (http-api 2.6).
    Reason(ReasonCode),
    /// The message that an event refers to was deleted or has expired.
    MessageGone,
    /// The request needs a feature level that is not active. Nothing has changed.
    FeatureLevelTooLow {
        /// The level that the request needs.
        required: u16,
        /// The active level.
        active: u16,
    },
    /// A precondition of the request does not hold.
    Coded(ErrorCode),
    /// A precondition does not hold for this one of the request's users. Needs feature level 2.
    CodedForUser(ErrorCode, Text),
}

impl Refusal {
    /// Returns [`Self::Invalid`] with a static message.
    #[must_use]
    pub const fn invalid(message: &'static str) -> Self {
        Self::Invalid(Text::from_static(message))
    }
}

/// The reason why a login was rejected. The `Display` text is meant for the server log, not for the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LoginError {
    /// The token does not match the token registered for the device.
    #[error("wrong token")]
    WrongToken,
    /// The client sent a token, but none is registered for its device flag (the device type: app, web or PC). Holds
    /// that device flag.
    #[error("wrong token: no token is registered for device_flag {0}")]
    NoTokenRegistered(u8),
    /// The token is registered for a different device flag of the same user.
    #[error("wrong token: it is registered for device_flag {registered}, but the client sent {announced}")]
    WrongDeviceFlag {
        /// The device flag that the client sent.
        announced: u8,
        /// The device flag for which the token is registered.
        registered: u8,
    },
    /// The client sent no token.
    #[error("no token")]
    NoToken,
    /// The user is banned.
    #[error("banned")]
    Banned,
    /// The uid is malformed or reserved.
    #[error("invalid uid: it needs 1 to {UID_MAX} bytes without @, # or &, and must not be reserved")]
    #[serde(rename = "InvalidFields")]
    InvalidUid,
    /// The client sent no public key for the key exchange.
    #[error("no client key")]
    NoClientKey,
    /// No shared secret can be derived from the client's public key.
    #[error("invalid client key")]
    InvalidClientKey,
    /// The manager token was not checked, because too many logins as the manager failed at the client's address.
    #[error("too many wrong manager tokens came from this address")]
    TooManyGuesses,
    /// The token is a JWT that does not allow the login.
    #[error(transparent)]
    Jwt(JwtError),
    /// The token exceeds [`TOKEN_MAX`].
    #[error("the token is longer than {TOKEN_MAX} bytes")]
    TokenTooLong,
    /// The device id exceeds its limit.
    #[error("the device id is too long")]
    DeviceIdTooLong,
}

/// The reason why a JWT was rejected (semantics 3.9). The client API shows the `Display` text to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum JwtError {
    /// The token cannot be parsed, or names an unknown algorithm.
    #[error("the JWT is malformed or uses an unsupported algorithm")]
    Malformed,
    /// No configured key verifies the signature.
    #[error("the JWT's signature does not match any key in the loginJwt settings")]
    Signature,
    /// A required claim is missing, or a claim has the wrong type.
    #[error("the JWT lacks a claim or has one of the wrong type; it needs iat and exp (Unix seconds)")]
    Claims,
    /// The JWT is for another user.
    #[error("the JWT's sub (or loginJwt.uidClaim) is not the uid of the login")]
    Subject,
    /// The JWT is for another service.
    #[error("the JWT's aud does not match loginJwt.audience")]
    Audience,
    /// The JWT is from another issuer.
    #[error("the JWT's iss does not match loginJwt.issuer")]
    Issuer,
    /// The JWT is for another device type.
    #[error("the JWT's device_flag is not the device flag of the login")]
    DeviceFlag,
    /// The time `exp` has passed.
    #[error("the JWT has expired; get a new one")]
    Expired,
    /// The time `iat` or `nbf` is in the future.
    #[error("the JWT's iat or nbf is in the future; use Unix seconds, and check the issuer's clock")]
    NotYetValid,
    /// The JWT is older than a forced logout of its user.
    #[error("the JWT was issued before a forced logout; get a new one")]
    Revoked,
    /// The claim for the uid is missing or has the wrong type.
    #[error("the JWT has no uid; its sub (or loginJwt.uidClaim) must be a string or an unsigned integer")]
    NoUid,
    /// The claim for the uid is malformed or reserved.
    #[error(
        "the JWT's sub (or loginJwt.uidClaim) needs 1 to {UID_MAX} bytes without @, # or &, and must not be reserved; \
         set loginJwt.uidClaim to another claim"
    )]
    InvalidUid,
    /// A claim lacks the value that the settings require. Holds the position of the entry in the setting, from 1.
    #[error("the JWT does not match entry {0} of loginJwt.requiredClaims")]
    RequiredClaim(u8),
}

impl JwtError {
    /// Returns the value of the `reason` label in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Malformed => "jwt_malformed",
            Self::Signature => "jwt_signature",
            Self::Claims => "jwt_claims",
            Self::Subject => "jwt_subject",
            Self::Audience => "jwt_audience",
            Self::Issuer => "jwt_issuer",
            Self::DeviceFlag => "jwt_device_flag",
            Self::Expired => "jwt_expired",
            Self::NotYetValid => "jwt_not_yet_valid",
            Self::Revoked => "jwt_revoked",
            Self::NoUid | Self::InvalidUid => "jwt_uid",
            Self::RequiredClaim(_) => "jwt_required_claim",
        }
    }
}

impl LoginError {
    /// Returns the reason code to send in the CONNACK.
    #[must_use]
    pub const fn reason(self) -> ReasonCode {
        match self {
            Self::Banned => ReasonCode::BAN,
            Self::NoClientKey => ReasonCode::CLIENT_KEY_IS_EMPTY,
            Self::TooManyGuesses => ReasonCode::RATE_LIMIT,
            _ => ReasonCode::AUTH_FAIL,
        }
    }

    /// Returns the value of the `reason` label in metrics. Related variants share one value.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::WrongToken | Self::NoTokenRegistered(_) | Self::WrongDeviceFlag { .. } => "wrong_token",
            Self::NoToken => "no_token",
            Self::Banned => "banned",
            Self::InvalidUid | Self::TokenTooLong | Self::DeviceIdTooLong => "invalid_fields",
            Self::NoClientKey | Self::InvalidClientKey => "invalid_client_key",
            Self::TooManyGuesses => "too_many_guesses",
            Self::Jwt(error) => error.name(),
        }
    }

    /// Returns `true` if the error could be the result of token guessing.
    #[must_use]
    pub const fn is_wrong_token(self) -> bool {
        matches!(self, Self::WrongToken | Self::NoTokenRegistered(_) | Self::WrongDeviceFlag { .. })
            || matches!(self, Self::Jwt(JwtError::Malformed | JwtError::Signature))
    }
}

/// The reason why the core closes a connection. The variant name appears in logs and in the timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CloseReason {
    /// The client violated the protocol.
    Violation,
    /// The CONNECT was rejected. A CONNACK is sent before the close.
    ConnectRefused,
    /// A transient fault prevented the login. The server sends no CONNACK, because the client then reconnects by itself
    /// (decisions D6).
    ConnectUnavailable,
    /// The client did not send a complete CONNECT in time.
    FirstFrameTimeout,
    /// The server did not finish processing the CONNECT in time.
    AuthTimeout,
    /// The client sent nothing within the idle timeout.
    Idle,
    /// The connection was kicked, or replaced by another login.
    Kicked,
    /// The client sent a DISCONNECT.
    PeerDisconnect,
    /// The client reads too slowly, so its output buffer grew too large.
    SlowReader,
    /// The total size of all output buffers exceeded the limit, and this connection had the largest buffer.
    OutputBufferFull,
    /// The connection missed messages, for example because its client read too slowly, and cannot catch up on them.
    Lagging,
    /// The connection's node lost contact with the leader of the user's slot, so the client may have missed messages.
    Partitioned,
    /// A connection limit was reached.
    TooMany,
    /// The server is shutting down.
    Stopping,
    /// The node is impaired, so the client must connect to another node.
    Impaired,
    /// The node is joining or leaving its cluster, or is retired, so the client must connect to another node.
    NotActive,
    /// The connection's JWT has expired and was not renewed.
    TokenExpired,
}

impl CloseReason {
    /// Returns `true` if buffered output is discarded instead of flushed, because the client is not reading it.
    #[must_use]
    pub const fn discards_output(self) -> bool {
        matches!(self, Self::SlowReader | Self::OutputBufferFull)
    }
}
