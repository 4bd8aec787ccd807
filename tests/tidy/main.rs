//! The rules of the tree. Each is one test here, one checking function beside it, and one test that the function bites.
//!
//! They read source text and `cargo metadata`; nothing is compiled or run. `make tidy` runs them alone.

mod citations;
mod graph;
mod license;
mod links;
mod modules;
mod mutants;
mod source;
mod text;
mod tree;
mod web_builds;

use std::fmt::Display;

/// Fails with one line per finding and what to do about them.
fn assert_clean<F: Display>(rule: &str, remedy: &str, findings: &[F]) {
    let list: String = findings.iter().map(|f| format!("  {f}\n")).collect();
    assert!(findings.is_empty(), "\n{rule}\n{list}Remedy: {remedy}\n");
}

#[test]
fn source_files_are_within_line_limit() {
    let files = tree::rust_files("");
    for (path, lines) in text::longer_than(&files, text::WARN_LINES) {
        println!("long: {path}: {lines} lines");
    }
    let too_long: Vec<String> = text::longer_than(&files, text::LINES_MAX)
        .into_iter()
        .map(|(path, lines)| format!("{path}:{lines}: the last line"))
        .collect();
    assert_clean(
        "A source file is longer than 1,000 lines.",
        "split it where one sentence no longer says what the file is for; near 400 lines is the aim.",
        &too_long,
    );
}

#[test]
fn no_unfinished_code_or_unexplained_ignored_tests() {
    assert_clean(
        "Unfinished code, or a test that is ignored without a valid reason.",
        "finish the code. The reason for ignoring a test must begin with `needs ` or `slow: ` (docs/internals/testing.md).",
        &tree::rust_files("").iter().flat_map(text::unfinished).collect::<Vec<_>>(),
    );
}

#[test]
fn no_host_specific_paths_or_registry_hosts() {
    let patterns = text::host_patterns(&tree::root());
    assert_clean(
        "A file names a folder of one machine or the host of a package registry.",
        "use a path relative to the tree, $HOME or a variable; name a package, not the host it comes from \
         (npm: `npm install --omit-lockfile-registry-resolved`).",
        &tree::text_files().iter().flat_map(|f| text::host_specific_names(f, &patterns)).collect::<Vec<_>>(),
    );
}

#[test]
fn pure_crates_forbid_unsafe() {
    let roots = graph::crate_roots(tree::metadata(), &["client/src/", "core/", "proto/", "sim/"]);
    assert!(roots.len() >= 4, "client, core, proto and sim have a crate root each; found {roots:?}");
    assert_clean(
        "A crate root lacks #![forbid(unsafe_code)].",
        "put the attribute at the top of that file; client, core, proto and sim need no unsafe code.",
        &roots.iter().filter_map(|path| text::lacks_forbid_unsafe(&tree::read(path))).collect::<Vec<_>>(),
    );
}

#[test]
fn core_uses_only_its_own_hash_maps() {
    assert_clean(
        "Core names a hash map type outside the file that defines its maps.",
        "use crate::map::{Map, Set} (seeded, for lookup) or BTreeMap (ordered, for iteration).",
        &tree::core_sources().iter().flat_map(text::forbidden_maps).collect::<Vec<_>>(),
    );
}

#[test]
fn core_uses_no_std_and_no_clock() {
    assert_clean(
        "Core reaches for std or a clock.",
        "use core:: or alloc::; time, entropy and IO are inputs of the shard (crate::time, crate::rng).",
        &tree::core_sources().iter().flat_map(text::std_or_clock_uses).collect::<Vec<_>>(),
    );
}

#[test]
fn core_imports_respect_layers() {
    assert_clean(
        "A module of the core imports from a higher layer.",
        "move the shared code to the lower module. tests/tidy/modules.rs lists the layers.",
        &modules::upward_in_core(&modules::imports("core/src/", &tree::core_sources())),
    );
}

#[test]
fn modules_have_no_cycles() {
    let files = tree::rust_files("");
    let roots = graph::crate_roots(tree::metadata(), &["core/", "runtime/", "sim/"]);
    let folders = roots.iter().filter_map(|root| root.strip_suffix("lib.rs"));
    // The modules of the Raft crate are parts of one state machine, and call each other.
    let checked = folders.filter(|src| *src != "core/raft/src/");
    assert_clean(
        "Top-level modules of a crate import each other.",
        "move the shared code to a module that both import, or pass it in as a parameter or trait.",
        &checked.flat_map(|src| modules::cycles(&modules::imports(src, &files))).collect::<Vec<_>>(),
    );
}

