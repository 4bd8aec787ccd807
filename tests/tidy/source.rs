//! Blanks out the comments and literals in Rust source, so that rules match only code.

/// Replaces comments, and the contents of string and character literals, with spaces. Line numbers, character columns
/// and the first and last character of each literal are preserved.
pub fn code_only(text: &str) -> String {
    let chars: Vec<char> = text.chars().collect();
    let mut out: Vec<char> = chars.iter().map(|&c| if c == '\n' { '\n' } else { ' ' }).collect();
    let mut at = 0;
    while at < chars.len() {
        let end = non_code_end(&chars, at);
        if end == at {
            out[at] = chars[at];
            at += 1;
        } else {
            // Keep the first and last character of a literal. A comment, which starts with `/`, is blanked completely.
            if !matches!(chars[at], '/') {
                out[at] = chars[at];
                out[end - 1] = chars[end - 1];
            }
            at = end;
        }
    }
    out.into_iter().collect()
}

/// Returns the index just after the comment or literal that starts at `at`. Returns `at` if none starts there.
fn non_code_end(chars: &[char], at: usize) -> usize {
    let get = |i: usize| chars.get(i).copied().unwrap_or('\0');
    let in_word = at > 0 && is_word_char(get(at - 1));
    match get(at) {
        '/' if get(at + 1) == '/' => line_end(chars, at),
        '/' if get(at + 1) == '*' => block_end(chars, at),
        '"' => string_end(chars, at + 1),
        'b' | 'c' if !in_word && get(at + 1) == '"' => string_end(chars, at + 2),
        'b' if !in_word && get(at + 1) == '\'' => char_end(chars, at + 1).unwrap_or(at),
        'r' if !in_word => raw_end(chars, at + 1).unwrap_or(at),
        'b' | 'c' if !in_word && get(at + 1) == 'r' => raw_end(chars, at + 2).unwrap_or(at),
        '\'' => char_end(chars, at).unwrap_or(at),
        _ => at,
    }
}

fn is_word_char(c: char) -> bool {
    c == '_' || c.is_alphanumeric()
}

fn line_end(chars: &[char], at: usize) -> usize {
    chars[at..].iter().position(|&c| c == '\n').map_or(chars.len(), |n| at + n)
}

/// Returns the end of a block comment, which may contain nested ones.
fn block_end(chars: &[char], mut at: usize) -> usize {
    let mut depth = 0;
    while at + 1 < chars.len() {
        match (chars[at], chars[at + 1]) {
            ('/', '*') => (depth, at) = (depth + 1, at + 2),
            ('*', '/') => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
        if depth == 0 {
            return at;
        }
    }
    chars.len()
}

/// Returns the end of a string literal, given the position after its opening quote.
fn string_end(chars: &[char], mut at: usize) -> usize {
    while at < chars.len() {
        match chars[at] {
            '\\' => at += 2,
            '"' => return at + 1,
            _ => at += 1,
        }
    }
    chars.len()
}

/// Returns the end of a raw string, given the position after its `r`. Returns `None` if the `r` starts an identifier
/// instead.
fn raw_end(chars: &[char], at: usize) -> Option<usize> {
    let hashes = chars[at..].iter().take_while(|&&c| c == '#').count();
    if chars.get(at + hashes) != Some(&'"') {
        return None;
    }
    let mut end = at + hashes + 1;
    while end < chars.len() {
        if chars[end] == '"' && chars[end + 1..].iter().take(hashes).filter(|&&c| c == '#').count() == hashes {
            return Some(end + 1 + hashes);
        }
        end += 1;
    }
    Some(chars.len())
}

/// Returns the end of a character literal, or `None` if the quote starts a lifetime.
fn char_end(chars: &[char], at: usize) -> Option<usize> {
    if chars.get(at + 1) == Some(&'\\') {
        // Skip the escaped character, which may itself be a quote. The literal ends at the next quote after that
        // character. This also works for the longer escapes `\u{..}` and `\x..`.
        return chars[at + 3..].iter().position(|&c| c == '\'').map(|n| at + 3 + n + 1);
    }
    (chars.get(at + 2) == Some(&'\'')).then_some(at + 3)
}

mod tests {
    use super::code_only;

    #[test]
    fn comments_and_literals_are_blanked() {
        assert!(code_only("fn f() { NEEDLE }").contains("NEEDLE"));
        for text in [
            "// NEEDLE",
            "/// NEEDLE",
            "/* a /* b */ NEEDLE */",
            "let s = \"NEEDLE\";",
            "let s = \"\\\"NEEDLE\";",
            "let s = r#\"a\" NEEDLE\"#;",
            "let s = br\"NEEDLE\";",
            "let s = b\"NEEDLE\";",
        ] {
            assert!(!code_only(text).contains("NEEDLE"), "{text}");
        }
    }

    #[test]
    fn code_after_literal_is_preserved() {
        for text in [
            "let s = \"//\"; NEEDLE",
            "let c = '\"'; NEEDLE; let d = '\"';",
            "let c = '\\''; NEEDLE",
            "let c = '\\u{1F600}'; NEEDLE",
            "let c = b'\"'; NEEDLE",
            "fn f<'a>(x: &'a str) { NEEDLE }",
            "let r#type = 1; NEEDLE",
            "let s = r\"\\\"; NEEDLE",
            "let bar = number\n/* x */ NEEDLE",
        ] {
            assert!(code_only(text).contains("NEEDLE"), "{text}");
        }
    }

    #[test]
    fn line_and_column_positions_are_preserved() {
        let text = "a /* x\ny */ b // c\n\"d\ne\" f";
        let code = code_only(text);
        assert_eq!(code.lines().count(), text.lines().count());
        assert_eq!(code.find('b'), text.find('b'));
        assert_eq!(code.lines().nth(3).and_then(|l| l.find('f')), Some(3));
    }
}
