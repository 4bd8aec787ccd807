//! Adds a backup to a repository. [`BackupWriter::is_reusable`] decides whether a backup may rely on an existing file.

use super::encryption::{Encryption, Recipients};
use super::objects::{ENCRYPTED_SUFFIX, object_name};
use super::{BACKUPS_DIR, COPIES_DIR, OBJECTS_DIR, RECHECK_PREFIX, STATE_DIR};
use super::{Catalog, Manifest, Object, Pack, Repository, backup_number, content_hash};
use crate::workers::print_notice;
use crate::{Error, Result, limits, random_name};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use wukong_api::ids::SlotId;
use wukong_storage::file::append_checksum;
use wukong_util::sync::lock;

/// The file that lists the latest catalog of each slot. The next backup tries to reuse the packs in these catalogs.
const LATEST_PATH: &str = "state/latest";
/// The file that holds the token of the current `WriteLock`.
const OWNER_PATH: &str = "state/owner";
/// The file in `STATE_DIR` that marks a repository as encrypted. It is written before the first object.
const ENCRYPTED_MARKER: &str = "encrypted";

/// Exclusive permission to modify a repository.
///
/// The command that started last takes over the lock by writing its own random token to `OWNER_PATH`. A killed command
/// therefore never blocks later commands. The previous holder fails at its next `check`.
pub(super) struct WriteLock<'a> {
    repository: &'a Repository,
    token: Bytes,
}

impl<'a> WriteLock<'a> {
    /// Takes the lock. Also clears the cache of `repository`, because the previous holder may have changed files.
    pub fn acquire(repository: &'a Repository) -> Result<Self> {
        let token = Bytes::from(random_name()?);
        repository.files.put(OWNER_PATH, token.clone())?;
        repository.cache.clear();
        Ok(Self { repository, token })
    }

    /// Fails if another command has taken over the lock.
    pub fn check(&self) -> Result<()> {
        for _ in 0..limits::READ_ATTEMPTS {
            if self.repository.files.get(OWNER_PATH)?.is_some_and(|owner| owner == self.token) {
                return Ok(());
            }
        }
        Err(Error::Unavailable(format!(
            "another backup or prune has started in {}, so this one was aborted. Run only one at a time",
            self.repository.location
        )))
    }
}

/// Determines how a backup uses the objects that its repository already has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reuse {
    /// Reads each object back, and reuses it if it is intact.
    Checked,
    /// Checks the size of each object. Of a large repository, reads back only a part that changes with each backup.
    Sampled,
    /// Writes all objects again.
    Never,
}

/// Selects the existing objects that a backup reads back before it reuses them.
struct ReadBack {
    /// The number of consecutive backups that together read all objects. It is 1 unless a large
    /// repository is sampled.
    period: u64,
    /// The number of this backup.
    backup: u64,
    /// The names of the objects in which another command has found a fault.
    suspects: BTreeSet<String>,
}

impl ReadBack {
    fn new(reuse: Reuse, repository_bytes: u64, backup: u64, suspects: BTreeSet<String>) -> Self {
        let period_max = if reuse == Reuse::Sampled { limits::READ_BACK_PERIOD_MAX } else { 1 };
        let period = repository_bytes.div_ceil(limits::READ_BACK_BYTES).min(period_max);
        Self { period: period.next_power_of_two(), backup, suspects }
    }

    fn selects(&self, name: &str) -> bool {
        let first_byte = name.get(..2).and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or(0);
        (first_byte + self.backup).is_multiple_of(self.period) || self.suspects.contains(name)
    }
}

/// Fails if the backup would mix encrypted and unencrypted data. `state` is the listing of `STATE_DIR`.
fn check_encryption(repository: &Repository, state: &BTreeMap<String, u64>, is_encrypted: bool) -> Result<()> {
    let (has_objects, has_encrypted_objects) = repository.with_listing(OBJECTS_DIR, |listing| {
        let names = || listing.keys().filter_map(|name| object_name(name));
        (names().next().is_some(), names().any(|name| name.ends_with(ENCRYPTED_SUFFIX)))
    })?;
    let location = &repository.location;
    match (has_encrypted_objects || state.contains_key(ENCRYPTED_MARKER), is_encrypted) {
        (true, false) => Err(Error::Usage(format!(
            "{location} holds encrypted backups. Pass --recipient, or use another repository"
        ))),
        (false, true) if has_objects => Err(Error::Usage(format!(
            "{location} holds unencrypted backups. Use a new repository for encrypted backups"
        ))),
        _ => Ok(()),
    }
}

