//! The backup repository: a local directory or an S3 prefix that stores backups (docs/operations/backup.md).
//!
//! Each backup has a [`Manifest`] in `backups/`, which references one [`Catalog`] per slot. A catalog references the
//! *objects* (compressed files) that hold the slot's rows and its [`Pack`]s of messages. Objects are stored in
//! `objects/` under their content hash and are shared between backups.

mod local_dir;
mod s3;

use crate::{Result, limits, random_name};
use bytes::Bytes;
use local_dir::LocalDir;
use s3::S3;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, HashSet};
use std::num::NonZeroUsize;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use wukong_api::ids::{Epoch, SlotId};
use wukong_storage::file::append_checksum;
use wukong_util::limits::SLOTS;
use wukong_util::sync::lock;
use wukong_util::time_format::rfc3339;

/// The format version of manifests and of the objects that they reference.
pub const FORMAT: u32 = 1;
const BACKUPS_DIR: &str = "backups";
const OBJECTS_DIR: &str = "objects";
/// The file that lists the latest catalog of each slot. The next backup tries to reuse the packs in these catalogs.
const LATEST_PATH: &str = "state/latest";
/// The file that holds the token of the current `WriteLock`.
const OWNER_PATH: &str = "state/owner";
/// The advice in error messages about a missing or corrupt file.
const REMEDY: &str = "Use another backup, and create the next one with --full";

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
}

/// A reference to a repository file that contains one LZ4 block.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// The file name, which is the SHA-256 of the compressed contents in hex.
    name: String,
    /// The compressed size in bytes.
    pub bytes: u64,
    /// The uncompressed size in bytes.
    unpacked: usize,
}

/// A batch of messages from one slot.
#[derive(Serialize, Deserialize)]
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
}

/// The file that describes one backup. It is written last, so an interrupted backup has no manifest.
#[derive(Serialize, Deserialize)]
pub struct Manifest {
    pub(crate) format: u32,
    /// The backup's number and UTC time, for example `12-20270131T020000Z`.
    pub name: String,
    /// The version of the server that was backed up.
    pub version: String,
    /// The id of the source cluster in hex.
    pub(crate) cluster: String,
    /// The time of the snapshot, in milliseconds since the Unix epoch.
    pub(crate) taken_ms: u64,
    /// The time up to which the nodes had reserved message ids, in milliseconds since the Unix epoch. A message id
    /// contains a timestamp, and a restored server generates only ids with later timestamps.
    pub(crate) reserved_ms: u64,
    /// The total number of messages in all slots.
    pub messages: u64,
    /// The total compressed size of the backup's objects in bytes, including the objects that it shares with other
    /// backups.
    pub bytes: u64,
    /// The contents of the `PLUGINS` file (plugin configurations and bindings), if the server has one.
    pub(crate) plugins: Option<Object>,
    /// The catalog of each slot, indexed by slot id.
    pub(crate) slots: Vec<Object>,
}

impl Manifest {
    /// Returns the name plus a hash of the catalogs. The hash distinguishes backups with the same name in different
    /// repositories.
    pub(crate) fn identity(&self) -> String {
        let digest = self.slots.iter().fold(Sha256::new(), |digest, catalog| digest.chain_update(&catalog.name));
        format!("{} ({:.12x})", self.name, digest.finalize())
    }

    /// Returns the objects that the manifest references directly: the catalogs and the plugin records.
    fn objects(&self) -> impl Iterator<Item = &Object> {
        self.slots.iter().chain(&self.plugins)
    }
}

fn content_hash(content: &[u8]) -> String {
    format!("{:x}", Sha256::digest(content))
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
}

