//! Tests `conn::crypto` against the wire test vectors and against a simple reference implementation of the encryption
//! scheme (wire-protocol 7).

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockDecryptMut, BlockEncryptMut, KeyIvInit};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use md5::{Digest, Md5};
use proptest::prelude::*;
use serde_json::Value;
use wukong_core::conn::crypto::{
    CryptoBuffers, DecryptError, KeyError, SessionKeys, decrypt_send, encrypt_into, encrypt_recv, encrypted_len,
    exchange_keys, make_salt, parse_client_key,
};
use wukong_proto::{Connect, Frame, Recv, Send, Setting, Text, decode_one};

const VECTORS: &str = include_str!("../../../proto/tests/vectors/wire-vectors.json");
const KEY: [u8; 16] = *b"423959a858cf41db";
const IV: [u8; 16] = *b"A1b2C3d4E5f6G7h8";

fn vectors() -> Value {
    serde_json::from_str(VECTORS).unwrap()
}

fn str_field<'v>(value: &'v Value, field: &str) -> &'v str {
    value[field].as_str().unwrap_or_else(|| panic!("missing string field {field} in {value}"))
}

fn unhex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn byte_array<const N: usize>(text: &str) -> [u8; N] {
    text.as_bytes().try_into().unwrap()
}

fn decode_frame(entry: &Value) -> Frame {
    let version = entry["version"].as_u64().unwrap() as u8;
    decode_one(&Bytes::from(unhex(str_field(entry, "hex"))), version).unwrap().unwrap().0
}

/// Returns (name, entry) for each entry of `list` whose name starts with one of `prefixes`.
fn entries_with_prefix<'v>(list: &'v Value, prefixes: &[&str]) -> Vec<(&'v str, &'v Value)> {
    let entries = list.as_array().unwrap().iter().map(|entry| (str_field(entry, "name"), entry));
    entries.filter(|(name, _)| prefixes.iter().any(|prefix| name.starts_with(prefix))).collect()
}

fn keys() -> SessionKeys {
    SessionKeys::new(KEY, IV)
}

fn reference_encrypt(plain: &[u8]) -> String {
    let cipher = cbc::Encryptor::<aes::Aes128>::new(&KEY.into(), &IV.into());
    STANDARD.encode(cipher.encrypt_padded_vec_mut::<Pkcs7>(plain))
}