/// Adds one backup to a repository.
pub struct BackupWriter<'a> {
    repository: &'a Repository,
    write_lock: WriteLock<'a>,
    /// `None` if the backup is not encrypted.
    encryption: Option<Encryption>,
    /// `None` for a full backup, which reuses no existing object.
    read_back: Option<ReadBack>,
    /// The latest catalog of each slot, possibly from an interrupted backup. This is only an optimization: if a slot
    /// has no entry, its messages are copied from the server again.
    latest_catalogs: Mutex<BTreeMap<u16, Object>>,
    bytes_written: AtomicU64,
}

impl<'a> BackupWriter<'a> {
    /// Takes the write lock and starts a backup of the cluster `cluster_id`.
    pub fn start(
        repository: &'a Repository,
        reuse: Reuse,
        recipients: Option<Recipients>,
        cluster_id: &str,
    ) -> Result<Self> {
        let write_lock = WriteLock::acquire(repository)?;
        let state = repository.files.list(STATE_DIR)?;
        let newest = repository.backup_names()?.pop();
        // A repository with an unsupported backup cannot be pruned.
        if let Some(Err(Error::Version(reason))) = newest.as_ref().map(|name| repository.try_read_manifest(name)) {
            return Err(Error::Version(format!("{reason}, or back up into a new repository")));
        }
        check_encryption(repository, &state, recipients.is_some())?;
        if recipients.is_some() && !state.contains_key(ENCRYPTED_MARKER) {
            repository.files.put(&format!("{STATE_DIR}/{ENCRYPTED_MARKER}"), "age\n".into())?;
        }
        let read_back = ReadBack::new(
            reuse,
            repository.with_listing(OBJECTS_DIR, |listing| listing.values().sum())?,
            newest.as_deref().and_then(backup_number).map_or(1, |n| u64::from(n) + 1),
            state.keys().filter_map(|name| name.strip_prefix(RECHECK_PREFIX)).map(str::to_owned).collect(),
        );
        let latest_catalogs = repository.files.get(LATEST_PATH)?.and_then(|text| serde_json::from_slice(&text).ok());
        Ok(Self {
            repository,
            write_lock,
            encryption: recipients.map(|recipients| Encryption::new(recipients, cluster_id)).transpose()?,
            read_back: (reuse != Reuse::Never).then_some(read_back),
            latest_catalogs: Mutex::new(latest_catalogs.unwrap_or_default()),
            bytes_written: 0.into(),
        })
    }

    /// Returns whether `object` has a file of the correct size in `dir`.
    fn is_listed(&self, dir: &'static str, object: &Object) -> Result<bool> {
        Ok(self.repository.files_of(dir, object)?.iter().any(|(name, bytes)| object.has_file_size(name, *bytes)))
    }

    /// Returns whether the backup may rely on the file of `object` in `dir`. The file must have the correct size, and
    /// must be intact if this command has read it or if [`ReadBack`] selects it.
    fn is_reusable(&self, dir: &'static str, object: &Object) -> Result<bool> {
        match (self.repository.cache.result(dir, object), &self.read_back) {
            (Some(fault), _) => Ok(fault.is_none()),
            (None, Some(read_back)) if self.is_listed(dir, object)? => {
                Ok(!read_back.selects(&object.name) || self.repository.read_stored(dir, object)?.is_some())
            }
            (None, _) => Ok(false),
        }
    }

    /// Returns whether the backup may reuse the messages of a pack.
    pub fn has_messages(&self, messages: &Object) -> Result<bool> {
        self.is_reusable(OBJECTS_DIR, messages)
    }

    /// Reads a catalog or the runs of a pack from an earlier backup. Returns `None` if the object is missing or
    /// corrupt, or if this is a full backup.
    pub fn get_previous<T: DeserializeOwned>(&self, object: &Object) -> Result<Option<T>> {
        if self.read_back.is_some() { self.repository.try_get_value(object) } else { Ok(None) }
    }