#[test]
fn library_crates_have_crate_docs() {
    let mut roots = graph::crate_roots(tree::metadata(), &[""]);
    roots.retain(|path| path.ends_with("lib.rs") && !tree::read(path).text.starts_with("//! "));
    assert_clean("A lib.rs has no crate documentation.", "begin the file with what the crate is for.", &roots);
}

#[test]
fn integration_test_binaries_are_within_limit() {
    let binaries = graph::integration_tests(tree::metadata());
    assert!(binaries.len() <= 20, "cargo links and runs these one by one; add a module to one instead: {binaries:?}");
}

#[test]
fn mutants_are_on_their_own_lines() {
    assert_clean(
        "A line of the core holds a planted bug and something of the product.",
        "give the bug a line of its own, in one of the two forms that core/base/src/mutants.rs explains.",
        &tree::core_sources().iter().flat_map(mutants::malformed_mutants).collect::<Vec<_>>(),
    );
}

#[test]
fn cited_spec_sections_exist() {
    let sections = citations::sections(tree::text_files());
    assert!(sections.len() > 5, "the pages of the contract are there: {:?}", sections.keys());
    assert_clean(
        "A comment cites a section of the contract that does not exist.",
        "look the rule up in docs/spec and name its section; write it down there if it is new.",
        &tree::text_files().iter().flat_map(|f| citations::broken_citations(f, &sections)).collect::<Vec<_>>(),
    );
}

#[test]
fn web_builds_are_up_to_date() {
    assert_clean(
        "Something that a page is built from has changed since it was built.",
        "run `make web`, and commit what it writes into the page's dist/.",
        &web_builds::stale(),
    );
}

#[test]
fn shell_scripts_parse() {
    let scripts: Vec<String> =
        tree::text_files().iter().filter(|f| f.is_shell_script()).map(|f| f.path.clone()).collect();
    assert!(!scripts.is_empty(), "scripts/*.sh and .ci/run exist, so the search is wrong");
    assert_clean("A shell script does not parse.", "`bash -n FILE` shows where.", &tree::unparsable_scripts(&scripts));
}

#[test]
fn crate_dependencies_respect_layers() {
    assert_clean(
        "A crate of ours depends on one that it must not know.",
        "move the code to a crate that both may use. tests/tidy/graph.rs lists the allowed dependencies.",
        &graph::layering_violations(tree::metadata())
            .into_iter()
            .chain(tree::separate_workspaces().iter().flat_map(graph::layering_violations))
            .collect::<Vec<_>>(),
    );
}

#[test]
fn core_and_proto_use_only_allowlisted_dependencies() {
    assert_clean(
        "A direct dependency of core or proto is not on the list, or has its default features on.",
        "do without it. If it must be: it needs no_std and default-features = false, a line in tests/tidy/graph.rs and a reason in the commit.",
        &graph::allowlist_violations(tree::metadata()),
    );
}

#[test]
fn simulator_links_no_database_or_executor() {
    assert_clean(
        "rocksdb or tokio is in the simulator's dependency graph.",
        "the simulator drives the pure core; what needs them belongs to runtime, or under cfg(madsim) to sim/src/runtime.",
        &graph::paths_to(&tree::dependency_tree("wukong-sim"), graph::BANNED_IN_SIM),
    );
}

#[test]
fn third_party_licenses_are_allowlisted() {
    assert_clean(
        "A dependency's licence is not one we have agreed to.",
        "choose another crate, or add the licence to tests/tidy/license.rs and deny.toml after reading it.",
        &license::violations(tree::metadata()),
    );
}

#[test]
fn third_party_crates_come_from_registry() {
    assert_clean(
        "A dependency comes from somewhere else than the package registry, or is banned.",
        "use a published version; what is banned and why stands in tests/tidy/graph.rs and deny.toml.",
        &graph::disallowed_packages(tree::metadata()),
    );
}

#[test]
fn links_resolve() {
    assert_clean(
        "A link or citation names a file or heading that does not exist, or a link leads out of the book.",
        "correct the link. In docs/, name a file outside docs/ in backticks instead of linking to it.",
        &links::broken(tree::text_files(), &tree::list_files()),
    );
}

#[test]
fn book_lists_every_document() {
    assert_clean(
        "A document is missing from the book.",
        "add it to docs/SUMMARY.md.",
        &links::missing_from_summary(tree::text_files()),
    );
}

#[test]
fn source_lines_fit_120_columns() {
    assert_clean(
        "A line of source code is longer than 120 columns.",
        "wrap it by hand; rustfmt does not wrap comments, string literals or all macro calls.",
        &tree::text_files().iter().flat_map(text::long_lines).collect::<Vec<_>>(),
    );
}
