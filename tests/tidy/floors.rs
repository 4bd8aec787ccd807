//! The floors of the core. A room is a folder or file of `core/src`; it imports from its own floor and from those below, and no two rooms
//! import each other, not even by way of others.

use super::tree::File;
use std::collections::{BTreeMap, BTreeSet};

/// From the ground to the top.
const FLOORS: &[&[&str]] = &[
    &["counters", "error", "ids", "limits", "map", "meters", "mutants", "pages", "rng", "shared", "time", "trail"],
    &["api", "config", "founding", "raft", "route", "store", "tables"],
    &["input", "link", "mail", "note", "output"],
    &["ctx", "reclaim", "system"],
    &["conn", "hook", "pusher", "slot", "user"],
    &["audit", "call", "channel", "flight", "shard"],
];

/// Where a room is imported: file and line.
type Place = String;

fn floor(room: &str) -> Option<usize> {
    FLOORS.iter().position(|rooms| rooms.contains(&room))
}

/// The room of a file, from its path below `core/src/`.
fn room(path: &str) -> &str {
    let name = path.trim_start_matches("core/src/");
    name.split_once('/').map_or_else(|| name.trim_end_matches(".rs"), |(folder, _)| folder)
}

/// Which rooms each room names, and where first.
fn imports(files: &[File]) -> BTreeMap<(&str, &str), Place> {
    let mut found = BTreeMap::new();
    for file in files.iter().filter(|f| f.path != "core/src/lib.rs") {
        for (number, line) in file.text.lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with("//")) {
            for named in line.split("crate::").skip(1) {
                let end = named.find(|c: char| !(c.is_alphanumeric() || c == '_')).unwrap_or(named.len());
                let (from, to) = (room(&file.path), &named[..end]);
                if from != to {
                    found.entry((from, to)).or_insert_with(|| format!("{}:{}", file.path, number + 1));
                }
            }
        }
    }
    found
}

pub fn climbing(files: &[File]) -> Vec<String> {
    let judge = |((from, to), place): ((&str, &str), Place)| match (floor(from), floor(to)) {
        (Some(own), Some(other)) if other <= own => None,
        (Some(_), Some(_)) => Some(format!("{place}: {from} -> {to}: upwards")),
        (None, _) => Some(format!("{place}: {from} has no floor; give it one in tests/tidy/floors.rs")),
        (_, None) => Some(format!("{place}: {from} -> {to}: not a room; name the room that defines it")),
    };
    imports(files).into_iter().filter_map(judge).collect()
}

pub fn circles(files: &[File]) -> Vec<String> {
    let imports = imports(files);
    let reaches = |from: &str, to: &str| {
        let (mut seen, mut open) = (BTreeSet::new(), vec![from]);
        while let Some(room) = open.pop() {
            let next = imports.keys().filter(|(a, _)| *a == room).map(|(_, b)| *b);
            open.extend(next.filter(|b| seen.insert(*b)));
        }
        seen.contains(to)
    };
    let circle = |((from, to), place): (&(&str, &str), &Place)| {
        reaches(to, from).then(|| format!("{place}: {from} -> {to}, and back"))
    };
    imports.iter().filter_map(circle).collect()
}

mod bites {
    use super::*;

    fn file(path: &str, text: &str) -> File {
        File { path: path.to_owned(), text: text.to_owned() }
    }

    #[test]
    fn an_import_that_climbs() {
        let store = file("core/src/store/record.rs", "//! See crate::conn.\nuse crate::ids::Epoch;\n");
        assert!(climbing(std::slice::from_ref(&store)).is_empty());
        let climbs = file("core/src/store/record.rs", "use crate::conn::ids::START;\n");
        assert_eq!(climbing(&[climbs]), ["core/src/store/record.rs:1: store -> conn: upwards"]);
        let unnamed = file("core/src/attic.rs", "fn f() { crate::ids::f() }\n");
        assert_eq!(climbing(&[unnamed]).len(), 1);
        let by_the_root = file("core/src/conn/mod.rs", "use crate::Input;\n");
        assert_eq!(climbing(&[by_the_root]).len(), 1);
    }

    #[test]
    fn rooms_that_import_each_other() {
        let own = |a: &str, b: &str| file(&format!("core/src/{a}/mod.rs"), &format!("use crate::{b}::X;\n"));
        assert!(circles(&[own("conn", "user"), own("user", "slot")]).is_empty());
        assert_eq!(circles(&[own("conn", "user"), own("user", "slot"), own("slot", "conn")]).len(), 3);
    }
}
