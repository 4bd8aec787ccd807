//! *Folds* a text: converts it to a form without differences of case, accents, width and encoding. For example,
//! "Việt-Nam!" is folded to `viet nam `.
//!
//! The message index and the directory store folded text. If you change the folding, increment `FORMAT` in
//! `runtime/search/src/index.rs`, and index the directory again.

use alloc::string::String;
use icu_casemap::CaseMapperBorrowed;
use icu_normalizer::{ComposingNormalizerBorrowed, DecomposingNormalizerBorrowed};
use icu_properties::props::{
    BinaryProperty, DefaultIgnorableCodePoint, EmojiModifier, ExtendedPictographic, GeneralCategory,
    GeneralCategoryGroup, RegionalIndicator, Script, UnifiedIdeograph, VariationSelector,
};
use icu_properties::{CodePointMapData, CodePointSetData};
use unicode_segmentation::UnicodeSegmentation;

/// The character that replaces each run of whitespace, punctuation and control characters in a folded text.
pub const SEPARATOR: char = ' ';
/// The ASCII characters that Unicode classifies as symbols instead of punctuation. Users can search for them.
const ASCII_SYMBOLS: &str = "$+<=>^`|~";
/// The character that turns a preceding digit, `#` or `*` into an emoji.
const KEYCAP: char = '\u{20E3}';
/// A character that only makes an Arabic word wider.
const TATWEEL: char = '\u{640}';
/// The distance from a regional indicator (one letter of a flag emoji) to the tag character for the same letter.
const FLAG_TO_TAG_OFFSET: u32 = 0xE0061 - 0x1F1E6;

fn has<P: BinaryProperty>(c: char) -> bool {
    CodePointSetData::new::<P>().contains(c)
}

/// Returns `true` if users commonly omit the combining `mark` after the letter `base`. Other marks are kept, such as
/// the Japanese voicing marks, the vowel signs of Thai and Indic scripts, and the breve of the Russian `й`.
fn is_optional_mark(base: char, mark: char) -> bool {
    match CodePointMapData::<Script>::new().get(base) {
        Script::Latin | Script::Greek | Script::Arabic | Script::Hebrew => true,
        // Stress accents, and the dots of `ё`.
        Script::Cyrillic => matches!((base, mark), (_, '\u{300}' | '\u{301}') | ('е', '\u{308}')),
        _ => matches!(base, SEPARATOR | TATWEEL),
    }
}

fn push(folded: &mut String, c: char) {
    match c {
        SEPARATOR if folded.is_empty() || folded.ends_with(SEPARATOR) => {}
        // Users type these Latin letters like accented ones, but Unicode defines no decomposition for them.
        'æ' => folded.push_str("ae"),
        'œ' => folded.push_str("oe"),
        'đ' => folded.push('d'),
        'ħ' => folded.push('h'),
        'ı' => folded.push('i'),
        'ł' => folded.push('l'),
        'ø' => folded.push('o'),
        _ => folded.push(c),
    }
}

/// Applies compatibility normalization (NFKC) and case folding, and removes optional marks and invisible characters.
fn fold_letter(cluster: &str, folded: &mut String) {
    let decomposed = DecomposingNormalizerBorrowed::new_nfkd().normalize(cluster);
    let lowercase = CaseMapperBorrowed::new().fold_string(&decomposed);
    let mut base = None;
    let kept = lowercase.chars().filter(|c| !has::<DefaultIgnorableCodePoint>(*c)).filter_map(|c| {
        let category = CodePointMapData::<GeneralCategory>::new().get(c);
        if category == GeneralCategory::NonspacingMark {
            return (!base.is_some_and(|base| is_optional_mark(base, c))).then_some(c);
        }
        let is_separator = category == GeneralCategory::Control
            || GeneralCategoryGroup::Punctuation.contains(category)
            || GeneralCategoryGroup::Separator.contains(category);
        base = Some(if is_separator { SEPARATOR } else { c });
        base.filter(|c| *c != TATWEEL)
    });
    // Compose again, so that a Hangul syllable or a voiced kana is one character, and a term cannot match half of it.
    ComposingNormalizerBorrowed::new_nfc().normalize_iter(kept).for_each(|c| push(folded, c));
}

fn fold_ascii(c: char) -> char {
    if c.is_ascii_alphanumeric() || ASCII_SYMBOLS.contains(c) { c.to_ascii_lowercase() } else { SEPARATOR }
}

/// Appends the folded form of one grapheme cluster, which is a character together with its marks and modifiers.
pub fn fold_cluster(cluster: &str, folded: &mut String) {
    let mut rest = cluster.chars();
    let Some(first) = rest.next() else { return };
    if cluster.len() == 1 {
        push(folded, fold_ascii(first));
    } else if cluster.len() == first.len_utf8() && has::<UnifiedIdeograph>(first) {
        // A shortcut for Chinese text, which `fold_letter` would not change.
        folded.push(first);
    } else if has::<RegionalIndicator>(first) {
        // Give the second letter of a flag a different code. Otherwise, the flag CN would match the flags EC NO.
        let second = rest.filter(|c| has::<RegionalIndicator>(*c));
        folded.push(first);
        folded.extend(second.filter_map(|c| char::from_u32(u32::from(c) + FLAG_TO_TAG_OFFSET)));
    } else if has::<ExtendedPictographic>(first) || matches!(first, '0'..='9' | '#' | '*') && cluster.ends_with(KEYCAP)
    {
        // Emoji are not normalized, because that would turn some of them into punctuation.
        folded.push(first);
        folded.extend(rest.filter(|c| !has::<VariationSelector>(*c) && !has::<EmojiModifier>(*c)));
    } else {
        fold_letter(cluster, folded);
    }
}

/// Returns the folded form of a text.
#[must_use]
pub fn fold(text: &str) -> String {
    let mut folded = String::with_capacity(text.len());
    if text.is_ascii() {
        // The same result, without the search for cluster boundaries, which takes most of the time.
        text.chars().for_each(|c| push(&mut folded, fold_ascii(c)));
    } else {
        text.graphemes(true).for_each(|cluster| fold_cluster(cluster, &mut folded));
    }
    folded
}

/// Returns whether `c` is Chinese, Japanese or Korean. Names in these scripts have no spaces between their parts.
#[must_use]
pub fn is_cjk(c: char) -> bool {
    let script = CodePointMapData::<Script>::new().get(c);
    matches!(script, Script::Han | Script::Hiragana | Script::Katakana | Script::Hangul)
}
