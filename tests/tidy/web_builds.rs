//! Checks that the committed builds of the pages in `web/` are up to date.
//!
//! `web/build.mjs` records the inputs of each build in the page's `dist/built-from.txt`. Each line of that file has
//! either a file and its SHA-256 hash, or an npm package and its version.

use crate::tree;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

/// The files in `web/` that are inputs of every page.
const SHARED_SOURCES: [&str; 4] = ["api-types.d.ts", "build.mjs", "theme.css", "tsconfig.json"];
/// The package in `web/` that the chat page is built on.
const CLIENT_SOURCES: &str = "client/src/";

/// Returns one line for each file or npm package that has changed since the page that uses it was built.
pub fn stale_inputs() -> Vec<String> {
    let (web, listed) = (tree::root().join("web"), tree::list_files());
    // Hidden files (those whose name starts with a dot) are not inputs of a build.
    let paths = || listed.iter().filter(|path| !path.contains("/.")).filter_map(|path| path.strip_prefix("web/"));
    let lock = serde_json::from_str(&tree::read("web/package-lock.json").text).expect("npm writes JSON");
    let mut found = Vec::new();
    for page in paths().filter_map(|path| path.strip_suffix("index.html")) {
        let manifest = format!("{page}dist/built-from.txt");
        let is_input = |path: &str| path.starts_with(page) || (page == "chat/" && path.starts_with(CLIENT_SOURCES));
        let files = paths().filter(|path| is_input(path) && *path != manifest).chain(SHARED_SOURCES);
        let hashes = files.filter_map(|path| {
            Some((path, base16ct::lower::encode_string(&Sha256::digest(fs::read(web.join(path)).ok()?))))
        });
        let built_from = fs::read_to_string(web.join(&manifest)).unwrap_or_default();
        found.extend(
            changed_inputs(&built_from, &hashes.collect(), &lock).iter().map(|name| format!("web/{page}: {name}")),
        );
    }
    found
}

/// Returns the files and packages that differ from `built_from`, the content of a `built-from.txt`. `hashes` has the
/// current hash of each file, and `lock` is the parsed `package-lock.json`.
fn changed_inputs<'a>(built_from: &'a str, hashes: &BTreeMap<&'a str, String>, lock: &Value) -> Vec<&'a str> {
    let recorded: BTreeMap<&str, &str> = built_from.lines().filter_map(|line| line.rsplit_once(' ')).collect();
    let current = |name: &str| hashes.get(name).map(String::as_str).or(lock["packages"][name]["version"].as_str());
    let names: BTreeSet<&str> = recorded.keys().chain(hashes.keys()).copied().collect();
    names.into_iter().filter(|name| recorded.get(name).copied() != current(name)).collect()
}

#[test]
fn edited_new_and_removed_files_and_upgraded_packages_are_found() {
    let built_from = "same 1\nedited 1\nremoved 1\nkept 1.0\nupgraded 1.0\n";
    let hashes = [("same", "1".into()), ("edited", "2".into()), ("new", "1".into())].into();
    let lock = serde_json::json!({"packages": {
        "kept": {"version": "1.0"}, "upgraded": {"version": "1.1"}, "of another page": {"version": "1.0"},
    }});
    assert_eq!(changed_inputs(built_from, &hashes, &lock), ["edited", "new", "removed", "upgraded"]);
}
