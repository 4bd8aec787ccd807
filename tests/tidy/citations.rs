//! Checks that every citation of the spec, such as "semantics 6.2.8", names a section that exists in `docs/spec/`.

use super::tree::File;
use std::collections::{BTreeMap, BTreeSet};

const SPEC_DIR: &str = "docs/spec/";

/// The section numbers of each spec document, by file name without `.md`.
pub type Sections = BTreeMap<String, BTreeSet<String>>;

/// Returns the section number at the start of `text`, without trailing dots. The number may have the prefix `A` or `D`.
/// Examples are `6.2.8` and `D4`.
fn section_number(text: &str) -> Option<&str> {
    let digits = text.strip_prefix(['A', 'D']).unwrap_or(text);
    let end = digits.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(digits.len());
    let number = &text[..text.len() - digits.len() + end];
    digits.starts_with(|c: char| c.is_ascii_digit()).then(|| number.trim_end_matches('.'))
}

/// Returns the section numbers that can be cited in the document `text`. These are the numbers at the start of a
/// heading, a line or a table row. In addition, item `n` of a numbered list in section `s` can be cited as `s.n`.
fn sections_of(text: &str) -> BTreeSet<String> {
    let (mut found, mut section) = (BTreeSet::new(), String::new());
    for line in text.lines() {
        let heading = line.starts_with('#');
        let Some(number) = section_number(line.trim_start_matches(['#', ' ', '|', '*', '-'])) else { continue };
        if heading {
            number.clone_into(&mut section);
        } else if !number.contains('.') && !section.is_empty() {
            found.insert(format!("{section}.{number}"));
        }
        found.insert(number.to_owned());
    }
    found
}

/// Collects the section numbers of the spec documents among `files`.
pub fn sections(files: &[File]) -> Sections {
    let documents = files.iter().filter_map(|f| Some((f.path.strip_prefix(SPEC_DIR)?.strip_suffix(".md")?, f)));
    documents.map(|(name, f)| (name.to_owned(), sections_of(&f.text))).collect()
}

/// Reports each citation in `file` that names a section that does not exist.
pub fn broken_citations(file: &File, sections: &Sections) -> Vec<String> {
    let mut findings = Vec::new();
    for (index, line) in file.text.lines().enumerate() {
        for (document, known) in sections {
            for (start, _) in line.match_indices(document.as_str()) {
                let rest = &line[start + document.len()..];
                let rest = rest.strip_prefix(" section").unwrap_or(rest);
                let Some(number) = rest.strip_prefix(' ').and_then(section_number) else { continue };
                if !known.contains(number) {
                    findings.push(format!("{}:{}: {document} {number}", file.path, index + 1));
                }
            }
        }
    }
    findings
}

#[test]
fn citation_of_missing_section_is_reported() {
    let file = |path: &str, text: &str| File { path: path.to_owned(), text: text.to_owned() };
    let document = "# Order\n## 2. Rules\n### 2.4 More\n1. first\n2. second\n| 2.5.1 | a row |\n### D4 Decided\n";
    let sections = sections(&[file("docs/spec/order.md", document), file("docs/other.md", "## 9. Not the spec\n")]);
    let check = |text: &str| broken_citations(&file("core/src/x.rs", text), &sections);
    for valid in [
        "// order 2",
        "// (order 2.4.2, 2.5.1)",
        "// order section 2.4.",
        "// order D4: so",
        "// in order 2.5.1",
        "// order of 3",
    ] {
        assert_eq!(check(valid), [""; 0], "{valid}");
    }
    assert_eq!(check("\n// see order 2.4.3"), ["core/src/x.rs:2: order 2.4.3"]);
    assert_eq!(check("// order D5"), ["core/src/x.rs:1: order D5"]);
}
