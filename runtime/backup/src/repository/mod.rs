//! Where backups are kept (docs/backup.md, "What a repository holds").

mod folder;
mod s3;

use crate::{Result, limits, random_name};
use bytes::Bytes;
use folder::Folder;
use s3::S3;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, HashSet};
use std::num::NonZeroUsize;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use wukong_api::ids::{Epoch, SlotId};
use wukong_storage::file::seal;
use wukong_util::clock_text::rfc3339;
use wukong_util::limits::SLOTS;
use wukong_util::sync::lock;

/// Of manifests and of all that they name.
pub const FORMAT: u32 = 1;
const BACKUPS: &str = "backups";
const OBJECTS: &str = "objects";
const LATEST: &str = "state/latest";
const OWNER: &str = "state/owner";
const REMEDY: &str = "Use another backup, and take the next one with --full";

/// Files by their paths, each of which is a folder and a name.
pub trait Files: Sync {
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

fn name_of(content: &[u8]) -> String {
    format!("{:x}", Sha256::digest(content))
}

/// Backups are in the order of their numbers, whatever the clock did.
fn number(name: &str) -> Option<u32> {
    name.strip_suffix('Z')?.split_once('-').filter(|(_, time)| time.len() == "20270131T020000".len())?.0.parse().ok()
}

/// See the module.
pub struct Repository {
    files: Box<dyn Files>,
    place: String,
}

impl Repository {
    /// `place` is a folder, or `s3://BUCKET/PREFIX`.
    pub fn open(place: &str) -> Result<Self> {
        let files: Box<dyn Files> =
            match place.split_once("://") {
                None if !place.is_empty() => Box::new(Folder(place.into())),
                Some(("s3", rest)) => Box::new(S3::from_environment(rest)?),
                _ => return Err(
                    "a repository is a folder or s3://BUCKET/PREFIX; the address of a store goes into AWS_ENDPOINT_URL"
                        .into(),
                ),
            };
        Ok(Self { files, place: place.trim_end_matches('/').to_owned() })
    }

    /// Of its backups, the oldest first.
    pub fn names(&self) -> Result<Vec<String>> {
        let mut names = Vec::from_iter(self.files.list(BACKUPS)?.into_keys().filter(|name| number(name).is_some()));
        names.sort_by_key(|name| number(name));
        Ok(names)
    }

    pub(crate) fn next_name(&self, taken_ms: u64) -> Result<String> {
        let next = self.names()?.last().and_then(|name| number(name)).unwrap_or(0).saturating_add(1);
        Ok(format!("{next}-{:.15}Z", rfc3339(taken_ms).replace(['-', ':'], "")))
    }

    /// The backup of this name or number, or else the newest.
    pub fn find(&self, wanted: Option<&str>) -> Result<Manifest> {
        let fits = |name: &String| wanted.is_none_or(|wanted| wanted == name || wanted.parse().ok() == number(name));
        let Some(name) = self.names()?.into_iter().rfind(fits) else {
            let (place, which) = (&self.place, wanted.unwrap_or("that was finished"));
            return Err(format!(
                "{place} holds no backup {which}. `wukongim backup list` shows what a repository holds"
            ));
        };
        self.manifest(&name)
    }

    /// The backup of one of [`Self::names`].
    pub fn manifest(&self, name: &str) -> Result<Manifest> {
        let path = format!("{BACKUPS}/{name}");
        let content = self.needed(&path)?;
        let text = String::from_utf8_lossy(&content);
        let body = text.rfind("crc ").map(|at| &text[..at]).filter(|body| seal(body) == text);
        let manifest = serde_json::from_str::<Manifest>(body.ok_or_else(|| self.damaged(&path))?).ok();
        manifest
            .filter(|manifest| manifest.format == FORMAT && manifest.slots.len() == usize::from(SLOTS))
            .ok_or_else(|| format!("backup {name} has another format. Use the version that took it, or a later one"))
    }

    fn needed(&self, path: &str) -> Result<Bytes> {
        self.files.get(path)?.ok_or_else(|| format!("{}/{path} is missing. {REMEDY}", self.place))
    }

    fn damaged(&self, path: &str) -> String {
        format!("{}/{path} is damaged. {REMEDY}", self.place)
    }

    /// Checked and unpacked.
    pub(crate) fn get(&self, object: &Object) -> Result<Bytes> {
        let path = format!("{OBJECTS}/{}", object.name);
        let content = self.needed(&path)?;
        let mut out = vec![0; object.unpacked.min(limits::FILE_BYTES_MAX)];
        let is_whole = name_of(&content) == object.name
            && lz4_flex::block::decompress_into(&content, &mut out).is_ok_and(|len| len == object.unpacked);
        if is_whole { Ok(out.into()) } else { Err(self.damaged(&path)) }
    }

