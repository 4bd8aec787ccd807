//! The backup repository: a local directory or an S3 prefix that stores backups (docs/operations/backup.md).
//!
//! Each backup has a [`Manifest`] in `backups/`, which references one [`Catalog`] per slot. A catalog references the
//! *objects* (compressed files) that hold the slot's rows and its [`Pack`]s of messages. Objects are stored in
//! `objects/` under their content hash and are shared between backups.
//!
//! The loss of a manifest, a catalog or a slot's rows would also make intact messages unusable. Therefore everything
//! except the messages is stored a second time in `copies/`.

mod encryption;
mod local_dir;
mod objects;
mod prune;
mod s3;
mod s3_errors;
mod writer;

pub use encryption::{Identities, Recipients};
pub use objects::FileCheck;
pub use writer::{BackupWriter, Reuse};

use crate::{Error, Result, limits};
use bytes::Bytes;
use encryption::Encryption;
use local_dir::LocalDir;
use objects::ObjectCache;
use s3::S3;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::time::Duration;
use wukong_api::ids::Epoch;
use wukong_api::store::levels::FEATURE_LEVEL;
use wukong_api::store::rows::Downtime;
use wukong_storage::RESTORE_FORMAT;
use wukong_storage::file::append_checksum;
use wukong_types::restore::RestoreHistory;
use wukong_util::limits::SLOTS;
use wukong_util::time_format::rfc3339;

/// The format version of manifests and of the objects that they reference.
pub const FORMAT: u32 = 7;
const BACKUPS_DIR: &str = "backups";
const OBJECTS_DIR: &str = "objects";
const COPIES_DIR: &str = "copies";
const STATE_DIR: &str = "state";
/// The start of the name of a file in `STATE_DIR` that makes the next backup read an object back. The name of the
/// object follows.
const RECHECK_PREFIX: &str = "recheck-";

/// A storage backend for repository files. Paths have the form `directory/name`.
pub trait FileStore: Sync {
    /// Returns the file's contents, or `None` if the file does not exist.
    fn get(&self, path: &str) -> Result<Option<Bytes>>;
    /// Writes a file atomically and durably.
    fn put(&self, path: &str, content: Bytes) -> Result<()>;
    /// Deletes a file. A missing file is not an error.
    fn delete(&self, path: &str) -> Result<()>;
    /// Returns the name and the size in bytes of each file in a directory.
    fn list(&self, dir: &str) -> Result<BTreeMap<String, u64>>;
    /// Makes all files that are listed in `dirs` durable, including those whose writer was killed during `put`.
    fn sync(&self, dirs: &[&str]) -> Result<()>;
}

/// A reference to one LZ4 block in the repository.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// The SHA-256 of the compressed contents in hex. For an encrypted object, a keyed hash followed by `.age`.
    name: String,
    /// The compressed size in bytes.
    pub bytes: u64,
    /// The uncompressed size in bytes.
    unpacked: usize,
}

/// A batch of messages from one slot.
#[derive(Clone, Serialize, Deserialize)]
pub struct Pack {
    /// The encoded message rows.
    pub messages: Object,
    /// A `Vec<MessageRun>` that lists the channels and seqs in `messages`.
    pub runs: Object,
}

/// Lists the objects that hold one slot's data in a backup.
#[derive(Serialize, Deserialize)]
pub struct Catalog {
    /// The epoch of the last entry in the slot's log.
    pub epoch: Epoch,
    /// The index of the last entry in the slot's log. The rows in `tables` reflect all entries up to this index.
    pub applied: u64,
    /// The total number of messages in `packs`.
    pub messages: u64,
    /// The objects that hold the slot's rows of the `meta` column family. They also hold the rows that describe each
    /// channel's log: the head row (its summary), the dirty flag, the epoch markers and the last seq of each sender.
    pub tables: Vec<Object>,
    pub packs: Vec<Pack>,
}

impl Catalog {
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.tables.iter().chain(self.packs.iter().flat_map(|pack| [&pack.messages, &pack.runs]))
    }

    /// Moves the end of the slot's log above any entries that were lost. `taken_ms` is the time of the backup.
    ///
    /// Other slots store indexes of this log as versions, and ignore changes with a lower version. The last index is
    /// unknown, but the time in milliseconds is higher than any real index.
    pub fn skip_lost_entries(&mut self, taken_ms: u64) {
        self.epoch = self.epoch.max(Epoch(1));
        self.applied = self.applied.max(taken_ms);
    }
}

