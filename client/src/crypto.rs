//! Key exchange, payload encryption and frame signatures of the client protocol (wire-protocol 7).
//!
//! The client and the server exchange X25519 public keys and derive the same [`Keys`], which are valid for one
//! connection. Payloads are encrypted with AES-128-CBC.

use std::fmt;

use aes::Aes128;
use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockDecryptMut, BlockEncryptMut, InnerIvInit, KeyInit};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use md5::{Digest, Md5};
use wukong_proto::{Recv, Send, Text};
use x25519_dalek::{PublicKey, StaticSecret};

const HEX: &[u8; 16] = b"0123456789abcdef";

/// An error while deriving session keys from the peer's public key and the salt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The peer's public key is not 32 bytes in base64.
    #[error("the public key is not 32 bytes in base64")]
    PublicKey,
    /// The peer's public key is a low-order point, so the shared secret would be predictable.
    #[error("the public key yields an all-zero shared secret")]
    WeakKey,
    /// The salt is not 16 bytes long.
    #[error("the salt is not 16 bytes long")]
    Salt,
}

/// The error for a payload that is not valid base64, or not a whole number of correctly padded cipher blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecryptError;

/// The X25519 secret key and public key of one side of a connection.
#[derive(Clone)]
pub struct KeyPair {
    secret: StaticSecret,
    public: Text,
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyPair").field("public", &self.public).finish_non_exhaustive()
    }
}

impl KeyPair {
    /// Creates a key pair from 32 random bytes. A client should use a new secret for each connection.
    #[must_use]
    pub fn new(secret: [u8; 32]) -> KeyPair {
        let secret = StaticSecret::from(secret);
        let public = STANDARD.encode(PublicKey::from(&secret).as_bytes()).into();
        KeyPair { secret, public }
    }

    /// Returns the public key in base64, as it is sent in CONNECT and CONNACK.
    #[must_use]
    pub fn public(&self) -> &Text {
        &self.public
    }

    /// Derives the session keys from the peer's base64 public key and the server's salt (wire-protocol 7.1).
    ///
    /// # Errors
    ///
    /// Returns a [`KeyError`] if the peer's key or the salt is invalid.
    pub fn derive_keys(&self, peer: &str, salt: &str) -> Result<Keys, KeyError> {
        let peer: [u8; 32] = STANDARD.decode(peer).ok().and_then(|k| k.try_into().ok()).ok_or(KeyError::PublicKey)?;
        let iv: [u8; 16] = salt.as_bytes().try_into().map_err(|_| KeyError::Salt)?;
        let shared = self.secret.diffie_hellman(&PublicKey::from(peer));
        if !shared.was_contributory() {
            return Err(KeyError::WeakKey);
        }
        let hex = hex_md5(STANDARD.encode(shared.as_bytes()).as_bytes());
        let aes = Aes128::new_from_slice(&hex[..16]).expect("the slice has the AES-128 key length");
        Ok(Keys { aes, iv })
    }
}

/// The AES key and initialization vector of one connection. The client and the server derive the same values.
#[derive(Clone)]
pub struct Keys {
    aes: Aes128,
    iv: [u8; 16],
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys(..)")
    }
}

impl Keys {
    /// Encrypts `plain` with PKCS#7 padding and returns the ciphertext in base64, which is the wire format of a
    /// payload.
    #[must_use]
    pub fn encrypt(&self, plain: &[u8]) -> String {
        // The 16 extra bytes are space for the padding, which is at most one AES block.
        let mut blocks = Vec::with_capacity(plain.len() + 16);
        blocks.extend_from_slice(plain);
        STANDARD.encode(self.encrypt_in_place(&mut blocks))
    }

