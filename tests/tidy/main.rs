//! Repository lint rules. Each rule has a test in this file. Most rules are implemented by a function in a submodule,
//! where a unit test verifies that the function detects violations.
//!
//! The rules read only the repository's files and the output of `cargo metadata` and `cargo tree`. They do not compile
//! or run the project. `make tidy` runs only these tests.

mod citations;
mod graph;
mod links;
mod modules;
mod source;
mod text;
mod tree;
mod tuples;
mod web_builds;

use std::fmt::Display;

/// Panics if there are findings. The message has the violated rule, one line per finding, and the remedy.
fn assert_clean<F: Display>(rule: &str, remedy: &str, findings: &[F]) {
    let list: String = findings.iter().map(|f| format!("  {f}\n")).collect();
    assert!(findings.is_empty(), "\n{rule}\n{list}Remedy: {remedy}\n");
}

#[test]
fn source_files_are_within_line_limit() {
    let files = tree::rust_files("");
    for (path, lines) in text::longer_than(&files, text::WARN_LINES) {
        println!("warning: {path} has {lines} lines");
    }
    let too_long: Vec<String> = text::longer_than(&files, text::LINES_MAX)
        .into_iter()
        .map(|(path, lines)| format!("{path}: {lines} lines"))
        .collect();
    assert_clean(
        "A source file is longer than 1,000 lines.",
        "split the file by responsibility; aim for about 400 lines.",
        &too_long,
    );
}

#[test]
fn ignored_tests_have_a_reason() {
    assert_clean(
        "A test is ignored without a valid reason.",
        "begin the reason with `needs ` or `slow: ` (docs/internals/testing.md).",
        &tree::rust_files("").iter().flat_map(text::unexplained_ignores).collect::<Vec<_>>(),
    );
}

#[test]
fn public_functions_return_error_types() {
    let mut files = tree::rust_files("");
    files.retain(|file| !file.path.contains("tests/") || file.path.starts_with("tests/support/"));
    assert_clean(
        "A public function returns a string as its error.",
        "define an error type with thiserror, or use anyhow in a command-line tool.",
        &files.iter().flat_map(text::string_errors).collect::<Vec<_>>(),
    );
}

#[test]
fn assignments_are_not_packed_into_tuples() {
    let mut files = tree::rust_files("");
    files.retain(|file| tuples::is_checked(&file.path));
    assert_clean(
        "A statement packs several assignments into a tuple or an array.",
        "write one statement per value. To exchange values, use `mem::swap` or `mem::replace`.",
        &files.iter().flat_map(tuples::packed_assignments).collect::<Vec<_>>(),
    );
}

#[test]
fn no_host_specific_paths_or_registry_hosts() {
    let patterns = text::host_patterns(&tree::root());
    assert_clean(
        "A file contains a host-specific path or the hostname of a package registry.",
        "use a relative path, $HOME or a variable. Refer to packages by name, without the registry host \
         (npm: `npm install --omit-lockfile-registry-resolved`).",
        &tree::text_files().iter().flat_map(|f| text::host_specific_names(f, &patterns)).collect::<Vec<_>>(),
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
fn core_keys_file_contains_only_lists() {
    assert_clean(
        "The file that may import from higher layers of the core contains more than lists of types.",
        "move the code to the module that defines the key, or to core/src/ctx/waiters.rs.",
        &modules::items_other_than_lists(&tree::read(modules::CORE_KEYS_FILE)),
    );
}

#[test]
fn modules_have_no_cycles() {
    let files = tree::rust_files("");
    let roots = graph::crate_roots(tree::metadata(), &["core/", "runtime/", "sim/"]);
    let folders = roots.iter().filter_map(|root| root.strip_suffix("lib.rs"));
    // The Raft crate is exempt: its modules are parts of one state machine, and call each other.
    let checked = folders.filter(|src| *src != "core/raft/src/");
    assert_clean(
        "Top-level modules of a crate import each other.",
        "move the shared code to a module that both import, or pass it in as a parameter or trait.",
        &checked.flat_map(|src| modules::cycles(&modules::imports(src, &files))).collect::<Vec<_>>(),
    );
}

#[test]
fn integration_test_binaries_are_within_limit() {
    let binaries = graph::integration_tests(tree::metadata());
    assert!(
        binaries.len() <= 20,
        "too many test binaries, which cargo runs one at a time; add a module to an existing one instead: {binaries:?}"
    );
}

#[test]
fn cited_spec_sections_exist() {
    let sections = citations::sections(tree::text_files());
    assert!(sections.len() > 5, "too few documents found in docs/spec: {:?}", sections.keys());
    assert_clean(
        "A comment cites a spec section that does not exist.",
        "find the rule in docs/spec and cite its section. If the rule is new, add it there.",
        &tree::text_files().iter().flat_map(|f| citations::broken_citations(f, &sections)).collect::<Vec<_>>(),
    );
}

#[test]
fn web_builds_are_up_to_date() {
    assert_clean(
        "The sources or dependencies of a web page have changed since it was built.",
        "run `make web` and commit the changes in the page's dist/ folder.",
        &web_builds::stale_inputs(),
    );
}

#[test]
fn shell_scripts_parse() {
    let scripts: Vec<String> =
        tree::text_files().iter().filter(|f| f.is_shell_script()).map(|f| f.path.clone()).collect();
    assert!(!scripts.is_empty(), "no shell scripts found, although scripts/*.sh and .ci/run exist");
    assert_clean(
        "A shell script does not parse.",
        "run `bash -n FILE` to find the error.",
        &tree::unparsable_scripts(&scripts),
    );
}

#[test]
fn crate_dependencies_respect_layers() {
    assert_clean(
        "A workspace crate has a dependency that the layering does not allow.",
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
        "A direct dependency of core or proto is not on the allowlist, or has default features enabled.",
        "avoid the dependency. If it is necessary, it must support no_std and use default-features = false; \
         add it to tests/tidy/graph.rs and give the reason in the commit message.",
        &graph::allowlist_violations(tree::metadata()),
    );
}

#[test]
fn simulator_links_no_database_or_executor() {
    assert_clean(
        "rocksdb or tokio is in the simulator's dependency graph.",
        "move the code that needs them to runtime, or to sim/src/runtime under cfg(madsim).",
        &graph::paths_to(&tree::dependency_tree("wukong-sim"), graph::BANNED_IN_SIM),
    );
}

#[test]
fn links_resolve() {
    assert_clean(
        "A link or citation names a file or heading that does not exist, or a link leads out of the book.",
        "correct the link. In docs/, name a file outside docs/ in backticks instead of linking to it.",
        &links::broken_links(tree::text_files(), &tree::list_files()),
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
fn documentation_is_within_word_budget() {
    let (words, limit) = (text::markdown_words(tree::text_files()), text::MARKDOWN_WORDS_MAX);
    assert!(
        words <= limit,
        "the Markdown files have {words} words, but the limit is {limit}; delete history, and replace repeated facts \
         with links"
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
