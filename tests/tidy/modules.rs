//! Rules on imports between the top-level modules of a crate.

use super::source::code_only;
use super::tree::File;
use std::collections::{BTreeMap, BTreeSet};

/// The modules of `core/src`, lowest layer first. A module may import from its own layer and from lower ones. The
/// modules in `cluster/` count as top-level modules.
const CORE_LAYERS: &[&[&str]] = &[
    &["ctx", "instrument", "pools"],
    &["router"],
    &["rate_limit", "reclaim", "system"],
    &["clock_monitor", "conn", "controller", "health", "hook", "pusher", "slot", "store_check", "user"],
    &["admin", "bulk_sync", "call", "channel", "chat", "shard", "slot_move"],
];

/// The file that lists the key types of each module of the core: the timers, waiters and run keys, and the counters.
pub const CORE_KEYS_FILE: &str = "core/src/ctx/keys.rs";

/// Returns whether `path`, the text after `crate::`, imports only such types, as in `conn::{ConnLoad, ConnTimer};`.
fn imports_only_keys(path: &str) -> bool {
    let is_key = |name: &&str| ["Timer", "Load", "Persist", "Run", "Counters"].iter().any(|end| name.ends_with(end));
    path.split_once("::").is_some_and(|(_, names)| first_segments(names).iter().all(is_key))
}

/// Reports each top-level item of `file` that is neither a private import nor a list of keys or counters.
pub fn items_other_than_lists(file: &File) -> Vec<String> {
    let allowed = [" ", "//", "}", "use ", "key_enum! {", "counter_groups! {"];
    let is_other = |line: &str| !line.is_empty() && !allowed.iter().any(|start| line.starts_with(start));
    let others = file.text.lines().enumerate().filter(|(_, line)| is_other(line));
    others.map(|(index, line)| format!("{}:{}: {line}", file.path, index + 1)).collect()
}

/// Maps each pair of (importing module, imported module) to the `file:line` of the first such import.
pub type Imports = BTreeMap<(String, String), String>;

/// Returns the top-level module to which `file` belongs. Returns `None` for a crate root, a test file, or a file
/// outside `src`. `src` is the crate's source directory, with a trailing slash.
fn module_of<'a>(src: &str, file: &'a File) -> Option<&'a str> {
    let path = file.path.strip_prefix(src)?.strip_suffix(".rs")?;
    let path = path.strip_prefix("cluster/").filter(|rest| src == "core/src/" && *rest != "mod").unwrap_or(path);
    let is_test = path.split('/').any(|part| part == "tests" || part.ends_with("_tests"));
    path.split('/').next().filter(|name| !is_test && !["lib", "main"].contains(name))
}

/// Returns the first segment of each path at the start of `text`. For example, `a::b` gives `a`, and `{a::{b, c}, d}`
/// gives `a` and `d`.
fn first_segments(text: &str) -> Vec<&str> {
    fn name(text: &str) -> &str {
        text.trim_start().split(|c: char| !(c.is_alphanumeric() || c == '_')).next().unwrap_or_default()
    }
    if !text.starts_with('{') {
        return vec![name(text)];
    }
    let (mut depth, mut names) = (0, Vec::new());
    for (at, c) in text.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match (depth, c) {
            (0, _) => break,
            (1, '{' | ',') => names.push(name(&text[at + 1..])),
            _ => {}
        }
    }
    names
}

/// Finds the imports between the top-level modules of the crate whose source directory is `src`. Every `crate::` path
/// counts as an import, except in unit tests and except for the types that [`CORE_KEYS_FILE`] lists. Paths that
/// start with `super::` are not detected.
pub fn imports(src: &str, files: &[File]) -> Imports {
    let modules: BTreeSet<&str> = files.iter().filter_map(|file| module_of(src, file)).collect();
    let mut found = Imports::new();
    for file in files {
        let Some(from) = module_of(src, file) else { continue };
        let code = code_only(&file.text);
        let code = code.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for (at, prefix) in code.match_indices("crate::") {
            let path = &code[at + prefix.len()..];
            let path = path.strip_prefix("cluster::").filter(|_| src == "core/src/").unwrap_or(path);
            if file.path == CORE_KEYS_FILE && !path.starts_with('{') && imports_only_keys(path) {
                continue;
            }
            // `CallEnv` lends the chat features their own state.
            if file.path == "core/src/call/mod.rs" && path.starts_with("chat::ChatState;") {
                continue;
            }
            // Each table is declared once, in `tables`. `keys` only re-exports the generated IDs and key functions.
            let is_generated = path.starts_with("tables::table;") || path.starts_with("tables::key_functions::*;");
            if file.path == "core/store/src/keys.rs" && is_generated {
                continue;
            }
            for to in first_segments(path) {
                if to != from && modules.contains(to) {
                    let location = || format!("{}:{}", file.path, code[..at].matches('\n').count() + 1);
                    found.entry((from.to_owned(), to.to_owned())).or_insert_with(location);
                }
            }
        }
    }
    found
}