    pub(crate) fn get_value<T: DeserializeOwned>(&self, object: &Object) -> Result<T> {
        postcard::from_bytes(&self.get(object)?).map_err(|_| self.damaged(&format!("{OBJECTS}/{}", object.name)))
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
        let claim = Claim::take(self)?;
        let (mut unused, names) = (self.files.list(OBJECTS)?, self.names()?);
        unused.retain(|name, _| name.bytes().take_while(u8::is_ascii_hexdigit).count() == 2 * Sha256::output_size());
        let (old, kept) = names.split_at(names.len().saturating_sub(keep.get()));
        let mut needed = HashSet::new();
        for name in kept {
            let manifest = self.manifest(name)?;
            for catalog in &manifest.slots {
                if !needed.contains(&catalog.name) {
                    needed.extend(self.get_value::<Catalog>(catalog)?.objects().map(|object| object.name.clone()));
                }
            }
            needed.extend(manifest.objects().map(|object| object.name.clone()));
        }
        if let Some(name) = needed.iter().find(|name| unused.remove(*name).is_none()) {
            return Err(format!(
                "nothing was pruned, because a backup that would stay lacks {OBJECTS}/{name}. {REMEDY}"
            ));
        }
        if let Some(newest) = kept.last().filter(|_| !old.is_empty()) {
            check(&self.manifest(newest)?, old).map_err(|why| format!("nothing was pruned, because {why}"))?;
        }
        // Manifests first: whenever this is killed, the backups that are listed are whole.
        for (folder, name) in old.iter().map(|name| (BACKUPS, name)).chain(unused.keys().map(|name| (OBJECTS, name))) {
            claim.check()?;
            self.files.delete(&format!("{folder}/{name}"))?;
        }
        Ok((old.len(), unused.values().sum()))
    }
}

/// The right to change a repository. Whoever began last has it, so a command that is killed leaves no lock behind.
struct Claim<'a> {
    repository: &'a Repository,
    name: Bytes,
}

impl<'a> Claim<'a> {
    fn take(repository: &'a Repository) -> Result<Self> {
        let name = Bytes::from(random_name()?);
        repository.files.put(OWNER, name.clone()).map(|()| Self { repository, name })
    }

    fn check(&self) -> Result<()> {
        if self.repository.files.get(OWNER)?.is_some_and(|owner| owner == self.name) {
            return Ok(());
        }
        Err(format!(
            "another backup or prune has begun in {}, so this one ends. Run one at a time",
            self.repository.place
        ))
    }
}

/// Adds one backup to a repository.
pub struct Writer<'a> {
    repository: &'a Repository,
    claim: Claim<'a>,
    /// The objects that are relied on, with their sizes.
    present: Mutex<BTreeMap<String, u64>>,
    /// The newest catalog of each slot, also of a backup that was interrupted. Without it only work is lost.
    latest: Mutex<BTreeMap<u16, Object>>,
    written: AtomicU64,
}

impl<'a> Writer<'a> {
    pub fn begin(repository: &'a Repository, full: bool) -> Result<Self> {
        let claim = Claim::take(repository)?;
        let present = Mutex::new(if full { BTreeMap::new() } else { repository.files.list(OBJECTS)? });
        let latest = repository.files.get(LATEST)?.and_then(|text| serde_json::from_slice(&text).ok());
        Ok(Self { repository, claim, present, latest: Mutex::new(latest.unwrap_or_default()), written: 0.into() })
    }

    pub fn has(&self, object: &Object) -> bool {
        lock(&self.present).get(&object.name) == Some(&object.bytes)
    }

    /// What an earlier backup wrote. If it cannot be read, this one does without it.
    pub fn earlier<T: DeserializeOwned>(&self, object: &Object) -> Option<T> {
        let value = self.has(object).then(|| self.repository.get_value(object).ok())?;
        if value.is_none() {
            lock(&self.present).remove(&object.name);
        }
        value
    }

    pub fn earlier_packs(&self, slot: SlotId) -> Vec<Pack> {
        let catalog = lock(&self.latest).get(&slot.0).cloned();
        catalog.and_then(|catalog| self.earlier::<Catalog>(&catalog)).map_or_else(Vec::new, |catalog| catalog.packs)
    }

    pub fn put(&self, content: &[u8]) -> Result<Object> {
        let packed = lz4_flex::block::compress(content);
        if content.len().max(packed.len()) > limits::FILE_BYTES_MAX {
            return Err(format!("an object of {} bytes is more than a restore would read", content.len()));
        }
        let object = Object { name: name_of(&packed), bytes: packed.len() as u64, unpacked: content.len() };
        if !self.has(&object) {
            self.repository.files.put(&format!("{OBJECTS}/{}", object.name), packed.into())?;
            if lock(&self.present).insert(object.name.clone(), object.bytes) != Some(object.bytes) {
                self.written.fetch_add(object.bytes, Ordering::Relaxed);
            }
        }
        Ok(object)
    }

    pub fn put_value(&self, value: &impl Serialize) -> Result<Object> {
        self.put(&postcard::to_allocvec(value).map_err(|e| e.to_string())?)
    }

    /// A slot is done.
    pub fn put_catalog(&self, slot: SlotId, catalog: &Catalog) -> Result<Object> {
        let (object, mut latest) = (self.put_value(catalog)?, lock(&self.latest));
        if !catalog.packs.is_empty() && latest.insert(slot.0, object.clone()).as_ref() != Some(&object) {
            self.claim.check()?;
            self.repository.files.put(LATEST, serde_json::to_vec(&*latest).map_err(|e| e.to_string())?.into())?;
        }
        Ok(object)
    }

    /// From now on the backup exists. Says how many bytes were written for it.
    pub fn finish(self, manifest: &Manifest, catalogs: &[Catalog]) -> Result<u64> {
        let files = &self.repository.files;
        self.claim.check()?;
        // A prune that has lost its claim may have been about to remove one more.
        *lock(&self.present) = files.list(OBJECTS)?;
        if let Some(lost) = catalogs.iter().flat_map(Catalog::objects).chain(manifest.objects()).find(|o| !self.has(o))
        {
            return Err(format!("{OBJECTS}/{} was removed during the backup. Run the command again", lost.name));
        }
        let path = format!("{BACKUPS}/{}", manifest.name);
        files.put(&path, seal(&(serde_json::to_string_pretty(manifest).map_err(|e| e.to_string())? + "\n")).into())?;
        // A prune that has begun in between may have missed the manifest, or may keep no other. So it stays, and is not called whole.
        self.claim.check().map_err(|why| format!("{why}, and verify backup {}", manifest.name))?;
        Ok(self.written.into_inner())
    }
}
