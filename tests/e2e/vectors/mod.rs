//! Runs the wire protocol test vectors against a live server, over both TCP and WebSocket.
//!
//! A vector is an entry of `proto/tests/vectors/wire-vectors.json`: a byte sequence with its expected meaning. Each
//! malformed input must have the outcome that the spec defines, and each valid client frame must be accepted.
//!
//! The tests use these reason codes: 1 (`Success`), 9 (`PayloadDecodeError`) and 21 (`ClientKeyIsEmpty`).

mod expect;
mod raw_conn;
mod session;

use raw_conn::{RawConn, Transport};
use serde_json::Value;
use session::{FixedKeys, unhex};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use wukong_proto::Frame;
use wukong_tests::support::{Options, Server};

/// Number of cases that run concurrently. Each case spends most of its time waiting.
const CONCURRENCY: usize = 8;

fn load_vectors() -> Value {
    let path = wukong_tests::workspace_root().join("proto/tests/vectors/wire-vectors.json");
    let text = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    serde_json::from_str(&text).expect("wire-vectors.json is valid JSON")
}

/// One vector, to be run over one transport.
struct Case {
    name: String,
    transport: Transport,
    vector: Value,
}

impl Case {
    fn str_field(&self, name: &str) -> &str {
        self.vector[name].as_str().unwrap_or_default()
    }

    fn version(&self) -> u8 {
        self.vector["version"].as_u64().expect("the vector has a version") as u8
    }

    /// Returns a uid that is unique to this case, so that cases do not interfere with each other.
    fn uid(&self) -> String {
        format!("{}-{:?}", self.name, self.transport)
    }
}

/// Returns a TCP case and a WebSocket case for each vector in `list` that satisfies `predicate`.
fn build_cases(list: &Value, predicate: impl Fn(&Value) -> bool) -> Vec<Case> {
    let list = list.as_array().expect("expected a JSON array").iter().filter(|v| predicate(v));
    let transports = [Transport::Tcp, Transport::Ws];
    let case = |v: &Value, transport| Case {
        name: v["name"].as_str().expect("the vector has a name").to_owned(),
        transport,
        vector: v.clone(),
    };
    list.flat_map(|v| transports.map(|t| case(v, t))).collect()
}

/// Runs all cases concurrently, and panics with the list of failures if there are any.
fn run_cases(suite_name: &str, cases: &[Case], check: impl Fn(&Case) -> Result<(), String> + Sync) {
    let (next, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENCY {
            scope.spawn(|| {
                while let Some(case) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if let Err(reason) = check(case) {
                        failed
                            .lock()
                            .expect("lock poisoned")
                            .push(format!("{} over {:?}: {reason}", case.name, case.transport));
                    }
                }
            });
        }
    });
    let mut failed = failed.into_inner().expect("lock poisoned");
    failed.sort();
    println!("{suite_name}: passed {} of {}", cases.len() - failed.len(), cases.len());
    assert!(failed.is_empty(), "{suite_name}: {} failed\n  {}", failed.len(), failed.join("\n  "));
}

#[test]
fn malformed_input_has_specified_outcome() {
    let vectors = load_vectors();
    let fixed_keys = FixedKeys::new(&vectors["key_exchange"]);
    let server = Server::start(
        Options::default().shorten_timeout("refused-close", expect::REFUSED_CLOSE_MS).env("WK_LOG", "debug"),
    );
    let cases = build_cases(&vectors["malformed"], |_| true);
    assert!(cases.len() >= 2 * 58, "some vectors are missing: only {} cases", cases.len());
    run_cases("malformed", &cases, |case| {
        let bytes = unhex(case.str_field("hex"));
        let expected = case.str_field("expected");
        // The upper four bits of the first byte are the frame type, and type 3 is SEND.
        let has_send = bytes[0] >> 4 == 3;
        if case.str_field("state") == "unauthenticated" {
            let mut conn = RawConn::open(&server, case.transport, case.version());
            conn.write(&bytes);
            return expect::outcome(&mut conn, expected, true, has_send);
        }
        let (mut conn, live_keys) = session::login(&server, case.transport, &fixed_keys, &case.uid(), case.version());
        conn.write(&fixed_keys.reencrypt_send(&bytes, case.version(), &live_keys));
        expect::outcome(&mut conn, expected, false, has_send)
    });
    server.assert_no_login_timed_out();
    assert!(server.api().get("/health").status == 200, "the server is still healthy");
}

