//! Temporary directories for tests.

use std::path::Path;

/// A unique directory under the system's temporary directory.
///
/// It is removed on drop. If the test is panicking, the directory is kept and its path is printed.
#[derive(Debug)]
pub struct TempDir(tempfile::TempDir);

impl TempDir {
    /// Creates an empty directory.
    ///
    /// # Panics
    /// Panics if the directory cannot be created.
    #[must_use]
    pub fn new() -> TempDir {
        let mut dirs = std::iter::repeat_with(|| {
            tempfile::Builder::new().prefix("wukongim-test-").tempdir().expect("cannot create a temporary directory")
        });
        // Plugins convert the path of their socket to lowercase, so the random name must have no capital letters.
        let is_lowercase =
            |dir: &tempfile::TempDir| dir.path().file_name().is_some_and(|name| name == name.to_ascii_lowercase());
        TempDir(dirs.find(is_lowercase).expect("the iterator is endless"))
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Default for TempDir {
    fn default() -> TempDir {
        TempDir::new()
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("test directory kept for inspection: {}", self.path().display());
            self.0.disable_cleanup(true);
        }
    }
}
