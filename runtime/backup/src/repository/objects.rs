//! Reads objects and checks their files. Every read of an object goes through [`Repository::read_stored`].
//!
//! The name of a file always shows whether the file is intact, even without a secret key:
//!
//! - An unencrypted file is named after its SHA-256.
//! - Encrypting the same content twice gives different bytes. The name of an encrypted file is therefore the object's
//!   name, followed by the size and the checksum of the file. The file of such an object is found in a listing.

use super::{COPIES_DIR, Catalog, Manifest, OBJECTS_DIR, Object, RECHECK_PREFIX, Repository, STATE_DIR, content_hash};
use crate::{Error, Result, limits};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use wukong_api::ids::SlotId;
use wukong_util::sync::lock;

/// The end of the name of an encrypted object.
pub const ENCRYPTED_SUFFIX: &str = ".age";
/// The length of the hash at the start of an object's name.
const HASH_DIGITS: usize = 64;

/// Returns the name of the object that a file belongs to, or `None` if the file name does not start with a hash. For a
/// temporary file, the result is a name that no object has.
pub fn object_name(file_name: &str) -> Option<&str> {
    let has_hash = file_name.bytes().take_while(u8::is_ascii_hexdigit).count() == HASH_DIGITS;
    file_name.split('-').next().filter(|_| has_hash)
}

impl Object {
    pub(super) fn is_encrypted(&self) -> bool {
        self.name.ends_with(ENCRYPTED_SUFFIX)
    }

    /// Returns the name of the file that stores this object as the bytes `stored`.
    pub(super) fn file_name(&self, stored: &[u8]) -> String {
        let hash = content_hash(stored);
        if self.is_encrypted() { format!("{}-{}-{hash:.16}", self.name, stored.len()) } else { hash }
    }

    /// Returns whether `bytes` is the correct size for this object's file `file_name`.
    pub(super) fn has_file_size(&self, file_name: &str, bytes: u64) -> bool {
        match self.is_encrypted() {
            true => file_name.starts_with(&format!("{}-{bytes}-", self.name)),
            false => bytes == self.bytes,
        }
    }
}

/// The result of checking the files of some objects.
#[derive(Default)]
pub struct FileCheck {
    /// A description of each file that is missing or corrupt.
    pub faults: BTreeSet<String>,
    /// Whether some object has no intact file. If this is false, each fault concerns a file that has an intact copy.
    pub is_data_lost: bool,
}

/// The knowledge about object files that one command has collected.
#[derive(Default)]
pub struct ObjectCache {
    /// The name and size of the files in each directory that has been listed.
    listings: Mutex<BTreeMap<&'static str, BTreeMap<String, u64>>>,
    /// The files that have been read or written, by directory and name. The value is the fault, or `None` if the file
    /// is intact.
    checked: Mutex<BTreeMap<(&'static str, String), Option<String>>>,
    /// The compressed objects that a salvage has built, by name. They are never written to the repository.
    salvaged: Mutex<BTreeMap<String, Bytes>>,
}

impl ObjectCache {
    /// Forgets the listings, so that the next access lists the directory again.
    pub fn clear_listings(&self) {
        lock(&self.listings).clear();
    }

    /// Forgets all results, so that the next check reads every file again.
    pub fn clear(&self) {
        self.clear_listings();
        lock(&self.checked).clear();
    }

    /// Returns the result of the last read or write of `object` in `dir`: `Some(None)` if the file is intact, the fault
    /// if it is not, and `None` if the result is unknown.
    pub fn result(&self, dir: &'static str, object: &Object) -> Option<Option<String>> {
        lock(&self.checked).get(&(dir, object.name.clone())).cloned()
    }

    /// Records the result for the object or manifest `name` in `dir`.
    pub fn set_result(&self, dir: &'static str, name: &str, fault: Option<String>) {
        lock(&self.checked).insert((dir, name.to_owned()), fault);
    }
}

impl Repository {
    /// Calls `read` with the name and size of the files in `dir`, which is listed only on first use.
    pub(super) fn with_listing<T>(
        &self,
        dir: &'static str,
        read: impl FnOnce(&BTreeMap<String, u64>) -> T,
    ) -> Result<T> {
        let mut listings = lock(&self.cache.listings);
        if !listings.contains_key(dir) {
            listings.insert(dir, self.files.list(dir)?);
        }
        Ok(read(&listings[dir]))
    }

    /// Returns the name and size of the files of `object` in `dir`. An encrypted object can briefly have several files.
    pub(super) fn files_of(&self, dir: &'static str, object: &Object) -> Result<Vec<(String, u64)>> {
        self.with_listing(dir, |listing| {
            let candidates =
                listing.range(object.name.clone()..).take_while(|(name, _)| name.starts_with(&object.name));
            let files = candidates.filter(|(name, _)| name.split('-').next() == Some(object.name.as_str()));
            files.map(|(name, bytes)| (name.clone(), *bytes)).collect()
        })
    }

    /// Returns the bytes of an intact file of `object` in `dir`, or `None` if there is no such file. Records the
    /// result in the cache. Fails only if the store is unavailable.
    pub(super) fn read_stored(&self, dir: &'static str, object: &Object) -> Result<Option<Bytes>> {
        let mut fault = format!("{}/{dir}/{} is missing", self.location, object.name);
        for _ in 0..limits::READ_ATTEMPTS {
            for (name, _) in self.files_of(dir, object)? {
                match self.files.get(&format!("{dir}/{name}"))? {
                    Some(stored) if object.file_name(&stored) == name => {
                        self.cache.set_result(dir, &object.name, None);
                        return Ok(Some(stored));
                    }
                    Some(_) => fault = format!("{}/{dir}/{name} is corrupt", self.location),
                    // A backup may have replaced the file with one that has another name.
                    None => self.cache.clear_listings(),
                }
            }
        }
        self.cache.set_result(dir, &object.name, Some(fault));
        Ok(None)
    }

