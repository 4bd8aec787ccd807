//! The repository backend for a directory in the local file system.

use crate::repository::FileStore;
use crate::{Error, Result, limits};
use bytes::Bytes;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use wukong_storage::file::sync_dir;

/// The root directory of a repository. It is created when the first file is written.
pub struct LocalDir(pub PathBuf);

impl LocalDir {
    /// Resolves `path` against the root directory and runs `work` on the absolute path. Adds the operation and the path
    /// to any error.
    fn with_path<T>(
        &self,
        operation: &'static str,
        path: &str,
        work: impl FnOnce(&Path) -> io::Result<T>,
    ) -> Result<T> {
        let path = self.0.join(path);
        let result = std::path::absolute(&path).and_then(|path| work(&path));
        result.map_err(|e| Error::File(operation, path, e))
    }
}

fn not_found_as_none<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

impl FileStore for LocalDir {
    fn get(&self, path: &str) -> Result<Option<Bytes>> {
        self.with_path("read", path, |path| {
            let Some(file) = not_found_as_none(File::open(path))? else { return Ok(None) };
            let bytes_max = limits::FILE_BYTES_MAX as u64;
            let mut content = Vec::with_capacity(file.metadata()?.len().min(bytes_max) as usize);
            match file.take(bytes_max).read_to_end(&mut content) {
                // An unreadable sector truncates the content, so the file fails its checksum and counts as corrupt.
                Err(e) if Errno::from_io_error(&e) != Some(Errno::IO) => Err(e),
                _ => Ok(Some(content.into())),
            }
        })
    }

    fn put(&self, path: &str, content: Bytes) -> Result<()> {
        self.with_path("write", path, |path| {
            let missing_dirs = Vec::from_iter(parent(path).ancestors().take_while(|dir| !dir.exists()));
            fs::create_dir_all(parent(path))?;
            // Prune recognizes the temporary file of a killed process by its prefix, which is the name of the object.
            let mut builder = tempfile::Builder::new();
            let prefix = path.with_extension("tmp");
            builder.prefix(prefix.file_name().unwrap_or_default()).permissions(Permissions::from_mode(0o666));
            let mut file = builder.tempfile_in(parent(path))?;
            file.as_file_mut().write_all(&content)?;
            file.as_file().sync_all()?;
            // A server on the same host needs that memory.
            wukong_util::platform::evict_from_page_cache(file.as_file());
            file.persist(path)?;
            // Make the new directories and the rename durable.
            missing_dirs.into_iter().chain([path]).try_for_each(|created| sync_dir(parent(created)))
        })
    }

    fn delete(&self, path: &str) -> Result<()> {
        self.with_path("remove", path, |path| {
            not_found_as_none(fs::remove_file(path)).and_then(|_| sync_dir(parent(path)))
        })
    }

    fn list(&self, dir: &str) -> Result<BTreeMap<String, u64>> {
        self.with_path("list", dir, |path| {
            let mut names = BTreeMap::new();
            for entry in not_found_as_none(fs::read_dir(path))?.into_iter().flatten() {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                names.extend(not_found_as_none(entry.metadata())?.map(|metadata| (name, metadata.len())));
                if names.len() > limits::DIR_ENTRIES_MAX {
                    return Err(io::Error::other("the directory has too many files. Start a new repository"));
                }
            }
            Ok(names)
        })
    }

    fn sync(&self, dirs: &[&str]) -> Result<()> {
        // `put` syncs a file before it renames the file, so only directory entries can be volatile.
        dirs.iter().chain(&["."]).try_for_each(|dir| self.with_path("sync", dir, sync_dir))
    }
}