/// Reports each import in `core/src` that leads to a higher layer, or involves a module that is missing from
/// [`CORE_LAYERS`].
pub fn upward_in_core(imports: &Imports) -> Vec<String> {
    let layer = |module: &str| CORE_LAYERS.iter().position(|modules| modules.contains(&module));
    let check = |((from, to), location): (&(String, String), &String)| match (layer(from), layer(to)) {
        (Some(own), Some(other)) if other <= own => None,
        (Some(_), Some(_)) => Some(format!("{location}: {from} -> {to}: a higher layer")),
        _ => Some(format!("{location}: {from} -> {to}: one of them has no layer")),
    };
    imports.iter().filter_map(check).collect()
}

/// Reports each import that is part of a cycle.
pub fn cycles(imports: &Imports) -> Vec<String> {
    let reaches = |from: &str, to: &str| {
        let (mut visited, mut pending) = (BTreeSet::new(), vec![from]);
        while let Some(module) = pending.pop() {
            let next = imports.keys().filter(|(a, _)| a == module).map(|(_, b)| b.as_str());
            pending.extend(next.filter(|b| visited.insert(*b)));
        }
        visited.contains(to)
    };
    let in_cycle = imports.iter().filter(|((from, to), _)| reaches(to, from));
    in_cycle.map(|((from, to), location)| format!("{location}: {from} -> {to}")).collect()
}

mod tests {
    use super::*;

    fn imports_of(modules: &[(&str, &str)]) -> Imports {
        let file = |(name, text): &(&str, &str)| File { path: format!("core/src/{name}.rs"), text: (*text).to_owned() };
        imports("core/src/", &modules.iter().map(file).collect::<Vec<_>>())
    }

    #[test]
    fn upward_import_is_reported() {
        let downward = [("ctx/mod", "//! See crate::conn.\nuse crate::ids::Epoch;"), ("conn", "use crate::ctx::Ctx;")];
        assert!(upward_in_core(&imports_of(&downward)).is_empty());
        let upward = [("ctx/mod", "\nuse crate::conn::ids::START;"), ("conn", "")];
        assert_eq!(upward_in_core(&imports_of(&upward)), ["core/src/ctx/mod.rs:2: ctx -> conn: a higher layer"]);
        assert_eq!(upward_in_core(&imports_of(&[("new", "fn f() { crate::ctx::f() }"), ("ctx", "")])).len(), 1);
    }

    #[test]
    fn only_key_types_in_the_keys_file_are_exempt() {
        let upward = |file, text| upward_in_core(&imports_of(&[(file, text), ("conn", "")])).len();
        assert_eq!(upward("ctx/keys", "use crate::conn::{ConnRun, ConnTimer};"), 0);
        assert_eq!(upward("ctx/keys", "use crate::conn::{ConnRun, Conns};"), 1);
        for file in ["ctx/mod", "ctx/waiters", "ctx/counters", "router/keys"] {
            assert_eq!(upward(file, "use crate::conn::ConnTimer;"), 1, "{file}");
        }
    }

    #[test]
    fn code_in_the_keys_file_is_reported() {
        let check = |text: &str| items_other_than_lists(&File { path: "keys.rs".to_owned(), text: text.to_owned() });
        assert!(check("//! Keys.\n\nuse a::B;\nkey_enum! {\n    Timer { A(B), }\n}\n").is_empty());
        assert_eq!(check("pub use a::B;\nimpl Timer {\n}"), ["keys.rs:1: pub use a::B;", "keys.rs:2: impl Timer {"]);
    }

    #[test]
    fn cluster_modules_have_their_own_layers() {
        let modules = [("cluster/health/mod", "use crate::cluster::slot_move::Mover;"), ("cluster/slot_move/mod", "")];
        let expected = "core/src/cluster/health/mod.rs:1: health -> slot_move: a higher layer";
        assert_eq!(upward_in_core(&imports_of(&modules)), [expected]);
    }

    #[test]
    fn cycle_is_reported() {
        let with_c = |text| cycles(&imports_of(&[("a", "use crate::b::X;"), ("b", "use crate::c;"), ("c", text)]));
        assert!(with_c("use crate::{x::{a, b}};\n#[cfg(test)]\nmod tests { use crate::a; }").is_empty());
        assert_eq!(with_c("use crate::a::X;").len(), 3);
        assert_eq!(with_c("use crate::{\n    x::{y, z},\n    a::X,\n};").len(), 3);
    }
}
