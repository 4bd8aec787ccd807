//! Payload encryption for client connections: the key exchange during CONNECT, decryption of SEND payloads, and
//! encryption of RECV payloads (wire-protocol 7).
//!
//! Encryption is `E(x) = base64(AES-128-CBC(PKCS7(x)))`. A frame's `MsgKey` is a signature, despite its name. It is the
//! lowercase hex MD5 of `E(sign)`, where `sign` is the concatenation of some header fields and the whole encrypted
//! payload. `Signer` computes the `MsgKey` incrementally, so a message costs two AES-CBC passes, one MD5 pass, and a
//! 48-byte intermediate buffer.
//!
//! Each connection stores only 32 bytes of key material, and the AES round keys are expanded again for every message.
//! This trades a little time for memory: the expansion takes tens of nanoseconds, while storing an expanded key of the
//! `aes` crate would take 704 bytes, the size that its portable implementation needs.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::alloc_instead_of_core, clippy::std_instead_of_alloc, clippy::std_instead_of_core)]

extern crate alloc;

mod base64_groups;

use aes::cipher::inout::InOutBuf;
use aes::cipher::{BlockDecryptMut, BlockEncryptMut, InnerIvInit, KeyInit};
use aes::{Aes128Dec, Aes128Enc};
use alloc::vec::Vec;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use base64_groups::{GROUP_BYTES, GROUP_CHARS, encode, encode_last, text_len};
use bytes::{Bytes, BytesMut};
use core::fmt;
use md5::{Digest, Md5};
use wukong_proto::{Recv, Send, Setting, Text};
use x25519_dalek::{PublicKey, StaticSecret};

const BLOCK_BYTES: usize = 16;
/// Length of a `MsgKey` in hex characters.
const MSG_KEY_LEN: usize = 32;

type Block = aes::Block;
type Encryptor<'k> = cbc::Encryptor<&'k Aes128Enc>;
type Decryptor<'k> = cbc::Decryptor<&'k Aes128Dec>;

/// The AES-128 key and IV of one connection. Both are ASCII text and stay the same for the lifetime of the connection.
#[derive(Clone, PartialEq, Eq)]
pub struct SessionKeys {
    key: [u8; 16],
    iv: [u8; 16],
}

impl SessionKeys {
    /// Creates session keys. `key` is the first half of the hex MD5 of the base64-encoded shared secret. `salt` is the
    /// salt of the CONNACK and serves as the IV.
    #[must_use]
    pub const fn new(key: [u8; 16], salt: [u8; 16]) -> Self {
        Self { key, iv: salt }
    }

    /// Returns the salt to send in the CONNACK.
    #[must_use]
    pub fn salt(&self) -> Text {
        ascii_text(Bytes::copy_from_slice(&self.iv))
    }

    fn cipher(&self) -> Aes128Enc {
        Aes128Enc::new(&self.key.into())
    }
}

impl fmt::Debug for SessionKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionKeys(..)")
    }
}

/// The reason why the client key of a CONNECT is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key is missing. The CONNACK has reason code 21 (`ClientKeyIsEmpty`).
    #[error("the client key is empty")]
    Empty,
    /// The key is not the padded base64 of 32 bytes, or it is a low-order point, which yields an all-zero shared
    /// secret. The CONNACK has reason code 2 (`AuthFail`).
    #[error("the client key is not a valid base64-encoded X25519 public key")]
    Invalid,
}

/// The reason why an encrypted SEND is rejected. A SENDACK reports all variants as reason code 9
/// (`PayloadDecodeError`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// The `MsgKey` does not match the contents of the frame.
    #[error("the message key does not match the frame")]
    MsgKey,
    /// The payload is not valid padded base64.
    #[error("the payload is not valid base64")]
    Encoding,
    /// The ciphertext is empty, or its length is not a multiple of the AES block size.
    #[error("the length of the encrypted payload is not a positive multiple of 16 bytes")]
    Length,
    /// The PKCS7 padding is invalid.
    #[error("the decrypted payload has invalid PKCS7 padding")]
    Padding,
}

