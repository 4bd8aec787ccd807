//! Finds statements that pack several assignments into one, such as `let (a, b) = (x, y);`.

use super::source::code_only;
use super::tree::File;

/// Returns whether `path` is a source file of the server or the simulator, and not a test file.
pub fn is_checked(path: &str) -> bool {
    let is_test = |part: &str| part == "tests" || part.ends_with("_tests");
    let in_product = ["proto/", "core/", "runtime/", "client/", "sim/"].iter().any(|dir| path.starts_with(dir));
    in_product && !path.trim_end_matches(".rs").split('/').any(is_test)
}

/// Reports the `file:line` of each packed assignment outside the file's test modules.
pub fn packed_assignments(file: &File) -> Vec<String> {
    let code = without_test_modules(&code_only(&file.text));
    let starts = code.match_indices(['(', '[']).map(|(at, _)| code.split_at(at));
    let packed = starts.filter(|(before, rest)| is_packed(before, rest).unwrap_or(false));
    packed.map(|(before, _)| format!("{}:{}", file.path, before.matches('\n').count() + 1)).collect()
}

/// Returns whether the bracket at the start of `text` opens the targets of a packed assignment. `before` is the
/// preceding code. Returns `None` if the code is not an assignment.
fn is_packed(before: &str, text: &str) -> Option<bool> {
    let is_let = before.ends_with(" let ");
    let starts_statement = before.trim_end().ends_with([';', '{', '}', ']', '|']) || before.trim_end().ends_with("=>");
    if !is_let && !starts_statement {
        return None;
    }
    let (targets, rest) = split_brackets(text)?;
    let has_type = is_let && rest.starts_with(':');
    let value = if has_type { rest.split_once('=')?.1 } else { rest.trim_start().strip_prefix('=')? }.trim_start();
    let after_value = match value.strip_prefix("Default::default()").or(value.strip_prefix("<_>::default()")) {
        Some(rest) => rest,
        None if value.starts_with(['(', '[']) => split_brackets(value)?.1,
        None => return Some(false),
    };
    // Any other text is a method call on the value, or the rest of an `if let` or `let … else`.
    Some(targets.contains(',') && after_value.trim_start().starts_with([';', ',', '}', ')']))
}

/// Splits `text` after the bracket that closes its first character. Returns `None` if that is not an opening bracket.
fn split_brackets(text: &str) -> Option<(&str, &str)> {
    let mut depth = 0;
    for (at, c) in text.char_indices() {
        match c {
            '(' | '[' | '{' => depth += 1,
            _ if depth == 0 => return None,
            ')' | ']' | '}' if depth == 1 => return Some(text.split_at(at + 1)),
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Empties the lines of each top-level module that is compiled only for tests. Relies on the layout of rustfmt.
fn without_test_modules(code: &str) -> String {
    let mut kept = String::new();
    let mut previous = "";
    let mut in_tests = false;
    for line in code.lines() {
        let is_for_tests = previous == "#[cfg(test)]" || previous.starts_with("#[cfg(all(test,");
        in_tests |= is_for_tests && line.contains("mod ") && line.ends_with('{');
        if !in_tests {
            kept.push_str(line);
        }
        kept.push('\n');
        in_tests &= line != "}";
        previous = line;
    }
    kept
}

mod tests {
    use super::*;

    fn check(text: &str) -> Vec<String> {
        packed_assignments(&File { path: "x.rs".to_owned(), text: text.to_owned() })
    }

    #[test]
    fn packed_assignment_is_reported() {
        for statement in [
            "let (a, mut b) = (x, f(y, \")\"));",
            "let (a, b): (Vec<u8>, _) = (x, y);",
            "let ((a, b), c) =\n        (\n f(),\n y,\n );",
            "let [a, b] = [x, y];",
            "let [a, b] = [0; 2];",
            "let (a, b) = Default::default();",
            "(self.a, b[0], *c) = (x, y, z);",
            "(a, b, c) = <_>::default();",
            "if c { (a, b) = (x, y) }",
            "match c { 0 => (a, b) = (x, y), _ => {} }",
            "f(|c| (c.a, c.b) = (x, y));",
        ] {
            assert_eq!(check(&format!("fn f() {{\n    {statement}\n}}")), ["x.rs:2"], "{statement}");
        }
    }

    #[test]
    fn other_uses_of_tuples_are_allowed() {
        for statement in [
            "let (a, b) = f(x, y);",
            "let (a, b) = if c { (x, y) } else { (y, x) };",
            "let (a, b) = { let c = f(); (c.x, c.y) };",
            "let [a, b] = [x, y].map(f);",
            "(a, b) = f();",
            "let pair: (u8, u8) = (x, y);",
            "grid[i][j] = (x, y);",
            "match (a, b) { (0, 1) => (x, y), _ => (y, x) }",
            "if let (Some(a), Some(b)) = (x, y) {}",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "(a, b) == (x, y)",
            "// (a, b) = (x, y);",
        ] {
            assert!(check(&format!("fn f() {{\n    {statement}\n}}")).is_empty(), "{statement}");
        }
    }

    #[test]
    fn tests_are_not_checked() {
        let function = "    fn f() {\n        let (a, b) = (x, y);\n    }\n";
        assert_eq!(check(&format!("#[cfg(test)]\nmod tests {{\n{function}}}\nimpl A {{\n{function}}}")), ["x.rs:9"]);
        assert_eq!(check(&format!("#[cfg(test)]\nmod tests;\nimpl A {{\n{function}}}")), ["x.rs:5"]);
        assert!(is_checked("core/src/shard.rs"));
        for path in ["core/tests/core/main.rs", "sim/src/tests.rs", "proto/src/json_tests.rs", "benches/world.rs"] {
            assert!(!is_checked(path), "{path}");
        }
    }
}
