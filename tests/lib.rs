//! The support library of the end-to-end tests: it locates the source tree and the server binary, and starts and drives
//! servers ([`support`]).
//!
//! The tests themselves are in `e2e/` and `external/`. They are test targets of `wukong-runtime`, so that cargo builds
//! the server for them. Helpers that both need belong here: this library is not recompiled when the server changes.

pub mod support;

use std::path::{Path, PathBuf};

/// The root of the source tree.
///
/// # Panics
/// The test was not started by cargo.
#[must_use]
pub fn workspace_root() -> PathBuf {
    // Read at run time, so that a cached build works in any clone.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").expect("CARGO_MANIFEST_DIR is not set: use `cargo test`");
    let root = Path::new(&package).ancestors().find(|dir| dir.join("rust-toolchain.toml").is_file());
    root.expect("the package is inside the source tree").to_path_buf()
}

/// The server under test: the binary that cargo built for this test run, unless `WUKONGIM_BIN` names another one.
///
/// # Panics
/// Neither variable is set, or the file does not exist.
#[must_use]
pub fn server_binary() -> PathBuf {
    let path = std::env::var_os("WUKONGIM_BIN").or_else(|| std::env::var_os("CARGO_BIN_EXE_wukongim"));
    let path = path.expect("no server binary: use `cargo test` (cargo 1.94 or newer), or set WUKONGIM_BIN");
    // Tests run in the folder of their package, but a user gives a path relative to the root.
    let path = workspace_root().join(path);
    assert!(path.is_file(), "no server binary at {}: correct or unset WUKONGIM_BIN", path.display());
    path
}
