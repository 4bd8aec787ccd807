//! Links the RocksDB library. `scripts/rocksdb.sh` builds it once and caches it for all Cargo profiles and all clones
//! of the repository.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The value of `ROCKSDB_LIB_DIR` in `.cargo/config.toml`. It stops librocksdb-sys from compiling its own RocksDB.
const PLACEHOLDER: &str = "/nonexistent";

fn main() {
    for variable in ["ROCKSDB_LIB_DIR", "WUKONG_CACHE", "CXX"] {
        println!("cargo::rerun-if-env-changed={variable}");
    }
    // If `ROCKSDB_LIB_DIR` is not the placeholder, librocksdb-sys provides RocksDB: it links the library in that
    // directory, or compiles RocksDB itself if the variable is unset.
    if env::var_os("ROCKSDB_LIB_DIR").is_none_or(|dir| dir != PLACEHOLDER) {
        return;
    }
    match cached_library_dir() {
        Ok(dir) => {
            println!("cargo::rerun-if-changed={}", dir.join("librocksdb.a").display());
            println!("cargo::rustc-link-search=native={}", dir.display());
            // RocksDB and LZ4 are static archives, but `static=` is omitted on purpose, so that rustc does not copy
            // them into this crate's rlib. Instead, rustc passes them to the linker last and in this order, as GNU ld
            // requires.
            println!("cargo::rustc-link-lib=rocksdb");
            println!("cargo::rustc-link-lib=lz4");
        }
        Err(error) => println!("cargo::error=cannot build RocksDB: {error}. Run `make setup` to see the cause."),
    }
}

/// Returns the directory of the cached library. If the library is not cached yet, builds it first, which takes 4 to 8
/// minutes on two cores.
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
