//! Builds the terms under which FTS5 (SQLite's full-text search) indexes a message.
//!
//! Besides the words of a message, its channel, sender, topic and payload type are indexed as terms, so that FTS5 can
//! filter by them without reading any row. Each of these filter terms starts with a letter that is not a hex digit. The
//! term for a word starts with the hex checksum of the payload field that contains the word, so the two kinds cannot
//! collide.
//!
//! If you change the terms, increment `FORMAT` in `index.rs`.

use super::payload;
use super::words::{Phrase, tokenize};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use wukong_api::ids::{ChannelKey, kind};
use wukong_api::store::Record;
use wukong_proto::Text;

/// The payload field that holds the text of a message. Plain-text payloads and streamed text (see
/// `Document::stream_texts`) are indexed under this field too.
pub const CONTENT_FIELD: &str = "content";
/// A separator term between two unigrams that are not adjacent in the text. It prevents a phrase from matching across
/// the gap. A *unigram* is a single character of a script without spaces, such as Chinese, that is indexed as a word.
const GAP_TERM: &str = " x";

/// A message to be indexed.
#[derive(Serialize, Deserialize)]
pub struct Document {
    pub channel: ChannelKey,
    pub record: Record,
    /// The texts of the message's ended lanes. A lane is one stream of updates to the message, such as an AI reply.
    pub stream_texts: Vec<Text>,
}

fn hash(kind: u8, name: &str) -> i64 {
    let digest = Sha256::new().chain_update([kind]).chain_update(name).finalize();
    i64::from_be_bytes(std::array::from_fn(|n| digest[n]))
}

/// Returns the hash that the index stores instead of a channel key.
pub fn channel_hash(key: &ChannelKey) -> i64 {
    hash(key.kind, &key.id)
}

/// Returns the hash that the index stores instead of a uid.
pub fn user_hash(uid: &str) -> [u8; 8] {
    hash(0, uid).to_be_bytes()
}

pub fn channel(key: &ChannelKey) -> String {
    format!("g{:x}", channel_hash(key))
}

/// Returns the term for all two-party channels in which `uid` participates. One term covers any number of channels.
pub fn participant(uid: &str) -> String {
    format!("u{:x}", hash(0, uid))
}

pub fn sender(uid: &str) -> String {
    format!("s{:x}", hash(0, uid))
}

pub fn topic(topic: &str) -> String {
    format!("t{:x}", hash(0, topic))
}

pub fn payload_type(number: i64) -> String {
    format!("y{number:x}")
}

/// A payload field, identified by the CRC-32 of its path. Each word in the field is indexed with this checksum as a
/// prefix.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Field(u32);

impl Field {
    /// The root of the payload.
    pub const PAYLOAD: Self = Self(0);

    /// Returns the field at `path`, such as `title` or `about.title`, inside this field.
    pub fn child(self, path: &str) -> Self {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        hasher.update(b".");
        hasher.update(path.as_bytes());
        Self(hasher.finalize())
    }

    fn term_prefix(self) -> String {
        format!(" {:08x}", self.0)
    }
}

/// Returns the FTS5 expression that matches `phrase` in the payload field `path`.
pub fn phrase(path: &str, phrase: &Phrase) -> String {
    let prefix = Field::PAYLOAD.child(path).term_prefix();
    let terms: String = phrase.words.iter().flat_map(|word| [prefix.as_str(), word]).collect();
    format!("\"{terms}\"{}", if phrase.is_prefix { "*" } else { "" })
}

#[derive(Default)]
struct TermsBuilder {
    text: String,
    after_unigram: bool,
}

impl TermsBuilder {
    fn add(&mut self, term: &str) {
        self.text.extend([" ", term]);
    }

    fn add_text(&mut self, field: Field, text: &str) {
        let prefix = field.term_prefix();
        for word in tokenize(text) {
            let needs_gap = self.after_unigram && word.is_unigram && !word.is_adjacent;
            self.text.extend([if needs_gap { GAP_TERM } else { "" }, &prefix, &word.folded]);
            self.after_unigram = word.is_unigram;
        }
    }

    fn add_payload(&mut self, payload: &str) {
        #[derive(Deserialize)]
        struct PayloadType {
            r#type: i64,
        }
        if !payload::is_object(payload) {
            return self.add_text(Field::PAYLOAD.child(CONTENT_FIELD), payload);
        }
        if let Ok(PayloadType { r#type }) = serde_json::from_str(payload) {
            self.add(&payload_type(r#type));
        }
        payload::visit_strings(payload, Field::PAYLOAD, Field::child, |field, literal| {
            if !literal.is_key {
                self.add_text(field, &literal.text);
            }
        });
    }
}

impl Document {
    pub fn bytes(&self) -> usize {
        self.record.size() + self.stream_texts.iter().map(|text| text.len()).sum::<usize>()
    }

    /// Returns the concatenated [`user_hash`] of each user who may see the message, or `None` if it is visible to the
    /// whole channel.
    pub fn audience(&self) -> Option<Vec<u8>> {
        let audience = self.record.audience();
        (!audience.is_empty())
            .then(|| audience.iter().chain([&self.record.from_uid]).flat_map(|uid| user_hash(uid)).collect())
    }

    /// Returns all terms of the message, separated by spaces.
    pub fn terms(&self) -> String {
        let (mut terms, record) = (TermsBuilder::default(), &self.record);
        terms.add(&channel(&self.channel));
        terms.add(&sender(&record.from_uid));
        if let Some((a, b)) = kind::pair(&self.channel) {
            terms.add(&participant(a));
            terms.add(&participant(b));
        }
        if !record.topic.is_empty() {
            terms.add(&topic(&record.topic));
        }
        // A payload with the `signal` setting is end-to-end encrypted, so it has no words to index.
        if !record.setting.signal()
            && let Ok(payload) = std::str::from_utf8(&record.payload)
        {
            terms.add_payload(payload);
        }
        self.stream_texts.iter().for_each(|text| terms.add_text(Field::PAYLOAD.child(CONTENT_FIELD), text));
        terms.text
    }
}
