//! Recordings as bytes: written by a shell, read by a replay. What is read is not believed: a damaged file gives an error, never a panic.

use super::{Header, SealKey, cipher};
use crate::config::{Boot, ShardConfig};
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
const FORMAT: u8 = 16;

/// The header without its secrets.
#[derive(Serialize, Deserialize)]
struct Open {
    config: ShardConfig,
    boot: Boot,
    jitter: [u8; 32],
    started: Now,
    /// [`Secret`] and its CRC-32, encrypted.
    sealed: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
struct Secret {
    keys: [u8; 32],
    manager_token: Option<Text>,
}

/// An input as recorded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Recorded<I = Input> {
    Input(I),
    /// The mail itself is taken from the sender's replay.
    Mail {
        from: ShardId,
        ordinal: u64,
    },
}

/// An item as it is written: times are what they differ from those of the item before.
#[derive(Serialize, Deserialize)]
enum Written<I> {
    Drained { hash: u64 },
    Handled { mono: u64, wall: i64, input: Recorded<I> },
}

/// One item of a recording.
#[derive(Clone, Debug)]
pub enum Item {
    Handled { now: Now, input: Recorded },
    Drained { hash: u64 },
}

fn put(out: &mut Vec<u8>, value: &impl Serialize) {
    *out = postcard::to_extend(value, take(out)).expect("all of it can be written");
}

/// Encodes one shard's recording, item by item.
#[derive(Clone, Debug, Default)]
pub struct Encoder {
    last: Now,
    /// Mail received so far, by sender.
    mail: BTreeMap<ShardId, u64>,
}

impl Encoder {
    /// Begins a recording: appends the header to `out`.
    #[must_use]
    pub fn begin(header: &Header, key: &SealKey, out: &mut Vec<u8>) -> Self {
        let Header { config, boot, seed, started } = header;
        let mut sealed = Vec::new();
        put(&mut sealed, &Secret { keys: seed.keys, manager_token: config.manager_token.clone() });
        let crc = crc32fast::hash(&sealed);
        sealed.extend_from_slice(&crc.to_be_bytes());
        cipher(key, config.shard.0, &mut sealed);
        out.extend_from_slice(MAGIC);
        out.push(FORMAT);
        put(out, &Open { config: config.clone(), boot: *boot, jitter: seed.jitter, started: *started, sealed });
        Self { last: *started, mail: BTreeMap::new() }
    }

    /// Appends an input, before it is handed to the shard.
    pub fn input(&mut self, now: Now, input: &Input, out: &mut Vec<u8>) {
        let mono = now.mono.0.wrapping_sub(self.last.mono.0);
        let wall = now.wall.0.wrapping_sub(self.last.wall.0) as i64;
        self.last = now;
        let input = if let Input::Mail { from, .. } = input {
            let next = self.mail.entry(*from).or_default();
            let ordinal = *next;
            *next += 1;
            Recorded::Mail { from: *from, ordinal }
        } else {
            Recorded::Input(input)
        };
        put(out, &Written::Handled { mono, wall, input });
    }

    /// Appends the end of a drain.
    pub fn drained(&mut self, hash: u64, out: &mut Vec<u8>) {
        put(out, &Written::<&Input>::Drained { hash });
    }
}

/// Why a recording cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bad {
    NotARecording,
    OtherFormat(u8),
    WrongKey,
    /// The bytes end within the header.
    Short,
    /// What stands at this place cannot be.
    Damaged {
        at: usize,
    },
}

impl fmt::Display for Bad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotARecording => f.write_str("this is not a flight recording"),
            Self::OtherFormat(n) => {
                write!(f, "the recording has format {n}, this version reads {FORMAT}: use the version that wrote it")
            }
            Self::WrongKey => f.write_str(
                "recorder.key is not the key of this recording: it must lie beside the files it was made with",
            ),
            Self::Short => f.write_str("the recording ends within its header"),
            Self::Damaged { at } => write!(f, "the recording is damaged at byte {at}"),
        }
    }
}

/// The items of one recording, in order. A process that was killed leaves a torn last item, which is left out.
#[derive(Clone, Debug)]
pub struct Items {
    rest: Bytes,
    /// Length of the file.
    size: usize,
    last: Now,
}

impl Items {
    /// Reads the header; the items follow.
    ///
    /// # Errors
    /// This is not a recording of this format, or the key is another's.
    pub fn open(file: Bytes, key: &SealKey) -> Result<(Header, Self), Bad> {
        let size = file.len();
        let mut rest = file;
        if !rest.starts_with(MAGIC) {
            return Err(Bad::NotARecording);
        }
        rest.advance(MAGIC.len());
        let format = rest.first().copied().ok_or(Bad::Short)?;
        if format != FORMAT {
            return Err(Bad::OtherFormat(format));
        }
        rest.advance(1);
        let open: Open = next(&mut rest).map_err(|e| if e.is_end() { Bad::Short } else { Bad::Damaged { at: 9 } })?;
        let header = open.unseal(key).ok_or(Bad::WrongKey)?;
        let last = header.started;
        Ok((header, Self { rest, size, last }))
    }
}

impl Open {
    fn unseal(self, key: &SealKey) -> Option<Header> {
        let Self { mut config, boot, jitter, started, mut sealed } = self;
        cipher(key, config.shard.0, &mut sealed);
        let (secret, crc) = sealed.split_last_chunk::<4>()?;
        if *crc != crc32fast::hash(secret).to_be_bytes() {
            return None;
        }
        let secret: Secret = postcard::from_bytes(secret).ok()?;
        config.manager_token = secret.manager_token;
        Some(Header { config, boot, seed: Seed { keys: secret.keys, jitter }, started })
    }
}

trait IsEnd {
    /// The bytes end too early.
    fn is_end(&self) -> bool;
}

impl IsEnd for postcard::Error {
    fn is_end(&self) -> bool {
        matches!(self, Self::DeserializeUnexpectedEnd)
    }
}

/// Takes one value off the front.
fn next<T: DeserializeOwned>(rest: &mut Bytes) -> postcard::Result<T> {
    let (value, behind) = postcard::take_from_bytes(rest)?;
    let taken = rest.len() - behind.len();
    rest.advance(taken);
    Ok(value)
}

impl Iterator for Items {
    type Item = Result<Item, Bad>;

    fn next(&mut self) -> Option<Self::Item> {
        let at = self.size - self.rest.len();
        match next(&mut self.rest) {
            Ok(Written::Drained { hash }) => Some(Ok(Item::Drained { hash })),
            Ok(Written::Handled { mono, wall, input }) => {
                let mono = Instant(self.last.mono.0.wrapping_add(mono));
                let wall = WallTime(self.last.wall.0.wrapping_add(wall as u64));
                self.last = Now { mono, wall };
                Some(Ok(Item::Handled { now: self.last, input }))
            }
            // The torn end, or the proper one; or the end after damage, which is reported once.
            Err(error) => {
                self.rest.clear();
                (!error.is_end()).then_some(Err(Bad::Damaged { at }))
            }
        }
    }
}
