//! Checks that every mutant still fits the source code. `make mutants` then checks that the tests detect it.

use std::path::PathBuf;

#[test]
fn every_anchor_occurs_once() {
    let root = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs this test")).join("../..");
    let mutants = wukong_mutants::load(&root).unwrap_or_else(|error| panic!("{error}"));
    assert!(!mutants.is_empty());
    for (name, mutant) in &mutants {
        assert!(mutant.simulation.is_some() || !mutant.fails.is_empty(), "{name} needs `simulation` or `fails`");
        let has_file = |path: &PathBuf| root.join("tests/scenarios").join(path).is_file();
        assert!(mutant.scenario.iter().all(has_file), "the scenario of {name} does not exist");
        assert!(mutant.edit.iter().any(|edit| edit.code.contains("ACTIVE")), "{name} never tests `ACTIVE`");
    }
    if let Err(errors) = wukong_mutants::insert(&root, &mutants) {
        panic!("{}", errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"));
    }
}
