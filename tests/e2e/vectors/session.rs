//! Logs in with the fixed client key pair from the wire protocol test vectors.
//!
//! The SEND frames in the vectors were encrypted and signed for a fixed server key pair, but a live server generates a
//! random key pair. This module therefore re-encrypts and re-signs those frames with the keys of the live session.

use super::raw_conn::{RawConn, ReadResult, Transport};
use aes::cipher::block_padding::NoPadding;
use aes::cipher::{BlockDecryptMut, KeyIvInit};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use serde_json::Value;
use wukong_client::crypto::{KeyPair, Keys};
use wukong_proto::{ConnAck, Connect, Frame, ReasonCode, Send, Text, decode_one, encode_connect, encode_send};
use wukong_tests::support::{Server, TIMEOUT};

/// The keys with which the vectors were generated.
pub struct FixedKeys {
    /// The client's private key.
    secret: [u8; 32],
    /// The client's public key, as sent in CONNECT.
    pub client_key: String,
    aes_key: String,
    salt: String,
    /// The session keys with which the vectors were encrypted and signed.
    session_keys: Keys,
}

impl FixedKeys {
    /// Parses the `key_exchange` object of the vectors.
    pub fn new(exchange: &Value) -> FixedKeys {
        let field = |name: &str| {
            exchange[name].as_str().unwrap_or_else(|| panic!("key_exchange has no field {name}")).to_owned()
        };
        let secret: [u8; 32] = unhex(&field("clientPrivHex")).try_into().expect("the private key has 32 bytes");
        let session_keys =
            KeyPair::new(secret).derive_keys(&field("serverKey"), &field("salt")).expect("the fixed keys are valid");
        let (client_key, aes_key, salt) = (field("clientKey"), field("aesKey"), field("salt"));
        FixedKeys { secret, client_key, aes_key, salt, session_keys }
    }

    /// Derives the session keys from the fixed client key and the CONNACK of a live server.
    pub fn derive_live_keys(&self, ack: &ConnAck) -> Keys {
        KeyPair::new(self.secret).derive_keys(&ack.server_key, &ack.salt).expect("the CONNACK has a valid key and salt")
    }

    /// Decrypts with the fixed key, without validating or removing the padding.
    fn decrypt(&self, ciphertext: &[u8]) -> Option<Vec<u8>> {
        let (key, iv) = (self.aes_key.as_bytes().try_into().ok()?, self.salt.as_bytes().try_into().ok()?);
        let (key, iv): ([u8; 16], [u8; 16]) = (key, iv);
        let decryptor = cbc::Decryptor::<aes::Aes128>::new(&key.into(), &iv.into());
        decryptor.decrypt_padded_vec_mut::<NoPadding>(ciphertext).ok()
    }

    /// Re-encrypts and re-signs a SEND frame with `live_keys`. Returns any other input unchanged.
    ///
    /// Deliberate errors in the vector, such as a wrong signature or invalid padding, are preserved.
    pub fn reencrypt_send(&self, bytes: &[u8], version: u8, live_keys: &Keys) -> Vec<u8> {
        let Ok(Some((Frame::Send(old), consumed))) = decode_one(&Bytes::copy_from_slice(bytes), version) else {
            return bytes.to_vec();
        };
        let mut new = Send { payload: self.reencrypt_payload(&old.payload, live_keys), ..old.clone() };
        let (old_signature, new_signature) = (
            signature_to_string(self.session_keys.send_signature(&old)),
            signature_to_string(live_keys.send_signature(&new)),
        );
        if *old.msg_key == *old_signature {
            new.msg_key = new_signature.as_str().into();
        } else if *old.msg_key == *old_signature.to_uppercase() {
            new.msg_key = new_signature.to_uppercase().as_str().into();
        }
        let mut out = BytesMut::new();
        encode_send(&new, version, &mut out).expect("the frame has the same length as before");
        out.extend_from_slice(&bytes[consumed..]);
        out.to_vec()
    }

    fn reencrypt_payload(&self, payload: &Bytes, live_keys: &Keys) -> Bytes {
        let ciphertext = STANDARD.decode(payload).ok().filter(|c| !c.is_empty() && c.len() % 16 == 0);
        let Some(plaintext) = ciphertext.and_then(|c| self.decrypt(&c)) else {
            return payload.clone();
        };
        // `plaintext` still has its original padding, which may be deliberately invalid. `encrypt` appends a further
        // block of padding. In CBC mode, dropping the last block of ciphertext removes exactly that extra padding.
        let ciphertext = STANDARD.decode(live_keys.encrypt(&plaintext)).expect("encrypt returns base64");
        STANDARD.encode(&ciphertext[..plaintext.len()]).into()
    }
}

fn signature_to_string(hex: [u8; 32]) -> String {
    String::from_utf8(hex.to_vec()).expect("the signature is ASCII hex")
}

pub fn unhex(hex: &str) -> Vec<u8> {
    assert!(hex.len().is_multiple_of(2) && hex.is_ascii(), "not hexadecimal: {hex}");
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("invalid hex digit")).collect()
}

/// Encodes a CONNECT frame for `uid` with the fixed client key.
pub fn connect_frame(fixed_keys: &FixedKeys, uid: &str, version: u8) -> Vec<u8> {
    let connect = Connect {
        version,
        device_flag: 1,
        device_id: Text::from(format!("device of {uid}").as_str()),
        uid: Text::from(uid),
        client_timestamp: wukong_client::sys::wall_ms(),
        client_key: Text::from(fixed_keys.client_key.as_str()),
        ..Connect::default()
    };
    let mut out = BytesMut::new();
    encode_connect(&connect, &mut out).expect("failed to encode CONNECT");
    out.to_vec()
}

/// Opens a connection and logs in as `uid`. Returns the connection and its session keys.
pub fn login(server: &Server, transport: Transport, fixed_keys: &FixedKeys, uid: &str, version: u8) -> (RawConn, Keys) {
    let mut conn = RawConn::open(server, transport, version);
    conn.write(&connect_frame(fixed_keys, uid, version));
    match conn.read_frame(TIMEOUT) {
        ReadResult::Frame(frame) => match *frame {
            Frame::ConnAck(ack) if ack.reason == ReasonCode::SUCCESS => {
                let live_keys = fixed_keys.derive_live_keys(&ack);
                (conn, live_keys)
            }
            other => panic!("login of {uid} failed: {other:?}"),
        },
        other => panic!("login of {uid} failed: {other:?}"),
    }
}
