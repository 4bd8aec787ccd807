//! Shortens the texts of a page, most of which contain `Debug` output.

/// Fields that are omitted, because they rarely help to explain a failure.
const OMITTED_FIELDS: [&str; 6] = ["timestamp_ms", "drift_ms", "client_seq", "setting", "epoch", "is_silent"];
/// Values that say that a field is unused.
const EMPTY_VALUES: [&str; 8] = ["None", "false", "0", "\"\"", "b\"\"", "[]", "{}", "Flags(0)"];
/// A number with at least this many digits is a message ID, of which the last `ID_DIGITS` are shown.
const ID_DIGITS_MIN: usize = 17;
const ID_DIGITS: usize = 6;

/// Formats a time in nanoseconds as seconds with `decimals` digits.
pub fn seconds(ns: u64, decimals: usize) -> String {
    format!("{:.decimals$} s", ns as f64 / 1e9)
}

/// Escapes text for HTML.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Omits empty fields and repeated type names, abbreviates long numbers, and truncates to `chars_max` characters.
pub fn shorten(text: &str, chars_max: usize) -> String {
    let mut short = shorten_numbers(&omit_fields(text));
    if let Some((end, _)) = short.char_indices().nth(chars_max) {
        short.replace_range(end.., " …");
    }
    short
}

/// Returns the length of the `Debug` value at the start of `text`, which ends at a comma or a closing bracket.
fn value_len(text: &str) -> usize {
    let mut depth = 0;
    let is_end = |c: char| {
        depth += i32::from("([{".contains(c)) - i32::from(")]}".contains(c));
        depth < 0 || (depth == 0 && c == ',')
    };
    text.find(is_end).unwrap_or(text.len())
}

fn omit_fields(mut rest: &str) -> String {
    let mut out = String::new();
    let mut braces = 0;
    while let Some(c) = rest.chars().next() {
        let word = &rest[..rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len())];
        let after = &rest[word.len()..];
        if word.is_empty() {
            braces += i32::from(c == '{') - i32::from(c == '}');
            // A payload is padded with dots.
            if !(c == '.' && out.ends_with("..")) {
                out.push(c);
            }
            rest = &rest[c.len_utf8()..];
        } else if let Some(value) = after.strip_prefix(": ").filter(|_| braces > 0)
            && let (value, tail) = value.split_at(value_len(value))
            && (OMITTED_FIELDS.contains(&word) || EMPTY_VALUES.contains(&value.trim_end()))
        {
            rest = tail.strip_prefix(", ").unwrap_or(tail);
        } else {
            // In `Send(SendRequest { .. })`, the name of the struct repeats the name of the variant.
            let is_repeated = out.ends_with('(') && after.starts_with(" {");
            out.push_str(if is_repeated { "" } else { word });
            rest = if is_repeated { &after[1..] } else { after };
        }
    }
    out.replace(", }", " }")
}

fn shorten_numbers(mut rest: &str) -> String {
    let mut out = String::new();
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        out.push_str(&rest[..start]);
        rest = &rest[start..];
        let (number, tail) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
        rest = tail;
        if let (Some(tail), Ok(ns)) = (tail.strip_prefix(" ns"), number.parse()) {
            out.push_str(&seconds(ns, 6));
            rest = tail;
        } else if number.len() >= ID_DIGITS_MIN {
            out.push('…');
            out.push_str(&number[number.len() - ID_DIGITS..]);
        } else {
            out.push_str(number);
        }
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_loses_only_noise() {
        let text = r#"reason: 0 at 1500000000 ns: Sent(Result { id: 2006123456789012345, no: "", seq: 3, to: [] })"#;
        assert_eq!(shorten(text, 200), "reason: 0 at 1.500000 s: Sent({ id: …012345, seq: 3 })");
        assert_eq!(shorten("ääää", 2), "ää …");
    }
}
