//! Checks that the stored tables in [`TABLES`] have unique key prefixes, and that docs/internals/storage.md lists all
//! of them.

use std::fs;
use std::path::Path;
use wukong_store::tables::{TABLES, Table};

const BEGIN: &str = "<!-- tables: UPDATE=1 cargo test -p wukong-store --test store tables:: writes them -->\n";
const END: &str = "<!-- end of tables -->\n";

fn markdown_row(table: &Table) -> String {
    let slot = if table.is_node_scoped { "ffff" } else { "slot" };
    let byte = table.table_id.map(|b| format!(" {b:02x}")).unwrap_or_default();
    let key = format!("{slot}{byte} {}", table.key);
    format!("| `{}` | `{}` | {} |\n", table.family.name(), key.trim_end(), table.row)
}

/// Compares the part of the document `file` between `begin` and [`END`] with `expected`. `UPDATE=1` rewrites that part.
pub fn check_generated(file: &str, begin: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file);
    let document = fs::read_to_string(&path).unwrap();
    let (before, rest) = document.split_once(begin).expect("the document should contain the first marker");
    let (actual, after) = rest.split_once(END).expect("the document should contain the END marker");
    if actual != expected {
        assert!(std::env::var_os("UPDATE").is_some(), "{file} is out of date: {begin}");
        fs::write(path, format!("{before}{begin}{expected}{END}{after}")).unwrap();
    }
}

#[test]
fn storage_doc_lists_every_table() {
    let rows: String = TABLES.iter().map(markdown_row).collect();
    check_generated(
        "docs/internals/storage.md",
        BEGIN,
        &format!("\n| family | key | value |\n|---|---|---|\n{rows}\n"),
    );
}

#[test]
fn tables_have_distinct_key_prefixes() {
    for (n, table) in TABLES.iter().enumerate() {
        let key_prefix = |t: &Table| (t.family.name(), t.table_id, t.is_node_scoped);
        assert!(TABLES[..n].iter().all(|t| key_prefix(t) != key_prefix(table)), "{table:?}");
    }
}
