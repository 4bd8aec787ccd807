//! Rules that check the text of individual files.

use super::source::code_only;
use super::tree::File;
use std::fmt;
use std::path::Path;

/// A source file with more lines than this produces a warning.
pub const WARN_LINES: usize = 800;
/// A source file with more lines than this fails the test.
pub const LINES_MAX: usize = 1_000;

/// A rule violation at one line of a file.
#[derive(Debug)]
pub struct Finding {
    file: String,
    line: usize,
    description: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, self.description)
    }
}

/// Returns the path and line count of each file with more than `limit` lines, longest first.
pub fn longer_than(files: &[File], limit: usize) -> Vec<(String, usize)> {
    let mut long: Vec<(String, usize)> =
        files.iter().map(|f| (f.path.clone(), f.text.lines().count())).filter(|(_, lines)| *lines > limit).collect();
    long.sort_by_key(|(_, lines)| std::cmp::Reverse(*lines));
    long
}

/// Reports the lines of a source file that have more than 120 characters. Documents and data files are exempt.
pub fn long_lines(file: &File) -> Vec<Finding> {
    if ![".rs", ".sh", ".py", ".ts", ".tsx", ".mjs", ".toml"].iter().any(|suffix| file.path.ends_with(suffix)) {
        return Vec::new();
    }
    let columns = |line: &str| Some(line.chars().count()).filter(|count| *count > 120);
    find_in_text(&file.path, &file.text, |line| columns(line).map(|count| format!("{count} columns")))
}

/// Reports the macros `todo!` and `unimplemented!`, and ignored tests whose reason does not start with `needs ` or
/// `slow: `.
pub fn unfinished(file: &File) -> Vec<Finding> {
    // `find_in_code` blanks string literals, so the reason is read from the original line.
    let mut originals = file.text.lines();
    find_in_code(file, |line| {
        let original = originals.next().unwrap_or_default().trim_start();
        if ["#[ignore = \"needs ", "#[ignore = \"slow: "].iter().any(|valid| original.starts_with(valid)) {
            return None;
        }
        let spaceless: String = line.chars().filter(|c| !c.is_whitespace()).collect();
        ["todo!(", "unimplemented!(", "#[ignore"]
            .into_iter()
            .find(|marker| spaceless.contains(marker))
            .map(str::to_owned)
    })
}

/// Reports uses of `HashMap` and `HashSet`, except in the file that defines the core's map types.
pub fn forbidden_maps(file: &File) -> Vec<Finding> {
    if file.path == "core/base/src/map.rs" {
        return Vec::new();
    }
    find_in_code(file, |line| ["HashMap", "HashSet"].into_iter().find(|name| has_word(line, name)).map(str::to_owned))
}

/// Reports uses of `std` or of a system clock. `extern crate std` is allowed only under `cfg(test)`.
pub fn std_or_clock_uses(file: &File) -> Vec<Finding> {
    let mut previous_line = String::new();
    find_in_code(file, move |line| {
        let for_tests = line.contains("cfg(test)") || previous_line.contains("cfg(test)");
        if !line.trim().is_empty() {
            previous_line = line.to_owned();
        }
        ["std::", "Instant::now", "SystemTime"]
            .into_iter()
            .find(|name| has_word(line, name))
            .or_else(|| {
                (line.contains("extern crate std") && !for_tests).then_some("extern crate std outside cfg(test)")
            })
            .map(str::to_owned)
    })
}

/// Reports the crate root `file` if it does not contain `#![forbid(unsafe_code)]`.
pub fn lacks_forbid_unsafe(file: &File) -> Option<Finding> {
    let code: String = code_only(&file.text).chars().filter(|c| !c.is_whitespace()).collect();
    (!code.contains("#![forbid(unsafe_code)]")).then(|| Finding {
        file: file.path.clone(),
        line: 1,
        description: "no #![forbid(unsafe_code)]".to_owned(),
    })
}

