//! The page about storage lists the tables that there are.

use std::fs;
use std::path::Path;
use wukong_store::tables::registry::{TABLES, Table};

const BEGIN: &str = "<!-- tables: UPDATE=1 cargo test -p wukong-store --test store tables:: writes them -->\n";
const END: &str = "<!-- end of tables -->\n";

fn line(table: &Table) -> String {
    let slot = if table.of_node { "ffff" } else { "slot" };
    let byte = table.byte.map(|b| format!(" {b:02x}")).unwrap_or_default();
    let key = format!("{slot}{byte} {}", table.key);
    format!("| `{}` | `{}` | {} |\n", table.family.name(), key.trim_end(), table.row)
}

#[test]
fn the_page_about_storage_has_every_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/storage.md");
    let page = fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(BEGIN).expect("the page says where the tables begin");
    let (found, after) = rest.split_once(END).expect("the page says where the tables end");
    let rows: String = TABLES.iter().map(line).collect();
    let wanted = format!("\n| family | key | value |\n|---|---|---|\n{rows}\n");
    if found == wanted {
        return;
    }
    assert!(
        std::env::var_os("UPDATE").is_some(),
        "docs/storage.md is behind: UPDATE=1 cargo test -p wukong-store --test store tables::"
    );
    fs::write(path, format!("{before}{BEGIN}{wanted}{END}{after}")).unwrap();
}

#[test]
fn no_two_tables_share_a_place() {
    for (n, table) in TABLES.iter().enumerate() {
        let place = |t: &Table| (t.family.name(), t.byte, t.of_node);
        assert!(TABLES[..n].iter().all(|t| place(t) != place(table)), "{table:?}");
    }
}
