//! Turns the fuzzer's bytes into a sequence of choices. After the last byte, every read returns 0, so any input is
//! valid.

use bytes::Bytes;
use wukong_proto::Text;

/// Boundary values for arithmetic and for size limits.
const EDGE_VALUES: [u64; 16] = [
    0,
    1,
    2,
    3,
    4,
    7,
    100,
    255,
    256,
    1_000,
    10_000,
    u32::MAX as u64,
    i64::MAX as u64,
    i64::MAX as u64 + 1,
    u64::MAX - 1,
    u64::MAX,
];
/// Names for users, devices and groups, including the empty name and reserved names. The list is short, so that
/// generated requests often use the same name.
const NAMES: [&str; 8] = ["a", "b", "g", "a@b", "", "____system", "g____cmd", "____manager"];

/// The unread part of a fuzz input.
pub struct FuzzInput<'a>(pub &'a [u8]);

impl<'a> FuzzInput<'a> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn u8(&mut self) -> u8 {
        self.bytes(1).first().copied().unwrap_or(0)
    }

    pub fn u16(&mut self) -> u16 {
        u16::from(self.u8()) << 8 | u16::from(self.u8())
    }

    pub fn flag(&mut self) -> bool {
        self.u8() & 1 != 0
    }

    /// Returns a number in `0..n`.
    pub fn below(&mut self, n: u8) -> u8 {
        self.u8() % n
    }

    /// Returns the next `n` bytes, or all remaining bytes if there are fewer.
    pub fn bytes(&mut self, n: usize) -> &'a [u8] {
        let (head, rest) = self.0.split_at(n.min(self.0.len()));
        self.0 = rest;
        head
    }

    /// Reads a length byte and returns that many bytes, or all remaining bytes if there are fewer.
    pub fn short_bytes(&mut self) -> &'a [u8] {
        let n = usize::from(self.u8());
        self.bytes(n)
    }

    /// Returns a number below 128 or one of `EDGE_VALUES`.
    pub fn number(&mut self) -> u64 {
        match self.u8() {
            n @ 0..128 => u64::from(n),
            n => EDGE_VALUES[usize::from(n & 15)],
        }
    }

    /// Returns one of `NAMES` most of the time, and otherwise a numbered, very long or arbitrary name.
    pub fn name(&mut self) -> Text {
        match self.u8() {
            n @ 0..224 => Text::from(NAMES[usize::from(n & 7)]),
            n @ 224..240 => Text::from(["u", &n.to_string()].concat()),
            n @ 240..250 => Text::from("x".repeat(usize::from(n - 239) * 60)),
            _ => Text::try_from(Bytes::copy_from_slice(self.short_bytes())).unwrap_or_default(),
        }
    }

    /// Generates a vector, usually of 0 to 3 elements and sometimes of 40 to 55.
    pub fn vec_of<T>(&mut self, generate: impl Fn(&mut Self) -> T) -> Vec<T> {
        let n = match self.u8() {
            n @ 0..240 => n & 3,
            n => n - 200,
        };
        (0..n).map(|_| generate(self)).collect()
    }
}
