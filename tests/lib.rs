//! The support library of the end-to-end tests. It locates the source tree and the server binary, and starts and drives
//! servers ([`support`]).
//!
//! The tests themselves are in `e2e/` and `external/`. They are test targets of `wukong-runtime`, so that cargo builds
//! the server for them. Shared helpers belong here, because this library is not recompiled when the server changes.

pub mod support;

use std::path::{Path, PathBuf};

/// Returns the root of the source tree.
///
/// # Panics
/// Panics if the test was not started by cargo.
#[must_use]
pub fn workspace_root() -> PathBuf {
    // Read the variable at run time instead of compile time, so that a cached build works in any clone of the
    // repository.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").expect("CARGO_MANIFEST_DIR is not set: use `cargo test`");
    let root = Path::new(&package).ancestors().find(|dir| dir.join("rust-toolchain.toml").is_file());
    root.expect("the package must be inside the source tree").to_path_buf()
}

/// Returns the path of the server under test: `WUKONGIM_BIN` if it is set, otherwise the binary that cargo built.
///
/// # Panics
/// Panics if neither `WUKONGIM_BIN` nor `CARGO_BIN_EXE_wukongim` is set, or if the file does not exist.
#[must_use]
pub fn server_binary() -> PathBuf {
    let path = std::env::var_os("WUKONGIM_BIN").or_else(|| std::env::var_os("CARGO_BIN_EXE_wukongim"));
    let path = path.expect("no server binary: use `cargo test` (cargo 1.94 or newer), or set WUKONGIM_BIN");
    // Tests run in their package's directory, but a relative `WUKONGIM_BIN` is relative to the root of the source tree.
    let path = workspace_root().join(path);
    assert!(path.is_file(), "no server binary at {}: correct or unset WUKONGIM_BIN", path.display());
    path
}
