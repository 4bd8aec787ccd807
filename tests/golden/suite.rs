//! Compares samples with the golden files of all feature levels, and writes the file of the current level.

use crate::sampler::{Alternative, Sampler, first_segment};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::Path;
use wukong_api::store::levels::FEATURE_LEVEL;

/// The command that writes the files of the current level.
const UPDATE_COMMAND: &str = "UPDATE=1 cargo test --workspace --test golden";

pub fn hex(bytes: impl AsRef<[u8]>) -> String {
    bytes.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 15]).flat_map(|n| char::from_digit(n.into(), 16)).collect()
}

/// One line of a golden file.
#[derive(Debug)]
pub struct Line {
    /// The level of the file.
    pub level: u16,
    pub path: String,
    /// The encoded sample.
    pub text: String,
}

/// Builds a sample and returns its encoding as one line of text.
type Encoder = Box<dyn Fn(&Sampler<'_>) -> String>;

/// The formats of one golden file. A type that several of them contain is covered once, so they must encode it alike.
#[derive(Default)]
pub struct Suite {
    formats: Vec<(String, Encoder)>,
    /// The paths of the released samples that must not exist.
    reserved: Vec<&'static str>,
}

impl Suite {
    /// Adds a format. `name` is the first segment of the paths of its samples.
    pub fn add(&mut self, name: &str, encode: impl Fn(&Sampler<'_>) -> String + 'static) {
        assert!(!name.contains([' ', '.', ':']) && !self.has(name), "invalid or duplicate name: {name}");
        self.formats.push((name.into(), Box::new(encode)));
    }

    /// Declares that the released sample `path` must not exist. This is safe only if no release can produce it.
    pub fn reserve(&mut self, path: &'static str) {
        self.reserved.push(path);
    }

    pub fn has(&self, name: &str) -> bool {
        self.formats.iter().any(|(other, _)| other == name)
    }

    pub fn add_postcard<T: Serialize + DeserializeOwned + 'static>(&mut self, name: &str) {
        self.add(name, |s| hex(postcard::to_allocvec(&s.value::<T>()).unwrap()));
    }

    pub fn add_json<T: Serialize + DeserializeOwned + 'static>(&mut self, name: &str) {
        self.add(name, |s| serde_json::to_string(&s.value::<T>()).unwrap());
    }

    /// Checks the files `level-*/NAME.txt` of the repository, and returns their lines.
    pub fn check(&self, name: &str) -> Vec<Line> {
        let dir = wukong_tests::workspace_root().join("tests/fixtures/golden");
        let may_write = std::env::var_os("UPDATE").is_some();
        self.check_dir(&dir, name, FEATURE_LEVEL, may_write).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Checks the files in `dir` up to the level `current`. With `may_write`, replaces the file of that level,
    /// unless its folder has a file named `RELEASED`.
    pub fn check_dir(&self, dir: &Path, name: &str, current: u16, may_write: bool) -> anyhow::Result<Vec<Line>> {
        let file = |level| dir.join(format!("level-{level}/{name}.txt"));
        let read = |level| fs::read_to_string(file(level)).unwrap_or_default();
        let mut lines = Vec::new();
        for level in 1..current {
            let parse = |(path, text): (&str, &str)| Line { level, path: path.into(), text: text.into() };
            lines.extend(read(level).lines().map(|line| parse(line.split_once(' ').unwrap_or((line, "")))));
        }
        let mut search = Search::new(self);
        for path in &self.reserved {
            anyhow::ensure!(Search::new(self).encode(path).is_none(), "{name}: the sample {path} is reserved");
            lines.retain(|line| line.path != *path);
        }
        let changes = Vec::from_iter(lines.iter().filter_map(|line| {
            let text = search.encode(&line.path).unwrap_or_else(|| "(no such sample)".into());
            (text != line.text)
                .then(|| format!("level {}: {}\n  was {}\n  now {text}", line.level, line.path, line.text))
        }));
        anyhow::ensure!(
            changes.is_empty(),
            "{name}: {} samples of an earlier level have changed, which breaks rolling upgrades. Restore the encoding, \
             and append a variant, command or table instead (tests/fixtures/README.md).\n{}",
            changes.len(),
            changes[..changes.len().min(10)].join("\n")
        );
        let added = search.encode_uncovered();
        let expected = String::from_iter(added.iter().flat_map(|(path, text)| [path.as_str(), " ", text, "\n"]));
        let stored = read(current);
        if stored != expected {
            let [old, new] = [&stored, &expected].map(|text| BTreeSet::from_iter(text.lines()));
            let differences = Vec::from_iter(old.symmetric_difference(&new).copied().take(10)).join("\n");
            anyhow::ensure!(
                !file(current).with_file_name("RELEASED").exists(),
                "{name}: level {current} has been released. Restore the encoding, or raise FEATURE_LEVEL for an \
                 addition. Differences:\n{differences}"
            );
            anyhow::ensure!(
                may_write,
                "{} is out of date. Run `{UPDATE_COMMAND}`. Differences:\n{differences}",
                file(current).display()
            );
            fs::create_dir_all(file(current).parent().unwrap())?;
            fs::write(file(current), expected)?;
        }
        lines.extend(added.into_iter().map(|(path, text)| Line { level: current, path, text }));
        Ok(lines)
    }
}

/// A breadth-first search for the alternatives that no sample has selected.
struct Search<'a> {
    suite: &'a Suite,
    /// The keys of the alternatives that have a sample.
    covered: BTreeSet<String>,
    queue: VecDeque<Alternative>,
}

