//! The tokenizer of message search. Indexing, queries and highlighting all use it.
//!
//! In scripts that do not separate words with spaces, such as Chinese, each character is a word (a unigram). Unigrams
//! that are adjacent in a query must also be adjacent in the message. Any part of a sentence can therefore be found
//! without a dictionary.
//!
//! For example, "Meet在北京" has the words `meet`, `在`, `北` and `京`.

use super::limits;
use std::ops::Range;

/// One token of a text.
pub struct Word {
    /// The word in lowercase, truncated to `WORD_CHARS_MAX` characters. It contains no ASCII punctuation or whitespace,
    /// so SQLite's full-text index (FTS5) reads it as one token and never as query syntax.
    pub folded: String,
    /// The byte range in the original text.
    pub range: Range<usize>,
    /// `true` if the word is a single character of a script without spaces.
    pub is_unigram: bool,
    /// `true` if this word and the previous one are both unigrams, with nothing between them.
    pub is_adjacent: bool,
}

fn is_unigram_char(c: char) -> bool {
    match u32::from(c) {
        // Thai, Lao, Burmese and Khmer, including their combining marks; symbols and emoji.
        0x0E00..=0x0EFF | 0x1000..=0x109F | 0x1780..=0x17FF | 0x2600..=0x27BF | 0x1F300..=0x1FAFF => true,
        // Han, kana and Hangul, excluding the punctuation in these blocks.
        0x1100..=0x11FF | 0x2E80..=0x9FFF | 0xAC00..=0xD7FF | 0xF900..=0xFAFF | 0xFF66..=0xFFDC | 0x20000..=0x3FFFF => {
            c.is_alphanumeric()
        }
        _ => false,
    }
}

/// Normalizes a character so that comparisons ignore case and character width.
fn fold(c: char) -> impl Iterator<Item = char> {
    let normalized = match c {
        // Chinese and Japanese input methods produce full-width forms of ASCII characters. Subtracting the offset gives
        // the ASCII character.
        '！'..='～' => char::from_u32(u32::from(c) - 0xFEE0).unwrap_or(c),
        // The Greek final sigma and the Turkish forms of `i` would not match their other case after `to_lowercase`.
        'ς' => 'σ',
        'İ' | 'ı' => 'i',
        _ => c,
    };
    normalized.to_lowercase()
}

/// Splits a text into words.
pub fn tokenize(text: &str) -> impl Iterator<Item = Word> {
    let (mut chars, mut unigram_end) = (text.char_indices().peekable(), None);
    std::iter::from_fn(move || {
        let (start, first) = chars.find(|(_, c)| c.is_alphanumeric() || is_unigram_char(*c))?;
        let (is_unigram, mut end) = (is_unigram_char(first), start + first.len_utf8());
        while let Some((at, c)) = chars.next_if(|(_, c)| !is_unigram && c.is_alphanumeric() && !is_unigram_char(*c)) {
            end = at + c.len_utf8();
        }
        let is_adjacent = is_unigram && unigram_end == Some(start);
        unigram_end = is_unigram.then_some(end);
        let folded = text[start..end].chars().take(limits::WORD_CHARS_MAX).flat_map(fold).collect();
        Some(Word { folded, range: start..end, is_unigram, is_adjacent })
    })
}

/// One word of a query, or a run of unigrams that must be adjacent.
#[derive(Clone, Debug)]
pub struct Phrase {
    /// The lowercase words. Never empty.
    pub words: Vec<String>,
    /// `true` if the phrase also matches the start of a longer word. Only a word at the very end of a query can be a
    /// prefix, because the user may still be typing it. The word must also have at least `PREFIX_CHARS_MIN` characters.
    pub is_prefix: bool,
}

impl Phrase {
    /// Splits a query into phrases. A message matches the query if it contains all of the phrases.
    pub fn parse_query(query: &str) -> Vec<Self> {
        let mut phrases: Vec<Self> = Vec::new();
        for word in tokenize(query) {
            let is_prefix = word.range.end == query.len() && word.folded.chars().count() >= limits::PREFIX_CHARS_MIN;
            match phrases.last_mut() {
                Some(phrase) if word.is_adjacent => phrase.words.push(word.folded),
                _ => phrases.push(Self { words: vec![word.folded], is_prefix }),
            }
        }
        phrases
    }

    /// Returns the byte offset at which the match ends, if `words` starts with this phrase.
    fn match_end(&self, words: &[Word]) -> Option<usize> {
        let words = words.get(..self.words.len())?;
        let word_matches = |(word, expected): (&Word, &String)| {
            word.folded == *expected || self.is_prefix && word.folded.starts_with(expected)
        };
        let is_match =
            words.iter().zip(&self.words).all(word_matches) && words.iter().skip(1).all(|word| word.is_adjacent);
        words.last().filter(|_| is_match).map(|word| word.range.end)
    }
}

/// Escapes `text` as HTML and wraps each occurrence of the phrases in `<mark>`.
pub fn highlight(text: &str, phrases: &[Phrase]) -> String {
    let words: Vec<Word> = tokenize(text).collect();
    let mut marks: Vec<Range<usize>> = Vec::new();
    for (n, word) in words.iter().enumerate() {
        let Some(end) = phrases.iter().filter_map(|phrase| phrase.match_end(&words[n..])).max() else { continue };
        match marks.last_mut() {
            Some(mark) if mark.end >= word.range.start => mark.end = mark.end.max(end),
            _ => marks.push(word.range.start..end),
        }
    }
    let (mut html, mut copied_to) = (String::new(), 0);
    for mark in marks {
        escape_html(&text[copied_to..mark.start], &mut html);
        copied_to = mark.end;
        // A marked range consists only of words, so it needs no escaping.
        html.extend(["<mark>", &text[mark], "</mark>"]);
    }
    escape_html(&text[copied_to..], &mut html);
    html
}

fn escape_html(text: &str, html: &mut String) {
    for c in text.chars() {
        match c {
            '<' => html.push_str("&lt;"),
            '>' => html.push_str("&gt;"),
            '&' => html.push_str("&amp;"),
            '"' => html.push_str("&#34;"),
            '\'' => html.push_str("&#39;"),
            _ => html.push(c),
        }
    }
}
