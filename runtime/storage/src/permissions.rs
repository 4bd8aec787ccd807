//! What the server writes is for its owner only. New files are so by the umask of the process; this is for those that an older version
//! wrote, or somebody copied here.

use rustix::fs::{FileType, Mode, OFlags, fchmod, fstat, open};
use rustix::io::Errno;
use std::fs;
use std::path::Path;

/// What others may do to a file.
const GROUP_AND_OTHER_BITS: Mode = Mode::RWXG.union(Mode::RWXO);

/// Closes our files in a data directory to others: those of these names, and all in the folder `db`. The directory itself is left as it
/// is, because an operator may have made it, and so is whatever belongs to another user.
pub fn restrict_to_owner(dir: &Path, names: &[&str], db: &str) {
    let db = dir.join(db);
    let entries = |parent: &Path| fs::read_dir(parent).into_iter().flatten().flatten().map(|entry| entry.path());
    // Not through a link, which leads to somebody else's place.
    let db_files = fs::symlink_metadata(&db).is_ok_and(|m| m.is_dir()).then(|| entries(&db)).into_iter().flatten();
    let own_paths = names.iter().map(|name| dir.join(name)).chain([db.clone()]).chain(db_files);
    let changed = own_paths.filter(|path| restrict_file(path) == Ok(true)).count();
    if changed > 0 {
        tracing::warn!(
            "files of the server in {} could be read by other users of this machine: {changed} modes were changed, so that they \
             cannot any more",
            dir.display()
        );
    }
}

/// False: there was nothing to change, or it is not ours to change.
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