impl<'a> Search<'a> {
    fn new(suite: &'a Suite) -> Self {
        let root = |name: &String| Alternative { path: name.clone(), key: name.clone(), is_selected: false };
        Self { suite, covered: BTreeSet::new(), queue: suite.formats.iter().map(|(name, _)| root(name)).collect() }
    }

    /// Encodes the sample with this path. Returns `None` if the path does not exist.
    fn encode(&mut self, path: &str) -> Option<String> {
        let (name, encode) = self.suite.formats.iter().find(|(name, _)| name == first_segment(path))?;
        let alternatives = RefCell::default();
        let text = encode(&Sampler::new(path, &alternatives));
        let (selected, others): (Vec<_>, Vec<_>) = alternatives.take().into_iter().partition(|a| a.is_selected);
        let exists = name == path || selected.iter().any(|alternative| alternative.path == path);
        self.covered.extend(selected.into_iter().map(|alternative| alternative.key).chain([name.clone()]));
        self.queue.extend(others);
        exists.then_some(text)
    }

    /// Returns the samples that are still missing, by path.
    fn encode_uncovered(mut self) -> BTreeMap<String, String> {
        let mut samples = BTreeMap::new();
        while let Some(Alternative { path, key, .. }) = self.queue.pop_front() {
            if !self.covered.contains(&key) {
                let text = self.encode(&path).unwrap_or_else(|| panic!("a name in {path} contains `.` or `:`"));
                samples.insert(path, text);
            }
        }
        samples
    }
}

/// Checks the feature levels that the samples of the format `name` declare. `describe` builds a sample, and returns its
/// type number and its declared level.
pub fn check_levels(lines: &[Line], name: &str, describe: impl Fn(&Sampler<'_>) -> (u16, u16)) {
    let mut first_levels = BTreeMap::new();
    for Line { level, path, .. } in lines.iter().filter(|line| first_segment(&line.path) == name) {
        let (number, declared) = describe(&Sampler::new(path, &RefCell::default()));
        let first_level = *first_levels.entry(number).or_insert(*level);
        assert!(
            (first_level..=*level).contains(&declared),
            "{path} was added at level {level}, but declares level {declared}; correct its `min_level`"
        );
    }
    assert!(!first_levels.is_empty(), "{name} has no samples");
}