fn reference_msg_key(sign_input: &[u8]) -> Text {
    let digest = Md5::digest(reference_encrypt(sign_input));
    Text::from(digest.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
}

fn send_sign_input(send: &Send) -> Vec<u8> {
    let header = format!("{}{}{}{}", send.client_seq, send.client_msg_no, send.channel_id, send.channel_type);
    [header.as_bytes(), &send.payload].concat()
}

fn recv_sign_input(recv: &Recv) -> Vec<u8> {
    let Recv { message_id, message_seq, client_msg_no, timestamp, from_uid, channel_id, channel_type, .. } = recv;
    let header = format!("{message_id}{message_seq}{client_msg_no}{timestamp}{from_uid}{channel_id}{channel_type}");
    [header.as_bytes(), &recv.payload].concat()
}

/// Builds a SEND whose `msg_key` is valid for `payload`. The payload is used as given, without encryption.
fn signed_send(payload: impl Into<Bytes>) -> Send {
    let mut send =
        Send { client_seq: 7, channel_id: "u2".into(), channel_type: 1, payload: payload.into(), ..Send::default() };
    send.msg_key = reference_msg_key(&send_sign_input(&send));
    send
}

fn decrypt(send: &Send) -> Result<Bytes, DecryptError> {
    decrypt_send(&keys(), send, &mut CryptoBuffers::default())
}

#[test]
fn encrypted_frames_match_vectors() {
    let (mut sends, mut recvs, mut buffers) = (0, 0, CryptoBuffers::default());
    for entry in vectors()["frames"].as_array().unwrap().iter().filter(|entry| !entry["crypto"].is_null()) {
        let (name, crypto) = (str_field(entry, "name"), &entry["crypto"]);
        let keys = SessionKeys::new(byte_array(str_field(crypto, "aesKey")), byte_array(str_field(crypto, "iv")));
        let plain = str_field(crypto, "plaintextUtf8");
        match decode_frame(entry) {
            Frame::Send(send) => {
                assert_eq!(send.payload, str_field(crypto, "payloadText"), "{name}");
                assert_eq!(send_sign_input(&send), str_field(crypto, "signString").as_bytes(), "{name}");
                assert_eq!(decrypt_send(&keys, &send, &mut buffers).as_deref(), Ok(plain.as_bytes()), "{name}");
                sends += 1;
            }
            Frame::Recv(expected_recv) => {
                let mut recv = Recv {
                    payload: plain.to_owned().into(),
                    msg_key: Text::EMPTY,
                    setting: expected_recv.setting.with(Setting::NO_ENCRYPT),
                    ..expected_recv.clone()
                };
                let mut out = BytesMut::from("before");
                let key = encrypt_into(&keys, &recv, plain.as_bytes(), &mut out);
                assert_eq!(out, format!("before{}", str_field(crypto, "payloadText")), "{name}");
                assert_eq!(expected_recv.msg_key.as_bytes(), key, "{name}");
                encrypt_recv(&keys, &mut recv, &mut buffers);
                assert_eq!(recv_sign_input(&recv), str_field(crypto, "signString").as_bytes(), "{name}");
                assert_eq!(recv, expected_recv, "{name}");
                recvs += 1;
            }
            other => panic!("{name}: {other:?}"),
        }
    }
    assert!(sends >= 7 && recvs >= 7, "{sends} SEND and {recvs} RECV vectors");
}

#[test]
fn key_exchange_matches_vector() {
    let vector = &vectors()["key_exchange"];
    let secret: [u8; 32] = unhex(str_field(vector, "serverPrivHex")).try_into().unwrap();
    let client = parse_client_key(str_field(vector, "clientKey")).unwrap();
    let (keys, server_key) = exchange_keys(client, secret, byte_array(str_field(vector, "salt"))).unwrap();
    assert_eq!(server_key, str_field(vector, "serverKey"));
    assert_eq!(keys.salt(), str_field(vector, "salt"));
    assert_eq!(keys, SessionKeys::new(byte_array(str_field(vector, "aesKey")), byte_array(str_field(vector, "salt"))));
    assert_eq!(format!("{keys:?}"), "SessionKeys(..)");
}

#[test]
fn invalid_client_key_vectors_are_rejected() {
    let all = vectors();
    let entries = entries_with_prefix(&all["malformed"], &["connect-clientkey-"]);
    assert!(entries.len() >= 6);
    for (name, entry) in entries {
        let Frame::Connect(Connect { client_key, .. }) = decode_frame(entry) else { panic!("{name}") };
        let outcome = parse_client_key(&client_key).and_then(|key| exchange_keys(key, [0x42; 32], IV));
        let expected = match str_field(entry, "expected") {
            "connack:21,close" => KeyError::Empty,
            "connack:2,close" => KeyError::Invalid,
            other => panic!("{name}: {other}"),
        };
        assert_eq!(outcome, Err(expected), "{name}");
    }
}

#[test]
fn client_key_must_be_canonical_base64() {
    let valid = STANDARD.encode([9; 32]);
    assert_eq!(parse_client_key(&valid), Ok([9; 32]));
    let url_safe = STANDARD.encode([0xFF; 32]).replace('/', "_");
    let trailing_bits = format!("{}l=", &valid[..42]);
    for invalid in [&valid[..43], &format!("{valid}\n"), &format!("{valid}="), &url_safe, &trailing_bits, "=", "é"] {
        assert_eq!(parse_client_key(invalid), Err(KeyError::Invalid), "{invalid}");
    }
}

#[test]
fn malformed_send_vectors_are_rejected() {
    let all = vectors();
    let prefixes = ["send-bad-msgkey", "send-empty-msgkey", "send-msgkey-uppercase", "send-payload-", "send-padding-"];
    let entries = entries_with_prefix(&all["malformed"], &prefixes);
    assert!(entries.len() >= 9);
    for (name, entry) in entries {
        assert_eq!(str_field(entry, "expected"), "sendack:9", "{name}");
        let Frame::Send(send) = decode_frame(entry) else { panic!("{name}") };
        let expected = match name {
            "send-payload-not-base64" => DecryptError::Encoding,
            "send-payload-15-byte-ciphertext" | "send-payload-zero-bytes" => DecryptError::Length,
            _ if name.starts_with("send-padding-") => DecryptError::Padding,
            _ => DecryptError::MsgKey,
        };
        assert_eq!(decrypt(&send), Err(expected), "{name}");
    }
}

#[test]
fn no_encrypt_setting_applies_only_without_msg_key() {
    let all = vectors();
    let [(name, entry)] = entries_with_prefix(&all["malformed"], &["send-noencrypt-plaintext"])[..] else { panic!() };
    let Frame::Send(mut send) = decode_frame(entry) else { panic!("{name}") };
    assert_eq!(decrypt(&send), Ok(send.payload.clone()));
    send.setting = Setting::default();
    assert_eq!(decrypt(&send), Err(DecryptError::MsgKey));
    let mut send = Send { setting: Setting::NO_ENCRYPT, ..signed_send(reference_encrypt(b"hi")) };
    assert_eq!(decrypt(&send).as_deref(), Ok(&b"hi"[..]));
    send.msg_key = Text::from_static("0");
    assert_eq!(decrypt(&send), Err(DecryptError::MsgKey));
}

#[test]
fn line_breaks_in_base64_are_ignored() {
    let text = reference_encrypt(&[b'x'; 100]);
    let lines: Vec<&str> = (0..text.len()).step_by(19).map(|at| &text[at..text.len().min(at + 19)]).collect();
    for wrapped in [lines.join("\r\n"), lines.join("\n"), format!("{text}\r\n"), text.replace('=', "\n=")] {
        assert_eq!(decrypt(&signed_send(wrapped)).as_deref(), Ok(&[b'x'; 100][..]));
    }
    for invalid in [lines.join(" "), format!("{text}\n*"), text.trim_end_matches('=').to_owned()] {
        assert_eq!(decrypt(&signed_send(invalid)), Err(DecryptError::Encoding));
    }
    assert_eq!(decrypt(&signed_send("\r\n")), Err(DecryptError::Length));
}

#[test]
fn salts_use_all_alphanumeric_characters_uniformly() {
    let mut counts = [0_u32; 128];
    for round in 0..4_000_u32 {
        for character in make_salt(Md5::digest(round.to_le_bytes()).into()) {
            counts[usize::from(character)] += 1;
        }
    }
    for (character, count) in (0_u8..).zip(counts) {
        // 64,000 samples over 62 characters give a mean of 1032. The range allows six standard deviations.
        let expected = if character.is_ascii_alphanumeric() { 830..1240 } else { 0..1 };
        assert!(expected.contains(&count), "{character}: {count}");
    }
}

/// Decrypts a payload the way a client does.
fn reference_decrypt(payload: &[u8]) -> Vec<u8> {
    let cipher = cbc::Decryptor::<aes::Aes128>::new(&KEY.into(), &IV.into());
    cipher.decrypt_padded_vec_mut::<Pkcs7>(&STANDARD.decode(payload).unwrap()).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn send_decrypts_to_plaintext_and_tampering_is_detected(
        plain in prop::collection::vec(any::<u8>(), 0..5000),
        client_seq: u32, channel_type: u8, client_msg_no in ".{0,40}", channel_id in ".{0,40}",
        flip: prop::sample::Index,
    ) {
        let mut send = Send {
            client_seq, channel_type, client_msg_no: client_msg_no.into(), channel_id: channel_id.into(),
            payload: reference_encrypt(&plain).into(), ..Send::default()
        };
        send.msg_key = reference_msg_key(&send_sign_input(&send));
        let (mut buffers, plain) = (CryptoBuffers::default(), Bytes::from(plain));
        prop_assert_eq!(decrypt_send(&keys(), &send, &mut buffers), Ok(plain.clone()));
        let mut payload = send.payload.to_vec();
        payload[flip.index(send.payload.len())] ^= 1;
        let tampered = Send { payload: payload.into(), ..send.clone() };
        prop_assert_eq!(decrypt_send(&keys(), &tampered, &mut buffers), Err(DecryptError::MsgKey));
        prop_assert_eq!(decrypt_send(&keys(), &send, &mut buffers), Ok(plain));
    }

    #[test]
    fn recv_encryption_matches_reference_implementation(
        plains in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..5000), 1..4),
        message_id: i64, message_seq: u64, timestamp: i32, channel_type: u8,
        client_msg_no in ".{0,40}", from_uid in ".{0,40}", channel_id in ".{0,40}", retain: bool,
    ) {
        let (mut buffers, mut retained) = (CryptoBuffers::default(), Vec::new());
        for plain in plains {
            let mut recv = Recv {
                message_id, message_seq, timestamp, channel_type,
                client_msg_no: client_msg_no.as_str().into(), from_uid: from_uid.as_str().into(),
                channel_id: channel_id.as_str().into(), payload: plain.clone().into(), ..Recv::default()
            };
            encrypt_recv(&keys(), &mut recv, &mut buffers);
            prop_assert_eq!(&recv.payload, &reference_encrypt(&plain));
            prop_assert_eq!(recv.payload.len(), encrypted_len(plain.len()));
            prop_assert_eq!(&reference_decrypt(&recv.payload), &plain);
            prop_assert_eq!(&recv.msg_key, &reference_msg_key(&recv_sign_input(&recv)));
            retained.extend(retain.then_some((recv, plain)));
        }
        // Reusing the buffers must not modify payloads that were encrypted earlier.
        prop_assert!(retained.iter().all(|(recv, plain)| recv.payload == reference_encrypt(plain)));
    }
}

#[test]
fn payloads_round_trip_at_aes_block_and_base64_boundaries() {
    let mut buffers = CryptoBuffers::default();
    for size in (0..=400).chain([4_096, 65_537, 700_000]) {
        let plain: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
        let mut recv = Recv { payload: plain.clone().into(), ..Recv::default() };
        encrypt_recv(&keys(), &mut recv, &mut buffers);
        assert_eq!(recv.payload, reference_encrypt(&plain), "{size}");
        assert_eq!(recv.msg_key, reference_msg_key(&recv_sign_input(&recv)), "{size}");
        let decrypted = decrypt_send(&keys(), &signed_send(recv.payload), &mut buffers);
        assert_eq!(decrypted.as_deref(), Ok(&plain[..]), "{size}");
    }
}
