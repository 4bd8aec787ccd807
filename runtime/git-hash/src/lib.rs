//! A macro that embeds the git commit of the build.
//!
//! With a build script, each new commit would recompile a whole package and its tests. With this macro, it recompiles
//! only the target that calls the macro.

use proc_macro::TokenStream;
use std::path::Path;
use std::process::Command;

/// Expands to the abbreviated hash of the current commit as a `&'static str`, or to `"unknown"` outside a git
/// repository. The environment variable `WUKONGIM_COMMIT` overrides the value at build time.
///
/// The calling package must be in a direct subdirectory of the repository.
#[proc_macro]
pub fn git_hash(_: TokenStream) -> TokenStream {
    let commit = git(&["rev-parse", "--short=12", "HEAD"]).unwrap_or_else(|| "unknown".to_owned());
    // Cargo recompiles the caller when an included file changes. A commit or a checkout changes one of these files.
    let branch = git(&["symbolic-ref", "HEAD"]);
    let names = ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref());
    let paths =
        names.filter_map(|name| git(&["rev-parse", "--git-path", name])).filter(|path| Path::new(path).is_file());
    let includes: String = paths.map(|path| format!("const _: &[u8] = include_bytes!({path:?});")).collect();
    format!("{{ {includes} option_env!(\"WUKONGIM_COMMIT\").unwrap_or({commit:?}) }}").parse().expect("valid tokens")
}

/// Runs git and returns its output. Returns `None` if git fails or is not installed.
fn git(args: &[&str]) -> Option<String> {
    // Name the repository explicitly. Otherwise git would use any repository in which the sources were unpacked.
    let git_dir = Path::new(&std::env::var_os("CARGO_MANIFEST_DIR")?).with_file_name(".git");
    let output = Command::new("git").arg("--git-dir").arg(git_dir).args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
