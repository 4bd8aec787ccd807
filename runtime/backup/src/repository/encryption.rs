//! Encryption of objects in the age format (docs/operations/backup.md).
//!
//! A *recipient* is a public key, and an *identity* is a secret key. A backup needs only recipients. It cannot read
//! encrypted objects, so it recognizes known content by a keyed hash. An unkeyed hash would let a reader of the
//! repository confirm a guess of the content. The key is derived from the recipients and the cluster id, and the
//! repository stores neither of them.

use crate::{Error, Result, limits};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::path::Path;

type Recipient = Box<dyn age::Recipient + Send + Sync>;

/// The public keys that a backup is encrypted to. The secret key of any one of them can decrypt the backup.
pub struct Recipients {
    keys: Vec<Recipient>,
    /// The keys as text, independent of the order in which they were given.
    texts: BTreeSet<String>,
}

fn parse_recipient(text: &str) -> Result<Recipient> {
    #[allow(deprecated, reason = "the age-keygen of current Linux distributions creates only X25519 keys")]
    let classic = text.parse::<age::x25519::Recipient>().map(|key| Box::new(key) as Recipient);
    classic.ok().or_else(|| Some(Box::new(text.parse::<age::pq::Recipient>().ok()?) as Recipient)).ok_or_else(|| {
        // Do not print a secret key.
        let value = if text.contains("age-secret-key") { "a secret key".to_owned() } else { format!("`{text:.80}`") };
        Error::Usage(format!(
            "--recipient must be an age public key (age1...), but is {value}. `age-keygen -y FILE` prints the key"
        ))
    })
}

impl Recipients {
    /// Parses public keys of the form `age1...`. Returns `None` if `texts` is empty.
    ///
    /// # Errors
    /// Fails if a key is invalid, if there are too many keys, or if the keys cannot be used together.
    pub fn parse(texts: &[String]) -> Result<Option<Self>> {
        let texts = BTreeSet::from_iter(texts.iter().map(|text| text.trim().to_lowercase()));
        if texts.len() > limits::RECIPIENTS_MAX {
            return Err(Error::Usage(format!(
                "{} recipients are too many. The maximum is {}",
                texts.len(),
                limits::RECIPIENTS_MAX
            )));
        }
        let keys = texts.iter().map(|text| parse_recipient(text)).collect::<Result<Vec<_>>>()?;
        let recipients = Some(Self { keys, texts }).filter(|recipients| !recipients.keys.is_empty());
        recipients.iter().try_for_each(|recipients| recipients.encrypt(&[]).map(drop))?;
        Ok(recipients)
    }

    fn encrypt(&self, content: &[u8]) -> Result<Vec<u8>> {
        let encryptor = age::Encryptor::with_recipients(self.keys.iter().map(|key| &**key as &dyn age::Recipient))
            .map_err(|_| {
                Error::Usage(
                    "age cannot combine post-quantum recipients (age1pq...) with others. Use only one kind".to_owned(),
                )
            })?;
        let encrypted = encryptor.wrap_output(Vec::new()).and_then(|mut writer| {
            writer.write_all(content)?;
            writer.finish()
        });
        encrypted.map_err(|e| Error::System("encrypt", e))
    }
}

/// The keys with which one backup is written.
pub struct Encryption {
    recipients: Recipients,
    /// The hash function with its key. Other recipients result in another key, so no object is reused for them.
    mac: Hmac<Sha256>,
}

impl Encryption {
    pub fn new(recipients: Recipients, cluster_id: &str) -> Result<Self> {
        let key =
            format!("wukongim backup {cluster_id} {}", Vec::from_iter(recipients.texts.iter().cloned()).join(" "));
        let mac = Hmac::new_from_slice(key.as_bytes()).expect("HMAC accepts keys of any length");
        Ok(Self { recipients, mac })
    }

    pub fn keyed_hash(&self, content: &[u8]) -> [u8; 32] {
        self.mac.clone().chain_update(content).finalize().into_bytes().into()
    }

    /// Returns `content` as an age file.
    pub fn encrypt(&self, content: &[u8]) -> Result<Vec<u8>> {
        self.recipients.encrypt(content)
    }

    /// Returns the value of `Manifest::key_check`.
    pub fn key_check(&self) -> Result<String> {
        Ok(STANDARD.encode(self.encrypt(&[])?))
    }

    /// Returns the value of `Manifest::cluster`. The id itself is part of the hash key, so it must not be stored.
    pub fn conceal_cluster_id(cluster_id: &str) -> String {
        base16ct::lower::encode_string(&Sha256::digest(format!("wukongim cluster {cluster_id}"))[..16])
    }
}

/// The secret keys from an age identity file.
pub struct Identities {
    keys: Vec<Box<dyn age::Identity + Send + Sync>>,
    /// The path of the file, for error messages.
    pub(super) path: String,
}

impl Identities {
    /// Reads an identity file, as `age-keygen` writes it.
    ///
    /// # Errors
    /// Fails if the file is unreadable or contains no valid key.
    pub fn read(path: &Path) -> Result<Self> {
        let path = path.display().to_string();
        let error = |reason: String| {
            Error::Usage(format!(
                "cannot use the identity file {path}: {reason}. Pass an unencrypted file that `age-keygen` wrote"
            ))
        };
        let file = age::IdentityFile::from_file(path.clone()).map_err(|e| error(e.to_string()))?;
        let keys = file.into_identities().ok().filter(|keys| !keys.is_empty());
        let keys = keys.ok_or_else(|| error("it contains no key".to_owned()))?;
        Ok(Self { keys, path })
    }

    /// Returns the content of an age file, or `None` if no key matches or the file is corrupt.
    pub(super) fn decrypt(&self, file: &[u8]) -> Option<Bytes> {
        let keys = self.keys.iter().map(|key| &**key as &dyn age::Identity);
        let mut content = Vec::with_capacity(file.len());
        age::Decryptor::new_buffered(file).ok()?.decrypt(keys).ok()?.read_to_end(&mut content).ok()?;
        Some(content.into())
    }

    /// Returns whether a key matches the value of `Manifest::key_check`.
    pub(super) fn can_decrypt(&self, key_check: &str) -> bool {
        STANDARD.decode(key_check).is_ok_and(|file| self.decrypt(&file).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encryption(keys: &[&age::pq::Identity], cluster_id: &str) -> Encryption {
        let texts = Vec::from_iter(keys.iter().map(|key| key.to_public().to_string()));
        Encryption::new(Recipients::parse(&texts).unwrap().unwrap(), cluster_id).unwrap()
    }

    #[test]
    fn keyed_hash_depends_on_cluster_and_set_of_recipients() {
        let [a, b] = [(); 2].map(|()| age::pq::Identity::generate());
        let hash = |keys: &[&age::pq::Identity], cluster_id| encryption(keys, cluster_id).keyed_hash(b"token");
        assert_eq!(hash(&[&a, &b], "1"), hash(&[&b, &a], "1"));
        assert_ne!(hash(&[&a, &b], "1"), hash(&[&a], "1"));
        assert_ne!(hash(&[&a], "1"), hash(&[&a], "2"));
    }

    #[test]
    fn post_quantum_file_is_decrypted_only_by_its_identity() {
        let [own, other] = [(); 2].map(|()| age::pq::Identity::generate());
        let file = encryption(&[&own], "1").encrypt(b"text").unwrap();
        let decrypt =
            |key: age::pq::Identity| Identities { keys: vec![Box::new(key)], path: String::new() }.decrypt(&file);
        assert_eq!([decrypt(own), decrypt(other)], [Some(Bytes::from("text")), None]);
    }
}