/// The file that describes one backup. It is written last, so an interrupted backup has no manifest.
#[derive(Clone, Serialize, Deserialize)]
pub struct Manifest {
    pub(crate) format: u32,
    /// The backup's number and UTC time, for example `12-20270131T020000Z`.
    pub name: String,
    /// The version of the server that was backed up.
    pub version: String,
    /// The feature level of the data. A restored server starts at this level.
    #[serde(default)]
    pub feature_level: u16,
    /// The id of the source cluster in hex, or a hash of that id if the backup is encrypted.
    pub(crate) cluster: String,
    /// The time of the snapshot, in milliseconds since the Unix epoch.
    pub(crate) taken_ms: u64,
    /// The time up to which the nodes had reserved message ids, in milliseconds since the Unix epoch. A message id
    /// contains a timestamp, and a restored server generates only ids with later timestamps.
    pub(crate) reserved_ms: u64,
    /// The time before the backup that does not count toward the age at which a message is deleted.
    #[serde(default)]
    pub(crate) downtime: Downtime,
    /// The effect of the restores that the backed-up data had gone through.
    #[serde(default)]
    pub(crate) restore_history: RestoreHistory,
    /// The total number of messages in all slots.
    pub messages: u64,
    /// The total compressed size of the backup's objects in bytes, including the objects that it shares with other
    /// backups.
    pub bytes: u64,
    /// The contents of the `PLUGINS` file (plugin configurations and bindings), if the server has one.
    pub(crate) plugins: Option<Object>,
    /// The catalog of each slot, indexed by slot id.
    pub(crate) slots: Vec<Object>,
    /// The highest seq of any channel in each slot, indexed by slot id. A salvage needs it if a slot's rows are lost.
    /// Empty in backups of older versions.
    #[serde(default)]
    pub(crate) last_seqs: Vec<u64>,
    /// Whether the backup was created from stopped nodes that may lack acknowledged data.
    #[serde(default)]
    pub is_incomplete: bool,
    /// An empty age file in Base64, which shows whether an identity can decrypt the backup. `None` if the backup is not
    /// encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_check: Option<String>,
}

/// Fails if this version cannot read data of the feature level `level`. `subject` names the data.
pub fn check_level(subject: &str, level: u16) -> Result<()> {
    if level <= FEATURE_LEVEL {
        return Ok(());
    }
    Err(Error::Version(format!(
        "{subject} uses feature level {level}, but this version supports only level {FEATURE_LEVEL}. Use a newer \
         version"
    )))
}

impl Manifest {
    /// Returns the name, a hash of the catalogs, and the format that a restore writes. The hash distinguishes backups
    /// with the same name in different repositories.
    pub(crate) fn identity(&self) -> String {
        let digest = self.slots.iter().fold(Sha256::new(), |digest, catalog| digest.chain_update(&catalog.name));
        format!("{} ({}, {RESTORE_FORMAT})", self.name, base16ct::lower::encode_string(&digest.finalize()[..6]))
    }

    /// Returns whether the backup is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.key_check.is_some()
    }

    /// Returns the objects that the manifest references directly: the catalogs and the plugin records.
    fn objects(&self) -> impl Iterator<Item = &Object> {
        self.slots.iter().chain(&self.plugins)
    }
}

fn content_hash(content: &[u8]) -> String {
    base16ct::lower::encode_string(&Sha256::digest(content))
}

/// Parses the number at the start of a backup name. Backups are ordered by this number, because the clock can go
/// backwards.
fn backup_number(name: &str) -> Option<u32> {
    name.strip_suffix('Z')?.split_once('-').filter(|(_, time)| time.len() == "20270131T020000".len())?.0.parse().ok()
}

/// A local directory or an S3 prefix that stores backups.
pub struct Repository {
    files: Box<dyn FileStore>,
    /// The path or URL, for error messages.
    location: String,
    /// The secret keys that decrypt objects, or `None` if the command has none.
    identities: Option<Identities>,
    cache: ObjectCache,
}

