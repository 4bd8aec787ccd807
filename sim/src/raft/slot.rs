//! The simulated state machine of the slot group, and the encoding of log entry payloads.

use super::GroupNo;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use wukong_core::store::rows::Assignment;
use wukong_core::tables::assignment::{AssignCommand, reduce};

/// The content of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payload {
    /// A client's entry, identified by a key that is unique within the run.
    Op(u64),
    /// A slot command, which changes the assignment of a channel. The value is its index in `Cluster::commands`.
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
    /// The current assignment (leader and members) of each channel.
    pub assignments: BTreeMap<GroupNo, Arc<Assignment>>,
}

impl SlotState {
    /// Applies the entry at `index`. If the entry is a command, returns the channel that the command refers to.
    ///
    /// `payload` is `None` for a config entry.
    ///
    /// # Panics
    /// Panics if `index` is not the next index to apply.
    pub fn apply(
        &mut self,
        index: u64,
        payload: Option<Payload>,
        commands: &[(GroupNo, AssignCommand)],
    ) -> Option<GroupNo> {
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
                let (group, command) = &commands[n as usize];
                if let Some(next) = reduce(self.assignments.get(group).map(Arc::as_ref), command, index) {
                    self.assignments.insert(*group, Arc::new(next));
                    self.update_hash(index);
                }
                Some(*group)
            }
        }
    }

    fn update_hash(&mut self, v: u64) {
        self.hash = (self.hash ^ v).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29);
    }
}
