//! Session keys, and what is done with them: encrypting payloads and signing frames.
//!
//! Client and server each send a public key, derive the same [`Keys`] from it, and forget them with the connection.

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

/// Why no keys could be made from what the peer sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyError {
    /// The peer's public key is not the base64 of 32 bytes.
    PublicKey,
    /// The peer's public key is a point of small order: the secret would be known to everyone.
    WeakKey,
    /// The salt is not 16 bytes.
    Salt,
}

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            KeyError::PublicKey => "the public key is not the base64 of 32 bytes",
            KeyError::WeakKey => "the public key gives a shared secret of zeros",
            KeyError::Salt => "the salt is not 16 characters",
        })
    }
}

impl std::error::Error for KeyError {}

/// The payload is not base64 of whole, correctly padded cipher blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecryptError;

/// One side's secret and public key.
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
    /// The pair that belongs to `secret`: 32 random bytes, which a client uses for one connection only.
    #[must_use]
    pub fn new(secret: [u8; 32]) -> KeyPair {
        let secret = StaticSecret::from(secret);
        let public = STANDARD.encode(PublicKey::from(&secret).as_bytes()).into();
        KeyPair { secret, public }
    }

    /// The public key in base64, as CONNECT and CONNACK carry it.
    #[must_use]
    pub fn public(&self) -> &Text {
        &self.public
    }

    /// The keys of a connection, from the peer's public key as it was sent, and the server's salt.
    ///
    /// # Errors
    /// The peer's key or the salt is unusable.
    pub fn derive_keys(&self, peer: &str, salt: &str) -> Result<Keys, KeyError> {
        let peer: [u8; 32] = STANDARD.decode(peer).ok().and_then(|k| k.try_into().ok()).ok_or(KeyError::PublicKey)?;
        let iv: [u8; 16] = salt.as_bytes().try_into().map_err(|_| KeyError::Salt)?;
        let shared = self.secret.diffie_hellman(&PublicKey::from(peer));
        if !shared.was_contributory() {
            return Err(KeyError::WeakKey);
        }
        let hex = hex_md5(STANDARD.encode(shared.as_bytes()).as_bytes());
        let aes = Aes128::new_from_slice(&hex[..16]).expect("16 bytes");
        Ok(Keys { aes, iv })
    }
}

/// The keys of one connection. Client and server derive the same.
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
    /// Base64 of the padded ciphertext: what a payload is on the wire.
    #[must_use]
    pub fn encrypt(&self, plain: &[u8]) -> String {
        let mut blocks = Vec::with_capacity(plain.len() + 16);
        blocks.extend_from_slice(plain);
        STANDARD.encode(self.encrypt_in_place(&mut blocks))
    }

    /// The inverse of [`encrypt`](Keys::encrypt); CR and LF in the text are tolerated.
    ///
    /// # Errors
    /// The text was not made by [`encrypt`](Keys::encrypt) with these keys.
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

    /// Puts `plain` into a SEND whose other members are complete: encrypted, and the whole signed.
    pub fn seal(&self, send: &mut Send, plain: &[u8]) {
        send.payload = self.encrypt(plain).into();
        send.msg_key = hex_text(self.send_signature(send));
    }

    /// The signature of a SEND whose payload is as on the wire: 32 hexadecimal digits.
    #[must_use]
    pub fn send_signature(&self, send: &Send) -> [u8; 32] {
        let (seq, kind) = (send.client_seq.to_string(), send.channel_type.to_string());
        self.sign(&[
            seq.as_bytes(),
            send.client_msg_no.as_bytes(),
            send.channel_id.as_bytes(),
            kind.as_bytes(),
            &send.payload,
        ])
    }

    /// The same of a RECV.
    #[must_use]
    pub fn recv_signature(&self, recv: &Recv) -> [u8; 32] {
        let (id, seq) = (recv.message_id.to_string(), recv.message_seq.to_string());
        let (time, kind) = (recv.timestamp.to_string(), recv.channel_type.to_string());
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

    /// Whether a RECV bears the right signature.
    #[must_use]
    pub fn has_valid_signature(&self, recv: &Recv) -> bool {
        recv.msg_key.as_bytes() == self.recv_signature(recv)
    }

    /// The signature of what `parts` are together.
    fn sign(&self, parts: &[&[u8]]) -> [u8; 32] {
        let len: usize = parts.iter().map(|p| p.len()).sum();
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
        encryptor.encrypt_padded_mut::<Pkcs7>(plain, len).expect("room for the padding")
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

/// A signature as the member of a frame.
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