impl Repository {
    /// Opens the repository at `location`, which is a directory path or `s3://BUCKET/PREFIX`. Does not access the
    /// repository yet.
    ///
    /// # Errors
    /// Fails if `location` is empty or has another URL scheme, or if the `AWS_*` environment variables are missing or
    /// invalid.
    pub fn open(location: &str) -> Result<Self> {
        let files: Box<dyn FileStore> = match location.split_once("://") {
            None if !location.is_empty() => Box::new(LocalDir(location.into())),
            Some(("s3", rest)) => Box::new(S3::from_environment(rest)?),
            _ => {
                return Err(
                    "the repository must be a directory or s3://BUCKET/PREFIX. To use another S3 endpoint, set \
                     AWS_ENDPOINT_URL"
                        .into(),
                );
            }
        };
        Ok(Self { files, location: location.trim_end_matches('/').to_owned() })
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

    /// Returns the manifest of the backup whose name or number is `selector`, or of the newest backup if `selector` is
    /// `None`.
    ///
    /// # Errors
    /// Fails if no backup matches, or if its manifest cannot be read.
    pub fn find(&self, selector: Option<&str>) -> Result<Manifest> {
        let is_match = |name: &String| {
            selector.is_none_or(|selector| selector == name || selector.parse().ok() == backup_number(name))
        };
        let Some(name) = self.backup_names()?.into_iter().rfind(is_match) else {
            let (location, description) = (&self.location, selector.unwrap_or("that is complete"));
            return Err(format!(
                "{location} has no backup {description}. Run `wukongim backup list` to see the available backups"
            ));
        };
        self.read_manifest(&name)
    }

    /// Reads the manifest of the backup `name`, as returned by [`Self::backup_names`].
    ///
    /// # Errors
    /// Fails if the manifest is missing or corrupt, or has an unsupported format.
    pub fn read_manifest(&self, name: &str) -> Result<Manifest> {
        let path = format!("{BACKUPS_DIR}/{name}");
        let content = self.get_required(&path)?;
        let text = String::from_utf8_lossy(&content);
        let body = text.rfind("crc ").map(|at| &text[..at]).filter(|body| append_checksum(body) == text);
        let manifest = serde_json::from_str::<Manifest>(body.ok_or_else(|| self.corruption_error(&path))?).ok();
        manifest.filter(|manifest| manifest.format == FORMAT && manifest.slots.len() == usize::from(SLOTS)).ok_or_else(
            || format!("backup {name} has an unsupported format. Use the version that created it, or a later one"),
        )
    }

    fn get_required(&self, path: &str) -> Result<Bytes> {
        self.files.get(path)?.ok_or_else(|| format!("{}/{path} is missing. {REMEDY}", self.location))
    }

    fn corruption_error(&self, path: &str) -> String {
        format!("{}/{path} is corrupt. {REMEDY}", self.location)
    }

    /// Reads an object, verifies its hash and decompresses it.
    pub(crate) fn get(&self, object: &Object) -> Result<Bytes> {
        let path = format!("{OBJECTS_DIR}/{}", object.name);
        let content = self.get_required(&path)?;
        let mut out = vec![0; object.unpacked.min(limits::FILE_BYTES_MAX)];
        let is_valid = content_hash(&content) == object.name
            && lz4_flex::block::decompress_into(&content, &mut out).is_ok_and(|len| len == object.unpacked);
        if is_valid { Ok(out.into()) } else { Err(self.corruption_error(&path)) }
    }

    pub(crate) fn get_value<T: DeserializeOwned>(&self, object: &Object) -> Result<T> {
        postcard::from_bytes(&self.get(object)?)
            .map_err(|_| self.corruption_error(&format!("{OBJECTS_DIR}/{}", object.name)))
    }

    /// Deletes all but the newest `keep` backups, and every object that the remaining backups do not reference. Returns
    /// the number of deleted backups and the total size in bytes of the deleted objects.
    ///
    /// If there are backups to delete, `check` is called first. It receives the manifest of the newest backup and the
    /// names of the backups to delete.
    ///
    /// # Errors
    /// Fails without deleting anything if the repository has no backup, if a remaining backup is missing an object, or
    /// if `check` fails. Stops with an error if I/O fails or another backup or prune starts.
    pub fn prune(
        &self,
        keep: NonZeroUsize,
        check: impl FnOnce(&Manifest, &[String]) -> Result<()>,
    ) -> Result<(usize, u64)> {
        // A location without any backup may not be a repository, so do not modify it.
        self.find(None)?;
        let write_lock = WriteLock::acquire(self)?;
        let (mut unused, names) = (self.files.list(OBJECTS_DIR)?, self.backup_names()?);
        // Delete only files whose names start with a SHA-256 hash: objects and their temporary files.
        unused.retain(|name, _| name.bytes().take_while(u8::is_ascii_hexdigit).count() == 2 * Sha256::output_size());
        let (old, retained) = names.split_at(names.len().saturating_sub(keep.get()));
        let mut referenced = HashSet::new();
        for name in retained {
            let manifest = self.read_manifest(name)?;
            for catalog in &manifest.slots {
                if !referenced.contains(&catalog.name) {
                    referenced.extend(self.get_value::<Catalog>(catalog)?.objects().map(|object| object.name.clone()));
                }
            }
            referenced.extend(manifest.objects().map(|object| object.name.clone()));
        }
        // This search also removes the referenced objects from `unused`.
        if let Some(name) = referenced.iter().find(|name| unused.remove(*name).is_none()) {
            return Err(format!(
                "nothing was pruned, because a backup to be kept is missing {OBJECTS_DIR}/{name}. {REMEDY}"
            ));
        }
        if let Some(newest) = retained.last().filter(|_| !old.is_empty()) {
            check(&self.read_manifest(newest)?, old)
                .map_err(|reason| format!("nothing was pruned, because {reason}"))?;
        }
        // Delete manifests first, so that every listed backup is complete even if the process is killed.
        for (dir, name) in
            old.iter().map(|name| (BACKUPS_DIR, name)).chain(unused.keys().map(|name| (OBJECTS_DIR, name)))
        {
            write_lock.check()?;
            self.files.delete(&format!("{dir}/{name}"))?;
        }
        Ok((old.len(), unused.values().sum()))
    }
}

/// Exclusive permission to modify a repository.
///
/// The command that started last takes over the lock by writing its own random token to `OWNER_PATH`. A killed command
/// therefore never blocks later commands. The previous holder fails at its next `check`.
struct WriteLock<'a> {
    repository: &'a Repository,
    token: Bytes,
}