impl Repository {
    /// Opens the repository at `location`, which is a directory path or `s3://BUCKET/PREFIX`. Does not access the
    /// repository yet. A failing S3 request is retried for `retry_timeout`.
    ///
    /// # Errors
    /// Fails if `location` is empty or has another URL scheme, or if the `AWS_*` environment variables are missing or
    /// invalid.
    pub fn open(location: &str, retry_timeout: Duration, identities: Option<Identities>) -> Result<Self> {
        let files: Box<dyn FileStore> = match location.split_once("://") {
            None if !location.is_empty() => Box::new(LocalDir(location.into())),
            Some(("s3", rest)) => Box::new(S3::from_environment(rest, retry_timeout)?),
            _ => {
                return Err(Error::Usage(
                    "the repository must be a directory or s3://BUCKET/PREFIX. To use another S3 endpoint, set \
                     AWS_ENDPOINT_URL"
                        .to_owned(),
                ));
            }
        };
        Ok(Self {
            files,
            location: location.trim_end_matches('/').to_owned(),
            identities,
            cache: ObjectCache::default(),
        })
    }

    /// Opens a repository that is only read or pruned.
    ///
    /// # Errors
    /// Fails like [`Self::open`], and if `location` is a directory path that does not exist.
    pub fn open_existing(location: &str, retry_timeout: Duration, identities: Option<Identities>) -> Result<Self> {
        let repository = Self::open(location, retry_timeout, identities)?;
        if !location.contains("://") && matches!(std::fs::exists(location), Ok(false)) {
            return Err(Error::Usage(format!(
                "{location} does not exist. Check the path, and that its volume is mounted"
            )));
        }
        Ok(repository)
    }

    /// Returns the names of all completed backups, oldest first.
    ///
    /// # Errors
    /// Fails if the repository cannot be listed.
    pub fn backup_names(&self) -> Result<Vec<String>> {
        let mut names =
            Vec::from_iter(self.files.list(BACKUPS_DIR)?.into_keys().filter(|name| backup_number(name).is_some()));
        names.sort_by_key(|name| backup_number(name));
        Ok(names)
    }

    /// Returns the name for a new backup: the next unused number and the UTC time of `taken_ms`.
    pub(crate) fn next_name(&self, taken_ms: u64) -> Result<String> {
        let next = self.backup_names()?.last().and_then(|name| backup_number(name)).unwrap_or(0).saturating_add(1);
        Ok(format!("{next}-{:.15}Z", rfc3339(taken_ms).replace(['-', ':'], "")))
    }

    /// Returns the name of the backup whose name or number is `selector`, or of the newest backup if `selector` is
    /// `None`.
    ///
    /// # Errors
    /// Fails if no backup matches.
    pub fn find(&self, selector: Option<&str>) -> Result<String> {
        let is_match = |name: &String| {
            selector.is_none_or(|selector| selector == name || selector.parse().ok() == backup_number(name))
        };
        self.backup_names()?.into_iter().rfind(is_match).ok_or_else(|| {
            let location = &self.location;
            let description = selector.unwrap_or("that is complete");
            Error::Usage(format!(
                "{location} has no backup {description}. Run `wukongim backup list` to see the available backups"
            ))
        })
    }

    /// Returns the newest readable backup of the cluster `cluster_id` that is not marked as incomplete, if any.
    pub(crate) fn last_complete_backup(&self, cluster_id: &str) -> Result<Option<Manifest>> {
        let stored_ids = [cluster_id.to_owned(), Encryption::conceal_cluster_id(cluster_id)];
        for name in self.backup_names()?.iter().rev() {
            let manifest = self.try_read_manifest(name)?;
            if manifest.as_ref().is_some_and(|m| !m.is_incomplete && stored_ids.contains(&m.cluster)) {
                return Ok(manifest);
            }
        }
        Ok(None)
    }

    /// Reads the manifest of the backup `name`, as returned by [`Self::backup_names`].
    ///
    /// # Errors
    /// Fails if the manifest and its copy are missing or corrupt, or if the manifest has an unsupported format.
    pub fn read_manifest(&self, name: &str) -> Result<Manifest> {
        self.try_read_manifest(name)?
            .ok_or_else(|| Error::Corrupt(format!("{}/{BACKUPS_DIR}/{name} is corrupt", self.location)))
    }

