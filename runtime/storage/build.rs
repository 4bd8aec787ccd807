//! Links the RocksDB library that `scripts/rocksdb.sh` builds once and caches for all profiles and clones.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The value of `ROCKSDB_LIB_DIR` in `.cargo/config.toml`.
const PLACEHOLDER: &str = "/nonexistent";

fn main() {
    for variable in ["ROCKSDB_LIB_DIR", "WUKONG_CACHE", "CXX"] {
        println!("cargo::rerun-if-env-changed={variable}");
    }
    // Without the placeholder, librocksdb-sys provides RocksDB: it links the library in `ROCKSDB_LIB_DIR`, or compiles
    // RocksDB itself if the variable is unset.
    if env::var_os("ROCKSDB_LIB_DIR").is_none_or(|dir| dir != PLACEHOLDER) {
        return;
    }
    match cached_library_dir() {
        Ok(dir) => {
            println!("cargo::rerun-if-changed={}", dir.join("librocksdb.a").display());
            println!("cargo::rustc-link-search=native={}", dir.display());
            // RocksDB and LZ4 are static archives. Without `static=` rustc does not copy them into this crate's rlib.
            // It passes them to the linker last and in this order, which GNU ld requires.
            println!("cargo::rustc-link-lib=rocksdb");
            println!("cargo::rustc-link-lib=lz4");
        }
        Err(error) => println!("cargo::error=cannot build RocksDB: {error}. Run `make setup` to see the cause."),
    }
}

/// Builds the library unless it is cached, which takes 4 to 8 minutes on two cores, and returns its directory.
fn cached_library_dir() -> Result<PathBuf, String> {
    // Cargo runs a build script in the directory of its package.
    let script = Path::new("../../scripts/rocksdb.sh");
    println!("cargo::rerun-if-changed={}", script.display());
    let output = Command::new(script).stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| format!("{}: {error}", script.display()))?;
    if !output.status.success() {
        return Err(format!("{} failed with {}", script.display(), output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().into())
}