    /// Returns the packs in the latest catalog of `slot`, or no packs if that catalog is missing or corrupt.
    pub fn previous_packs(&self, slot: SlotId) -> Result<Vec<Pack>> {
        let Some(catalog) = lock(&self.latest_catalogs).get(&slot.0).cloned() else { return Ok(Vec::new()) };
        Ok(self.get_previous::<Catalog>(&catalog)?.map_or_else(Vec::new, |catalog| catalog.packs))
    }

    /// Returns the form in which the digest of some messages is stored. An encrypted backup stores a keyed hash of it.
    pub fn conceal_digest(&self, digest: [u8; 32]) -> [u8; 32] {
        self.encryption.as_ref().map_or(digest, |encryption| encryption.keyed_hash(&digest))
    }

    /// Stores the messages of a pack. They have no copy.
    pub fn put_messages(&self, rows: &[u8]) -> Result<Object> {
        self.store(rows, &[OBJECTS_DIR], self.encryption.as_ref())
    }

    /// Stores rows or other data of the server, with a copy.
    pub fn put(&self, content: &[u8]) -> Result<Object> {
        self.store(content, &[OBJECTS_DIR, COPIES_DIR], self.encryption.as_ref())
    }

    /// Stores a catalog or the runs of a pack, with a copy. These are never encrypted, because the next backup and a
    /// prune read them without a secret key. `value` must therefore contain only numbers and keyed hashes.
    pub fn put_unencrypted(&self, value: &impl Serialize) -> Result<Object> {
        self.store(&postcard::to_allocvec(value)?, &[OBJECTS_DIR, COPIES_DIR], None)
    }

