//! The Unix socket to which plugins connect. A connected process can read all messages and send as any chat user, so
//! only root and the OS user that runs the server may access the socket.

use super::PluginOptions;
use super::error::{PluginError, Result};
use super::limits::SOCKET_PATH_MAX;
use rustix::process::geteuid;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tokio::net::UnixListener;

const SOCKET_FILE_NAME: &str = "plugins.sock";

/// The listening socket. Its file is removed on drop.
pub struct PluginSocket {
    pub listener: UnixListener,
    pub path: PathBuf,
    /// `true` if the parent directory was created for this socket and is also removed on drop.
    owns_dir: bool,
}

/// Checks that plugins can connect to a socket at `path`, and returns the absolute path.
///
/// # Errors
/// Returns an error if the absolute path is too long, is not UTF-8 or contains uppercase characters
/// (backend-integration 3.1).
pub fn check_socket_path(path: &Path) -> Result<PathBuf> {
    let path = std::path::absolute(path).map_err(|e| PluginError::Invalid(e.to_string()))?;
    let display_path = path.display();
    if path.to_str().is_none_or(|text| text != text.to_lowercase()) {
        return Err(PluginError::Invalid(format!(
            "{display_path} contains capital letters, but plugins convert it to lowercase: choose a lowercase path"
        )));
    }
    if path.as_os_str().len() > SOCKET_PATH_MAX {
        return Err(PluginError::Invalid(format!(
            "{display_path} is too long for a socket: choose a path of at most {SOCKET_PATH_MAX} bytes"
        )));
    }
    Ok(path)
}

pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

impl PluginSocket {
    /// Binds the socket at the configured path. If no path is configured, tries the data directory and then temporary
    /// directories.
    pub fn open(options: &PluginOptions, data_dir: &Path) -> io::Result<Self> {
        if let Some(path) = &options.socket {
            path.parent().map_or(Ok(()), create_private_dir)?;
            return Self::bind(path, false);
        }
        // Derive the name of the temporary directory from the path of the data directory, so that the socket path is
        // the same after a crash. Plugin processes that survived the crash then reconnect to the new server, which
        // tells them to stop.
        let stable_suffix = u64::from(crc32fast::hash(data_dir.as_os_str().as_bytes()));
        Self::bind(&data_dir.join(SOCKET_FILE_NAME), false)
            .or_else(|_| Self::bind_in_temp_dir(&std::env::temp_dir(), stable_suffix))
            .or_else(|_| Self::bind_in_temp_dir(Path::new("/tmp"), stable_suffix))
            // Fall back to a random name, because another OS user may have created a directory with the predictable
            // name.
            .or_else(|_| Self::bind_in_temp_dir(Path::new("/tmp"), getrandom::u64().unwrap_or_default()))
    }

    fn bind_in_temp_dir(base: &Path, suffix: u64) -> io::Result<Self> {
        let uid = geteuid().as_raw();
        let dir = base.join(format!("wukongim-{uid}-{suffix:x}"));
        let path = check_socket_path(&dir.join(SOCKET_FILE_NAME)).map_err(io::Error::other)?;
        create_private_dir(&dir)?;
        let metadata = fs::symlink_metadata(&dir)?;
        if !metadata.is_dir() || metadata.uid() != uid || metadata.mode() & 0o077 != 0 {
            return Err(io::Error::other(format!("{} is not a private directory of the current user", dir.display())));
        }
        Self::bind(&path, true)
    }

    fn bind(path: &Path, owns_dir: bool) -> io::Result<Self> {
        let path = check_socket_path(path).map_err(io::Error::other)?;
        // Remove only a stale socket of a dead server, never a live socket or another kind of file.
        let is_socket = fs::symlink_metadata(&path).is_ok_and(|metadata| metadata.file_type().is_socket());
        let is_refused = |e: io::Error| e.kind() == io::ErrorKind::ConnectionRefused;
        if is_socket && std::os::unix::net::UnixStream::connect(&path).is_err_and(is_refused) {
            fs::remove_file(&path)?;
        }
        let socket = Self { listener: UnixListener::bind(&path)?, path, owns_dir };
        fs::set_permissions(&socket.path, Permissions::from_mode(0o600))?;
        Ok(socket)
    }
}

impl Drop for PluginSocket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
        if let Some(dir) = self.path.parent().filter(|_| self.owns_dir) {
            let _ = fs::remove_dir(dir);
        }
    }
}