/// Scratch buffers that one shard reuses for all messages. They hold no state between calls.
///
/// After [`encrypt_recv`], the payload and the `MsgKey` of the frame are slices of one of these buffers. That buffer
/// can be reused only after the frame has been dropped. This is the usual case, because frames are encoded immediately.
/// If the frame still exists, a new buffer is allocated.
#[derive(Clone, Default)]
pub struct CryptoBuffers {
    decrypted: Vec<u8>,
    encrypted: BytesMut,
}

impl fmt::Debug for CryptoBuffers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CryptoBuffers(..)")
    }
}

/// Parses the `ClientKey` of a CONNECT, which is an X25519 public key in base64.
///
/// # Errors
/// Returns a [`KeyError`] if `text` is empty or is not the padded base64 of 32 bytes.
pub fn parse_client_key(text: &str) -> Result<[u8; 32], KeyError> {
    if text.is_empty() {
        return Err(KeyError::Empty);
    }
    // A valid key has 44 characters, of which the last is padding. An invalid key of 44 characters without padding
    // decodes to 33 bytes, so the buffer has one spare byte.
    let mut key = [0; 33];
    if text.len() == text_len(32) && matches!(STANDARD.decode_slice(text, &mut key), Ok(32)) {
        Ok(core::array::from_fn(|at| key[at]))
    } else {
        Err(KeyError::Invalid)
    }
}

/// Performs the X25519 key exchange. Returns the session keys and the `ServerKey` for the CONNACK.
///
/// `server_secret` must be new random bytes for every CONNECT. `salt` comes from [`make_salt`].
///
/// # Errors
/// Returns [`KeyError::Invalid`] if `client_public` is a low-order point.
pub fn exchange_keys(
    client_public: [u8; 32],
    server_secret: [u8; 32],
    salt: [u8; 16],
) -> Result<(SessionKeys, Text), KeyError> {
    let secret = StaticSecret::from(server_secret);
    let shared = secret.diffie_hellman(&PublicKey::from(client_public));
    if !shared.was_contributory() {
        return Err(KeyError::Invalid);
    }
    let digest = hex(Md5::digest(STANDARD.encode(shared.as_bytes())).into());
    let server_key = ascii_text(STANDARD.encode(PublicKey::from(&secret).as_bytes()).into());
    Ok((SessionKeys::new(core::array::from_fn(|at| digest[at]), salt), server_key))
}

/// Converts 16 random bytes into a salt of 16 characters from `[0-9A-Za-z]`.
///
/// The characters are the lowest base-62 digits of the random number. The result is uniform to within one part in 2^32.
#[must_use]
pub fn make_salt(random: [u8; 16]) -> [u8; 16] {
    const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let mut number = u128::from_le_bytes(random);
    core::array::from_fn(|_| {
        let digit = DIGITS[(number % 62) as usize];
        number /= 62;
        digit
    })
}

/// Returns the length in bytes of the encrypted, base64-encoded payload for a plaintext of `len` bytes.
#[must_use]
pub const fn encrypted_len(len: usize) -> usize {
    text_len(len / BLOCK_BYTES * BLOCK_BYTES + BLOCK_BYTES)
}

/// Verifies the `MsgKey` of a SEND and returns the decrypted payload in a new allocation.
///
/// A SEND that has [`Setting::NO_ENCRYPT`] and no `MsgKey` is already plaintext. Its payload is returned unchanged and
/// shares the receive buffer. If a `MsgKey` is present, the flag is ignored.
///
/// # Errors
/// Returns a [`DecryptError`] if the `MsgKey` does not match or the payload is malformed.
pub fn decrypt_send(keys: &SessionKeys, send: &Send, buffers: &mut CryptoBuffers) -> Result<Bytes, DecryptError> {
    if send.setting.no_encrypt() && send.msg_key.is_empty() {
        return Ok(send.payload.clone());
    }
    let cipher = keys.cipher();
    let mut signer = Signer::new(&cipher, &keys.iv);
    signer.write_decimal(false, send.client_seq.into());
    signer.write(send.client_msg_no.as_bytes());
    signer.write(send.channel_id.as_bytes());
    signer.write_decimal(false, send.channel_type.into());
    signer.write(&send.payload);
    if !constant_time_eq(&signer.finish(), send.msg_key.as_bytes()) {
        return Err(DecryptError::MsgKey);
    }
    let text = &mut buffers.decrypted;
    let len = decode_base64(&send.payload, text).ok_or(DecryptError::Encoding)?;
    let ciphertext = &mut text[..len];
    if ciphertext.is_empty() || !ciphertext.len().is_multiple_of(BLOCK_BYTES) {
        return Err(DecryptError::Length);
    }
    let cipher = Aes128Dec::from(&cipher);
    Decryptor::inner_iv_init(&cipher, &keys.iv.into()).decrypt_blocks_inout_mut(as_blocks(ciphertext));
    let padding = usize::from(ciphertext[len - 1]);
    if !(1..=BLOCK_BYTES).contains(&padding)
        || ciphertext[len - padding..].iter().any(|byte| usize::from(*byte) != padding)
    {
        return Err(DecryptError::Padding);
    }
    Ok(Bytes::copy_from_slice(&ciphertext[..len - padding]))
}

