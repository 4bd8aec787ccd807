//! Reads the mutants in `sim/mutants/*.toml` and inserts them into source text.
//!
//! A *mutant* is a deliberate bug that the tests must detect. Production code contains none. `make mutants` inserts all
//! of them into a copy of the source code, builds the copy once, and selects one mutant per process with the
//! environment variable [`SELECTOR`]. `README.md` in this folder describes the file format.

#![forbid(unsafe_code)]

use serde::Deserialize;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The environment variable that holds the active mutant's position in the list that [`load`] returns.
pub const SELECTOR: &str = "WUKONG_MUTANT";

/// One deliberate bug, and the checks that must detect it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mutant {
    /// The wrong behavior, in one sentence.
    pub bug: String,
    /// The simulation that must violate an invariant, if any.
    pub simulation: Option<Workload>,
    /// A scenario file that several mutants share, relative to `tests/scenarios`. The simulation runs it first.
    pub scenario: Option<PathBuf>,
    /// Tests that must pass without the mutant and fail with it. Each entry is a test binary followed by name filters.
    #[serde(default)]
    pub fails: Vec<String>,
    /// Ignored tests that need the mutant and must pass with it, in the same form as `fails`.
    #[serde(default)]
    pub passes: Vec<String>,
    /// The changes to the source code.
    pub edit: Vec<Edit>,
}

/// A workload of `sim search`, or of `sim-runtime`.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// One node.
    SingleNode,
    /// One node that gets only API requests.
    Requests,
    /// Three nodes.
    Cluster,
    /// The Raft layer only.
    Raft,
    /// Whole nodes under madsim (`sim-runtime deploy`).
    Deployment,
}

/// One change to a source file. At most one anchor is set. Without an anchor, the code is appended to the file.
///
/// An *anchor* is one or more consecutive lines of code that occur exactly once in the file. Indentation, blank lines
/// and comment lines are ignored.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Edit {
    /// The path of the file, relative to the repository root.
    pub file: PathBuf,
    /// The anchor after which the code is inserted.
    pub after: Option<String>,
    /// The anchor before which the code is inserted.
    pub before: Option<String>,
    /// The anchor that the code replaces.
    pub replace: Option<String>,
    /// The Rust code. The word `ACTIVE` becomes an expression that is `true` if this mutant is selected.
    pub code: String,
}

/// The reason why mutants could not be read or inserted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file could not be read.
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, std::io::Error),
    /// A TOML file is invalid.
    #[error("{0}: {1}")]
    Parse(PathBuf, toml::de::Error),
    /// Two files define a mutant with this name.
    #[error("the mutant {0} is defined twice; rename one of them")]
    Duplicate(String),
    /// An anchor does not identify one position.
    #[error("mutant {mutant}: its anchor occurs {count} times in {file}, but must occur once; update it:\n{anchor}")]
    Anchor {
        /// The name of the mutant.
        mutant: String,
        /// The file that was searched.
        file: PathBuf,
        /// The text of the anchor.
        anchor: String,
        /// The number of occurrences.
        count: usize,
    },
    /// An edit has several anchors, or lies in the lines that another edit replaces.
    #[error("mutant {0}: an edit has several anchors, or overlaps the lines that another edit replaces")]
    Overlap(String),
}

fn read(path: &Path) -> Result<String, Error> {
    std::fs::read_to_string(path).map_err(|error| Error::Read(path.to_owned(), error))
}

/// Reads all mutants of the repository at `root`, by name.
///
/// # Errors
/// Returns an error if a file cannot be read or parsed, or if a name is used twice.
pub fn load(root: &Path) -> Result<BTreeMap<String, Mutant>, Error> {
    let folder = root.join("sim/mutants");
    let entries = std::fs::read_dir(&folder).map_err(|error| Error::Read(folder, error))?;
    let mut all = BTreeMap::new();
    for path in entries.flatten().map(|entry| entry.path()) {
        if path.extension().is_none_or(|extension| extension != "toml") || path.ends_with("Cargo.toml") {
            continue;
        }
        let mutants: BTreeMap<String, Mutant> = toml::from_str(&read(&path)?).map_err(|e| Error::Parse(path, e))?;
        for (name, mutant) in mutants {
            if all.insert(name.clone(), mutant).is_some() {
                return Err(Error::Duplicate(name));
            }
        }
    }
    Ok(all)
}