impl<'a> WriteLock<'a> {
    fn acquire(repository: &'a Repository) -> Result<Self> {
        let token = Bytes::from(random_name()?);
        repository.files.put(OWNER_PATH, token.clone()).map(|()| Self { repository, token })
    }

    /// Fails if another command has taken over the lock.
    fn check(&self) -> Result<()> {
        if self.repository.files.get(OWNER_PATH)?.is_some_and(|owner| owner == self.token) {
            return Ok(());
        }
        Err(format!(
            "another backup or prune has started in {}, so this one was aborted. Run only one at a time",
            self.repository.location
        ))
    }
}

/// Adds one backup to a repository.
pub struct BackupWriter<'a> {
    repository: &'a Repository,
    write_lock: WriteLock<'a>,
    /// The name and compressed size of each object that can be reused without writing it again.
    existing_objects: Mutex<BTreeMap<String, u64>>,
    /// The latest catalog of each slot, possibly from an interrupted backup. This is only an optimization: if a slot
    /// has no entry, its messages are copied from the server again.
    latest_catalogs: Mutex<BTreeMap<u16, Object>>,
    bytes_written: AtomicU64,
}

impl<'a> BackupWriter<'a> {
    /// Takes the write lock and starts a backup. If `full` is true, existing objects are not reused.
    pub fn start(repository: &'a Repository, full: bool) -> Result<Self> {
        let write_lock = WriteLock::acquire(repository)?;
        let existing_objects = Mutex::new(if full { BTreeMap::new() } else { repository.files.list(OBJECTS_DIR)? });
        let latest_catalogs = repository.files.get(LATEST_PATH)?.and_then(|text| serde_json::from_slice(&text).ok());
        Ok(Self {
            repository,
            write_lock,
            existing_objects,
            latest_catalogs: Mutex::new(latest_catalogs.unwrap_or_default()),
            bytes_written: 0.into(),
        })
    }

    /// Returns whether `object` is already in the repository and may be reused.
    pub fn contains(&self, object: &Object) -> bool {
        lock(&self.existing_objects).get(&object.name) == Some(&object.bytes)
    }

