//! Fast base64 for message encryption. It processes groups of 48 bytes with arithmetic that the compiler can vectorize.
//!
//! A typical message needs about 1,500 bytes of base64. With one table lookup per byte, base64 took a quarter of the
//! CPU time spent on a message.
//!
//! When decoding, the last group is passed to the `base64` crate, because that group may be partial or padded.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// Number of raw bytes in a group. A group encodes to 64 characters without padding, which is exactly one MD5 block.
pub const GROUP_BYTES: usize = 48;
/// Number of base64 characters in an encoded group.
pub const GROUP_CHARS: usize = text_len(GROUP_BYTES);

/// Returns the length of the padded base64 encoding of `len` bytes.
#[must_use]
pub const fn text_len(len: usize) -> usize {
    len.div_ceil(3) * 4
}

/// Encodes one full group.
#[must_use]
pub fn encode(group: &[u8; GROUP_BYTES]) -> [u8; GROUP_CHARS] {
    let mut text = [0; GROUP_CHARS];
    for (&[a, b, c, d, e, f], word) in group.as_chunks().0.iter().zip(text.as_chunks_mut().0) {
        let high = u32::from_be_bytes([a, b, c, d]);
        let low = u16::from_be_bytes([e, f]);
        *word = unpack_sextets(u64::from(high) << 16 | u64::from(low)).to_le_bytes();
    }
    text.iter_mut().for_each(|c| *c = encode_char(*c));
    text
}

/// Encodes the first `len` bytes of `group` into `text`, with padding, and returns the number of characters. The
/// remaining bytes of `group` must be zero.
pub fn encode_last(group: &[u8; GROUP_BYTES], len: usize, text: &mut [u8; GROUP_CHARS]) -> usize {
    *text = encode(group);
    let end = text_len(len);
    text[end - (3 - len % 3) % 3..end].fill(b'=');
    end
}

/// Decodes padded base64 into `out` and returns the number of bytes written, or `None` if `text` is invalid.
///
/// `out` must be at least [`base64::decoded_len_estimate`] bytes long.
pub fn decode(text: &[u8], out: &mut [u8]) -> Option<usize> {
    // The last group may have padding, so it stays in `rest` even if it is full. That is why 1 is subtracted.
    let full_groups = text.len().saturating_sub(1) / GROUP_CHARS;
    let (groups, rest) = text.split_at(full_groups * GROUP_CHARS);
    let (bytes, tail) = out.split_at_mut(full_groups * GROUP_BYTES);
    let mut valid = true;
    for (group, bytes) in groups.as_chunks().0.iter().zip(bytes.as_chunks_mut().0) {
        valid &= decode_group(group, bytes);
    }
    if !valid {
        return None;
    }
    STANDARD.decode_slice(rest, tail).ok().map(|len| full_groups * GROUP_BYTES + len)
}

/// Decodes one full group. Returns `false` if `text` contains padding or an invalid character.
fn decode_group(text: &[u8; GROUP_CHARS], bytes: &mut [u8; GROUP_BYTES]) -> bool {
    let mut values = *text;
    values.iter_mut().for_each(|c| *c = decode_char(*c));
    for (word, chunk) in values.as_chunks().0.iter().zip(bytes.as_chunks_mut().0) {
        let bits = pack_sextets(u64::from_le_bytes(*word));
        let [a, b, c, d] = ((bits >> 16) as u32).to_be_bytes();
        let [e, f] = (bits as u16).to_be_bytes();
        *chunk = [a, b, c, d, e, f];
    }
    // An invalid character decodes to 255, so the OR is below 64 only if all characters are valid.
    values.iter().fold(0, |acc, v| acc | v) < 64
}

/// Splits 48 bits into eight 6-bit values, one per byte. The most significant value goes into the lowest byte.
const fn unpack_sextets(bits: u64) -> u64 {
    let halves = bits >> 24 | (bits & 0x00FF_FFFF) << 32;
    let quarters = (halves >> 12) & 0x0FFF_0000_0FFF | (halves & 0x0FFF_0000_0FFF) << 16;
    (quarters >> 6) & 0x003F_003F_003F_003F | (quarters & 0x003F_003F_003F_003F) << 8
}