/// Returns the new text of each file that `mutants` change, by path relative to `root`.
///
/// # Errors
/// Returns one error for each edit that cannot be applied.
pub fn insert(root: &Path, mutants: &BTreeMap<String, Mutant>) -> Result<BTreeMap<PathBuf, String>, Vec<Error>> {
    let mut by_file = BTreeMap::<&Path, Vec<_>>::new();
    for (number, (name, mutant)) in mutants.iter().enumerate() {
        for edit in &mutant.edit {
            by_file.entry(&edit.file).or_default().push((number, name.as_str(), edit));
        }
    }
    let mut files = BTreeMap::new();
    let mut errors = Vec::new();
    for (file, edits) in by_file {
        match read(&root.join(file)) {
            Ok(text) => drop(files.insert(file.to_owned(), apply(&text, &edits, &mut errors))),
            Err(error) => errors.push(error),
        }
    }
    if errors.is_empty() { Ok(files) } else { Err(errors) }
}

/// Applies `edits` to `text`. Each edit comes with the number and name of its mutant.
fn apply(text: &str, edits: &[(usize, &str, &Edit)], errors: &mut Vec<Error>) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let mut located = Vec::new();
    for &(number, name, edit) in edits {
        match locate(&lines, name, edit) {
            Ok(range) => located.push((range, name, edit.code.replace("ACTIVE", &format!("is_mutant({number})")))),
            Err(error) => errors.push(error),
        }
    }
    located.sort_by_key(|(range, ..)| (range.start, range.end));
    let switch = switch();
    let mut result = Vec::new();
    let mut next = 0;
    for (range, name, code) in &located {
        match lines.get(next..range.start) {
            Some(unchanged) => result.extend(unchanged),
            None => errors.push(Error::Overlap((*name).to_owned())),
        }
        result.push(code.as_str());
        next = range.end;
    }
    result.extend(&lines[next..]);
    result.push(&switch);
    result.join("\n")
}

/// Returns the source code of `is_mutant`, which checks whether a mutant is active. Each changed file gets a copy.
fn switch() -> String {
    format!(
        "fn is_mutant(number: usize) -> bool {{
            extern crate std;
            static SELECTED: std::sync::OnceLock<Option<usize>> = std::sync::OnceLock::new();
            *SELECTED.get_or_init(|| std::env::var({SELECTOR:?}).ok()?.parse().ok()) == Some(number)
        }}\n"
    )
}

/// Returns the lines that `edit` replaces. The range is empty for an insertion.
fn locate(lines: &[&str], mutant: &str, edit: &Edit) -> Result<Range<usize>, Error> {
    let find = |anchor: &String| match occurrences(lines, anchor).as_slice() {
        [only] => Ok(only.clone()),
        all => {
            let mutant = mutant.to_owned();
            let file = edit.file.clone();
            Err(Error::Anchor { mutant, file, anchor: anchor.clone(), count: all.len() })
        }
    };
    match (&edit.after, &edit.before, &edit.replace) {
        (None, None, None) => Ok(lines.len()..lines.len()),
        (Some(anchor), None, None) => find(anchor).map(|range| range.end..range.end),
        (None, Some(anchor), None) => find(anchor).map(|range| range.start..range.start),
        (None, None, Some(anchor)) => find(anchor),
        _ => Err(Error::Overlap(mutant.to_owned())),
    }
}

fn occurrences(lines: &[&str], anchor: &str) -> Vec<Range<usize>> {
    let is_code = |line: &str| !line.is_empty() && !line.starts_with("//");
    let anchor: Vec<&str> = anchor.lines().map(str::trim).filter(|line| is_code(line)).collect();
    let code: Vec<_> = lines.iter().map(|line| line.trim()).enumerate().filter(|(_, line)| is_code(line)).collect();
    code.windows(anchor.len().max(1))
        .filter(|window| window.iter().map(|(_, line)| line).eq(&anchor))
        .map(|window| window[0].0..window[window.len() - 1].0 + 1)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "a();\n// comment\nb();\na();\nc();";

    fn apply_one(anchor: &str) -> (String, usize) {
        let edit: Edit = toml::from_str(&format!("file = 'x'\ncode = 'ACTIVE'\n{anchor}")).unwrap();
        let mut errors = Vec::new();
        let text = apply(SOURCE, &[(7, "Example", &edit)], &mut errors);
        (text.replace(&switch(), "").replace("is_mutant(7)", "X").replace("();", "").replace('\n', " "), errors.len())
    }

    #[test]
    fn code_is_inserted_at_its_anchor() {
        assert_eq!(apply_one("after = 'b();'"), ("a // comment b X a c ".to_owned(), 0));
        assert_eq!(apply_one("before = \"a();\\nc();\""), ("a // comment b X a c ".to_owned(), 0));
        assert_eq!(apply_one("replace = \"a();\\n  b();\""), ("X a c ".to_owned(), 0));
        assert_eq!(apply_one(""), ("a // comment b a c X ".to_owned(), 0));
    }

    #[test]
    fn missing_or_ambiguous_anchor_is_an_error() {
        for anchor in ["after = 'a();'", "after = 'd();'", "after = ''", "after = 'b();'\nbefore = 'c();'"] {
            assert_eq!(apply_one(anchor).1, 1, "{anchor}");
        }
    }
}
