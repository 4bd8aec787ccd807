//! The inverted index of large logs, in the FTS5 (SQLite full-text search) table `postings`.
//!
//! Every token starts with the id of its log, so a lookup reads no posting list of another channel. After the id comes
//! a letter that is not a hex digit and gives the kind of the token: a sender, a topic, a payload type or a *gram*. A
//! gram is a substring of one to three characters of the folded text.
//!
//! A row has the tokens of one block (`blocks.rs`), so a lookup only selects candidates. `scan.rs` checks each of their
//! entries against the whole query, so tokens need no positions and no field names. There is no ranking, so no query
//! reads statistics about other channels.
//!
//! If you change the tokens, increment `FORMAT` in `index.rs`.

use crate::entry::{Entry, strings};
use crate::limits::{GRAM_BYTES_MAX, GRAM_CHARS_MAX, QUERY_GRAMS_MAX, RECENT_GRAMS_MAX};
use crate::query::Filter;
use crate::text::SEPARATOR;
use std::collections::BTreeSet;
use std::iter::once;

const _: () = assert!(GRAM_BYTES_MAX <= size_of::<u64>());

/// Returns the grams at the start of `text`, shortest first. A gram contains no separator.
fn grams_at(text: &str) -> impl Iterator<Item = &str> {
    let ends = text.char_indices().take_while(|(_, c)| *c != SEPARATOR).map(|(at, c)| at + c.len_utf8());
    ends.take(GRAM_CHARS_MAX).take_while(|end| *end <= GRAM_BYTES_MAX).map(move |end| &text[..end])
}

/// Returns the longest grams of a term, without those that are part of the previous one.
fn longest_grams(term: &str) -> impl Iterator<Item = &str> {
    let mut covered_to = 0;
    term.char_indices().filter_map(move |(at, _)| {
        let gram = grams_at(&term[at..]).last().filter(|gram| at + gram.len() > covered_to)?;
        covered_to = at + gram.len();
        Some(gram)
    })
}

fn number_token(log: i64, kind: char, number: i64) -> String {
    format!("{log:x}{kind}{number:x}")
}

/// Returns a number that no other gram has. It is not 0, because folded text contains no zero byte.
fn gram_hash(gram: &str) -> u64 {
    gram.bytes().fold(0, |bytes, byte| bytes << 8 | u64::from(byte)).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// Returns the character that follows a gram in its token. Without it, the hash function of FTS5 maps all grams of
/// three Latin letters to about 2,000 values, and indexing spends much of its time on the collisions.
fn gram_suffix(hash: u64) -> char {
    char::from(b"0123456789abcdefghijklmnopqrstuv"[(hash >> 59) as usize])
}

/// Returns the tokens of a block of `log`, separated by spaces. `texts` has the text of each entry.
pub fn tokens<'a>(log: i64, entries: &[Entry], texts: impl Iterator<Item = &'a str>) -> String {
    let numbers = entries.iter().flat_map(|e| [('s', Some(e.sender)), ('t', e.topic), ('y', e.payload_type)]);
    let numbers: BTreeSet<_> = numbers.filter_map(|(kind, number)| Some((kind, number?))).collect();
    let mut tokens = Vec::from_iter(numbers.into_iter().map(|(kind, n)| number_token(log, kind, n))).join(" ");
    let prefix = format!(" {log:x}g");
    // A collision only repeats a token, which FTS5 ignores. Unlike in a set, no text can make a lookup slow.
    let mut recent = [0; RECENT_GRAMS_MAX];
    for (_, text) in texts.flat_map(strings) {
        text.char_indices().flat_map(|(at, _)| grams_at(&text[at..])).for_each(|gram| {
            let hash = gram_hash(gram);
            if std::mem::replace(&mut recent[(hash >> 48) as usize % RECENT_GRAMS_MAX], hash) != hash {
                tokens.push_str(&prefix);
                tokens.push_str(gram);
                tokens.push(gram_suffix(hash));
            }
        });
    }
    tokens
}

fn join(parts: impl IntoIterator<Item = String>, operator: &str) -> Option<String> {
    let parts: Vec<String> = parts.into_iter().collect();
    (!parts.is_empty()).then(|| format!("({})", parts.join(operator)))
}

/// Returns an FTS5 expression that selects at least all blocks of `log` with an entry that passes `filter`. Returns
/// `None` if the filter has no condition that tokens can express.
pub fn expression(log: i64, filter: &Filter) -> Option<String> {
    let all_of = |terms: &[String]| {
        let grams = Vec::from_iter(terms.iter().flat_map(|term| longest_grams(term)).collect::<BTreeSet<_>>());
        let sample = grams.iter().step_by(grams.len().div_ceil(QUERY_GRAMS_MAX).max(1));
        // Folded text contains no quotation mark, so a gram cannot end the quoted string.
        join(sample.map(|gram| format!("\"{log:x}g{gram}{}\"", gram_suffix(gram_hash(gram)))), " AND ")
    };
    let texts: BTreeSet<String> = filter.field_terms.iter().filter_map(|(_, terms)| all_of(terms)).collect();
    let conditions = once(join(texts, " OR "))
        .chain(once(join(filter.payload_types.iter().map(|number| number_token(log, 'y', *number)), " OR ")))
        .chain([('s', filter.sender), ('t', filter.topic)].map(|(kind, n)| Some(number_token(log, kind, n?))));
    join(conditions.flatten(), " AND ")
}
