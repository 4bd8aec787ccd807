//! Links the RocksDB library that `scripts/rocksdb.sh` provides, and describes the build in `WUKONG_BUILD`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

/// The value of `ROCKSDB_LIB_DIR` in `.cargo/config.toml`. It stops librocksdb-sys from compiling its own RocksDB.
const PLACEHOLDER: &str = "/nonexistent";

fn main() {
    for variable in ["ROCKSDB_LIB_DIR", "WUKONG_CACHE", "CXX"] {
        println!("cargo::rerun-if-env-changed={variable}");
    }
    match link_library() {
        Ok(origin) => println!("cargo::rustc-env=WUKONG_BUILD={} build, {origin}", profile_name()),
        Err(error) => println!("cargo::error=no RocksDB library: {error}"),
    }
}

/// Links the library and returns a description of its origin.
fn link_library() -> Result<&'static str, String> {
    // Without the placeholder, librocksdb-sys compiles RocksDB itself, or links the library in the given directory.
    let Some(dir) = env::var_os("ROCKSDB_LIB_DIR") else {
        if is_for_macos() {
            return Err("librocksdb-sys would compile it without F_FULLFSYNC. Run cargo in the repository.".into());
        }
        return Ok("RocksDB from source");
    };
    if dir != PLACEHOLDER {
        return find_library(Path::new(&dir)).map(|_| "RocksDB from ROCKSDB_LIB_DIR");
    }
    let dir = cached_library_dir().map_err(|error| format!("{error}. Run `make setup` to see the cause."))?;
    let library = find_library(&dir)?;
    println!("cargo::rerun-if-changed={}", library.display());
    println!("cargo::rustc-link-search=native={}", dir.display());
    if library.ends_with("librocksdb.so") {
        return Ok("prebuilt RocksDB");
    }
    // RocksDB and LZ4 are static archives, but `static=` is omitted on purpose, so that rustc does not copy them into
    // this crate's rlib. Instead, rustc passes them to the linker last and in this order, as GNU ld requires.
    println!("cargo::rustc-link-lib=rocksdb");
    println!("cargo::rustc-link-lib=lz4");
    Ok("RocksDB from source")
}

/// Returns the file in `dir` that the linker uses.
fn find_library(dir: &Path) -> Result<PathBuf, String> {
    let library = ["librocksdb.so", "librocksdb.a"].map(|name| dir.join(name)).into_iter().find(|path| path.exists());
    let missing = || format!("{} has no librocksdb.a or .so. Correct or unset ROCKSDB_LIB_DIR.", dir.display());
    let library = library.ok_or_else(missing)?;
    if is_for_macos() {
        check_full_sync(&library)?;
    }
    Ok(library)
}

fn is_for_macos() -> bool {
    env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "macos")
}

/// Fails unless `library` syncs with `F_FULLFSYNC`. With plain `fsync`, macOS loses acknowledged writes in a power cut.
fn check_full_sync(library: &Path) -> Result<(), String> {
    // RocksDB has this error message only if it makes the call.
    const MESSAGE: &[u8] = b"fcntl(F_FULLFSYNC)";
    let content = fs::read(library).map_err(|error| format!("{}: {error}", library.display()))?;
    if !content.windows(MESSAGE.len()).any(|window| window == MESSAGE) {
        return Err(format!("{} does not use F_FULLFSYNC. Compile it with -DHAVE_FULLFSYNC.", library.display()));
    }
    Ok(())
}

/// Returns the directory of the cached library. Downloads or compiles the library first if it is missing.
fn cached_library_dir() -> Result<PathBuf, String> {
    // Cargo runs a build script in the directory of its package.
    let script = Path::new("../../scripts/rocksdb.sh");
    println!("cargo::rerun-if-changed={}", script.display());
    // `PROFILE` is `release` for every profile that inherits from it, such as `dist` and `bench`.
    let variant = if env::var("PROFILE").is_ok_and(|profile| profile == "release") { "release" } else { "dev" };
    let output = Command::new(script).arg(variant).stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| format!("{}: {error}", script.display()))?;
    if !output.status.success() {
        return Err(format!("{} failed with {}", script.display(), output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().into())
}

/// Returns the name of the cargo profile. Cargo reveals it only in `OUT_DIR`, which is below `<profile>/build`.
fn profile_name() -> String {
    let out_dir = env::var("OUT_DIR").unwrap_or_default();
    let name = out_dir.rsplit('/').skip_while(|name| *name != "build").nth(1).unwrap_or("unknown");
    if name == "debug" { "dev" } else { name }.to_owned()
}