    /// Returns the directories in which `object` must be intact. Messages and backups of older versions have no copies.
    fn dirs_of(&self, object: &Object) -> Result<&'static [&'static str]> {
        let dirs: &'static [&'static str] = &[OBJECTS_DIR, COPIES_DIR];
        Ok(if self.files_of(COPIES_DIR, object)?.is_empty() { &dirs[..1] } else { dirs })
    }

    /// Returns the content of `object`, or `None` if it has no intact file.
    ///
    /// An unavailable store and a wrong key are errors, so they are never mistaken for lost data.
    pub(crate) fn try_get(&self, object: &Object) -> Result<Option<Bytes>> {
        let mut stored = lock(&self.cache.salvaged).get(&object.name).cloned();
        for dir in self.dirs_of(object)? {
            if stored.is_none() {
                stored = self.read_stored(dir, object)?;
            }
        }
        let Some(mut compressed) = stored else { return Ok(None) };
        if object.is_encrypted() {
            compressed = self.identities.as_ref().and_then(|keys| keys.decrypt(&compressed)).ok_or_else(|| {
                Error::Usage(format!(
                    "{}/{OBJECTS_DIR}/{} cannot be decrypted. Check --identity",
                    self.location, object.name
                ))
            })?;
        }
        let mut out = vec![0; object.unpacked.min(limits::FILE_BYTES_MAX)];
        let is_valid = lz4_flex::block::decompress_into(&compressed, &mut out).is_ok_and(|len| len == object.unpacked);
        Ok(is_valid.then(|| out.into()))
    }

    /// Like [`Self::try_get`], but also decodes the content.
    pub(crate) fn try_get_value<T: DeserializeOwned>(&self, object: &Object) -> Result<Option<T>> {
        Ok(self.try_get(object)?.and_then(|content| postcard::from_bytes(&content).ok()))
    }

    /// Returns the content of `object`. Fails if it has no intact file.
    pub(crate) fn get(&self, object: &Object) -> Result<Bytes> {
        self.try_get(object)?.ok_or_else(|| self.describe_loss(object))
    }

    /// Like [`Self::get`], but also decodes the content.
    pub(crate) fn get_value<T: DeserializeOwned>(&self, object: &Object) -> Result<T> {
        self.try_get_value(object)?.ok_or_else(|| self.describe_loss(object))
    }

    fn describe_loss(&self, object: &Object) -> Error {
        let fault = self.cache.result(OBJECTS_DIR, object).flatten();
        let unsupported = || format!("{}/{OBJECTS_DIR}/{} has an unsupported encoding", self.location, object.name);
        Error::Corrupt(fault.unwrap_or_else(unsupported))
    }

    /// Creates an object that only this command can read. The repository is not modified.
    pub(crate) fn put_in_memory(&self, content: &[u8]) -> Object {
        let compressed = lz4_flex::block::compress(content);
        let object =
            Object { name: content_hash(&compressed), bytes: compressed.len() as u64, unpacked: content.len() };
        lock(&self.cache.salvaged).insert(object.name.clone(), compressed.into());
        object
    }

    /// Checks the files of `objects` and their copies. Reads only the files that this command has not read yet.
    pub(crate) fn check_objects<'a>(&self, objects: impl IntoIterator<Item = &'a Object>) -> Result<FileCheck> {
        let mut check = FileCheck::default();
        for object in objects {
            let mut is_lost = true;
            for dir in self.dirs_of(object)? {
                if self.cache.result(dir, object).is_none() {
                    self.read_stored(dir, object)?;
                }
                let fault = self.cache.result(dir, object).flatten();
                is_lost &= fault.is_some();
                check.faults.extend(fault);
            }
            check.is_data_lost |= is_lost;
        }
        Ok(check)
    }

    /// Checks the files of the catalog of `slot` and of all objects in that catalog.
    pub(crate) fn check_slot(&self, manifest: &Manifest, slot: SlotId) -> Result<FileCheck> {
        let reference = &manifest.slots[usize::from(slot.0)];
        let catalog = self.try_get_value::<Catalog>(reference)?;
        self.check_objects(catalog.iter().flat_map(Catalog::objects).chain([reference]))
    }

    /// Returns a description of each missing or corrupt file that this command has found.
    pub fn faults(&self) -> Vec<String> {
        lock(&self.cache.checked).values().flatten().cloned().collect()
    }

    /// Makes the next backup read back each object in which this command has found a fault, and write it again if
    /// necessary. Returns a sentence that tells the operator how to get an intact backup.
    pub fn request_repair(&self) -> String {
        let checked = lock(&self.cache.checked).clone();
        let mut names =
            checked.iter().filter(|(_, fault)| fault.is_some()).filter_map(|((_, name), _)| object_name(name));
        // The file is not empty, because some stores reject an upload without a body.
        match names.try_for_each(|name| self.files.put(&format!("{STATE_DIR}/{RECHECK_PREFIX}{name}"), "\n".into())) {
            Ok(()) => "If the server still has its data, run `wukongim backup` to get an intact backup.".to_owned(),
            Err(reason) => format!(
                "If the server still has its data, run `wukongim backup --full` to get an intact backup. It needs \
                 --full because the faults could not be recorded ({reason})."
            ),
        }
    }
}