/// Returns the host-specific paths and registry hostnames that no file may contain. `root` is the path of the
/// repository. The patterns are assembled from parts, because otherwise this file would violate the rule itself.
pub fn host_patterns(root: &Path) -> Vec<String> {
    let mut patterns: Vec<String> = ["root", "home", "work", "Users"]
        .into_iter()
        .map(|folder| format!("/{folder}/"))
        .chain(registry_hosts())
        .collect();
    let own_dirs = [Some(root.to_path_buf()), std::env::var_os("HOME").map(Into::into)];
    // The length check skips a path such as `/`, which is not specific to this host.
    patterns.extend(own_dirs.into_iter().flatten().map(|p| format!("{}/", p.display())).filter(|p| p.len() > 3));
    patterns
}

/// Paths inside the container image that are exempt from [`host_patterns`]. They are the same on every host, and
/// existing Docker Compose files use them.
const CONTAINER_PATHS: [&str; 2] = ["/root/wukongim", "/home/app"];

fn registry_hosts() -> impl Iterator<Item = String> {
    [
        ("crates", "io"),
        ("registry.npmjs", "org"),
        ("pypi", "org"),
        ("files.pythonhosted", "org"),
        ("proxy.golang", "org"),
        ("repo1.maven", "org"),
        ("repo.maven.apache", "org"),
        ("deb.debian", "org"),
    ]
    .into_iter()
    .map(|(host, tld)| format!("{host}.{tld}"))
}

/// Reports each line of `file` that contains one of `patterns` (see [`host_patterns`]).
pub fn host_specific_names(file: &File, patterns: &[String]) -> Vec<Finding> {
    let matcher = |line: &str| {
        // Cargo always writes the registry URL into the lock file.
        if file.path.ends_with("Cargo.lock") && line.starts_with("source = \"registry+") {
            return None;
        }
        patterns.iter().find(|p| contains_at_path_start(line, p)).cloned()
    };
    find_in_text(&file.path, &file.text, matcher)
}

/// Returns `true` if `line` contains `pattern`. A pattern that starts with `/` matches only at the start of a path, not
/// inside a longer path or a URL. It never matches one of the [`CONTAINER_PATHS`].
fn contains_at_path_start(line: &str, pattern: &str) -> bool {
    let is_path_char = |c: char| c.is_alphanumeric() || "_.~-/}*)>]".contains(c);
    line.match_indices(pattern).any(|(at, _)| {
        let rest = |path: &&str| line[at..].strip_prefix(path);
        if CONTAINER_PATHS.iter().filter_map(rest).any(|rest| !rest.starts_with(char::is_alphanumeric)) {
            return false;
        }
        let before = line[..at].chars().next_back();
        let at_path_start = !pattern.starts_with('/') || !before.is_some_and(is_path_char);
        // A path after `file://` still counts as the start of a path.
        at_path_start || line[..at].ends_with("file://")
    })
}

/// Returns `true` if `line` contains `word` as a whole word, and not just as part of a longer identifier.
fn has_word(line: &str, word: &str) -> bool {
    let is_word_char = |c: char| c == '_' || c.is_alphanumeric();
    line.match_indices(word).any(|(at, _)| {
        let after = line[at + word.len()..].chars().next();
        !line[..at].chars().next_back().is_some_and(is_word_char)
            && (word.ends_with("::") || !after.is_some_and(is_word_char))
    })
}

/// Like [`find_in_text`], but blanks out comments and literals first.
fn find_in_code(file: &File, matcher: impl FnMut(&str) -> Option<String>) -> Vec<Finding> {
    find_in_text(&file.path, &code_only(&file.text), matcher)
}

/// Calls `matcher` for each line in order. Reports the lines for which it returns a description.
fn find_in_text(path: &str, text: &str, mut matcher: impl FnMut(&str) -> Option<String>) -> Vec<Finding> {
    let found =
        |(n, line)| matcher(line).map(|description| Finding { file: path.to_owned(), line: n + 1, description });
    text.lines().enumerate().filter_map(found).collect()
}

mod tests {
    use super::*;

    fn file(path: &str, text: &str) -> File {
        File { path: path.to_owned(), text: text.to_owned() }
    }

    fn lines(findings: &[Finding]) -> Vec<usize> {
        findings.iter().map(|f| f.line).collect()
    }

    #[test]
    fn long_files_are_reported() {
        let files = [file("short.rs", "x\n"), file("a.rs", &"x\n".repeat(801)), file("b.rs", &"x\n".repeat(1_001))];
        assert_eq!(longer_than(&files, WARN_LINES), [("b.rs".to_owned(), 1_001), ("a.rs".to_owned(), 801)]);
        assert_eq!(longer_than(&files, LINES_MAX).len(), 1);
    }

