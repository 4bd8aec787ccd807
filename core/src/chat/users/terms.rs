//! The matching rule of the directory.
//!
//! A query matches a name if one of the name's *suffixes* starts with it, after both were [folded](crate::folding).
//! A suffix starts at a word, or at any Chinese, Japanese or Korean character. Its first bytes are a *term*.

use crate::folding::{SEPARATOR, fold, is_cjk};
use crate::ids::kind;
use alloc::string::String;
use alloc::vec::Vec;
use wukong_proto::Text;

/// Maximum length of a term in bytes.
const TERM_BYTES_MAX: usize = 32;
/// Maximum number of terms of a name. A name has more only if folding makes it longer.
const TERMS_MAX: usize = 64;

/// Folds a name or a query, and removes the separators at its end and inside a Chinese name.
pub(super) fn normalize(text: &str) -> String {
    let mut normalized = String::new();
    for word in fold(text).split(SEPARATOR).filter(|word| !word.is_empty()) {
        let continues_cjk = normalized.ends_with(is_cjk) && word.starts_with(is_cjk);
        normalized.extend((!normalized.is_empty() && !continues_cjk).then_some(SEPARATOR));
        normalized.push_str(word);
    }
    normalized
}

fn suffixes(normalized: &str) -> impl Iterator<Item = &str> {
    let previous = core::iter::once(SEPARATOR).chain(normalized.chars());
    normalized.char_indices().zip(previous).filter_map(|((at, c), previous)| {
        let starts_word =
            previous == SEPARATOR || is_cjk(previous) || (!previous.is_alphanumeric() && c.is_alphanumeric());
        (c != SEPARATOR && (starts_word || is_cjk(c))).then(|| &normalized[at..])
    })
}

/// Returns the start of a suffix or of a normalized query that the index holds.
pub(super) fn to_term(text: &str) -> Text {
    Text::from(&text[..text.floor_char_boundary(TERM_BYTES_MAX)])
}

/// Returns the terms under which the user `uid` with this `name` is found. A visitor has none.
pub(super) fn terms_of(uid: &str, name: &str) -> Vec<Text> {
    if kind::is_visitor(uid) {
        return Vec::new();
    }
    suffixes(&normalize(name)).take(TERMS_MAX).map(to_term).collect()
}

/// Returns whether the normalized `query` matches `name`.
pub(super) fn matches(name: &str, query: &str) -> bool {
    suffixes(&normalize(name)).any(|suffix| suffix.starts_with(query))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_matches_from_a_word_or_from_any_chinese_character() {
        for (name, found, not_found) in [
            ("Ann-Marie  O'Neil", "an|MARIE|ann marie o|o'n|neil", "nn|eil|neil ann"),
            ("José Ｎúñez", "jose|nun|NÚÑ", "ose"),
            ("欧阳 娜娜", "欧|阳娜|娜娜|阳 娜", "欧娜"),
            ("李Anna🌸Lee", "李an|anna|lee", "nna"),
        ] {
            assert!(found.split('|').all(|query| matches(name, &normalize(query))), "{name}");
            assert!(!not_found.split('|').any(|query| matches(name, &normalize(query))), "{name}");
        }
    }

    #[test]
    fn terms_are_bounded_although_folding_expands_a_name() {
        let terms = terms_of("eve", &"\u{FDFA}".repeat(42));
        assert_eq!(terms.len(), TERMS_MAX);
        assert!(terms.iter().all(|term| term.len() <= TERM_BYTES_MAX));
    }
}
