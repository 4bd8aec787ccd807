//! Rules that check the text of individual files.

use super::source::code_only;
use super::tree::File;
use std::fmt;
use std::path::Path;

/// A source file with more lines than this produces a warning.
pub const WARN_LINES: usize = 800;
/// A source file with more lines than this fails the test.
pub const LINES_MAX: usize = 1_000;
/// The maximum number of words in all Markdown files together.
pub const MARKDOWN_WORDS_MAX: usize = 170_000;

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

/// Returns the number of words in the Markdown files among `files`. As in `wc -w`, whitespace separates words.
pub fn markdown_words(files: &[File]) -> usize {
    files.iter().filter(|file| file.path.ends_with(".md")).map(|file| file.text.split_whitespace().count()).sum()
}

/// Reports the lines of a source file that have more than 120 characters. Documents and data files are exempt.
pub fn long_lines(file: &File) -> Vec<Finding> {
    if ![".rs", ".sh", ".py", ".ts", ".tsx", ".mjs", ".toml"].iter().any(|suffix| file.path.ends_with(suffix)) {
        return Vec::new();
    }
    let columns = |line: &str| Some(line.chars().count()).filter(|count| *count > 120);
    find_in_text(&file.path, &file.text, |line| columns(line).map(|count| format!("{count} columns")))
}

/// Reports ignored tests whose reason does not start with `needs ` or `slow: `.
pub fn unexplained_ignores(file: &File) -> Vec<Finding> {
    find_in_text(&file.path, &file.text, |line| {
        let reason = line.trim_start().strip_prefix("#[ignore")?;
        (!reason.starts_with(" = \"needs ") && !reason.starts_with(" = \"slow: ")).then(|| line.trim().to_owned())
    })
}

/// Reports `pub` functions and type aliases whose `Result` has a string as its error type.
pub fn string_errors(file: &File) -> Vec<Finding> {
    let mut in_public_signature = false;
    find_in_text(&file.path, &code_only(&file.text), |line| {
        let line = line.trim();
        in_public_signature |= ["pub fn ", "pub async fn ", "pub type "].iter().any(|start| line.starts_with(start));
        let result = line.rsplit_once("Result<").filter(|_| in_public_signature);
        in_public_signature &= !line.ends_with(['{', ';', '}']);
        let result = result?.1.trim_end_matches([' ', '{', ';']).strip_suffix('>')?;
        (result.ends_with(", String") || result.ends_with(" str")).then(|| line.to_owned())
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
    fn only_markdown_words_are_counted() {
        let files = [file("a.md", "one  two\nthree\n"), file("docs/b.md", "four"), file("c.rs", "fn c() {}")];
        assert_eq!(markdown_words(&files), 4);
    }

    #[test]
    fn unexplained_ignore_is_reported() {
        let text = "#[ignore]\n#[ignore = \"slow\"]\n#[ignore = \"needs Go\"]\n    #[ignore = \"slow: 20 s\"]";
        assert_eq!(lines(&unexplained_ignores(&file("x.rs", text))), [1, 2]);
    }

    #[test]
    fn public_string_error_is_reported() {
        let text = "pub fn a() -> Result<u8, String> {\npub fn b(\n) -> Result<(), &'static str> {\n\
                    fn c() -> Result<u8, String> {\npub fn d() -> Result<Map<u8, String>> {";
        assert_eq!(lines(&string_errors(&file("x.rs", text))), [1, 3]);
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
