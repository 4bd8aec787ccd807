//! Where backups are kept (docs/operations/backup.md, "What a repository holds").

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

/// Of manifests and of all that they name.
pub const FORMAT: u32 = 1;
const BACKUPS_DIR: &str = "backups";
const OBJECTS_DIR: &str = "objects";
const LATEST_PATH: &str = "state/latest";
const OWNER_PATH: &str = "state/owner";
const REMEDY: &str = "Use another backup, and take the next one with --full";

/// Files by their paths, each of which is a folder and a name.
pub trait FileStore: Sync {
    fn get(&self, path: &str) -> Result<Option<Bytes>>;
    /// Durably, and whole or not at all.
    fn put(&self, path: &str, content: Bytes) -> Result<()>;
    fn delete(&self, path: &str) -> Result<()>;
    /// The names in a folder, with their sizes.
    fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>>;
}

/// A file that is named by its SHA-256, and holds a block of LZ4.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    name: String,
    pub bytes: u64,
    unpacked: usize,
}

/// Messages, and the list of which they are.
#[derive(Serialize, Deserialize)]
pub struct Pack {
    pub messages: Object,
    pub runs: Object,
}

/// What a backup has of one slot.
#[derive(Serialize, Deserialize)]
pub struct Catalog {
    /// With `applied`, the end of the slot's log.
    pub epoch: Epoch,
    pub applied: u64,
    pub messages: u64,
    /// Rows of `meta`; heads, dirty rows, marks and senders of channels.
    pub tables: Vec<Object>,
    pub packs: Vec<Pack>,
}

impl Catalog {
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.tables.iter().chain(self.packs.iter().flat_map(|pack| [&pack.messages, &pack.runs]))
    }
}

/// A backup. It is written last, so one that was interrupted has none.
#[derive(Serialize, Deserialize)]
pub struct Manifest {
    pub(crate) format: u32,
    pub name: String,
    /// Of the server.
    pub version: String,
    pub(crate) cluster: String,
    pub(crate) taken_ms: u64,
    /// Up to when message ids were reserved.
    pub(crate) reserved_ms: u64,
    pub messages: u64,
    /// Of its objects, most of which it may share with other backups.
    pub bytes: u64,
    pub(crate) plugins: Option<Object>,
    /// The catalogs.
    pub(crate) slots: Vec<Object>,
}

impl Manifest {
    /// Tells it also from a backup of the same name in another repository.
    pub(crate) fn identity(&self) -> String {
        let digest = self.slots.iter().fold(Sha256::new(), |digest, catalog| digest.chain_update(&catalog.name));
        format!("{} ({:.12x})", self.name, digest.finalize())
    }

    fn objects(&self) -> impl Iterator<Item = &Object> {
        self.slots.iter().chain(&self.plugins)
    }
}

fn content_hash(content: &[u8]) -> String {
    format!("{:x}", Sha256::digest(content))
}

/// Backups are in the order of their numbers, whatever the clock did.
fn backup_number(name: &str) -> Option<u32> {
    name.strip_suffix('Z')?.split_once('-').filter(|(_, time)| time.len() == "20270131T020000".len())?.0.parse().ok()
}

/// See the module.
pub struct Repository {
    files: Box<dyn FileStore>,
    location: String,
}

impl Repository {
    /// `place` is a folder, or `s3://BUCKET/PREFIX`.
    pub fn open(location: &str) -> Result<Self> {
        let files: Box<dyn FileStore> =
            match location.split_once("://") {
                None if !location.is_empty() => Box::new(LocalDir(location.into())),
                Some(("s3", rest)) => Box::new(S3::from_environment(rest)?),
                _ => return Err(
                    "a repository is a folder or s3://BUCKET/PREFIX; the address of a store goes into AWS_ENDPOINT_URL"
                        .into(),
                ),
            };
        Ok(Self { files, location: location.trim_end_matches('/').to_owned() })
    }

    /// Of its backups, the oldest first.
    pub fn backup_names(&self) -> Result<Vec<String>> {
        let mut names =
            Vec::from_iter(self.files.list(BACKUPS_DIR)?.into_keys().filter(|name| backup_number(name).is_some()));
        names.sort_by_key(|name| backup_number(name));
        Ok(names)
    }

    pub(crate) fn next_name(&self, taken_ms: u64) -> Result<String> {
        let next = self.backup_names()?.last().and_then(|name| backup_number(name)).unwrap_or(0).saturating_add(1);
        Ok(format!("{next}-{:.15}Z", rfc3339(taken_ms).replace(['-', ':'], "")))
    }

    /// The backup of this name or number, or else the newest.
    pub fn find(&self, selector: Option<&str>) -> Result<Manifest> {
        let is_match = |name: &String| {
            selector.is_none_or(|selector| selector == name || selector.parse().ok() == backup_number(name))
        };
        let Some(name) = self.backup_names()?.into_iter().rfind(is_match) else {
            let (location, description) = (&self.location, selector.unwrap_or("that was finished"));
            return Err(format!(
                "{location} holds no backup {description}. `wukongim backup list` shows what a repository holds"
            ));
        };
        self.read_manifest(&name)
    }

