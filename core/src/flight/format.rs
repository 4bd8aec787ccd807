//! Recordings as bytes: written by a shell, read by a replay. What is read is not believed: a damaged file gives an error, never a panic.

use super::{Header, RecorderKey, apply_keystream};
use crate::config::{BootInfo, ShardConfig};
use crate::ids::ShardId;
use crate::input::Input;
use crate::rng::Seed;
use crate::time::{Instant, Now, WallTime};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::{Buf, Bytes};
use core::fmt;
use core::mem::take;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use wukong_proto::Text;

const MAGIC: &[u8; 8] = b"WKFLIGHT";
const FORMAT: u8 = 17;

/// The header without its secrets.
#[derive(Serialize, Deserialize)]
struct StoredHeader {
    config: ShardConfig,
    boot: BootInfo,
    jitter: [u8; 32],
    started_at: Now,
    /// [`Secret`] and its CRC-32, encrypted.
    encrypted_secrets: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
struct Secrets {
    keys: [u8; 32],
    manager_token: Option<Text>,
}

/// An input as recorded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RecordedInput<I = Input> {
    Input(I),
    /// The mail itself is taken from the sender's replay.
    ShardMsg {
        from: ShardId,
        ordinal: u64,
    },
}

/// An item as it is written: times are what they differ from those of the item before.
#[derive(Serialize, Deserialize)]
enum StoredItem<I> {
    Drained { hash: u64 },
    Handled { mono: u64, wall: i64, input: RecordedInput<I> },
}

/// One item of a recording.
#[derive(Clone, Debug)]
pub enum RecordingItem {
    Handled { now: Now, input: RecordedInput },
    Drained { hash: u64 },
}

fn write_value(out: &mut Vec<u8>, value: &impl Serialize) {
    *out = postcard::to_extend(value, take(out)).expect("all of it can be written");
}

/// Encodes one shard's recording, item by item.
#[derive(Clone, Debug, Default)]
pub struct Encoder {
    last_time: Now,
    /// Mail received so far, by sender.
    msgs_received: BTreeMap<ShardId, u64>,
}

impl Encoder {
    /// Begins a recording: appends the header to `out`.
    #[must_use]
    pub fn start(header: &Header, key: &RecorderKey, out: &mut Vec<u8>) -> Self {
        let Header { config, boot, seed, started_at } = header;
        let mut encrypted_secrets = Vec::new();
        write_value(&mut encrypted_secrets, &Secrets { keys: seed.keys, manager_token: config.manager_token.clone() });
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

    /// Appends an input, before it is handed to the shard.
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

    /// Appends the end of a drain.
    pub fn encode_drain(&mut self, hash: u64, out: &mut Vec<u8>) {
        write_value(out, &StoredItem::<&Input>::Drained { hash });
    }
}

/// Why a recording cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordingError {
    NotARecording,
    UnsupportedFormat(u8),
    WrongKey,
    /// The bytes end within the header.
    TruncatedHeader,
    /// What stands at this place cannot be.
    Corrupt {
        at: usize,
    },
}

impl fmt::Display for RecordingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotARecording => f.write_str("this is not a flight recording"),
            Self::UnsupportedFormat(n) => {
                write!(f, "the recording has format {n}, this version reads {FORMAT}: use the version that wrote it")
            }
            Self::WrongKey => f.write_str(
                "recorder.key is not the key of this recording: it must lie beside the files it was made with",
            ),
            Self::TruncatedHeader => f.write_str("the recording ends within its header"),
            Self::Corrupt { at } => write!(f, "the recording is damaged at byte {at}"),
        }
    }
}

/// The items of one recording, in order. A process that was killed leaves a torn last item, which is left out.
#[derive(Clone, Debug)]
pub struct ItemReader {
    rest: Bytes,
    /// Length of the file.
    file_size: usize,
    last_time: Now,
}

impl ItemReader {
    /// Reads the header; the items follow.
    ///
    /// # Errors
    /// This is not a recording of this format, or the key is another's.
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
            if e.is_eof() { RecordingError::TruncatedHeader } else { RecordingError::Corrupt { at: 9 } }
        })?;
        let header = stored.decrypt(key).ok_or(RecordingError::WrongKey)?;
        let last_time = header.started_at;
        Ok((header, Self { rest, file_size, last_time }))
    }
}

impl StoredHeader {
    fn decrypt(self, key: &RecorderKey) -> Option<Header> {
        let Self { mut config, boot, jitter, started_at, mut encrypted_secrets } = self;
        apply_keystream(key, config.shard.0, &mut encrypted_secrets);
        let (secrets, crc) = encrypted_secrets.split_last_chunk::<4>()?;
        if *crc != crc32fast::hash(secrets).to_be_bytes() {
            return None;
        }
        let secrets: Secrets = postcard::from_bytes(secrets).ok()?;
        config.manager_token = secrets.manager_token;
        Some(Header { config, boot, seed: Seed { keys: secrets.keys, jitter }, started_at })
    }
}

trait IsEof {
    /// The bytes end too early.
    fn is_eof(&self) -> bool;
}

impl IsEof for postcard::Error {
    fn is_eof(&self) -> bool {
        matches!(self, Self::DeserializeUnexpectedEnd)
    }
}

/// Takes one value off the front.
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
            // The torn end, or the proper one; or the end after damage, which is reported once.
            Err(error) => {
                self.rest.clear();
                (!error.is_eof()).then_some(Err(RecordingError::Corrupt { at }))
            }
        }
    }
}
