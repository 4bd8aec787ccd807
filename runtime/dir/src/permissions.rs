//! Restricts the files in the data directory to their owner.
//!
//! The process's umask already does this for new files. This module fixes files that were copied into the directory.

use rustix::fs::{FileType, Mode, OFlags, fchmod, fstat, open};
use rustix::io::Errno;
use std::fs;
use std::path::Path;

/// The permission bits for group and others.
const GROUP_AND_OTHER_BITS: Mode = Mode::RWXG.union(Mode::RWXO);

/// Removes group and other permissions from the files `names` in `dir`, and from the subdirectory `subdir` and its
/// entries.
///
/// `dir` itself is not changed, because an operator may have created it. Files owned by another user are not changed
/// either.
pub fn restrict_to_owner(dir: &Path, names: &[&str], subdir: &str) {
    let subdir = dir.join(subdir);
    let entries = |parent: &Path| fs::read_dir(parent).into_iter().flatten().flatten().map(|entry| entry.path());
    // Do not follow a symlink, which may point outside the data directory.
    let subdir_entries =
        fs::symlink_metadata(&subdir).is_ok_and(|m| m.is_dir()).then(|| entries(&subdir)).into_iter().flatten();
    let own_paths = names.iter().map(|name| dir.join(name)).chain([subdir.clone()]).chain(subdir_entries);
    let changed = own_paths.filter(|path| restrict_file(path) == Ok(true)).count();
    if changed > 0 {
        tracing::warn!(
            dir = %dir.display(),
            files = changed,
            "data files could be read by other users of this host; restricted their permissions to the owner"
        );
    }
}

/// Removes group and other permissions from `path`, and returns true if that changed anything. Does nothing unless
/// `path` is a regular file or directory that this user owns.
fn restrict_file(path: &Path) -> Result<bool, Errno> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = open(path, flags, Mode::empty())?;
    let stat = fstat(&file)?;
    let mode = Mode::from_raw_mode(stat.st_mode);
    let kind = FileType::from_raw_mode(stat.st_mode);
    let is_ours = stat.st_uid == rustix::process::geteuid().as_raw()
        && matches!(kind, FileType::RegularFile | FileType::Directory);
    if !is_ours || !mode.intersects(GROUP_AND_OTHER_BITS) {
        return Ok(false);
    }
    fchmod(&file, mode.difference(GROUP_AND_OTHER_BITS))?;
    Ok(true)
}
