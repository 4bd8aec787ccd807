//! A search query: its conditions, and the highlighting of its results.

use crate::entry::{CONTENT_FIELD, Entry, Field, name_hash, strings};
use crate::payload;
use crate::text::{highlight, parse_terms};
use memchr::memmem::Finder;
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;
use wukong_api::ids::ChannelKey;
use wukong_proto::Text;

/// A search on behalf of one user. A message must match every filter that is not empty.
#[derive(Clone, Debug)]
pub struct Query {
    /// The user who searches. Only messages that this user may read can match.
    pub uid: Text,
    /// Pairs of a payload field path, such as `about.title`, and the text to search for in that field. At least one
    /// pair must match.
    pub field_texts: Vec<(String, String)>,
    /// The accepted values of the payload's `type` field. Empty accepts any type.
    pub payload_types: Vec<i64>,
    /// The required sender. Empty accepts any sender.
    pub from_uid: String,
    /// The channel to search, identified by the key under which it is stored. `None` searches all channels that the
    /// user may read.
    pub channel: Option<ChannelKey>,
    /// The required topic. Empty accepts any topic.
    pub topic: String,
    /// The accepted range of message timestamps, in Unix seconds.
    pub time_range_secs: RangeInclusive<i64>,
    /// The number of matches to skip before the page.
    pub skip: usize,
    /// The maximum number of matches on the page.
    pub limit: usize,
}

/// The conditions of a [`Query`], in the form in which they are compared with index entries.
pub(super) struct Filter {
    /// Pairs of a [`Field::label`] and the terms that the field must contain. Unless the list is empty, at least one
    /// pair must match.
    pub field_terms: Vec<(String, Vec<String>)>,
    /// The terms that every match contains, longest first. A scan uses them to skip most other entries early.
    pub required_terms: Vec<Finder<'static>>,
    /// The accepted payload types. Empty accepts any type.
    pub payload_types: Vec<i64>,
    /// The [`name_hash`] of the required sender. `None` accepts any sender.
    pub sender: Option<i64>,
    /// The [`name_hash`] of the required topic. `None` accepts any topic.
    pub topic: Option<i64>,
    /// The accepted range of message timestamps, in Unix seconds.
    pub time_range_secs: RangeInclusive<i64>,
    /// The [`name_hash`] of the user who searches.
    user: i64,
    /// The current time in Unix milliseconds. Messages that expired earlier do not match.
    now_ms: u64,
}

impl Filter {
    /// Returns `true` if an [`Entry::text`] meets the conditions on the text.
    pub fn accepts_text(&self, text: &str) -> bool {
        let has_terms = |(label, terms): &(String, Vec<String>)| {
            terms.iter().all(|term| strings(text).any(|(field, text)| field == label && text.contains(term.as_str())))
        };
        self.field_terms.is_empty() || self.field_terms.iter().any(has_terms)
    }

    /// Returns `true` if the entry meets all other conditions, is not expired, and is visible to the user.
    pub fn accepts(&self, entry: &Entry) -> bool {
        self.time_range_secs.contains(&entry.second)
            && entry.expires_ms.is_none_or(|expires_ms| expires_ms >= self.now_ms)
            && entry.is_visible_to(self.user)
            && self.sender.is_none_or(|sender| sender == entry.sender)
            && self.topic.is_none_or(|topic| Some(topic) == entry.topic)
            && (self.payload_types.is_empty() || entry.payload_type.is_some_and(|t| self.payload_types.contains(&t)))
    }
}

impl Query {
    /// Returns the payload with every string in the fields `paths` converted to HTML: escaped, and with `<mark>` around
    /// the matches.
    ///
    /// A payload that is not a JSON object is treated as the text of the field `content`. Returns `None` if the
    /// selected fields contain no string.
    #[must_use]
    pub fn highlight(&self, payload: &[u8], paths: &BTreeSet<String>) -> Option<String> {
        paths.first()?;
        let field = |path: &str| Field::PAYLOAD.child(path);
        let mut terms_by_field: HashMap<Field, Vec<String>> = HashMap::new();
        for (path, text) in &self.field_texts {
            terms_by_field.entry(field(path)).or_default().extend(parse_terms(text));
        }
        let terms = |field| terms_by_field.get(&field).map_or(&[][..], Vec::as_slice);
        // Decode lossily. A backend may parse the JSON even if it contains invalid UTF-8, so the strings of such a
        // payload must be escaped too.
        let json = String::from_utf8_lossy(payload);
        if !payload::is_object(&json) {
            let text = std::str::from_utf8(payload).ok().filter(|_| paths.contains(CONTENT_FIELD))?;
            return Some(highlight(text, terms(field(CONTENT_FIELD))));
        }
        let fields: Vec<Field> = paths.iter().map(|path| field(path)).collect();
        let child_field = |(object, is_html): (Field, bool), name: &str| {
            let field = object.child(name);
            (field, is_html || fields.contains(&field))
        };
        let mut output = String::new();
        let mut copied_to = 0;
        payload::visit_strings(&json, (Field::PAYLOAD, false), child_field, |(field, is_html), literal| {
            if is_html {
                let html = highlight(&literal.text, if literal.is_key { &[] } else { terms(field) });
                output.extend([&json[copied_to..literal.range.start], &Value::from(html).to_string()]);
                copied_to = literal.range.end;
            }
        });
        (copied_to > 0).then(|| output + &json[copied_to..])
    }

    /// Returns the conditions of the query at the time `now_ms`. Returns `None` if the query has search text but the
    /// text contains no term. In that case, nothing can match.
    pub(super) fn filter(&self, now_ms: u64) -> Option<Filter> {
        let parse = |(path, text): &(String, String)| (Field::PAYLOAD.child(path).label(), parse_terms(text));
        let field_terms: Vec<_> = self.field_texts.iter().map(parse).filter(|(_, terms)| !terms.is_empty()).collect();
        if field_terms.is_empty() && !self.field_texts.is_empty() {
            return None;
        }
        let first_terms = field_terms.iter().take(1).flat_map(|(_, terms)| terms);
        let required_terms = first_terms.filter(|term| field_terms.iter().all(|(_, terms)| terms.contains(*term)));
        let mut required_terms = Vec::from_iter(required_terms.map(|term| Finder::new(term).into_owned()));
        required_terms.sort_by_key(|term| Reverse(term.needle().len()));
        let hash = |name: &str| (!name.is_empty()).then(|| name_hash(name));
        Some(Filter {
            field_terms,
            required_terms,
            payload_types: self.payload_types.clone(),
            sender: hash(&self.from_uid),
            topic: hash(&self.topic),
            time_range_secs: self.time_range_secs.clone(),
            user: name_hash(&self.uid),
            now_ms,
        })
    }
}
