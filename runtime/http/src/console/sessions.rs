//! Sessions are JSON Web Tokens (http-api 15.1). Only our own are ever read, so the header is a constant and chooses nothing.

use super::limits::ENDED_MAX;
use super::{Account, ManagerOptions};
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

/// In the data directory.
const FILE: &str = "CONSOLE";
const HEADER: &str = r#"{"alg":"HS256","typ":"JWT"}"#;

/// What a token says. Times are seconds.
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
struct Kept {
    secret: String,
    /// `iat` and `jti` of sessions that were signed out, by account: none can push out those of another.
    ended: BTreeMap<String, BTreeSet<(u64, String)>>,
}

/// See the module.
pub struct Sessions {
    dir: PathBuf,
    secret: String,
    issuer: String,
    lifetime: Duration,
    kept: Mutex<Kept>,
    /// Held while the file is written, which no request should wait for.
    writing: Mutex<()>,
}

fn random() -> Result<String, String> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|e| format!("the operating system gives no random numbers: {e}"))?;
    Ok(BASE64.encode(bytes))
}

fn write(dir: &Path, kept: &Kept) -> Result<(), String> {
    let text = file::seal(&format!("{}\n", serde_json::json!(kept)));
    file::replace(dir, FILE, text.as_bytes()).map_err(|e| e.to_string())
}

impl Sessions {
    /// Makes the secret at the first start, and when its file is damaged: that costs no more than a login.
    pub fn open(dir: &Path, options: &ManagerOptions) -> Result<Self, String> {
        let found = file::read_sealed(&dir.join(FILE)).ok().flatten().and_then(|text| serde_json::from_str(&text).ok());
        let kept = match found {
            Some(kept) => kept,
            None => {
                let new = Kept { secret: random()?, ended: BTreeMap::new() };
                write(dir, &new)?;
                new
            }
        };
        Ok(Self {
            dir: dir.to_owned(),
            secret: options.secret.clone().unwrap_or_else(|| kept.secret.clone()),
            issuer: options.issuer.clone(),
            lifetime: options.session,
            kept: Mutex::new(kept),
            writing: Mutex::default(),
        })
    }

    /// The password is part of the key: a new one ends the account's sessions, and a `jwt.secret` copied from a sample forges none.
    fn mac(&self, account: &Account, signed: &str) -> Hmac<Sha256> {
        let key = [self.secret.as_bytes(), &account.password].concat();
        Hmac::<Sha256>::new_from_slice(&key).expect("HMAC takes keys of any length").chain_update(signed)
    }

    /// A new token, and when it ends.
    pub fn begin(&self, account: &Account) -> Result<(String, u64), String> {
        let iat = wall_ms() / 1_000;
        let exp = iat + self.lifetime.as_secs();
        let claims = Claims { iss: self.issuer.clone(), iat, exp, jti: random()?, username: account.name.clone() };
        let signed = format!("{}.{}", BASE64.encode(HEADER), BASE64.encode(serde_json::json!(claims).to_string()));
        let signature = BASE64.encode(self.mac(account, &signed).finalize().into_bytes());
        Ok((format!("{signed}.{signature}"), exp))
    }

    /// Whose session it is, if it lasts.
    pub fn check<'a>(&self, token: &str, accounts: &'a [Account]) -> Option<(&'a Account, Claims)> {
        let (signed, signature) = token.rsplit_once('.')?;
        let claims: Claims = serde_json::from_slice(&BASE64.decode(signed.split_once('.')?.1).ok()?).ok()?;
        let signature = BASE64.decode(signature).ok()?;
        let mut named = accounts.iter().filter(|account| account.name == claims.username);
        let account = named.find(|account| self.mac(account, signed).verify_slice(&signature).is_ok())?;
        let (id, kept) = ((claims.iat, claims.jti.clone()), lock(&self.kept));
        let ended = kept.ended.get(&claims.username);
        let over =
            ended.is_some_and(|ended| ended.contains(&id) || (ended.len() >= ENDED_MAX && Some(&id) < ended.first()));
        (wall_ms() / 1_000 < claims.exp && !over).then_some((account, claims))
    }

    /// Ends a session, also for the next process. It waits for the disk.
    pub fn end(&self, claims: Claims) -> Result<(), String> {
        let _writing = lock(&self.writing);
        let mut kept = lock(&self.kept);
        let ended = kept.ended.entry(claims.username).or_default();
        ended.insert((claims.iat, claims.jti));
        if ended.len() > ENDED_MAX {
            ended.pop_first();
        }
        let copy = kept.clone();
        drop(kept);
        write(&self.dir, &copy)
    }
}
