//! Converts a message to its *entry*: the data that the index stores for it.
//!
//! If you change the entries, increment `FORMAT` in `index.rs`.

use crate::{payload, text};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use wukong_api::ids::ChannelKey;
use wukong_api::limits::CLOCK_ROUNDING_MS;
use wukong_api::store::Record;
use wukong_proto::Text;

/// The payload field that holds the text of a message. Plain-text payloads and streamed text (see
/// `Document::stream_texts`) are indexed under this field too.
pub const CONTENT_FIELD: &str = "content";
/// The length of a [`Field::label`] in bytes.
const LABEL_LEN: usize = 8;
/// The number of low bits of [`Entry::revision`] that count lanes.
const LANE_BITS: u32 = 8;
const _: () = assert!(wukong_api::store::limits::EVENT_LANES_MAX + 1 < 1 << LANE_BITS);

/// A message to be indexed.
#[derive(Serialize, Deserialize)]
pub struct Document {
    /// The message's channel, in stored form.
    pub channel: ChannelKey,
    /// The generation of the channel's log.
    pub generation: u64,
    /// The message.
    pub record: Record,
    /// The texts of the message's ended lanes. A lane is one stream of updates to the message, such as an AI reply.
    pub stream_texts: Vec<Text>,
}

impl Document {
    /// Returns the approximate size in bytes of the message and its streamed text.
    pub fn bytes(&self) -> usize {
        self.record.size() + self.stream_texts.iter().map(|text| text.len()).sum::<usize>()
    }

    /// Returns a number that increases whenever the message is edited or recalled, or another of its lanes ends.
    pub fn revision(&self) -> u64 {
        self.record.version() << LANE_BITS | self.stream_texts.len() as u64
    }
}

/// Returns the hash that the index stores instead of a uid or a topic.
pub fn name_hash(name: &str) -> i64 {
    let digest = Sha256::digest(name);
    i64::from_be_bytes(std::array::from_fn(|n| digest[n]))
}

/// A payload field, identified by the CRC-32 of its path.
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

    /// Returns the prefix of the field's lines in [`Entry::text`].
    pub fn label(self) -> String {
        format!("{:0LABEL_LEN$X}", self.0)
    }
}

/// The data of one message. It is stored in a block (`blocks.rs`).
#[derive(Default, Serialize, Deserialize)]
pub struct Entry {
    /// The rowid, which consists of the log and the seq. See [`crate::logs::Log::rowid`].
    pub id: i64,
    /// The id of the message.
    pub message_id: i64,
    /// The time that orders the search results, in Unix milliseconds.
    pub arrival_ms: u64,
    /// The timestamp of the message in Unix seconds.
    pub second: i64,
    /// The result of [`Document::bytes`].
    pub bytes: usize,
    /// The result of [`Document::revision`]. For a message that was never edited, it is the number of ended lanes.
    pub revision: u64,
    /// The Unix millisecond after which the message is expired, or `None` if it never expires. 0 if it is recalled.
    pub expires_ms: Option<u64>,
    /// The [`name_hash`] of the sender.
    pub sender: i64,
    /// The [`name_hash`] of the topic, or `None` if the message has no topic.
    pub topic: Option<i64>,
    /// The `type` field of the payload, or `None` if it is missing or not an integer.
    pub payload_type: Option<i64>,
    /// The concatenated [`name_hash`] of each user who may see the message, or `None` if the whole channel may see it.
    pub audience: Option<Vec<u8>>,
    /// One line for each string of the message: the [`Field::label`], followed by the folded string.
    #[serde(skip)]
    pub text: String,
}

/// Returns the time at which a message arrived. The time in a message id alone cannot order the results, because
/// older versions assigned ids from blocks that an idle shard had reserved long ago.
fn arrival_ms(record: &Record) -> u64 {
    let later_ms = record.order_key().0;
    let steady_ms = record.steady_ms();
    // `steady_ms` is the message's timestamp on a clock that never goes backward. `later_ms` is the later of
    // `steady_ms` and the time in the message id. Ignore the id if it is later only by a rounding error.
    (if later_ms - steady_ms > CLOCK_ROUNDING_MS { later_ms } else { steady_ms }).min(i64::MAX as u64)
}

impl Entry {
    /// Creates the entry with the rowid `id` for a message.
    pub fn new(id: i64, document: &Document) -> Self {
        let Document { record, stream_texts, .. } = document;
        let audience: Vec<u8> = record.viewers().flat_map(|uid| name_hash(uid).to_be_bytes()).collect();
        let expires_ms = record.timestamp_ms.saturating_add(u64::from(record.expire) * 1000).min(i64::MAX as u64);
        let mut entry = Self {
            id,
            message_id: record.message_id,
            arrival_ms: arrival_ms(record),
            second: (record.timestamp_ms / 1000) as i64,
            bytes: document.bytes(),
            revision: document.revision(),
            expires_ms: (record.expire != 0).then_some(expires_ms),
            sender: name_hash(&record.from_uid),
            topic: (!record.topic.is_empty()).then(|| name_hash(&record.topic)),
            audience: (!audience.is_empty()).then_some(audience),
            ..Self::default()
        };
        if record.is_recalled() {
            // The entry matches no query. It must exist, or a late delivery of an older version would be indexed.
            return Self { expires_ms: Some(0), ..entry };
        }
        // A payload with the `signal` setting is end-to-end encrypted, so it has no text to index.
        if !record.setting.signal()
            && let Ok(payload) = std::str::from_utf8(&record.payload)
        {
            entry.add_payload(payload);
        }
        stream_texts.iter().for_each(|text| entry.add_string(Field::PAYLOAD.child(CONTENT_FIELD), text));
        entry
    }

    /// Returns the version of the message that the entry was built from.
    pub const fn version(&self) -> u64 {
        self.revision >> LANE_BITS
    }

    fn add_string(&mut self, field: Field, string: &str) {
        let folded = text::fold(string);
        if !folded.is_empty() {
            self.text.extend([field.label().as_str(), &folded, "\n"]);
        }
    }

    fn add_payload(&mut self, payload: &str) {
        #[derive(Deserialize)]
        struct PayloadType {
            r#type: i64,
        }
        if !payload::is_object(payload) {
            return self.add_string(Field::PAYLOAD.child(CONTENT_FIELD), payload);
        }
        self.payload_type = serde_json::from_str::<PayloadType>(payload).ok().map(|payload| payload.r#type);
        payload::visit_strings(payload, Field::PAYLOAD, Field::child, |field, literal| {
            if !literal.is_key {
                self.add_string(field, &literal.text);
            }
        });
    }

    /// Returns `true` if the audience of the message does not exclude the user whose [`name_hash`] is `user`.
    pub fn is_visible_to(&self, user: i64) -> bool {
        let user = user.to_be_bytes();
        self.audience.as_ref().is_none_or(|hashes| hashes.chunks(user.len()).any(|hash| hash == user))
    }
}

/// Returns the [`Field::label`] and the folded text of each string in an [`Entry::text`].
pub fn strings(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.split_at_checked(LABEL_LEN))
}
