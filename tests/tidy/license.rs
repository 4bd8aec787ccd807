//! Checks the SPDX license expression of every package in the build against an allowlist.
//!
//! `deny.toml` has the same list for cargo-deny. Unlike cargo-deny, this check runs without installing an additional
//! tool.

use serde_json::Value;

/// Permissive licenses that require at most attribution. A test checks that `deny.toml` has the same list.
pub const ALLOWED: &[&str] = &[
    "0BSD",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CC0-1.0",
    "ISC",
    "MIT",
    "MIT-0",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
];

/// Reports each package in the `cargo metadata` output whose license is missing, malformed or not allowed.
pub fn violations(metadata: &Value) -> Vec<String> {
    let packages = metadata["packages"].as_array().map_or(&[][..], Vec::as_slice);
    let violation = |package: &Value| {
        let name =
            format!("{} {}", package["name"].as_str().unwrap_or("?"), package["version"].as_str().unwrap_or("?"));
        match package["license"].as_str() {
            None => Some(format!("{name}: declares no license expression")),
            Some(expression) => match is_allowed(expression) {
                Some(true) => None,
                Some(false) => Some(format!("{name}: {expression}")),
                None => Some(format!("{name}: not an SPDX expression: {expression}")),
            },
        }
    };
    packages.iter().filter_map(violation).collect()
}

/// Returns whether the allowed licenses satisfy `expression`, or `None` if it is not valid SPDX.
fn is_allowed(expression: &str) -> Option<bool> {
    // `/` is Cargo's deprecated syntax for OR.
    let spaced = expression.replace('/', " OR ").replace('(', " ( ").replace(')', " ) ");
    let words: Vec<&str> = spaced.split_whitespace().collect();
    let mut rest = words.as_slice();
    let value = eval_or(&mut rest)?;
    rest.is_empty().then_some(value)
}

/// Evaluates operands that are joined by `OR`, and removes the words that it has read from `words`. Like `eval_and` and
/// `eval_term`, returns whether the expression is allowed, or `None` on a syntax error.
fn eval_or(words: &mut &[&str]) -> Option<bool> {
    let mut value = eval_and(words)?;
    while consume(words, "OR") {
        value |= eval_and(words)?;
    }
    Some(value)
}

fn eval_and(words: &mut &[&str]) -> Option<bool> {
    let mut value = eval_term(words)?;
    while consume(words, "AND") {
        value &= eval_term(words)?;
    }
    Some(value)
}

/// Evaluates an expression in parentheses, or one license with an optional `WITH` exception.
fn eval_term(words: &mut &[&str]) -> Option<bool> {
    if consume(words, "(") {
        let value = eval_or(words)?;
        return consume(words, ")").then_some(value);
    }
    let name = next_word(words)?;
    if matches!(name, "OR" | "AND" | "WITH" | ")") {
        return None;
    }
    if consume(words, "WITH") {
        // An exception only adds permissions, so it is enough if the license itself is allowed.
        let full = format!("{name} WITH {}", next_word(words)?);
        return Some(ALLOWED.contains(&full.as_str()) || ALLOWED.contains(&name));
    }
    Some(ALLOWED.contains(&name))
}

fn next_word<'a>(words: &mut &[&'a str]) -> Option<&'a str> {
    let (first, rest) = words.split_first()?;
    *words = rest;
    Some(first)
}

/// Removes the first of `words` if it equals `word`. Returns whether it did.
fn consume(words: &mut &[&str], word: &str) -> bool {
    let matches = words.first() == Some(&word);
    if matches {
        *words = &words[1..];
    }
    matches
}

mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn spdx_expressions_are_evaluated() {
        for allowed in [
            "MIT",
            "MIT/Apache-2.0",
            "GPL-3.0 OR MIT",
            "(MIT OR GPL-2.0) AND Unicode-3.0",
            "Apache-2.0 WITH LLVM-exception",
        ] {
            assert_eq!(is_allowed(allowed), Some(true), "{allowed}");
        }
        for disallowed in [
            "GPL-3.0-only",
            "MIT AND GPL-3.0-only",
            "(MIT OR ISC) AND AGPL-3.0",
            "GPL-2.0 WITH Classpath-exception-2.0",
            "mit",
        ] {
            assert_eq!(is_allowed(disallowed), Some(false), "{disallowed}");
        }
        for malformed in ["", "MIT OR", "(MIT", "MIT Apache-2.0", "AND MIT"] {
            assert_eq!(is_allowed(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn disallowed_or_missing_license_is_reported() {
        let package = |name: &str, license: Value| json!({ "name": name, "version": "1.0.0", "license": license });
        let metadata = json!({ "packages": [
            package("a", json!("MIT")),
            package("b", json!("GPL-3.0-only")),
            package("c", Value::Null),
        ] });
        assert_eq!(violations(&metadata), ["b 1.0.0: GPL-3.0-only", "c 1.0.0: declares no license expression"]);
    }

    #[test]
    fn deny_toml_has_same_allowlist() {
        let deny = super::super::tree::read("deny.toml").text;
        let list = deny
            .split_once("allow = [")
            .and_then(|(_, rest)| rest.split_once(']'))
            .expect("deny.toml has an allow list")
            .0;
        let names: Vec<&str> = list.split('"').skip(1).step_by(2).collect();
        assert_eq!(names, ALLOWED, "deny.toml and tests/tidy/license.rs must list the same licenses");
    }
}
