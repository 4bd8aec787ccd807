//! The unix socket that plugins connect to. Whoever reaches it can read and send everything, so it is for the server's user alone.

use super::PluginOptions;
use super::limits::SOCKET_PATH_MAX;
use rustix::process::geteuid;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tokio::net::UnixListener;

const NAME: &str = "plugins.sock";

/// Removes its file when it is dropped.
pub struct Socket {
    pub listener: UnixListener,
    pub path: PathBuf,
    /// Its folder was made for it.
    own_folder: bool,
}

/// The absolute path.
///
/// # Errors
/// Plugins could not connect to it (backend-integration 3.1).
pub fn check_socket_path(path: &Path) -> Result<PathBuf, String> {
    let path = std::path::absolute(path).map_err(|e| e.to_string())?;
    let shown = path.display();
    if path.to_str().is_none_or(|text| text != text.to_lowercase()) {
        return Err(format!(
            "{shown} has capital letters, and plugins turn the path into lower case: choose one without"
        ));
    }
    if path.as_os_str().len() > SOCKET_PATH_MAX {
        return Err(format!("{shown} is too long for a socket: choose a path of at most {SOCKET_PATH_MAX} bytes"));
    }
    Ok(path)
}

pub fn make_private_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

impl Socket {
    /// Where the operator said; else in the data directory; else, where that path will not do, among the temporary files.
    pub fn open(options: &PluginOptions, data_dir: &Path) -> io::Result<Self> {
        if let Some(path) = &options.socket {
            path.parent().map_or(Ok(()), make_private_folder)?;
            return Self::at(path, false);
        }
        // The same after a crash, so that plugins which outlived it come back and are told to stop.
        let stable = u64::from(crc32fast::hash(data_dir.as_os_str().as_bytes()));
        Self::at(&data_dir.join(NAME), false)
            .or_else(|_| Self::temporary(&std::env::temp_dir(), stable))
            .or_else(|_| Self::temporary(Path::new("/tmp"), stable))
            // Another user may have taken that name.
            .or_else(|_| Self::temporary(Path::new("/tmp"), getrandom::u64().unwrap_or_default()))
    }

    fn temporary(base: &Path, mark: u64) -> io::Result<Self> {
        let user = geteuid().as_raw();
        let folder = base.join(format!("wukongim-{user}-{mark:x}"));
        let path = check_socket_path(&folder.join(NAME)).map_err(io::Error::other)?;
        make_private_folder(&folder)?;
        let found = fs::symlink_metadata(&folder)?;
        if !found.is_dir() || found.uid() != user || found.mode() & 0o077 != 0 {
            return Err(io::Error::other(format!("{} is not this user's alone", folder.display())));
        }
        Self::at(&path, true)
    }

    fn at(path: &Path, own_folder: bool) -> io::Result<Self> {
        let path = check_socket_path(path).map_err(io::Error::other)?;
        // Only what a dead server left is removed: not another server's socket, and no other file.
        let is_socket = fs::symlink_metadata(&path).is_ok_and(|found| found.file_type().is_socket());
        let refused = |e: io::Error| e.kind() == io::ErrorKind::ConnectionRefused;
        if is_socket && std::os::unix::net::UnixStream::connect(&path).is_err_and(refused) {
            fs::remove_file(&path)?;
        }
        let socket = Self { listener: UnixListener::bind(&path)?, path, own_folder };
        fs::set_permissions(&socket.path, Permissions::from_mode(0o600))?;
        Ok(socket)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
        if let Some(folder) = self.path.parent().filter(|_| self.own_folder) {
            let _ = fs::remove_dir(folder);
        }
    }
}
