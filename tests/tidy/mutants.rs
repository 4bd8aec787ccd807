//! Checks that each mutant (a deliberate bug that tests can switch on) is written on its own lines, so that readers of
//! the production code can skip it.
//!
//! Two forms are allowed (see `core/base/src/mutants.rs`): a `let` statement that replaces a value by calling `mutate`,
//! and an `if` block whose condition calls `has_mutant`.

use super::source::code_only;
use super::tree::File;

/// Returns the lines of `file` that use a mutant in neither of the two allowed forms.
pub fn malformed_mutants(file: &File) -> Vec<String> {
    if file.path == "core/base/src/mutants.rs" {
        return Vec::new();
    }
    let code = code_only(&file.text);
    let lines: Vec<&str> = code.lines().collect();
    let mutant_lines = (0..lines.len()).filter(|at| lines[*at].contains("Mutant::"));
    let malformed =
        mutant_lines.filter(|at| !is_value_form(&joined_let_statement(&lines, *at)) && !is_block_form(&lines[*at..]));
    malformed.map(|at| format!("{}:{}: {}", file.path, at + 1, lines[at].trim())).collect()
}

/// Returns the `let` statement that contains the line at index `at`, joined into one line. This undoes the wrapping by
/// rustfmt. Returns an empty string if that line is not part of a `let` statement.
fn joined_let_statement(lines: &[&str], at: usize) -> String {
    let start = lines[..=at].iter().rposition(|line| line.trim().starts_with("let ")).unwrap_or(lines.len());
    let end = (start..lines.len()).find(|end| lines[*end].trim().ends_with(';'));
    let Some(end) = end.filter(|end| *end >= at) else { return String::new() };
    let trimmed: Vec<&str> = lines[start..=end].iter().map(|line| line.trim()).collect();
    trimmed.join(" ").replace("( ", "(").replace(" .", ".")
}

/// Returns `true` for a statement of the form `let keep = ctx.mutate(Mutant::X, keep, true);`. The second argument must
/// be the variable that the statement shadows.
fn is_value_form(statement: &str) -> bool {
    let Some((name, value)) = statement.strip_prefix("let ").and_then(|s| s.split_once(" = ")) else { return false };
    let Some(arguments) = mutant_call_arguments(value, "mutate") else { return false };
    let passes_variable =
        arguments.split_once(", ").is_some_and(|(_, values)| values.starts_with(&format!("{name}, ")));
    passes_variable && text_after_call(arguments) == Some(";")
}

/// Returns `true` if `lines` start with a block `if ctx.has_mutant(Mutant::X) { .. }`. The condition may continue with
/// `&&`, but not with `||`. The block must have no `else`.
fn is_block_form(lines: &[&str]) -> bool {
    let Some(brace_line) = lines.iter().position(|line| line.ends_with('{')) else { return false };
    let condition = lines[..=brace_line].concat();
    let indent = |line: &str| line.len() - line.trim_start().len();
    let end = lines[brace_line + 1..].iter().find(|line| !line.trim().is_empty() && indent(line) <= indent(lines[0]));
    let is_mutant_check =
        lines[0].trim().strip_prefix("if ").and_then(|l| mutant_call_arguments(l, "has_mutant")).is_some();
    is_mutant_check
        && !condition.contains("||")
        && !condition.contains(" else ")
        && end.is_some_and(|line| line.trim() == "}")
}

/// If `text` starts with a call such as `ctx.<method>(Mutant::X`, returns the text after the opening parenthesis.
fn mutant_call_arguments<'a>(text: &'a str, method: &str) -> Option<&'a str> {
    let (receiver, arguments) = text.split_once(&format!(".{method}("))?;
    let is_path = receiver.chars().all(|c| c.is_alphanumeric() || "._".contains(c));
    (is_path && (arguments.starts_with("Mutant::") || arguments.starts_with("RaftMutant::"))).then_some(arguments)
}

/// Returns the text after the closing parenthesis of a call. `arguments` starts after the opening parenthesis.
fn text_after_call(arguments: &str) -> Option<&str> {
    let mut depth = 1;
    let end = arguments.find(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        depth == 0
    })?;
    Some(&arguments[end + 1..])
}

#[test]
fn malformed_mutant_is_reported() {
    let count_findings =
        |text: &str| malformed_mutants(&File { path: "core/src/x.rs".to_owned(), text: text.to_owned() }).len();
    for valid in [
        "let keep = fits(n);\nlet keep = ctx.mutate(Mutant::A, keep, keep || (n > 1));\nif keep {}",
        "let keep =\n    ctx.mutate(Mutant::A, keep, true);",
        "let keep = ctx.mutate(\n    Mutant::A,\n    keep,\n    true,\n);",
        "let keep = self\n    .config\n    .mutate(RaftMutant::A, keep, true);",
        "    if self.config.has_mutant(RaftMutant::A) && late {\n        return;\n    }\n    act();",
        "if ctx.has_mutant(Mutant::A)\n    && late\n{\n    return;\n\n}\nact();",
        "// if behind && !ctx.has_mutant(Mutant::A) {",
        "use crate::mutants::Mutant;",
    ] {
        assert_eq!(count_findings(valid), 0, "{valid}");
    }
    for invalid in [
        "if behind && !ctx.has_mutant(Mutant::A) {\n    act();\n}",
        "if !ctx.has_mutant(Mutant::A) {\n    act();\n}",
        "if ctx.has_mutant(Mutant::A) || late {\n    act();\n}",
        "if ctx.has_mutant(Mutant::A)\n    || late\n{\n    act();\n}",
        "if ctx.has_mutant(Mutant::A) {\n    wrong();\n} else {\n    act();\n}",
        "if ctx.has_mutant(Mutant::A) { 0 } else { n }\n}",
        "let keep = if ctx.has_mutant(Mutant::A) { 0 } else { n };",
        "let keep = ctx.mutate(Mutant::A, fits(n), true);",
        "let keep = ctx.mutate(Mutant::A, keep, true) && fits(n);",
        "let keep =\n    ctx.mutate(Mutant::A, fits(n), true);",
        "let keep = ctx.mutate(Mutant::A, keep, true)\n    && fits(n);",
        "let keep = fits(n)\n    && ctx.mutate(Mutant::A, keep, true);",
        "let keep = ctx.mutate(Mutant::A, keep, true);\nread(rows, ctx.has_mutant(Mutant::B));",
        "match kind {\n    Kind::Ends if ctx.has_mutant(Mutant::A) => {}\n}",
        "read(rows, ctx.has_mutant(Mutant::A));",
    ] {
        assert_eq!(count_findings(invalid), 1, "{invalid}");
    }
}
