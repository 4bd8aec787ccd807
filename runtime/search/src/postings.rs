//! The inverted index of large logs, in the FTS5 (SQLite full-text search) table `postings`.
//!
//! Every token starts with the id of its log, so a lookup reads no posting list of another channel. After the id comes
//! a letter that is not a hex digit and gives the kind of the token: a sender, a topic, a payload type or a *gram*. A
//! gram is a substring of one to three characters of the folded text.
//!
//! A lookup only selects candidates. `scan.rs` checks each of them against the whole query, so tokens need no positions
//! and no field names. There is no ranking, so no query reads statistics about other channels.
//!
//! If you change the tokens, increment `FORMAT` in `index.rs`.

use crate::entry::Entry;
use crate::limits::{GRAM_BYTES_MAX, GRAM_CHARS_MAX, QUERY_GRAMS_MAX};
use crate::query::Filter;
use crate::text::SEPARATOR;
use std::collections::BTreeSet;
use std::iter::once;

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

/// Returns the tokens of an entry of `log`, separated by spaces.
pub fn tokens(log: i64, entry: &Entry) -> String {
    let numbers = [('s', Some(entry.sender)), ('t', entry.topic), ('y', entry.payload_type)];
    let numbers: Vec<_> = numbers.into_iter().filter_map(|(kind, n)| Some(number_token(log, kind, n?))).collect();
    let mut tokens = numbers.join(" ");
    let prefix = format!(" {log:x}g");
    for (_, text) in entry.strings() {
        for gram in text.char_indices().flat_map(|(at, _)| grams_at(&text[at..])) {
            tokens.push_str(&prefix);
            tokens.push_str(gram);
        }
    }
    tokens
}

fn join(parts: impl IntoIterator<Item = String>, operator: &str) -> Option<String> {
    let parts: Vec<String> = parts.into_iter().collect();
    (!parts.is_empty()).then(|| format!("({})", parts.join(operator)))
}

/// Returns an FTS5 expression that selects at least all entries of `log` that pass `filter`. Returns `None` if the
/// filter has no condition that tokens can express.
pub fn expression(log: i64, filter: &Filter) -> Option<String> {
    let all_of = |terms: &[String]| {
        let grams = Vec::from_iter(terms.iter().flat_map(|term| longest_grams(term)).collect::<BTreeSet<_>>());
        let sample = grams.iter().step_by(grams.len().div_ceil(QUERY_GRAMS_MAX).max(1));
        // Folded text contains no quotation mark, so a gram cannot end the quoted string.
        join(sample.map(|gram| format!("\"{log:x}g{gram}\"")), " AND ")
    };
    let texts: BTreeSet<String> = filter.field_terms.iter().filter_map(|(_, terms)| all_of(terms)).collect();
    let conditions = once(join(texts, " OR "))
        .chain(once(join(filter.payload_types.iter().map(|number| number_token(log, 'y', *number)), " OR ")))
        .chain([('s', filter.sender), ('t', filter.topic)].map(|(kind, n)| Some(number_token(log, kind, n?))));
    join(conditions.flatten(), " AND ")
}