    /// Decrypts a base64 payload. Line breaks (CR and LF) are ignored.
    ///
    /// # Errors
    ///
    /// Returns [`DecryptError`] if `text` is not valid base64, or the ciphertext has an invalid length or padding.
    pub fn decrypt(&self, text: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let is_line_break = |b: &u8| matches!(b, b'\r' | b'\n');
        let mut blocks = if text.iter().any(is_line_break) {
            STANDARD.decode(text.iter().copied().filter(|b| !is_line_break(b)).collect::<Vec<u8>>())
        } else {
            STANDARD.decode(text)
        }
        .map_err(|_| DecryptError)?;
        let decryptor = cbc::Decryptor::inner_iv_init(&self.aes, &self.iv.into());
        let len = decryptor.decrypt_padded_mut::<Pkcs7>(&mut blocks).map_err(|_| DecryptError)?.len();
        blocks.truncate(len);
        Ok(blocks)
    }

    /// Encrypts `plain` into the payload of `send` and signs the frame. All other fields must already be set.
    pub fn seal(&self, send: &mut Send, plain: &[u8]) {
        send.payload = self.encrypt(plain).into();
        send.msg_key = hex_text(self.send_signature(send));
    }

    /// Returns the signature of a SEND as 32 hex digits (wire-protocol 7.3). The payload must already be encrypted.
    #[must_use]
    pub fn send_signature(&self, send: &Send) -> [u8; 32] {
        let seq = send.client_seq.to_string();
        let kind = send.channel_type.to_string();
        self.sign(&[
            seq.as_bytes(),
            send.client_msg_no.as_bytes(),
            send.channel_id.as_bytes(),
            kind.as_bytes(),
            &send.payload,
        ])
    }

    /// Returns the signature of a RECV as 32 hex digits (wire-protocol 7.3). The payload must still be encrypted.
    #[must_use]
    pub fn recv_signature(&self, recv: &Recv) -> [u8; 32] {
        let id = recv.message_id.to_string();
        let seq = recv.message_seq.to_string();
        let time = recv.timestamp.to_string();
        let kind = recv.channel_type.to_string();
        self.sign(&[
            id.as_bytes(),
            seq.as_bytes(),
            recv.client_msg_no.as_bytes(),
            time.as_bytes(),
            recv.from_uid.as_bytes(),
            recv.channel_id.as_bytes(),
            kind.as_bytes(),
            &recv.payload,
        ])
    }

    /// Returns `true` if the `msg_key` of `recv` matches its signature. Call this before decrypting the payload.
    #[must_use]
    pub fn has_valid_signature(&self, recv: &Recv) -> bool {
        recv.msg_key.as_bytes() == self.recv_signature(recv)
    }

    /// Concatenates and encrypts `parts`, and returns the hex MD5 digest of the base64 ciphertext.
    fn sign(&self, parts: &[&[u8]]) -> [u8; 32] {
        let len: usize = parts.iter().map(|p| p.len()).sum();
        // The 16 extra bytes are space for the padding, which is at most one AES block.
        let mut blocks = Vec::with_capacity(len + 16);
        for part in parts {
            blocks.extend_from_slice(part);
        }
        hex_md5(STANDARD.encode(self.encrypt_in_place(&mut blocks)).as_bytes())
    }

    fn encrypt_in_place<'a>(&self, plain: &'a mut Vec<u8>) -> &'a [u8] {
        let len = plain.len();
        plain.resize(len + 16, 0);
        let encryptor = cbc::Encryptor::inner_iv_init(&self.aes, &self.iv.into());
        encryptor.encrypt_padded_mut::<Pkcs7>(plain, len).expect("the buffer has space for the padding")
    }
}

fn hex_md5(bytes: &[u8]) -> [u8; 32] {
    let mut hex = [0; 32];
    for (pair, byte) in hex.chunks_exact_mut(2).zip(Md5::digest(bytes)) {
        pair[0] = HEX[usize::from(byte >> 4)];
        pair[1] = HEX[usize::from(byte & 15)];
    }
    hex
}