/// Encrypts and signs a RECV for one connection.
///
/// `recv` must contain the plaintext payload and the final values of all other fields for this recipient. The function
/// replaces the payload, sets the `MsgKey`, and clears [`Setting::NO_ENCRYPT`].
pub fn encrypt_recv(keys: &SessionKeys, recv: &mut Recv, buffers: &mut CryptoBuffers) {
    let plaintext = core::mem::take(&mut recv.payload);
    encrypt_recv_from(keys, recv, &plaintext, buffers);
}

/// Like [`encrypt_recv`], but encrypts `plaintext` instead of `recv.payload`.
pub fn encrypt_recv_from(keys: &SessionKeys, recv: &mut Recv, plaintext: &[u8], buffers: &mut CryptoBuffers) {
    let out = &mut buffers.encrypted;
    out.reserve(encrypted_len(plaintext.len()) + MSG_KEY_LEN);
    let msg_key = encrypt_into(keys, recv, plaintext, out);
    recv.payload = out.split().freeze();
    out.extend_from_slice(&msg_key);
    recv.msg_key = ascii_text(out.split().freeze());
    recv.setting = recv.setting.without(Setting::NO_ENCRYPT);
}

/// Encrypts `plaintext`, appends the result to `out`, and returns the `MsgKey`.
///
/// This is the variant of [`encrypt_recv`] for callers that encode the frame themselves. It reads only the signed
/// header fields of `recv` and ignores `recv.payload`.
pub fn encrypt_into(keys: &SessionKeys, recv: &Recv, plaintext: &[u8], out: &mut BytesMut) -> [u8; 32] {
    let cipher = keys.cipher();
    let mut signer = Signer::new(&cipher, &keys.iv);
    signer.write_decimal(recv.message_id < 0, recv.message_id.unsigned_abs());
    signer.write_decimal(false, recv.message_seq);
    signer.write(recv.client_msg_no.as_bytes());
    signer.write_decimal(recv.timestamp < 0, recv.timestamp.unsigned_abs().into());
    signer.write(recv.from_uid.as_bytes());
    signer.write(recv.channel_id.as_bytes());
    signer.write_decimal(false, recv.channel_type.into());

    out.reserve(encrypted_len(plaintext.len()));
    let mut sink = |text: &[u8]| {
        out.extend_from_slice(text);
        signer.write(text);
    };
    let mut body = StreamEncryptor::new(&cipher, &keys.iv);
    body.write(plaintext, &mut sink);
    body.finish(&mut sink);
    signer.finish()
}

/// Computes `base64(AES-128-CBC(PKCS7(x)))` incrementally. Passes the output to a sink after every group of 48 input
/// bytes.
struct StreamEncryptor<'k> {
    cbc: Encryptor<'k>,
    group: [u8; GROUP_BYTES],
    /// Number of plaintext bytes buffered in `group`.
    filled: usize,
}

impl<'k> StreamEncryptor<'k> {
    fn new(cipher: &'k Aes128Enc, iv: &[u8; 16]) -> Self {
        Self { cbc: Encryptor::inner_iv_init(cipher, &(*iv).into()), group: [0; GROUP_BYTES], filled: 0 }
    }