/// The inverse of [`unpack_sextets`].
const fn pack_sextets(bytes: u64) -> u64 {
    let quarters = (bytes & 0x003F_003F_003F_003F) << 6 | (bytes >> 8) & 0x003F_003F_003F_003F;
    let halves = (quarters & 0x0FFF_0000_0FFF) << 12 | (quarters >> 16) & 0x0FFF_0000_0FFF;
    (halves & 0x00FF_FFFF) << 24 | halves >> 32
}

/// Returns the base64 character for a value below 64.
const fn encode_char(n: u8) -> u8 {
    // Each step adds the offset to the next range of the alphabet: A-Z, a-z, 0-9, `+`, `/`.
    // No step wraps, but overflow checks would prevent vectorization.
    n.wrapping_add(b'A')
        .wrapping_add(if n >= 26 { b'a' - b'Z' - 1 } else { 0 })
        .wrapping_sub(if n >= 52 { b'z' + 1 - b'0' } else { 0 })
        .wrapping_sub(if n >= 62 { b'9' + 1 - b'+' } else { 0 })
        .wrapping_add(if n >= 63 { b'/' - b'+' - 1 } else { 0 })
}

/// The inverse of [`encode_char`]. Returns 255 for a character outside the alphabet.
const fn decode_char(c: u8) -> u8 {
    let mut n = 255;
    n = if c.wrapping_sub(b'A') < 26 { c.wrapping_sub(b'A') } else { n };
    n = if c.wrapping_sub(b'a') < 26 { c.wrapping_sub(b'a' - 26) } else { n };
    n = if c.wrapping_sub(b'0') < 10 { c.wrapping_sub(b'0').wrapping_add(52) } else { n };
    n = if c == b'+' { 62 } else { n };
    if c == b'/' { 63 } else { n }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;
    use alloc::vec::Vec;

    fn sample_bytes(len: usize) -> Vec<u8> {
        (0..len).map(|i| (i.wrapping_mul(i) >> 3) as u8 ^ i as u8).collect()
    }

    #[test]
    fn alphabet_matches_standard_base64() {
        const ALPHABET: &[u8; GROUP_CHARS] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
        let mut group = [0; GROUP_BYTES];
        assert!(decode_group(ALPHABET, &mut group));
        assert_eq!(encode(&group), *ALPHABET);
        assert_eq!(STANDARD.encode(group).as_bytes(), ALPHABET);
        for c in 0..=255 {
            let n = decode_char(c);
            assert!(if n < 64 { encode_char(n) == c } else { n == 255 && !encode(&group).contains(&c) }, "{c}");
        }
    }

    #[test]
    fn encoding_and_decoding_match_base64_crate() {
        for len in 0..300 {
            let bytes = sample_bytes(len);
            let text = STANDARD.encode(&bytes);
            let mut out = alloc::vec![0; base64::decoded_len_estimate(text.len())];
            assert_eq!(decode(text.as_bytes(), &mut out), Some(len));
            assert_eq!(out[..len], bytes);
            if let Some(group) = bytes.first_chunk() {
                assert_eq!(encode(group), text.as_bytes()[..GROUP_CHARS]);
            }
            if (1..=GROUP_BYTES).contains(&len) {
                let (mut group, mut last_text) = ([0; GROUP_BYTES], [0; GROUP_CHARS]);
                group[..len].copy_from_slice(&bytes);
                let end = encode_last(&group, len, &mut last_text);
                assert_eq!(&last_text[..end], text.as_bytes());
            }
        }
    }

    #[test]
    fn invalid_character_is_detected_at_any_position() {
        let text = STANDARD.encode(sample_bytes(200));
        let mut out = alloc::vec![0; base64::decoded_len_estimate(text.len())];
        for at in 0..text.len() {
            for replacement in ["=", "-", "_", "\n", "\u{7f}"] {
                let mut modified = String::from(&text);
                modified.replace_range(at..=at, replacement);
                if modified != text {
                    assert_eq!(
                        decode(modified.as_bytes(), &mut out),
                        STANDARD.decode(&modified).ok().map(|b| b.len()),
                        "{modified}"
                    );
                }
            }
        }
    }
}
