//! The terms under which the index knows a message. Channel, sender, topic and type are terms like its words, so that FTS5 skips what
//! does not fit without a look at any row. Whoever changes them raises `FORMAT` in `index.rs`.

use super::payload;
use super::words::{Phrase, words};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use wukong_api::ids::{ChannelKey, kind};
use wukong_api::store::Record;
use wukong_proto::Text;

/// The member that holds the text of a message. Payloads of plain text and the texts of streams count as this.
pub const CONTENT: &str = "content";
/// Stands between characters that are not side by side in the text.
const GAP: &str = " x";

/// A message on its way into the index.
#[derive(Serialize, Deserialize)]
pub struct Document {
    pub channel: ChannelKey,
    pub record: Record,
    /// The texts of its lanes that have ended.
    pub streamed: Vec<Text>,
}

fn hash(kind: u8, name: &str) -> i64 {
    let digest = Sha256::new().chain_update([kind]).chain_update(name).finalize();
    i64::from_be_bytes(std::array::from_fn(|n| digest[n]))
}

/// What rows hold in place of a channel's name.
pub fn channel_hash(key: &ChannelKey) -> i64 {
    hash(key.kind, &key.id)
}

/// What rows hold in place of a uid.
pub fn user_hash(uid: &str) -> [u8; 8] {
    hash(0, uid).to_be_bytes()
}

pub fn channel(key: &ChannelKey) -> String {
    format!("g{:x}", channel_hash(key))
}

/// Of all channels of two that this user is one of: one term for any number of chats.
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

/// A member of the payload, by the checksum of its path. The terms of its words begin with that.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Field(u32);

impl Field {
    pub const PAYLOAD: Self = Self(0);

    pub fn member(self, path: &str) -> Self {
        let mut sum = crc32fast::Hasher::new_with_initial(self.0);
        sum.update(b".");
        sum.update(path.as_bytes());
        Self(sum.finalize())
    }

    fn tag(self) -> String {
        format!(" {:08x}", self.0)
    }
}

/// A phrase in this member of the payload, as FTS5 reads it.
pub fn phrase(path: &str, phrase: &Phrase) -> String {
    let tag = Field::PAYLOAD.member(path).tag();
    let terms: String = phrase.words.iter().flat_map(|word| [tag.as_str(), word]).collect();
    format!("\"{terms}\"{}", if phrase.prefix { "*" } else { "" })
}

#[derive(Default)]
struct Terms {
    text: String,
    after_single: bool,
}

impl Terms {
    fn add(&mut self, term: &str) {
        self.text.extend([" ", term]);
    }

    fn add_text(&mut self, field: Field, text: &str) {
        let tag = field.tag();
        for word in words(text) {
            let apart = self.after_single && word.single && !word.joined;
            self.text.extend([if apart { GAP } else { "" }, &tag, &word.folded]);
            self.after_single = word.single;
        }
    }

    fn add_payload(&mut self, payload: &str) {
        #[derive(Deserialize)]
        struct Typed {
            r#type: i64,
        }
        if !payload::is_object(payload) {
            return self.add_text(Field::PAYLOAD.member(CONTENT), payload);
        }
        if let Ok(Typed { r#type }) = serde_json::from_str(payload) {
            self.add(&payload_type(r#type));
        }
        payload::strings(payload, Field::PAYLOAD, Field::member, |field, literal| {
            if !literal.is_name {
                self.add_text(field, &literal.text);
            }
        });
    }
}

impl Document {
    pub fn bytes(&self) -> usize {
        self.record.size() + self.streamed.iter().map(|text| text.len()).sum::<usize>()
    }

    /// [`user_hash`] of each who may see it; `None`: everybody in the channel.
    pub fn audience(&self) -> Option<Vec<u8>> {
        let named = self.record.audience();
        (!named.is_empty())
            .then(|| named.iter().chain([&self.record.from_uid]).flat_map(|uid| user_hash(uid)).collect())
    }

    /// All its terms, with blanks between them.
    pub fn terms(&self) -> String {
        let (mut terms, record) = (Terms::default(), &self.record);
        terms.add(&channel(&self.channel));
        terms.add(&sender(&record.from_uid));
        if let Some((a, b)) = kind::pair(&self.channel) {
            terms.add(&participant(a));
            terms.add(&participant(b));
        }
        if !record.topic.is_empty() {
            terms.add(&topic(&record.topic));
        }
        if !record.setting.signal()
            && let Ok(payload) = std::str::from_utf8(&record.payload)
        {
            terms.add_payload(payload);
        }
        self.streamed.iter().for_each(|text| terms.add_text(Field::PAYLOAD.member(CONTENT), text));
        terms.text
    }
}
