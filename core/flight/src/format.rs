//! The file format of flight recordings. The runtime writes recordings with [`Encoder`], and a replay reads them with
//! [`ItemReader`].
//!
//! A recording is a header followed by items. An item is either an input of the shard or the end of a *drain*, in which
//! the runtime polls the shard until it has no more outputs.
//!
//! The reader does not trust its input: a corrupt file causes an error, never a panic.

use super::{Header, RecorderKey, apply_keystream};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::{Buf, Bytes};
use core::mem::take;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use wukong_core::config::{BootInfo, ShardConfig};
use wukong_core::ids::ShardId;
use wukong_core::input::Input;
use wukong_core::rng::Seed;
use wukong_core::time::{Instant, Now, WallTime};
use wukong_proto::Text;

const MAGIC: &[u8; 8] = b"WKFLIGHT";
/// The format version. Increment it when the encoding of an input or the hash of an output changes.
const FORMAT: u8 = 41;

/// A [`Header`] as stored in the file, with its secrets encrypted.
#[derive(Serialize, Deserialize)]
struct StoredHeader {
    config: ShardConfig,
    boot: BootInfo,
    /// The part of the [`Seed`] that is not secret. It seeds timer jitter and hash functions.
    jitter: [u8; 32],
    started_at: Now,
    /// The serialized [`Secrets`] followed by their CRC-32, encrypted with the [`RecorderKey`].
    encrypted_secrets: Vec<u8>,
}

/// The parts of a [`Header`] that must not be stored in plaintext.
#[derive(Serialize, Deserialize)]
struct Secrets {
    /// The part of the [`Seed`] from which secrets, such as session keys, are derived.
    keys: [u8; 32],
    manager_token: Option<Text>,
    accepted_manager_token: Option<Text>,
}

/// A shard input as stored in a recording.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RecordedInput<I = Input> {
    /// Any input other than a message from a local shard. It is stored in full.
    Input(I),
    /// A message from another shard of this node. Its content is not stored, because replaying the sending shard
    /// reproduces it.
    ShardMsg {
        /// The sending shard.
        from: ShardId,
        /// The zero-based position among all messages from `from` to the recorded shard.
        ordinal: u64,
    },
}

/// A [`RecordingItem`] as stored in the file. Times are stored as deltas: `mono` is the monotonic time since the
/// previous input, and `wall` is the change of the wall clock since that input.
#[derive(Serialize, Deserialize)]
enum StoredItem<I> {
    Drained { hash: u64 },
    Handled { mono: u64, wall: i64, input: RecordedInput<I> },
}

/// One decoded item of a recording.
#[derive(Clone, Debug)]
pub enum RecordingItem {
    /// The shard handled an input.
    Handled {
        /// The time that was passed to `Shard::handle`.
        now: Now,
        /// The input that was handled.
        input: RecordedInput,
    },
    /// The runtime drained the shard's outputs.
    Drained {
        /// The [`OutputHash`](super::OutputHash) of the drained outputs.
        hash: u64,
    },
}

fn write_value(out: &mut Vec<u8>, value: &impl Serialize) {
    *out = postcard::to_extend(value, take(out)).expect("recording items are always serializable");
}

/// Encodes one shard's recording, item by item.
#[derive(Clone, Debug, Default)]
pub struct Encoder {
    /// The time of the previous input. Initially, the start time of the shard.
    last_time: Now,
    /// Number of shard messages received so far from each sender.
    msgs_received: BTreeMap<ShardId, u64>,
}

impl Encoder {
    /// Starts a recording by appending the file header to `out`. The secrets in the header are encrypted with `key`.
    #[must_use]
    pub fn start(header: &Header, key: &RecorderKey, out: &mut Vec<u8>) -> Self {
        let Header { config, boot, seed, started_at } = header;
        let mut encrypted_secrets = Vec::new();
        let secrets = Secrets {
            keys: seed.keys,
            manager_token: config.manager_token.clone(),
            accepted_manager_token: config.accepted_manager_token.clone(),
        };
        write_value(&mut encrypted_secrets, &secrets);
        let crc = crc32fast::hash(&encrypted_secrets);
        encrypted_secrets.extend_from_slice(&crc.to_be_bytes());
        apply_keystream(key, config.shard.0, &mut encrypted_secrets);
        out.extend_from_slice(MAGIC);
        out.push(FORMAT);
        write_value(
            out,
            &StoredHeader {
                config: config.clone(),
                boot: *boot,
                jitter: seed.jitter,
                started_at: *started_at,
                encrypted_secrets,
            },
        );
        Self { last_time: *started_at, msgs_received: BTreeMap::new() }
    }

    /// Appends an input to `out`. Call this before passing the input to the shard.
    pub fn encode_input(&mut self, now: Now, input: &Input, out: &mut Vec<u8>) {
        let mono = now.mono.0.wrapping_sub(self.last_time.mono.0);
        let wall = now.wall.0.wrapping_sub(self.last_time.wall.0) as i64;
        self.last_time = now;
        let input = if let Input::ShardMsg { from, .. } = input {
            let next = self.msgs_received.entry(*from).or_default();
            let ordinal = *next;
            *next += 1;
            RecordedInput::ShardMsg { from: *from, ordinal }
        } else {
            RecordedInput::Input(input)
        };
        write_value(out, &StoredItem::Handled { mono, wall, input });
    }

