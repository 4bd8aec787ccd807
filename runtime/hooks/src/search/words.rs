//! What counts as a word, for messages, queries and highlights alike.
//!
//! "Meet在北京" has the words `meet`, `在`, `北` and `京`. Where a script has no blanks each character is a word, and those that stand
//! together in a query must stand together in the message. So any part of a sentence is found, without a dictionary.

use super::limits;
use std::ops::Range;

/// A word of a text.
pub struct Word {
    /// In lower case. Of ASCII it has only letters and digits, so it is one token for FTS5 and never its syntax.
    pub folded: String,
    pub at: Range<usize>,
    /// It is one character of a script without blanks.
    pub single: bool,
    /// So is the word before it, and nothing stands between them.
    pub joined: bool,
}

fn is_single(c: char) -> bool {
    match u32::from(c) {
        // Thai, Lao, Burmese and Khmer with their marks; symbols and emoji.
        0x0E00..=0x0EFF | 0x1000..=0x109F | 0x1780..=0x17FF | 0x2600..=0x27BF | 0x1F300..=0x1FAFF => true,
        // Han, kana and Hangul, without the punctuation among them.
        0x1100..=0x11FF | 0x2E80..=0x9FFF | 0xAC00..=0xD7FF | 0xF900..=0xFAFF | 0xFF66..=0xFFDC | 0x20000..=0x3FFFF => {
            c.is_alphanumeric()
        }
        _ => false,
    }
}

fn fold(c: char) -> impl Iterator<Item = char> {
    let plain = match c {
        // Chinese and Japanese keyboards write ASCII in full width.
        '！'..='～' => char::from_u32(u32::from(c) - 0xFEE0).unwrap_or(c),
        'ς' => 'σ',
        'İ' | 'ı' => 'i',
        _ => c,
    };
    plain.to_lowercase()
}

/// The words of a text, in order.
pub fn words(text: &str) -> impl Iterator<Item = Word> {
    let (mut chars, mut end_of_single) = (text.char_indices().peekable(), None);
    std::iter::from_fn(move || {
        let (start, first) = chars.find(|(_, c)| c.is_alphanumeric() || is_single(*c))?;
        let (single, mut end) = (is_single(first), start + first.len_utf8());
        while let Some((at, c)) = chars.next_if(|(_, c)| !single && c.is_alphanumeric() && !is_single(*c)) {
            end = at + c.len_utf8();
        }
        let joined = single && end_of_single == Some(start);
        end_of_single = single.then_some(end);
        let folded = text[start..end].chars().take(limits::WORD_CHARS).flat_map(fold).collect();
        Some(Word { folded, at: start..end, single, joined })
    })
}

/// One word of a query, or characters that must stand together.
#[derive(Clone, Debug)]
pub struct Phrase {
    /// At least one.
    pub words: Vec<String>,
    /// It may be the beginning of a word, because whoever searches may still be typing.
    pub prefix: bool,
}

impl Phrase {
    /// What somebody typed. A text matches if it has all of them.
    pub fn all_of(query: &str) -> Vec<Self> {
        let mut phrases: Vec<Self> = Vec::new();
        for word in words(query) {
            let prefix = word.at.end == query.len() && word.folded.chars().count() >= limits::PREFIX_CHARS;
            match phrases.last_mut() {
                Some(phrase) if word.joined => phrase.words.push(word.folded),
                _ => phrases.push(Self { words: vec![word.folded], prefix }),
            }
        }
        phrases
    }

    /// Where it ends in the text, if these words begin with it.
    fn end_in(&self, words: &[Word]) -> Option<usize> {
        let words = words.get(..self.words.len())?;
        let same = |(word, own): (&Word, &String)| word.folded == *own || self.prefix && word.folded.starts_with(own);
        let found = words.iter().zip(&self.words).all(same) && words.iter().skip(1).all(|word| word.joined);
        words.last().filter(|_| found).map(|word| word.at.end)
    }
}

/// The text as HTML, with `<mark>` around the phrases.
pub fn marked(text: &str, phrases: &[Phrase]) -> String {
    let words: Vec<Word> = words(text).collect();
    let mut marks: Vec<Range<usize>> = Vec::new();
    for (n, word) in words.iter().enumerate() {
        let Some(end) = phrases.iter().filter_map(|phrase| phrase.end_in(&words[n..])).max() else { continue };
        match marks.last_mut() {
            Some(mark) if mark.end >= word.at.start => mark.end = mark.end.max(end),
            _ => marks.push(word.at.start..end),
        }
    }
    let (mut html, mut done) = (String::new(), 0);
    for mark in marks {
        escape(&text[done..mark.start], &mut html);
        done = mark.end;
        html.extend(["<mark>", &text[mark], "</mark>"]);
    }
    escape(&text[done..], &mut html);
    html
}

fn escape(text: &str, html: &mut String) {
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
