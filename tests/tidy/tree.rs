//! Loads the input of the lint rules: the files of the repository and the output of cargo commands.

use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// A text file. Its path is relative to the repository root and uses `/` as the separator.
#[derive(Clone, Debug)]
pub struct File {
    pub path: String,
    pub text: String,
}

impl File {
    pub fn is_shell_script(&self) -> bool {
        let first = self.text.lines().next().unwrap_or_default();
        first.starts_with("#!") && first.ends_with("sh") || self.path.ends_with(".sh")
    }
}

/// Returns the root directory of the repository.
pub fn root() -> PathBuf {
    wukong_tests::workspace_root()
}

/// Returns all UTF-8 files of the repository, including untracked files that git does not ignore.
pub fn text_files() -> &'static [File] {
    static FILES: OnceLock<Vec<File>> = OnceLock::new();
    FILES.get_or_init(|| {
        let files: Vec<File> = list_files().iter().filter_map(|path| try_read(path)).collect();
        assert!(files.iter().any(|f| f.path == "Cargo.toml"), "the file list is incomplete: Cargo.toml is missing");
        files
    })
}

/// Returns the Rust files in `dir`, or all of them if `dir` is empty.
pub fn rust_files(dir: &str) -> Vec<File> {
    text_files().iter().filter(|f| f.path.starts_with(dir) && f.path.ends_with(".rs")).cloned().collect()
}

/// Returns the sources of the `no_std` crates in `core/`. Excludes their integration tests, `core/testkit` and the
/// build check in `core/no-std-check`.
pub fn core_sources() -> Vec<File> {
    let mut files = rust_files("core/");
    let is_excluded = |path: &str| path.starts_with("core/testkit/") || path.starts_with("core/no-std-check/");
    files.retain(|file| file.path.contains("/src/") && !is_excluded(&file.path));
    files
}

pub fn read(path: &str) -> File {
    try_read(path).unwrap_or_else(|| panic!("{path} cannot be read as text"))
}

fn try_read(path: &str) -> Option<File> {
    let text = fs::read_to_string(root().join(path)).ok()?;
    Some(File { path: path.to_owned(), text })
}

/// Lists the files of the repository with git. If that fails, for example in an unpacked source archive, walks the
/// directories instead.
pub fn list_files() -> Vec<String> {
    let git = Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output();
    if let Ok(out) = git
        && out.status.success()
        && !out.stdout.is_empty()
    {
        return String::from_utf8_lossy(&out.stdout).split('\0').filter(|p| !p.is_empty()).map(str::to_owned).collect();
    }
    let mut found = Vec::new();
    walk(&root(), "", &mut found);
    found
}

fn walk(root: &Path, dir: &str, found: &mut Vec<String>) {
    for entry in fs::read_dir(root.join(dir)).into_iter().flatten().flatten() {
        let Ok(name) = entry.file_name().into_string() else {
            continue;
        };
        let path = if dir.is_empty() { name.clone() } else { format!("{dir}/{name}") };
        let Ok(kind) = entry.file_type() else {
            continue;
        };
        let skipped = matches!(name.as_str(), ".git" | "target" | "node_modules");
        if kind.is_dir() && !skipped {
            walk(root, &path, found);
        } else if kind.is_file() {
            found.push(path);
        }
    }
}

/// Returns the error message for each script that `bash -n` rejects.
pub fn unparsable_scripts(paths: &[String]) -> Vec<String> {
    let parse = |path: &String| {
        let out = Command::new("bash").arg("-n").arg(root().join(path)).output().expect("bash runs");
        (!out.status.success()).then(|| format!("{path}: {}", String::from_utf8_lossy(&out.stderr).trim()))
    };
    paths.iter().filter_map(parse).collect()
}

/// Returns the `cargo metadata` of the workspace for the host platform only, because the dependencies of other
/// platforms may not be downloaded.
pub fn metadata() -> &'static Value {
    static METADATA: OnceLock<Value> = OnceLock::new();
    METADATA.get_or_init(|| {
        let host = host_triple();
        let args = ["metadata", "--format-version", "1", "--filter-platform", host.as_str()];
        cargo_json(&[&args[..], &["--offline"]].concat())
            .or_else(|_| cargo_json(&args))
            .unwrap_or_else(|error| panic!("cargo metadata failed; `cargo fetch` downloads what it needs:\n{error}"))
    })
}

/// Returns the `cargo metadata` of each crate outside the main workspace. The output lists only direct dependencies, so
/// cargo does not need to resolve or download anything.
pub fn separate_workspaces() -> Vec<Value> {
    ["core/no-std-check/Cargo.toml"]
        .into_iter()
        .filter(|path| root().join(path).exists())
        .map(|path| {
            cargo_json(&["metadata", "--format-version", "1", "--no-deps", "--offline", "--manifest-path", path])
                .unwrap_or_else(|error| panic!("cargo cannot read {path}:\n{error}"))
        })
        .collect()
}

/// Returns the `cargo tree` output for a build of only `package`. `cargo metadata` is not suitable for this, because it
/// also includes the features that other packages enable in shared dependencies.
pub fn dependency_tree(package: &str) -> String {
    let args = ["tree", "--offline", "--edges", "normal", "--prefix", "depth", "--package", package];
    let tree = cargo_stdout(&args).unwrap_or_else(|error| panic!("cargo tree failed:\n{error}"));
    let tree = String::from_utf8_lossy(&tree).into_owned();
    assert!(tree.starts_with(&format!("0{package} ")), "unexpected cargo tree output for {package}: {tree}");
    tree
}

fn cargo_json(args: &[&str]) -> Result<Value, String> {
    serde_json::from_slice(&cargo_stdout(args)?).map_err(|e| e.to_string())
}

fn cargo_stdout(args: &[&str]) -> Result<Vec<u8>, String> {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let out = Command::new(program).args(args).current_dir(root()).output().map_err(|e| e.to_string())?;
    if out.status.success() { Ok(out.stdout) } else { Err(String::from_utf8_lossy(&out.stderr).into_owned()) }
}

fn host_triple() -> String {
    let program = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let out = Command::new(program).arg("-vV").current_dir(root()).output().expect("rustc runs");
    let text = String::from_utf8_lossy(&out.stdout);
    text.lines().find_map(|line| line.strip_prefix("host: ")).expect("rustc -vV names its host").to_owned()
}