    /// Appends the end of a drain to `out`, with the hash of the drained outputs.
    pub fn encode_drain(&mut self, hash: u64, out: &mut Vec<u8>) {
        write_value(out, &StoredItem::<&Input>::Drained { hash });
    }
}

/// The reason why a recording cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordingError {
    /// The file does not start with the magic bytes.
    #[error("the file is not a flight recording")]
    NotARecording,
    /// The file has this format version, which this build cannot read.
    #[error(
        "the recording has format {0}, but this version reads format {current}; use the version that wrote it",
        current = FORMAT
    )]
    UnsupportedFormat(u8),
    /// The key does not decrypt the secrets in the header.
    #[error("recorder.key does not match this recording; put the key from the same run next to the recording files")]
    WrongKey,
    /// The file ends inside the header.
    #[error("the recording is truncated inside its header")]
    TruncatedHeader,
    /// The header or an item cannot be decoded.
    #[error("the recording is corrupt at byte {at}")]
    Corrupt {
        /// The file offset, in bytes, at which the header or item starts.
        at: usize,
    },
}

/// An iterator over the items of one recording. An incomplete last item, as left by a killed process, is skipped.
#[derive(Clone, Debug)]
pub struct ItemReader {
    rest: Bytes,
    /// Total size of the file in bytes, used to compute error offsets.
    file_size: usize,
    last_time: Now,
}

impl ItemReader {
    /// Decodes the header of `file`. Returns the header and a reader for the items that follow.
    ///
    /// # Errors
    /// Fails if the file is not a recording in the supported format, the header is truncated or corrupt, or `key`
    /// belongs to another run.
    pub fn open(file: Bytes, key: &RecorderKey) -> Result<(Header, Self), RecordingError> {
        let file_size = file.len();
        let mut rest = file;
        if !rest.starts_with(MAGIC) {
            return Err(RecordingError::NotARecording);
        }
        rest.advance(MAGIC.len());
        let format = rest.first().copied().ok_or(RecordingError::TruncatedHeader)?;
        if format != FORMAT {
            return Err(RecordingError::UnsupportedFormat(format));
        }
        rest.advance(1);
        let stored: StoredHeader = read_value(&mut rest).map_err(|e| {
            // The header starts at offset 9, after the magic bytes and the format version.
            if e.is_eof() { RecordingError::TruncatedHeader } else { RecordingError::Corrupt { at: 9 } }
        })?;
        let header = stored.decrypt(key).ok_or(RecordingError::WrongKey)?;
        let last_time = header.started_at;
        Ok((header, Self { rest, file_size, last_time }))
    }
}

impl StoredHeader {
    /// Decrypts the secrets and returns the complete header. Returns `None` if their checksum does not match, which
    /// indicates a wrong key.
    fn decrypt(self, key: &RecorderKey) -> Option<Header> {
        let Self { mut config, boot, jitter, started_at, mut encrypted_secrets } = self;
        apply_keystream(key, config.shard.0, &mut encrypted_secrets);
        let (secrets, crc) = encrypted_secrets.split_last_chunk::<4>()?;
        if *crc != crc32fast::hash(secrets).to_be_bytes() {
            return None;
        }
        let secrets: Secrets = postcard::from_bytes(secrets).ok()?;
        config.manager_token = secrets.manager_token;
        config.accepted_manager_token = secrets.accepted_manager_token;
        Some(Header { config, boot, seed: Seed { keys: secrets.keys, jitter }, started_at })
    }
}

trait IsEof {
    /// Returns `true` if decoding failed because the input ended too early.
    fn is_eof(&self) -> bool;
}

impl IsEof for postcard::Error {
    fn is_eof(&self) -> bool {
        matches!(self, Self::DeserializeUnexpectedEnd)
    }
}

/// Decodes one value from the front of `rest` and advances past it.
fn read_value<T: DeserializeOwned>(rest: &mut Bytes) -> postcard::Result<T> {
    let (value, remaining) = postcard::take_from_bytes(rest)?;
    let consumed = rest.len() - remaining.len();
    rest.advance(consumed);
    Ok(value)
}

impl Iterator for ItemReader {
    type Item = Result<RecordingItem, RecordingError>;

    fn next(&mut self) -> Option<Self::Item> {
        let at = self.file_size - self.rest.len();
        match read_value(&mut self.rest) {
            Ok(StoredItem::Drained { hash }) => Some(Ok(RecordingItem::Drained { hash })),
            Ok(StoredItem::Handled { mono, wall, input }) => {
                let mono = Instant(self.last_time.mono.0.wrapping_add(mono));
                let wall = WallTime(self.last_time.wall.0.wrapping_add(wall as u64));
                self.last_time = Now { mono, wall };
                Some(Ok(RecordingItem::Handled { now: self.last_time, input }))
            }
            // EOF is either the normal end or an incomplete last item. Corruption is reported once and ends the
            // iteration.
            Err(error) => {
                self.rest.clear();
                (!error.is_eof()).then_some(Err(RecordingError::Corrupt { at }))
            }
        }
    }
}