    /// Like [`Self::read_manifest`], but returns `None` if the manifest and its copy are missing or corrupt.
    ///
    /// # Errors
    /// Fails if the store is unavailable, or if the manifest has an unsupported format.
    pub fn try_read_manifest(&self, name: &str) -> Result<Option<Manifest>> {
        let read = |dir| self.read_manifest_file(dir, name).transpose();
        let Some(text) = [BACKUPS_DIR, COPIES_DIR].into_iter().find_map(read).transpose()? else { return Ok(None) };
        let is_supported = |m: &Manifest| m.format == FORMAT && m.slots.len() == usize::from(SLOTS);
        serde_json::from_str(&text).ok().filter(is_supported).map(Some).ok_or_else(|| {
            let fields: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
            let format = &fields["format"];
            let remedy = match format.as_u64() {
                Some(1 | 2) => "Restore the backup with version 0.1.0, and then back up again into a new repository",
                _ => "Use the version that created the backup",
            };
            Error::Version(format!(
                "backup {name} has an unsupported format ({format}). This version reads format {FORMAT}. {remedy}"
            ))
        })
    }

    /// Returns the JSON text of the manifest `name` in `dir`, or `None` if the file is missing or corrupt.
    fn read_manifest_file(&self, dir: &str, name: &str) -> Result<Option<String>> {
        for _ in 0..limits::READ_ATTEMPTS {
            let Some(content) = self.files.get(&format!("{dir}/{name}"))? else { break };
            let text = String::from_utf8_lossy(&content);
            if let Some(body) = text.rfind("crc ").map(|at| &text[..at]).filter(|body| append_checksum(body) == text) {
                return Ok(Some(body.to_owned()));
            }
        }
        Ok(None)
    }

    /// Checks the manifest of the backup `name`, and its copy if there is one.
    pub(crate) fn check_manifest(&self, name: &str) -> Result<FileCheck> {
        let mut check = FileCheck { faults: Default::default(), is_data_lost: true };
        for dir in [BACKUPS_DIR, COPIES_DIR] {
            let path = format!("{dir}/{name}");
            if self.read_manifest_file(dir, name)?.is_some() {
                check.is_data_lost = false;
            } else if self.files.get(&path)?.is_some() {
                let fault = format!("{}/{path} is corrupt", self.location);
                self.cache.set_result(dir, name, Some(fault.clone()));
                check.faults.insert(fault);
            }
        }
        Ok(check)
    }

    /// Returns the text of the backup's `PLUGINS` file, or `None` if the backup has no such file.
    pub(crate) fn plugins_file(&self, manifest: &Manifest) -> Result<Option<String>> {
        manifest.plugins.as_ref().map(|object| self.get_value(object)).transpose()
    }

    /// Returns whether this command can read the rows of the backup, as opposed to only the checksums of its files.
    pub(crate) fn can_read_rows(&self, manifest: &Manifest) -> bool {
        !manifest.is_encrypted() || self.identities.is_some()
    }

    /// Checks that the command has the identity that the backup needs.
    ///
    /// # Errors
    /// Fails if the backup is encrypted and the identity is missing or wrong. Also fails if there is an identity but
    /// the backup is not encrypted, because the operator evidently expects it to be encrypted.
    pub fn check_identity(&self, manifest: &Manifest) -> Result<()> {
        let name = &manifest.name;
        match (&manifest.key_check, &self.identities) {
            (None, None) => Ok(()),
            (None, Some(_)) => {
                Err(Error::Usage(format!("backup {name} is not encrypted. Run the command without --identity")))
            }
            (Some(_), None) => Err(Error::Usage(format!(
                "backup {name} is encrypted. Pass the file that holds its secret key with --identity"
            ))),
            (Some(key_check), Some(identities)) if identities.can_decrypt(key_check) => Ok(()),
            (Some(_), Some(identities)) => Err(Error::Usage(format!(
                "no key in {} can decrypt backup {name}. Use the identity file of a recipient that was passed to \
                 `wukongim backup`",
                identities.path
            ))),
        }
    }
}