/// Converts a signature into the `msg_key` field of a frame.
fn hex_text(hex: [u8; 32]) -> Text {
    Text::try_from(Bytes::copy_from_slice(&hex)).expect("hexadecimal digits are UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(first: u8) -> KeyPair {
        KeyPair::new(core::array::from_fn::<u8, 32, _>(|i| first + i as u8))
    }

    #[test]
    fn both_sides_derive_keys_of_test_vector() {
        let (client, server) = (pair(0x01), pair(0x41));
        assert_eq!(*client.public(), *"B6N8vBQgk8i3VdwbEOhstCY3StFqqFPtC9/AsrhtHHw=");
        assert_eq!(*server.public(), *"ZLEBsdC+WocEvQePmJUAH8A+jp+VIvGI3RKNmEbUhGY=");
        let salt = "A1b2C3d4E5f6G7h8";
        let client_keys = client.derive_keys(server.public(), salt).unwrap();
        let server_keys = server.derive_keys(client.public(), salt).unwrap();
        let text = br#"{"type":1,"content":"hello"}"#;
        assert_eq!(client_keys.encrypt(text), "VF+Do2WCwi+Vg6NalcrXQLYWw6wkkb5qCZxuM+I6j8o=");
        assert_eq!(server_keys.decrypt(client_keys.encrypt(text).as_bytes()).unwrap(), text);
        let mut send = Send {
            client_seq: 1,
            client_msg_no: "c0ffee".into(),
            channel_id: "u2".into(),
            channel_type: 1,
            ..Send::default()
        };
        client_keys.seal(&mut send, text);
        assert_eq!(send.msg_key, *"b02a7f168e7ae7f1d1a920bbf3cbd990");
        assert_eq!(server_keys.send_signature(&send), send.msg_key.as_bytes());
    }

    #[test]
    fn padding_is_always_added_and_checked() {
        let keys = pair(1).derive_keys(pair(0x41).public(), "A1b2C3d4E5f6G7h8").unwrap();
        assert_eq!(keys.encrypt(b"").len(), 24);
        assert_eq!(keys.encrypt(&[7; 32]).len(), 64);
        assert_eq!(keys.decrypt(keys.encrypt(&[7; 32]).as_bytes()).unwrap(), [7; 32]);
        let text = keys.encrypt(&[7; 32]);
        let folded = format!("{}\r\n{}", &text[..20], &text[20..]);
        assert_eq!(keys.decrypt(folded.as_bytes()).unwrap(), [7; 32]);
        for bad in [&b""[..], b"%%%%", b"AAAA", &text.as_bytes()[..24], &text.as_bytes()[..44]] {
            assert_eq!(keys.decrypt(bad), Err(DecryptError), "{bad:?}");
        }
    }

    #[test]
    fn modified_message_fails_signature_check() {
        let keys = pair(1).derive_keys(pair(0x41).public(), "A1b2C3d4E5f6G7h8").unwrap();
        let mut recv = Recv { message_id: 7, payload: keys.encrypt(b"x").into(), ..Recv::default() };
        assert!(!keys.has_valid_signature(&recv));
        recv.msg_key = hex_text(keys.recv_signature(&recv));
        assert!(keys.has_valid_signature(&recv));
        recv.message_seq = 1;
        assert!(!keys.has_valid_signature(&recv));
    }

    #[test]
    fn invalid_keys_are_rejected() {
        let client = pair(1);
        let derive = |key: &str, salt: &str| client.derive_keys(key, salt).map(drop);
        let (good, salt) = (pair(2), "A1b2C3d4E5f6G7h8");
        assert_eq!(derive("", salt), Err(KeyError::PublicKey));
        assert_eq!(derive("AAAA", salt), Err(KeyError::PublicKey));
        assert_eq!(derive(&STANDARD.encode([0; 32]), salt), Err(KeyError::WeakKey));
        assert_eq!(derive(good.public(), "short"), Err(KeyError::Salt));
        assert_eq!(derive(good.public(), salt), Ok(()));
    }
}
