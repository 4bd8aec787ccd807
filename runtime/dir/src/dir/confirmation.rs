//! The files with which `wukongim init` confirms the start of a cluster node that names no peers.
//!
//! A waiting node writes its address to `UNCONFIRMED`, and the command renames that file to `INIT`. The command
//! therefore needs no lock, and confirms only the start that has asked. The node removes `INIT` before it serves.

use super::{DataDir, DirMetadata, create_dir, reject_incompatible_data};
use crate::error::OpenError;
use crate::file;
use std::path::Path;
use std::{fs, io};
use wukong_api::bootstrap::BootstrapState;

/// The name of the file with the peer address at which the node has last served.
const ADDRESS_FILE: &str = "ADDRESS";
/// The name of the file with the peer address at which the node waits for a confirmation.
const UNCONFIRMED_FILE: &str = "UNCONFIRMED";
/// The name of the file with the confirmed address. It is empty if the node had not asked for a confirmation.
const INIT_FILE: &str = "INIT";

/// The effect of [`DataDir::request_init`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitOutcome {
    /// The node has asked for a confirmation, and now has it.
    Confirmed,
    /// The node creates a cluster at its next start.
    Scheduled,
    /// Nothing was changed, because the directory is bound to a cluster and needs no confirmation.
    AlreadyMember,
}

impl DataDir {
    /// Gives the node in the directory `path` the confirmation that it has asked for, or else lets its next process
    /// create a cluster on its own.
    ///
    /// # Errors
    /// Fails if a server that waits for no confirmation is using the directory, or if it cannot be read or written.
    pub fn request_init(path: &Path) -> Result<InitOutcome, OpenError> {
        create_dir(path)?;
        reject_incompatible_data(path)?;
        match fs::rename(path.join(UNCONFIRMED_FILE), path.join(INIT_FILE)).and_then(|()| file::sync_dir(path)) {
            Ok(()) => return Ok(InitOutcome::Confirmed),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(OpenError::io(format!("write {}", path.join(INIT_FILE).display()))(e)),
        }
        let _lock = super::lock(path)?;
        if DirMetadata::read(path)?.is_some_and(|stored| stored.bootstrap_state != BootstrapState::Free) {
            return Ok(InitOutcome::AlreadyMember);
        }
        file::write_atomic(path, INIT_FILE, b"").map(|()| InitOutcome::Scheduled)
    }

    /// Returns whether [`Self::request_init`] was called, and the directory belongs to no cluster yet.
    #[must_use]
    pub fn is_init_requested(&self) -> bool {
        self.bootstrap_state == BootstrapState::Free && self.path.join(INIT_FILE).exists()
    }

    /// Lets [`Self::request_init`] confirm the start at `addr`, even while this process holds the lock.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn ask_for_confirmation(&self, addr: &str) -> Result<(), OpenError> {
        file::write_atomic(&self.path, UNCONFIRMED_FILE, addr.as_bytes())
    }

    /// Undoes [`Self::ask_for_confirmation`], if it was called.
    ///
    /// # Errors
    /// Fails if the file cannot be removed.
    pub fn withdraw_confirmation_request(&self) -> Result<(), OpenError> {
        self.take_marker(UNCONFIRMED_FILE).map(drop)
    }

    /// Returns the address that the operator has confirmed, or `None` if there is no readable confirmation.
    #[must_use]
    pub fn confirmed_addr(&self) -> Option<String> {
        fs::read_to_string(self.path.join(INIT_FILE)).ok()
    }

    /// Returns the address from the last [`Self::finish_confirmation`], or `None` if there was none. A corrupt file
    /// yields a text that equals no address.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn stored_addr(&self) -> Result<Option<String>, OpenError> {
        let path = self.path.join(ADDRESS_FILE);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).trim().to_owned())),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(OpenError::io(format!("read {}", path.display()))(e)),
        }
    }

    /// Durably stores the address `addr` at which the node is about to serve, and removes any confirmation.
    ///
    /// # Errors
    /// Fails if a file cannot be read, written or removed.
    pub fn finish_confirmation(&self, addr: &str) -> Result<(), OpenError> {
        if self.stored_addr()?.as_deref() != Some(addr) {
            file::write_atomic(&self.path, ADDRESS_FILE, format!("{addr}\n").as_bytes())?;
        }
        self.withdraw_confirmation_request()?;
        self.take_marker(INIT_FILE).map(drop)
    }
}
