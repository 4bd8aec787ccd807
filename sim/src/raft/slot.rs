//! The simulated state machine of the slot group, and the encoding of log entry payloads.

use super::GroupNo;
use bytes::Bytes;
use std::collections::BTreeMap;

/// A change of the set of channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates the channel unless it exists. The index of the command becomes the channel's generation.
    Create(GroupNo),
    /// Deletes the channel if it has this generation.
    Delete(GroupNo, u64),
}

/// The content of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payload {
    /// A client's entry, identified by a key that is unique within the run.
    Op(u64),
    /// A [`Command`]. The value is its index in `Cluster::commands`.
    Command(u64),
}

/// The precomputed encodings of `Payload::Op` for the first 65,536 keys. A `Bytes` that points into this table needs no
/// allocation and is cheap to clone.
static ENCODED_KEYS: [[u8; 8]; 1 << 16] = {
    let mut keys = [[0; 8]; 1 << 16];
    let mut n = 0;
    while n < keys.len() {
        keys[n] = (n as u64).to_be_bytes();
        n += 1;
    }
    keys
};

impl Payload {
    /// Encodes the payload as a big-endian `u64`. The top two bits are 0 for `Op` and 1 for `Command`.
    #[must_use]
    pub fn to_bytes(self) -> Bytes {
        let (tag, n) = match self {
            Self::Op(n) if n < ENCODED_KEYS.len() as u64 => return Bytes::from_static(&ENCODED_KEYS[n as usize]),
            Self::Op(n) => (0_u64, n),
            Self::Command(n) => (1, n),
        };
        Bytes::copy_from_slice(&(tag << 62 | n).to_be_bytes())
    }

    /// Decodes the result of [`Self::to_bytes`]. Returns `None` if `bytes` is not 8 bytes long.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let n = u64::from_be_bytes(bytes.try_into().ok()?);
        Some(if n >> 62 == 0 { Self::Op(n) } else { Self::Command(n & !(3 << 62)) })
    }
}

/// The state of the slot after applying the log up to `applied`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotState {
    /// The index of the last applied entry.
    pub applied: u64,
    /// A running hash of all applied entries, for comparing replicas.
    pub hash: u64,
    /// The generation of each channel that exists.
    pub channels: BTreeMap<GroupNo, u64>,
}

impl SlotState {
    /// Applies the entry at `index`. Returns the channel that the entry has deleted, if any.
    ///
    /// `payload` is `None` for a config entry.
    ///
    /// # Panics
    /// Panics if `index` is not the next index to apply.
    pub fn apply(&mut self, index: u64, payload: Option<Payload>, commands: &[Command]) -> Option<GroupNo> {
        assert_eq!(index, self.applied + 1, "entries must be applied in order");
        self.applied = index;
        let Some(payload) = payload else {
            // The low two bits identify the type of the entry: 0 for `Op`, 1 for `Command` and 3 for a config.
            self.update_hash(3);
            return None;
        };
        match payload {
            Payload::Op(n) => {
                self.update_hash(n << 2);
                None
            }
            Payload::Command(n) => {
                self.update_hash(n << 2 | 1);
                match commands[n as usize] {
                    Command::Create(g) => {
                        self.channels.entry(g).or_insert(index);
                        None
                    }
                    Command::Delete(g, generation) if self.channels.get(&g) == Some(&generation) => {
                        self.channels.remove(&g).map(|_| g)
                    }
                    Command::Delete(..) => None,
                }
            }
        }
    }

    fn update_hash(&mut self, v: u64) {
        self.hash = (self.hash ^ v).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29);
    }
}