#[test]
fn every_protocol_version_can_connect() {
    let vectors = load_vectors();
    let fixed_keys = FixedKeys::new(&vectors["key_exchange"]);
    let server = Server::start(Options::default().shorten_timeout("refused-close", expect::REFUSED_CLOSE_MS));
    let mut cases = build_cases(&vectors["frames"], |v| v["frame"] == "CONNECT");
    for transport in [Transport::Tcp, Transport::Ws] {
        // There is no vector for version 1. Derive it from version 2, which has the same layout.
        let mut vector =
            cases.iter().find(|c| c.name == "connect-v2").expect("the connect-v2 vector exists").vector.clone();
        vector["version"] = 1.into();
        let mut bytes = unhex(vector["hex"].as_str().expect("the vector has a hex field"));
        bytes[2] = 1;
        vector["hex"] = bytes.iter().map(|b| format!("{b:02x}")).collect::<String>().into();
        cases.push(Case { name: "connect-v1".into(), transport, vector });
    }
    run_cases("connect", &cases, |case| {
        let version = case.version();
        let mut conn = RawConn::open(&server, case.transport, version);
        conn.write(&unhex(case.str_field("hex")));
        if case.vector["fields"]["clientKey"] == "" {
            return expect::conn_ack(&mut conn, 21).and_then(|_| expect::delayed_close(&mut conn));
        }
        let ack = expect::conn_ack(&mut conn, 1)?;
        let is_salt_valid = ack.salt.len() == 16 && ack.salt.bytes().all(|b| b.is_ascii_alphanumeric());
        // CONNACK includes the server version and the node id if and only if the client's version is at least 4.
        let are_v4_fields_valid =
            (ack.server_version, ack.node_id != 0) == ((version >= 4).then_some(version), version >= 4);
        if !is_salt_valid || !are_v4_fields_valid || ack.server_key.len() != 44 {
            return Err(format!("invalid CONNACK for version {version}: {ack:?}"));
        }
        fixed_keys.derive_live_keys(&ack);
        expect::alive(&mut conn)
    });
}

#[test]
fn every_client_frame_is_accepted() {
    let vectors = load_vectors();
    let fixed_keys = FixedKeys::new(&vectors["key_exchange"]);
    let server = Server::start(Options::default());
    let cases = build_cases(&vectors["frames"], |v| v["direction"] != "s2c" && v["frame"] != "CONNECT");
    run_cases("client frames", &cases, |case| {
        let version = case.version();
        let (mut conn, live_keys) = session::login(&server, case.transport, &fixed_keys, &case.uid(), version);
        let bytes = fixed_keys.reencrypt_send(&unhex(case.str_field("hex")), version, &live_keys);
        conn.write(&bytes);
        match case.str_field("frame") {
            "SEND" => check_send_ack(case, &mut conn, version).and_then(|()| expect::alive(&mut conn)),
            "PING" => expect::outcome(&mut conn, "pong", false, false),
            "DISCONNECT" => expect::closed(&mut conn),
            "SUB" => expect::outcome(&mut conn, "suback or ignore; never close", false, false),
            _ => expect::alive(&mut conn),
        }
    });
}

/// When the published SDK reconnects, it may send a message before the CONNACK arrives. That copy is encrypted with the
/// keys of the previous session. After the CONNACK, the SDK resends the message with the new keys. The server may
/// reject or drop the first copy, and must store the second copy exactly once.
#[test]
fn send_before_connack_is_stored_once_when_resent() {
    let vectors = load_vectors();
    let fixed_keys = FixedKeys::new(&vectors["key_exchange"]);
    let server = Server::start(Options::default());
    let cases = build_cases(&vectors["frames"], |v| v["name"] == "send-v2-encrypted");
    run_cases("send before connack", &cases, |case| {
        let early_send = unhex(case.str_field("hex"));
        let mut conn = RawConn::open(&server, case.transport, 2);
        conn.write(&[session::connect_frame(&fixed_keys, &case.uid(), 2), early_send.clone()].concat());
        let live_keys = fixed_keys.derive_live_keys(&expect::conn_ack(&mut conn, 1)?);
        let resend = fixed_keys.reencrypt_send(&early_send, 2, &live_keys);
        conn.write(&resend);
        let mut ack = expect::send_ack(&mut conn, |r| r == 1 || r == 9)?;
        if ack.reason.0 == 9 {
            ack = expect::send_ack(&mut conn, |r| r == 1)?;
        }
        conn.write(&resend);
        let duplicate_ack = expect::send_ack(&mut conn, |r| r == 1)?;
        if (ack.message_id, ack.message_seq) != (duplicate_ack.message_id, duplicate_ack.message_seq) {
            return Err(format!("the message was stored twice: {ack:?} and {duplicate_ack:?}"));
        }
        expect::alive(&mut conn)
    });
}

/// Reads one SENDACK and checks that it matches the SEND of `case`.
fn check_send_ack(case: &Case, conn: &mut RawConn, version: u8) -> Result<(), String> {
    let fields = &case.vector["fields"];
    let number = |name: &str| fields[name].as_u64().unwrap_or_default();
    let no_encrypt = number("setting") & 0x10 != 0;
    let signed = fields["msgKey"] != "";
    let is_allowed = |reason: u8| match (signed || no_encrypt, number("channelType")) {
        // The payload is plaintext, but the session is encrypted and the no-encrypt bit is not set.
        (false, _) => reason == 9,
        (true, 1) => reason == 1,
        // The group does not exist, so the message is rejected, but not because of its encryption.
        (true, _) => reason != 9 && reason != 1,
    };
    let ack = expect::send_ack(conn, is_allowed)?;
    let expected_msg_no = if version >= 6 { fields["clientMsgNo"].as_str().unwrap_or_default() } else { "" };
    let is_seq_valid = (ack.message_seq > 0) == (ack.reason.0 == 1);
    if u64::from(ack.client_seq) != number("clientSeq") || *ack.client_msg_no != *expected_msg_no || !is_seq_valid {
        return Err(format!("the SENDACK does not match the SEND: {:?}", Frame::SendAck(ack)));
    }
    Ok(())
}
