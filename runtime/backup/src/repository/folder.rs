//! A repository in a folder.

use crate::repository::Files;
use crate::{Result, limits, random_name};
use bytes::Bytes;
use rustix::fs::{Advice, fadvise};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use wukong_storage::file::sync_dir;

/// It is made with the first file.
pub struct Folder(pub PathBuf);

impl Folder {
    fn at<T>(&self, doing: &str, path: &str, work: impl FnOnce(&Path) -> io::Result<T>) -> Result<T> {
        let path = self.0.join(path);
        let done = std::path::absolute(&path).and_then(|path| work(&path));
        done.map_err(|e| format!("cannot {doing} {}: {e}", path.display()))
    }
}

fn if_there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

impl Files for Folder {
    fn get(&self, path: &str) -> Result<Option<Bytes>> {
        self.at("read", path, |path| {
            let Some(file) = if_there(File::open(path))? else { return Ok(None) };
            let most = limits::FILE_BYTES_MAX as u64;
            let mut content = Vec::with_capacity(file.metadata()?.len().min(most) as usize);
            file.take(most).read_to_end(&mut content)?;
            Ok(Some(content.into()))
        })
    }

    fn put(&self, path: &str, content: Bytes) -> Result<()> {
        // Two workers may write the same object at once.
        let ending = format!("{}.tmp", random_name()?);
        self.at("write", path, |path| {
            let missing = Vec::from_iter(parent(path).ancestors().take_while(|folder| !folder.exists()));
            fs::create_dir_all(parent(path))?;
            let aside = path.with_extension(ending);
            let mut file = File::create(&aside)?;
            file.write_all(&content)?;
            file.sync_all()?;
            // A server on this machine has better use for the memory. It is only advice.
            let _ = fadvise(&file, 0, None, Advice::DontNeed);
            fs::rename(aside, path)?;
            missing.into_iter().chain([path]).try_for_each(|made| sync_dir(parent(made)))
        })
    }

    fn delete(&self, path: &str) -> Result<()> {
        self.at("remove", path, |path| if_there(fs::remove_file(path)).and_then(|_| sync_dir(parent(path))))
    }

    fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>> {
        self.at("list", folder, |path| {
            let mut names = BTreeMap::new();
            for entry in if_there(fs::read_dir(path))?.into_iter().flatten() {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                names.extend(if_there(entry.metadata())?.map(|about| (name, about.len())));
                if names.len() > limits::NAMES_MAX {
                    return Err(io::Error::other("it holds too many files. Begin another repository"));
                }
            }
            Ok(names)
        })
    }
}