    fn write(&mut self, mut bytes: &[u8], mut sink: impl FnMut(&[u8])) {
        while self.filled + bytes.len() >= GROUP_BYTES {
            let (head, rest) = bytes.split_at(GROUP_BYTES - self.filled);
            self.group[self.filled..].copy_from_slice(head);
            self.flush(&mut sink);
            self.filled = 0;
            bytes = rest;
        }
        self.group[self.filled..self.filled + bytes.len()].copy_from_slice(bytes);
        self.filled += bytes.len();
    }

    /// Pads, encrypts and emits the remaining bytes. The padding always fits, because `write` flushes a group as soon
    /// as it is full.
    fn finish(mut self, mut sink: impl FnMut(&[u8])) {
        let padding = BLOCK_BYTES - self.filled % BLOCK_BYTES;
        let end = self.filled + padding;
        self.group[self.filled..end].fill(padding as u8);
        self.group[end..].fill(0);
        self.cbc.encrypt_blocks_inout_mut(as_blocks(&mut self.group[..end]));
        let mut text = [0; GROUP_CHARS];
        let len = encode_last(&self.group, end, &mut text);
        sink(&text[..len]);
    }

    fn flush(&mut self, sink: &mut impl FnMut(&[u8])) {
        self.cbc.encrypt_blocks_inout_mut(as_blocks(&mut self.group));
        sink(&encode(&self.group));
    }
}

/// Computes a `MsgKey` incrementally from the signed fields of a frame.
struct Signer<'k> {
    encryptor: StreamEncryptor<'k>,
    md5: Md5,
}

impl<'k> Signer<'k> {
    fn new(cipher: &'k Aes128Enc, iv: &[u8; 16]) -> Self {
        Self { encryptor: StreamEncryptor::new(cipher, iv), md5: Md5::new() }
    }

    fn write(&mut self, bytes: &[u8]) {
        self.encryptor.write(bytes, |text| self.md5.update(text));
    }

    fn write_decimal(&mut self, negative: bool, mut number: u64) {
        // Space for 20 digits and a sign. The byte before the first digit keeps its initial `-`.
        let mut digits = [b'-'; 21];
        let mut at = digits.len();
        while number > 0 || at == digits.len() {
            at -= 1;
            digits[at] = b'0' + (number % 10) as u8;
            number /= 10;
        }
        self.write(&digits[at - usize::from(negative)..]);
    }

    fn finish(self) -> [u8; MSG_KEY_LEN] {
        let Self { encryptor, mut md5 } = self;
        encryptor.finish(|text| md5.update(text));
        hex(md5.finalize().into())
    }
}

/// Decodes base64 into the start of `out`, ignoring CR and LF. Returns the number of bytes, or `None` if `text` is
/// invalid. `out` grows as needed and never shrinks.
fn decode_base64(text: &[u8], out: &mut Vec<u8>) -> Option<usize> {
    let capacity = base64::decoded_len_estimate(text.len());
    if out.len() < capacity {
        out.resize(capacity, 0);
    }
    base64_groups::decode(text, out).or_else(|| {
        let mut unwrapped = text.to_vec();
        unwrapped.retain(|byte| !matches!(byte, b'\r' | b'\n'));
        STANDARD.decode_slice(unwrapped, out).ok()
    })
}

/// Views `bytes` as cipher blocks for in-place processing. The length must be a multiple of the block size.
fn as_blocks(bytes: &mut [u8]) -> InOutBuf<'_, '_, Block> {
    let (blocks, rest) = InOutBuf::from(bytes).into_chunks();
    debug_assert!(rest.is_empty(), "length must be a multiple of the AES block size");
    blocks
}

fn hex(digest: [u8; 16]) -> [u8; MSG_KEY_LEN] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    core::array::from_fn(|at| DIGITS[usize::from(digest[at / 2] >> (4 * (1 - at % 2)) & 15)])
}

/// Compares two byte strings in a time that does not depend on the position of the first difference.
fn constant_time_eq(left: &[u8], right: &[u8]) -> bool {
    left.len() == right.len() && left.iter().zip(right).fold(0, |diff, (l, r)| diff | (l ^ r)) == 0
}

fn ascii_text(text: Bytes) -> Text {
    Text::try_from(text).expect("base64, hex and salts are ASCII")
}