    /// The backup of one of [`Self::names`].
    pub fn read_manifest(&self, name: &str) -> Result<Manifest> {
        let path = format!("{BACKUPS_DIR}/{name}");
        let content = self.get_required(&path)?;
        let text = String::from_utf8_lossy(&content);
        let body = text.rfind("crc ").map(|at| &text[..at]).filter(|body| append_checksum(body) == text);
        let manifest = serde_json::from_str::<Manifest>(body.ok_or_else(|| self.corruption_error(&path))?).ok();
        manifest
            .filter(|manifest| manifest.format == FORMAT && manifest.slots.len() == usize::from(SLOTS))
            .ok_or_else(|| format!("backup {name} has another format. Use the version that took it, or a later one"))
    }

    fn get_required(&self, path: &str) -> Result<Bytes> {
        self.files.get(path)?.ok_or_else(|| format!("{}/{path} is missing. {REMEDY}", self.location))
    }

    fn corruption_error(&self, path: &str) -> String {
        format!("{}/{path} is damaged. {REMEDY}", self.location)
    }

    /// Checked and unpacked.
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

    /// Removes all but the newest backups, and each object that these do not need. Says how many backups and bytes went.
    /// Before a backup goes, `check` is shown the newest one and the names of those that would.
    pub fn prune(
        &self,
        keep: NonZeroUsize,
        check: impl FnOnce(&Manifest, &[String]) -> Result<()>,
    ) -> Result<(usize, u64)> {
        // Without a backup this may be no repository at all.
        self.find(None)?;
        let write_lock = WriteLock::acquire(self)?;
        let (mut unused, names) = (self.files.list(OBJECTS_DIR)?, self.backup_names()?);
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
        if let Some(name) = referenced.iter().find(|name| unused.remove(*name).is_none()) {
            return Err(format!(
                "nothing was pruned, because a backup that would stay lacks {OBJECTS_DIR}/{name}. {REMEDY}"
            ));
        }
        if let Some(newest) = retained.last().filter(|_| !old.is_empty()) {
            check(&self.read_manifest(newest)?, old)
                .map_err(|reason| format!("nothing was pruned, because {reason}"))?;
        }
        // Manifests first: whenever this is killed, the backups that are listed are whole.
        for (dir, name) in
            old.iter().map(|name| (BACKUPS_DIR, name)).chain(unused.keys().map(|name| (OBJECTS_DIR, name)))
        {
            write_lock.check()?;
            self.files.delete(&format!("{dir}/{name}"))?;
        }
        Ok((old.len(), unused.values().sum()))
    }
}

/// The right to change a repository. Whoever began last has it, so a command that is killed leaves no lock behind.
struct WriteLock<'a> {
    repository: &'a Repository,
    token: Bytes,
}

impl<'a> WriteLock<'a> {
    fn acquire(repository: &'a Repository) -> Result<Self> {
        let token = Bytes::from(random_name()?);
        repository.files.put(OWNER_PATH, token.clone()).map(|()| Self { repository, token })
    }

    fn check(&self) -> Result<()> {
        if self.repository.files.get(OWNER_PATH)?.is_some_and(|owner| owner == self.token) {
            return Ok(());
        }
        Err(format!(
            "another backup or prune has begun in {}, so this one ends. Run one at a time",
            self.repository.location
        ))
    }
}

/// Adds one backup to a repository.
pub struct BackupWriter<'a> {
    repository: &'a Repository,
    write_lock: WriteLock<'a>,
    /// The objects that are relied on, with their sizes.
    existing_objects: Mutex<BTreeMap<String, u64>>,
    /// The newest catalog of each slot, also of a backup that was interrupted. Without it only work is lost.
    latest_catalogs: Mutex<BTreeMap<u16, Object>>,
    bytes_written: AtomicU64,
}

impl<'a> BackupWriter<'a> {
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

    pub fn contains(&self, object: &Object) -> bool {
        lock(&self.existing_objects).get(&object.name) == Some(&object.bytes)
    }

    /// What an earlier backup wrote. If it cannot be read, this one does without it.
    pub fn get_previous<T: DeserializeOwned>(&self, object: &Object) -> Option<T> {
        let value = self.contains(object).then(|| self.repository.get_value(object).ok())?;
        if value.is_none() {
            lock(&self.existing_objects).remove(&object.name);
        }
        value
    }

    pub fn previous_packs(&self, slot: SlotId) -> Vec<Pack> {
        let catalog = lock(&self.latest_catalogs).get(&slot.0).cloned();
        catalog
            .and_then(|catalog| self.get_previous::<Catalog>(&catalog))
            .map_or_else(Vec::new, |catalog| catalog.packs)
    }

    pub fn put(&self, content: &[u8]) -> Result<Object> {
        let compressed = lz4_flex::block::compress(content);
        if content.len().max(compressed.len()) > limits::FILE_BYTES_MAX {
            return Err(format!("an object of {} bytes is more than a restore would read", content.len()));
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

    /// A slot is done.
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

    /// From now on the backup exists. Says how many bytes were written for it.
    pub fn finish(self, manifest: &Manifest, catalogs: &[Catalog]) -> Result<u64> {
        let files = &self.repository.files;
        self.write_lock.check()?;
        // A prune that has lost its claim may have been about to remove one more.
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
        // A prune that has begun in between may have missed the manifest, or may keep no other. So it stays, and is not called whole.
        self.write_lock.check().map_err(|reason| format!("{reason}, and verify backup {}", manifest.name))?;
        Ok(self.bytes_written.into_inner())
    }
}
