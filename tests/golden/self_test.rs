//! Tests that the check rejects incompatible changes and accepts compatible ones.

use crate::suite::{Line, Suite, check_levels};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

macro_rules! enums {
    ($($name:ident $variants:tt)*) => { $(#[derive(Serialize, Deserialize)] enum $name $variants)* };
}

enums! {
    Released { A, B, C { x: u64, y: u64, p: bool, q: bool } }
    Appended { A, B, C { x: u64, y: u64, p: bool, q: bool }, D(u8) }
    Reordered { B, A, C { x: u64, y: u64, p: bool, q: bool } }
    RemovedVariant { A, B }
    SwappedNumbers { A, B, C { y: u64, x: u64, p: bool, q: bool } }
    SwappedFlags { A, B, C { x: u64, y: u64, q: bool, p: bool } }
    AddedField { A, B, C { x: u64, y: u64, p: bool, q: bool, z: Option<u8> } }
    RemovedField { A, B, C { x: u64, y: u64, p: bool } }
    ChangedType { A, B, C { x: i64, y: u64, p: bool, q: bool } }
    ExtendedOption { Absent, Plain(Released), Revised(u64) }
}

fn suite<T: Serialize + DeserializeOwned + 'static>() -> Suite {
    let mut suite = Suite::default();
    suite.add_postcard::<Vec<T>>("Msg");
    suite
}

/// Writes level 1 with `Option<Released>`, and checks `T` at level 2.
fn upgrade_to<T: Serialize + DeserializeOwned + 'static>(may_write: bool) -> anyhow::Result<Vec<Line>> {
    let dir = tempfile::tempdir().unwrap();
    suite::<Option<Released>>().check_dir(dir.path(), "test", 1, true).unwrap();
    suite::<T>().check_dir(dir.path(), "test", 2, may_write)?;
    suite::<T>().check_dir(dir.path(), "test", 2, false)
}

fn added_paths(lines: Vec<Line>) -> Vec<String> {
    lines.into_iter().filter(|line| line.level == 2).map(|line| line.path).collect()
}

#[test]
fn update_does_not_accept_incompatible_changes() {
    for result in [
        upgrade_to::<Option<Reordered>>(true),
        upgrade_to::<Option<RemovedVariant>>(true),
        upgrade_to::<Option<SwappedNumbers>>(true),
        upgrade_to::<Option<SwappedFlags>>(true),
        upgrade_to::<Option<AddedField>>(true),
        upgrade_to::<Option<RemovedField>>(true),
        upgrade_to::<Option<ChangedType>>(true),
    ] {
        assert!(result.unwrap_err().to_string().contains("of an earlier level have changed"));
    }
}

#[test]
fn appended_variant_needs_a_sample_at_the_current_level() {
    assert!(upgrade_to::<Option<Released>>(false).is_ok());
    assert!(upgrade_to::<Option<Appended>>(false).unwrap_err().to_string().contains("UPDATE=1"));
    assert_eq!(added_paths(upgrade_to::<Option<Appended>>(true).unwrap()), ["Msg:Some:D"]);
}

#[test]
fn enum_may_replace_an_option() {
    assert_eq!(added_paths(upgrade_to::<ExtendedOption>(true).unwrap()), ["Msg:Revised"]);
}

#[test]
#[should_panic(expected = "Msg:Some:D was added at level 2, but declares level 1")]
fn appended_variant_must_declare_its_level() {
    let lines = upgrade_to::<Option<Appended>>(true).unwrap();
    check_levels(&lines, "Msg", |s| (matches!(s.value(), Some(Appended::D(_))).into(), 1));
}

#[test]
fn update_does_not_change_a_released_level() {
    let dir = tempfile::tempdir().unwrap();
    suite::<Released>().check_dir(dir.path(), "test", 1, true).unwrap();
    std::fs::write(dir.path().join("level-1/RELEASED"), "0.1.0").unwrap();
    let error = suite::<Appended>().check_dir(dir.path(), "test", 1, true).unwrap_err();
    assert!(error.to_string().contains("level 1 has been released"), "{error}");
    suite::<Released>().check_dir(dir.path(), "test", 1, false).unwrap();
    suite::<Appended>().check_dir(dir.path(), "test", 2, true).unwrap();
}
