//! Planted bugs stand on lines of their own, in one of the two forms that `core/base/src/mutants.rs` explains. So whoever reads the product
//! need not read the bugs.

use super::source::code_of;
use super::tree::File;

/// Lines that name a planted bug in any other form.
pub fn mixed(file: &File) -> Vec<String> {
    if file.path == "core/base/src/mutants.rs" {
        return Vec::new();
    }
    let code = code_of(&file.text);
    let lines: Vec<&str> = code.lines().collect();
    let named = (0..lines.len()).filter(|at| lines[*at].contains("Mutant::"));
    let other = named.filter(|at| !is_value(lines[*at].trim()) && !is_block(&lines[*at..]));
    other.map(|at| format!("{}:{}: {}", file.path, at + 1, lines[at].trim())).collect()
}

/// `let keep = ctx.plant(Mutant::X, keep, true);`
fn is_value(line: &str) -> bool {
    let Some((name, value)) = line.strip_prefix("let ").and_then(|l| l.split_once(" = ")) else { return false };
    let Some(said) = asked(value, "plant") else { return false };
    let right = said.split_once(", ").is_some_and(|(_, values)| values.starts_with(&format!("{name}, ")));
    right && behind_call(said) == Some(";")
}

/// `if ctx.mutant(Mutant::X) {`, perhaps with more that the bug wants to know, and no `else` behind the block.
fn is_block(lines: &[&str]) -> bool {
    let Some(opens) = lines.iter().position(|line| line.ends_with('{')) else { return false };
    let condition = lines[..=opens].concat();
    let indent = |line: &str| line.len() - line.trim_start().len();
    let end = lines[opens + 1..].iter().find(|line| !line.trim().is_empty() && indent(line) <= indent(lines[0]));
    let planted = lines[0].trim().strip_prefix("if ").and_then(|l| asked(l, "mutant")).is_some();
    planted && !condition.contains("||") && !condition.contains(" else ") && end.is_some_and(|line| line.trim() == "}")
}

/// What stands behind `owner.method(`, if the text begins so and a bug is named next.
fn asked<'a>(text: &'a str, method: &str) -> Option<&'a str> {
    let (owner, said) = text.split_once(&format!(".{method}("))?;
    let is_path = owner.chars().all(|c| c.is_alphanumeric() || "._".contains(c));
    (is_path && (said.starts_with("Mutant::") || said.starts_with("RaftMutant::"))).then_some(said)
}

/// What follows the parenthesis that ends the call whose arguments begin here.
fn behind_call(arguments: &str) -> Option<&str> {
    let mut open = 1;
    let end = arguments.find(|c| {
        open += i32::from(c == '(') - i32::from(c == ')');
        open == 0
    })?;
    Some(&arguments[end + 1..])
}

#[test]
fn the_rule_bites() {
    let mixed = |text: &str| mixed(&File { path: "core/src/x.rs".to_owned(), text: text.to_owned() }).len();
    for good in [
        "let keep = fits(n);\nlet keep = ctx.plant(Mutant::A, keep, keep || (n > 1));\nif keep {}",
        "    if self.config.mutant(RaftMutant::A) && late {\n        return;\n    }\n    act();",
        "if ctx.mutant(Mutant::A)\n    && late\n{\n    return;\n\n}\nact();",
        "// if behind && !ctx.mutant(Mutant::A) {",
        "use crate::mutants::Mutant;",
    ] {
        assert_eq!(mixed(good), 0, "{good}");
    }
    for bad in [
        "if behind && !ctx.mutant(Mutant::A) {\n    act();\n}",
        "if !ctx.mutant(Mutant::A) {\n    act();\n}",
        "if ctx.mutant(Mutant::A) || late {\n    act();\n}",
        "if ctx.mutant(Mutant::A)\n    || late\n{\n    act();\n}",
        "if ctx.mutant(Mutant::A) {\n    wrong();\n} else {\n    act();\n}",
        "if ctx.mutant(Mutant::A) { 0 } else { n }\n}",
        "let keep = if ctx.mutant(Mutant::A) { 0 } else { n };",
        "let keep = ctx.plant(Mutant::A, fits(n), true);",
        "let keep = ctx.plant(Mutant::A, keep, true) && fits(n);",
        "match kind {\n    Kind::Ends if ctx.mutant(Mutant::A) => {}\n}",
        "read(rows, ctx.mutant(Mutant::A));",
    ] {
        assert_eq!(mixed(bad), 1, "{bad}");
    }
}