    #[test]
    fn unfinished_code_is_reported() {
        let bad = "fn a() {\n    todo!()\n}\nfn b() { unimplemented! (\"later\") }\n\
                   #[ ignore = \"slow\" ]\nfn c() {}\n#[ignore]";
        assert_eq!(lines(&unfinished(&file("x.rs", bad))), [2, 4, 5, 7]);
        assert!(unfinished(&file("x.rs", "// todo!() was here\nlet s = \"#[ignore]\"; ignored();")).is_empty());
        assert!(unfinished(&file("x.rs", "#[ignore = \"needs Go\"]\n    #[ignore = \"slow: 20 s\"]")).is_empty());
    }

    #[test]
    fn forbidden_hash_maps_are_reported() {
        let bad = "use hashbrown::HashMap;\ntype T = hashbrown::hash_set::HashSet<u8>;\n\
                   fn f(m: std::collections::HashMap<u8, u8>) {}";
        assert_eq!(lines(&forbidden_maps(&file("core/src/x.rs", bad))), [1, 2, 3]);
        assert!(forbidden_maps(&file("core/base/src/map.rs", bad)).is_empty());
        assert!(
            forbidden_maps(&file("core/src/x.rs", "// a HashMap<\nuse crate::Map; struct HashMapLike;")).is_empty()
        );
    }

    #[test]
    fn std_and_clock_uses_are_reported() {
        let bad = "use std::fmt;\nlet t = Instant::now();\nlet s: SystemTime;\n\
                   fn f() -> ::std::string::String {}\nextern crate std;";
        assert_eq!(lines(&std_or_clock_uses(&file("core/src/x.rs", bad))), [1, 2, 3, 4, 5]);
        let good = "use core::fmt;\nlet t = now.Instant;\nmy_std::f();\n//! std::fmt\n#[cfg(test)]\nextern crate std;";
        assert!(std_or_clock_uses(&file("core/src/x.rs", good)).is_empty());
    }

    #[test]
    fn missing_forbid_unsafe_is_reported() {
        assert!(lacks_forbid_unsafe(&file("lib.rs", "#![no_std]\n#![deny(unsafe_code)]")).is_some());
        assert!(lacks_forbid_unsafe(&file("lib.rs", "// #![forbid(unsafe_code)]")).is_some());
        assert!(lacks_forbid_unsafe(&file("lib.rs", "//! Doc.\n#![forbid(unsafe_code)]")).is_none());
    }

    #[test]
    fn host_specific_paths_are_reported() {
        let patterns = host_patterns(Path::new("/srv/checkout"));
        let path_in = |folder: &str| format!("/{folder}/me/tree");
        let bad = [
            path_in("home"),
            format!("let p = \"{}\";", path_in("work")),
            format!("cd {} && make", path_in("root")),
            format!("file://{}", path_in("Users")),
            "/srv/checkout/core".to_owned(),
            format!("{}le", CONTAINER_PATHS[1]),
            format!("\"resolved\": \"https://registry.npmjs.{}/x.tgz\"", "org"),
            format!("source = \"registry+https://github.com/rust-lang/crates.{}-index\"", "io"),
        ]
        .join("\n");
        assert_eq!(lines(&host_specific_names(&file("docs/x.md", &bad), &patterns)), [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(lines(&host_specific_names(&file("fuzz/Cargo.lock", &bad), &patterns)), [1, 2, 3, 4, 5, 6, 7]);
        let good = format!(
            "$HOME/.cache\n~/x\n$DIR{}\nexample.com{}\n#!/usr/bin/env bash\nnet{}\n./data:{}",
            path_in("home"),
            path_in("work"),
            path_in("work"),
            CONTAINER_PATHS.join(":")
        );
        assert!(host_specific_names(&file("docs/x.md", &good), &patterns).is_empty());
    }

    #[test]
    fn long_source_line_is_reported() {
        let text = format!("{}\n{}\n", "é".repeat(120), "x".repeat(121));
        assert_eq!(lines(&long_lines(&file("x.rs", &text))), [2]);
        assert!(long_lines(&file("x.md", &text)).is_empty());
    }
}
