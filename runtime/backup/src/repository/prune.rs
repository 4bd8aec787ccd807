//! Deletes old backups, and the files that the remaining backups do not use.

use super::objects::object_name;
use super::writer::WriteLock;
use super::{BACKUPS_DIR, COPIES_DIR, OBJECTS_DIR, RECHECK_PREFIX, STATE_DIR};
use super::{Catalog, Manifest, Repository, backup_number};
use crate::workers::for_each_slot;
use crate::{Error, Result};
use std::collections::HashSet;
use std::num::NonZeroUsize;

impl Repository {
    /// Deletes all but the newest `keep` backups, and every object that the remaining backups do not reference. Returns
    /// the number of deleted backups and the total size in bytes of the other deleted files.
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
        let mut files = Vec::new();
        for dir in [OBJECTS_DIR, COPIES_DIR, STATE_DIR] {
            files.extend(self.with_listing(dir, Clone::clone)?.into_iter().map(|(name, bytes)| (dir, name, bytes)));
        }
        let names = self.backup_names()?;
        let (old, retained) = names.split_at(names.len().saturating_sub(keep.get()));
        let refusal = |reason: Error| Error::NotPruned(reason.into());
        let referenced = self.referenced_objects(retained).map_err(refusal)?;
        if let Some(newest) = retained.last().filter(|_| !old.is_empty()) {
            check(&self.read_manifest(newest)?, old).map_err(refusal)?;
        }
        // Delete only files whose names this program chose: objects, their temporary files, and copies of manifests.
        files.retain(|(dir, name, _)| {
            let name = if *dir == STATE_DIR { name.strip_prefix(RECHECK_PREFIX).unwrap_or("") } else { name.as_str() };
            object_name(name).is_some_and(|object| !referenced.contains(object))
                || (*dir == COPIES_DIR && backup_number(name).is_some() && !retained.iter().any(|kept| kept == name))
        });
        // Delete manifests first, so that every listed backup is complete even if the process is killed.
        let manifests = old.iter().map(|name| (BACKUPS_DIR, name));
        for (dir, name) in manifests.chain(files.iter().map(|(dir, name, _)| (*dir, name))) {
            write_lock.check()?;
            self.files.delete(&format!("{dir}/{name}"))?;
        }
        Ok((old.len(), files.iter().map(|(_, _, bytes)| bytes).sum()))
    }

    /// Returns the names of all objects that the backups `names` use. Fails if one of these objects has no file.
    fn referenced_objects(&self, names: &[String]) -> Result<HashSet<String>> {
        let mut referenced = HashSet::new();
        for name in names {
            let manifest = self.read_manifest(name)?;
            let catalogs = for_each_slot("read catalogs", |slot| {
                let catalog =
                    manifest.slots.get(usize::from(slot.0)).filter(|catalog| !referenced.contains(&catalog.name));
                catalog.map(|catalog| self.get_value::<Catalog>(catalog)).transpose()
            })?;
            for object in catalogs.iter().flatten().flat_map(Catalog::objects).chain(manifest.objects()) {
                if self.files_of(OBJECTS_DIR, object)?.is_empty() && self.files_of(COPIES_DIR, object)?.is_empty() {
                    return Err(Error::Corrupt(format!(
                        "backup {name} is missing {OBJECTS_DIR}/{}. Run `wukongim verify --backup {name}`",
                        object.name
                    )));
                }
                referenced.insert(object.name.clone());
            }
        }
        Ok(referenced)
    }
}