    /// Reads and decodes an object from an earlier backup. Returns `None` if the object is missing or unreadable, or if
    /// this is a full backup. Such an object is not reused, so a later `put` writes it again.
    pub fn get_previous<T: DeserializeOwned>(&self, object: &Object) -> Option<T> {
        let value = self.contains(object).then(|| self.repository.get_value(object).ok())?;
        if value.is_none() {
            lock(&self.existing_objects).remove(&object.name);
        }
        value
    }

    /// Returns the packs in the latest catalog of `slot`, or no packs if that catalog is missing or unreadable.
    pub fn previous_packs(&self, slot: SlotId) -> Vec<Pack> {
        let catalog = lock(&self.latest_catalogs).get(&slot.0).cloned();
        catalog
            .and_then(|catalog| self.get_previous::<Catalog>(&catalog))
            .map_or_else(Vec::new, |catalog| catalog.packs)
    }

    /// Compresses `content` and stores it as an object, unless an identical object exists.
    pub fn put(&self, content: &[u8]) -> Result<Object> {
        let compressed = lz4_flex::block::compress(content);
        if content.len().max(compressed.len()) > limits::FILE_BYTES_MAX {
            return Err(format!(
                "an object of {} bytes exceeds the maximum size that a restore can read",
                content.len()
            ));
        }
        let object =
            Object { name: content_hash(&compressed), bytes: compressed.len() as u64, unpacked: content.len() };
        if !self.contains(&object) {
            self.repository.files.put(&format!("{OBJECTS_DIR}/{}", object.name), compressed.into())?;
            if lock(&self.existing_objects).insert(object.name.clone(), object.bytes) != Some(object.bytes) {
                self.bytes_written.fetch_add(object.bytes, Ordering::Relaxed);
            }
        }
        Ok(object)
    }

    pub fn put_value(&self, value: &impl Serialize) -> Result<Object> {
        self.put(&postcard::to_allocvec(value).map_err(|e| e.to_string())?)
    }

    /// Stores the catalog of a finished slot, and records it so that the next backup can reuse its packs.
    pub fn put_catalog(&self, slot: SlotId, catalog: &Catalog) -> Result<Object> {
        let (object, mut latest_catalogs) = (self.put_value(catalog)?, lock(&self.latest_catalogs));
        if !catalog.packs.is_empty() && latest_catalogs.insert(slot.0, object.clone()).as_ref() != Some(&object) {
            self.write_lock.check()?;
            self.repository
                .files
                .put(LATEST_PATH, serde_json::to_vec(&*latest_catalogs).map_err(|e| e.to_string())?.into())?;
        }
        Ok(object)
    }

    /// Completes the backup by writing its manifest. Returns the total size in bytes of the objects that this backup
    /// wrote.
    pub fn finish(self, manifest: &Manifest, catalogs: &[Catalog]) -> Result<u64> {
        let files = &self.repository.files;
        self.write_lock.check()?;
        // Check that all objects still exist. A prune that lost the lock to this backup may have deleted one more
        // object before it noticed.
        *lock(&self.existing_objects) = files.list(OBJECTS_DIR)?;
        if let Some(missing) =
            catalogs.iter().flat_map(Catalog::objects).chain(manifest.objects()).find(|o| !self.contains(o))
        {
            return Err(format!("{OBJECTS_DIR}/{} was removed during the backup. Run the command again", missing.name));
        }
        let path = format!("{BACKUPS_DIR}/{}", manifest.name);
        files.put(
            &path,
            append_checksum(&(serde_json::to_string_pretty(manifest).map_err(|e| e.to_string())? + "\n")).into(),
        )?;
        // A prune may have started since the last check. If that prune did not see this manifest, it may have deleted
        // this backup's objects, so do not report success. But do not delete the manifest either: if the prune did see
        // the manifest, it may have deleted all other backups.
        self.write_lock.check().map_err(|reason| format!("{reason}, and verify backup {}", manifest.name))?;
        Ok(self.bytes_written.into_inner())
    }
}
