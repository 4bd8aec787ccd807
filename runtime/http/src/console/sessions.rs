//! Console sessions, implemented as JSON Web Tokens (http-api 15.1).
//!
//! Only tokens that a console issued are valid, and a console always signs with the algorithm HS256. Verification
//! therefore assumes HS256 and never parses the token's header.

use super::limits::REVOKED_SESSIONS_MAX;
use super::{Account, ConsoleOptions};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use hmac::{Hmac, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use wukong_storage::file;
use wukong_util::clock::wall_ms;
use wukong_util::sync::lock;

/// The name of the state file in the data directory.
const FILE: &str = "CONSOLE";
const HEADER: &str = r#"{"alg":"HS256","typ":"JWT"}"#;

/// The claims of a session token (RFC 7519). Times are in Unix seconds.
#[derive(Serialize, Deserialize)]
pub struct Claims {
    iss: String,
    iat: u64,
    pub exp: u64,
    jti: String,
    username: String,
}

/// The content of [`FILE`].
#[derive(Clone, Serialize, Deserialize)]
struct StoredState {
    /// The generated signing secret, used unless `jwt.secret` is set.
    secret: String,
    /// The revoked sessions by account name, each as `(iat, jti)`: the token's issue time and unique id. The sets are
    /// limited in size. Each account has its own set, so that one account cannot evict the entries of another.
    ended: BTreeMap<String, BTreeSet<(u64, String)>>,
}

/// Issues, verifies and revokes session tokens.
pub struct Sessions {
    dir: PathBuf,
    secret: String,
    issuer: String,
    lifetime: Duration,
    stored: Mutex<StoredState>,
    /// Serializes writes to the file. This is a separate lock, so that token verification never waits for the disk.
    write_lock: Mutex<()>,
}

fn random_token() -> Result<String, String> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|e| format!("failed to get random bytes from the operating system: {e}"))?;
    Ok(BASE64.encode(bytes))
}

fn write_state(dir: &Path, stored: &StoredState) -> Result<(), String> {
    let text = file::append_checksum(&format!("{}\n", serde_json::json!(stored)));
    file::write_atomic(dir, FILE, text.as_bytes()).map_err(|e| e.to_string())
}

impl Sessions {
    /// Loads the session state from `dir`.
    ///
    /// If the file is missing or unreadable, starts with a new generated secret and no revoked sessions. The effect
    /// depends on `jwt.secret`. If it is not set, users have to sign in again. If it is set, existing tokens stay
    /// valid, and revoked ones become valid again (KI-13).
    pub fn open(dir: &Path, options: &ConsoleOptions) -> Result<Self, String> {
        let loaded =
            file::read_checksummed(&dir.join(FILE)).ok().flatten().and_then(|text| serde_json::from_str(&text).ok());
        let stored = match loaded {
            Some(stored) => stored,
            None => {
                let new = StoredState { secret: random_token()?, ended: BTreeMap::new() };
                write_state(dir, &new)?;
                new
            }
        };
        Ok(Self {
            dir: dir.to_owned(),
            secret: options.secret.clone().unwrap_or_else(|| stored.secret.clone()),
            issuer: options.issuer.clone(),
            lifetime: options.session_lifetime,
            stored: Mutex::new(stored),
            write_lock: Mutex::default(),
        })
    }

    /// Returns the HMAC of `signing_input` for an account.
    ///
    /// The key consists of the secret and the account's password hash. A password change therefore invalidates the
    /// account's sessions. Also, an attacker who knows only `jwt.secret` (for example, because it was copied from a
    /// public example) cannot forge a token.
    fn mac(&self, account: &Account, signing_input: &str) -> Hmac<Sha256> {
        let key = [self.secret.as_bytes(), &account.password_hash].concat();
        Hmac::<Sha256>::new_from_slice(&key).expect("HMAC takes keys of any length").chain_update(signing_input)
    }

    /// Returns a new session token and its expiry time in Unix seconds.
    pub fn issue_token(&self, account: &Account) -> Result<(String, u64), String> {
        let iat = wall_ms() / 1_000;
        let exp = iat + self.lifetime.as_secs();
        let claims =
            Claims { iss: self.issuer.clone(), iat, exp, jti: random_token()?, username: account.name.clone() };
        let signing_input =
            format!("{}.{}", BASE64.encode(HEADER), BASE64.encode(serde_json::json!(claims).to_string()));
        let signature = BASE64.encode(self.mac(account, &signing_input).finalize().into_bytes());
        Ok((format!("{signing_input}.{signature}"), exp))
    }

    /// Returns the account and claims of a token, or `None` if the token is invalid, expired or revoked.
    pub fn verify<'a>(&self, token: &str, accounts: &'a [Account]) -> Option<(&'a Account, Claims)> {
        let (signing_input, signature) = token.rsplit_once('.')?;
        let claims: Claims = serde_json::from_slice(&BASE64.decode(signing_input.split_once('.')?.1).ok()?).ok()?;
        let signature = BASE64.decode(signature).ok()?;
        let mut candidates = accounts.iter().filter(|account| account.name == claims.username);
        let account = candidates.find(|account| self.mac(account, signing_input).verify_slice(&signature).is_ok())?;
        let (id, stored) = ((claims.iat, claims.jti.clone()), lock(&self.stored));
        let revoked = stored.ended.get(&claims.username);
        // A full set may have dropped older entries, so all sessions older than its first entry count as revoked.
        let is_revoked = revoked.is_some_and(|revoked| {
            revoked.contains(&id) || (revoked.len() >= REVOKED_SESSIONS_MAX && Some(&id) < revoked.first())
        });
        (wall_ms() / 1_000 < claims.exp && !is_revoked).then_some((account, claims))
    }

    /// Revokes a session and persists the revocation, so that it survives a restart. Blocks on disk I/O.
    pub fn revoke(&self, claims: Claims) -> Result<(), String> {
        let _write_guard = lock(&self.write_lock);
        let mut stored = lock(&self.stored);
        let revoked = stored.ended.entry(claims.username).or_default();
        revoked.insert((claims.iat, claims.jti));
        if revoked.len() > REVOKED_SESSIONS_MAX {
            revoked.pop_first();
        }
        let copy = stored.clone();
        drop(stored);
        write_state(&self.dir, &copy)
    }
}
