//! The console sessions that were signed out.
//!
//! Each account has a setting group with one key per sign-out, and each request reads that group. Operators also need
//! the console while the group's slot is unavailable. A login at such a time starts an *outage session*, which the
//! process that has issued it accepts until it can read the group again.

use super::SecretHash;
use super::limits::{OUTAGE_CHECK_TIMEOUT, OUTAGE_SESSIONS_MAX, REVOKED_SESSIONS_MAX, SESSION_CHECK_TIMEOUT};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex};
use tokio::time::{sleep, timeout};
use wukong_api::error::Refusal;
use wukong_net::setting_group::{ATTEMPTS_MAX, RETRY_BACKOFF, SettingGroup};
use wukong_net::shards::{ShardApi, refusal_text};
use wukong_proto::Text;
use wukong_storage::{OpenError, file};
use wukong_util::clock::wall_ms;
use wukong_util::sync::lock;

/// The name of the state file in the data directory.
const FILE: &str = "CONSOLE";

/// The reason why a console session could not be started or signed out.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The operating system's random number generator failed.
    #[error("failed to get random bytes from the operating system: {0}")]
    Entropy(getrandom::Error),
    /// The session token could not be signed.
    #[error("failed to sign the session token: {0}")]
    Signing(#[from] jsonwebtoken::errors::Error),
    /// The file `CONSOLE` could not be read or written.
    #[error(transparent)]
    File(#[from] OpenError),
    /// The file `CONSOLE` is not valid JSON.
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    /// A sign-out was not committed.
    #[error(
        "the sign-out may not be stored ({}), so the session may stay valid; sign out again when `wukongim cluster \
         status` succeeds, or change the password",
        refusal_text(.0.clone())
    )]
    NotStored(Refusal),
}

/// The claims of a session token (RFC 7519) that identify the session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SessionId {
    /// The name of the account.
    pub username: String,
    /// The time of the login in Unix seconds.
    pub iat: u64,
    /// A unique random string.
    pub jti: String,
}

impl SessionId {
    /// Creates the ID of a session that starts now.
    ///
    /// # Errors
    /// Fails if the operating system provides no random numbers.
    pub fn new(username: &str) -> Result<Self, SessionError> {
        Ok(Self { username: username.to_owned(), iat: wall_ms() / 1_000, jti: random_token()? })
    }

    /// Returns the group with the sign-outs of the account. One account thus cannot evict the entries of another.
    fn group<'a>(&self, core: &'a Arc<dyn ShardApi>) -> SettingGroup<'a> {
        SettingGroup { core, name: format!("sign-outs {}", BASE64.encode(SecretHash::new(&self.username).0)).into() }
    }

    /// Returns the key of the session in its group. Keys sort by the time of the login.
    fn key(&self) -> Text {
        format!("{:020} {}", self.iat, self.jti).into()
    }
}

/// The state of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionState {
    /// The session was not signed out.
    Active,
    /// The session was signed out.
    Revoked,
    /// The sign-outs cannot be read.
    Unknown,
}

/// The content of [`FILE`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StoredState {
    /// The generated signing secret, which a standalone node uses unless `jwt.secret` is set.
    secret: String,
}

/// Checks and revokes the sessions at one node.
pub struct Revocations {
    stored: StoredState,
    /// The keys of this process's outage sessions.
    outage_sessions: Mutex<BTreeSet<Text>>,
}

fn random_token() -> Result<String, SessionError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(SessionError::Entropy)?;
    Ok(BASE64.encode(bytes))
}

fn read_state(dir: &Path) -> Result<Option<StoredState>, SessionError> {
    let text = file::read_checksummed(&dir.join(FILE))?;
    Ok(text.map(|text| serde_json::from_str(&text)).transpose()?)
}

fn write_state(dir: &Path, stored: &StoredState) -> Result<(), SessionError> {
    let text = file::append_checksum(&format!("{}\n", serde_json::json!(stored)));
    Ok(file::write_atomic(dir, FILE, text.as_bytes())?)
}

impl Revocations {
    /// Loads the generated secret from `dir`. If the file is missing or unreadable, generates a new one.
    ///
    /// # Errors
    /// Fails if the new secret cannot be stored.
    pub fn open(dir: &Path) -> Result<Self, SessionError> {
        let loaded = read_state(dir).unwrap_or_else(|error| {
            tracing::warn!(%error, "replacing the unreadable secret of the console; sessions may end");
            None
        });
        let stored = match loaded {
            Some(stored) => stored,
            None => {
                let new = StoredState { secret: random_token()? };
                write_state(dir, &new)?;
                new
            }
        };
        Ok(Self { stored, outage_sessions: Mutex::default() })
    }

    /// Returns the random secret that was generated at the first start.
    #[must_use]
    pub fn generated_secret(&self) -> String {
        self.stored.secret.clone()
    }

    /// Makes a new session an outage session if the sign-outs cannot be read.
    pub async fn on_login(&self, core: &Arc<dyn ShardApi>, session: &SessionId) {
        if self.check(core, session).await == SessionState::Unknown {
            let mut sessions = lock(&self.outage_sessions);
            if sessions.len() >= OUTAGE_SESSIONS_MAX {
                sessions.pop_first();
            }
            sessions.insert(session.key());
        }
    }

    /// Returns the state of a session.
    pub async fn check(&self, core: &Arc<dyn ShardApi>, session: &SessionId) -> SessionState {
        let group = session.group(core);
        let key = session.key();
        let is_outage_session = lock(&self.outage_sessions).contains(&key);
        let wait = if is_outage_session { OUTAGE_CHECK_TIMEOUT } else { SESSION_CHECK_TIMEOUT };
        let Ok(Ok((_, revoked))) = timeout(wait, group.read(None)).await else {
            return if is_outage_session { SessionState::Active } else { SessionState::Unknown };
        };
        lock(&self.outage_sessions).remove(&key);
        // A full group may have dropped older entries, so all sessions older than its first entry count as revoked.
        let is_dropped = revoked.len() >= REVOKED_SESSIONS_MAX && Some(&key) < revoked.keys().next();
        if is_dropped || revoked.contains_key(&key) { SessionState::Revoked } else { SessionState::Active }
    }

    /// Revokes a session on all nodes.
    ///
    /// # Errors
    /// Fails unless the revocation is committed.
    pub async fn revoke(&self, core: &Arc<dyn ShardApi>, session: &SessionId) -> Result<(), SessionError> {
        lock(&self.outage_sessions).remove(&session.key());
        let group = session.group(core);
        for _ in 0..ATTEMPTS_MAX {
            let (version, old) = group.read(None).await.map_err(SessionError::NotStored)?;
            let mut new = old.clone();
            new.insert(session.key(), Bytes::new());
            if new.len() > REVOKED_SESSIONS_MAX {
                new.pop_first();
            }
            match group.write(version, &old, &new).await {
                Err(Refusal::Busy) => sleep(RETRY_BACKOFF).await,
                result => return result.map(drop).map_err(SessionError::NotStored),
            }
        }
        Err(SessionError::NotStored(Refusal::Busy))
    }
}
