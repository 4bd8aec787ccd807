//! Postcard encoding for values that consist mostly of small integers and short texts.

use postcard::ser_flavors::{Flavor, Slice};
use serde::Serialize;

/// Maximum length of a short field. Every varint of 64 bits is one.
const SHORT_BYTES_MAX: usize = 10;

/// Like `postcard::to_slice`, but faster for short fields. Returns the written prefix of `buffer`.
///
/// # Errors
/// Fails if `value` does not fit into `buffer`.
#[inline]
pub fn to_slice<'a>(value: &impl Serialize, buffer: &'a mut [u8]) -> postcard::Result<&'a mut [u8]> {
    postcard::serialize_with_flavor(value, ShortFields(Slice::new(buffer)))
}

/// Wraps a postcard output, and writes short fields without a call of `memcpy`, which would cost more than the copy.
#[derive(Debug)]
pub struct ShortFields<F>(pub F);

impl<F: Flavor> Flavor for ShortFields<F> {
    type Output = F::Output;

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.try_push(byte)
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        match *bytes {
            [] => Ok(()),
            [a] => self.0.try_push(a),
            [a, b] => self.0.try_extend(&[a, b]),
            [a, b, c] => self.0.try_extend(&[a, b, c]),
            _ if bytes.len() <= SHORT_BYTES_MAX => bytes.iter().try_for_each(|byte| self.0.try_push(*byte)),
            _ => self.0.try_extend(bytes),
        }
    }

    fn finalize(self) -> postcard::Result<F::Output> {
        self.0.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_equals_that_of_postcard_for_any_buffer_size() {
        let value = ("", "abc", 1_u64, 300_u64, 70_000_u64, u64::MAX);
        for len in 0..32 {
            let (mut actual, mut expected) = ([0_u8; 32], [0_u8; 32]);
            assert_eq!(to_slice(&value, &mut actual[..len]), postcard::to_slice(&value, &mut expected[..len]));
        }
    }
}