    /// Compresses `content`, and writes it to each of `dirs` that has no reusable file of it.
    fn store(&self, content: &[u8], dirs: &[&'static str], encryption: Option<&Encryption>) -> Result<Object> {
        let compressed = Bytes::from(lz4_flex::block::compress(content));
        let name = encryption.map_or_else(
            || content_hash(&compressed),
            |keys| String::from_iter(keys.keyed_hash(&compressed).map(|byte| format!("{byte:02x}"))) + ENCRYPTED_SUFFIX,
        );
        let object = Object { name, bytes: compressed.len() as u64, unpacked: content.len() };
        for dir in dirs {
            if !self.is_reusable(dir, &object)? {
                let encrypted = encryption.map(|keys| keys.encrypt(&compressed)).transpose()?;
                self.write_file(dir, &object, encrypted.map_or_else(|| compressed.clone(), Bytes::from))?;
            }
        }
        Ok(object)
    }

    /// Writes `stored` as the file of `object` in `dir`, and then deletes the object's previous files.
    fn write_file(&self, dir: &'static str, object: &Object, stored: Bytes) -> Result<()> {
        let Repository { files, cache, .. } = self.repository;
        let bytes = object.unpacked.max(stored.len());
        if bytes > limits::FILE_BYTES_MAX {
            return Err(Error::Rejected(format!(
                "an object of {bytes} bytes exceeds the maximum size that a restore can read"
            )));
        }
        let name = object.file_name(&stored);
        let previous = self.repository.files_of(dir, object)?;
        if self.read_back.is_some() && !previous.is_empty() {
            print_notice(&format!("{}/{dir}/{} is corrupt; writing it again", self.repository.location, object.name));
        }
        self.bytes_written.fetch_add(stored.len() as u64, Ordering::Relaxed);
        self.put_file(&format!("{dir}/{name}"), stored)?;
        cache.set_result(dir, &object.name, None);
        previous.iter().filter(|(old, _)| *old != name).try_for_each(|(old, _)| {
            self.write_lock.check()?;
            files.delete(&format!("{dir}/{old}"))
        })
    }

    /// Writes a file. A concurrent prune deletes temporary files, so a lost lock is reported instead of a file error.
    fn put_file(&self, path: &str, content: Bytes) -> Result<()> {
        let result = self.repository.files.put(path, content);
        if matches!(result, Err(Error::File(..))) {
            self.write_lock.check()?;
        }
        result
    }

    /// Stores the catalog of a finished slot, and records it so that the next backup can reuse its packs.
    pub fn put_catalog(&self, slot: SlotId, catalog: &Catalog) -> Result<Object> {
        let object = self.put_unencrypted(catalog)?;
        let mut latest_catalogs = lock(&self.latest_catalogs);
        if !catalog.packs.is_empty() && latest_catalogs.insert(slot.0, object.clone()).as_ref() != Some(&object) {
            self.write_lock.check()?;
            let text = serde_json::to_vec(&*latest_catalogs)?;
            self.repository.files.put(LATEST_PATH, text.into())?;
        }
        Ok(object)
    }

    /// Completes the backup by writing its manifest. Returns the manifest as it was stored, and the total size in bytes
    /// of the object files that this backup wrote.
    pub fn finish(self, mut manifest: Manifest, catalogs: &[Catalog]) -> Result<(Manifest, u64)> {
        let files = &self.repository.files;
        if let Some(encryption) = &self.encryption {
            manifest.key_check = Some(encryption.key_check()?);
            manifest.cluster = Encryption::conceal_cluster_id(&manifest.cluster);
        }
        self.write_lock.check()?;
        // Check that all objects still exist. A prune that lost the lock to this backup may have deleted one more
        // object before it noticed.
        self.repository.cache.clear_listings();
        let objects = || catalogs.iter().flat_map(Catalog::objects).chain(manifest.objects());
        for object in objects() {
            if !self.is_listed(OBJECTS_DIR, object)? {
                let name = &object.name;
                return Err(Error::Unavailable(format!(
                    "{OBJECTS_DIR}/{name} was removed during the backup. Run the command again"
                )));
            }
        }
        files.sync(&[OBJECTS_DIR])?;
        let text = append_checksum(&(serde_json::to_string_pretty(&manifest)? + "\n"));
        for dir in [COPIES_DIR, BACKUPS_DIR] {
            self.put_file(&format!("{dir}/{}", manifest.name), text.clone().into())?;
        }
        // A prune may have started since the last check. If that prune did not see this manifest, it may have deleted
        // this backup's objects, so do not report success. But do not delete the manifest either: if the prune did see
        // the manifest, it may have deleted all other backups.
        self.write_lock
            .check()
            .map_err(|reason| Error::Unavailable(format!("{reason}, and verify backup {}", manifest.name)))?;
        // Each suspect that the backup uses has been read back or written again.
        let is_suspect = |name: &&String| self.read_back.as_ref().is_some_and(|read| read.suspects.contains(*name));
        for name in BTreeSet::from_iter(objects().map(|object| &object.name).filter(is_suspect)) {
            files.delete(&format!("{STATE_DIR}/{RECHECK_PREFIX}{name}"))?;
        }
        Ok((manifest, self.bytes_written.into_inner()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_write_reports_a_lost_lock() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Repository::open(dir.path().to_str().unwrap(), std::time::Duration::ZERO, None).unwrap();
        let repository = open();
        let writer = BackupWriter::start(&repository, Reuse::Never, None, "cluster").unwrap();
        std::fs::write(dir.path().join(OBJECTS_DIR), "not a directory").unwrap();
        assert!(matches!(writer.put_messages(b"rows"), Err(Error::File("write", ..))));
        WriteLock::acquire(&open()).unwrap();
        assert!(matches!(writer.put_messages(b"rows"), Err(Error::Unavailable(_))));
    }

    #[test]
    fn backup_reads_every_reused_object_back_by_default() {
        let read_back = ReadBack::new(Reuse::Checked, 1 << 50, 7, BTreeSet::new());
        assert!((0..=255).all(|byte: u8| read_back.selects(&format!("{byte:02x}00"))));
    }

    #[test]
    fn consecutive_sampled_backups_read_each_object_back_exactly_once_per_period() {
        for (mib, period) in [(0, 1), (256, 1), (700, 4), (1 << 30, 32)] {
            for name in (0..=255).map(|byte: u8| format!("{byte:02x}00")) {
                let selects =
                    |backup: &u64| ReadBack::new(Reuse::Sampled, mib << 20, *backup, BTreeSet::new()).selects(&name);
                assert_eq!((7..7 + period).filter(selects).count(), 1, "{mib} MiB, {name}");
            }
        }
    }
}
