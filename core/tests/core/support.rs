//! The driver of `wukong-testkit` with scripted clients, and the frames that several test modules send.

use bytes::BytesMut;
use wukong_core::ShardConfig;
use wukong_proto::{Flags, Send, Setting};
use wukong_testkit::{Clients, encode_to_bytes, plain_send, versioned_connect_frame};

pub use wukong_core::store::MemoryStore as Disk;
pub use wukong_testkit::{SECOND, START_WALL_MS, connect_frame, send_frame};

pub type Node = wukong_testkit::Node<Clients>;

pub fn config(shards: u8) -> ShardConfig {
    ShardConfig { shards, ..ShardConfig::default() }
}

pub fn connect_frame_with_flag(device_flag: u8, uid: &str, device: &str, token: &str) -> BytesMut {
    versioned_connect_frame(5, device_flag, uid, device, token)
}

/// Encodes the CONNECT of the Flutter SDK 1.7.9. Without streams, its other frames equal those of version 5.
pub fn flutter_connect_frame(uid: &str) -> BytesMut {
    versioned_connect_frame(4, 0, uid, "0123456789abcdef0123456789abcdefF", "token")
}

pub fn send_frame_with_seq(client_seq: u32, to: &str, msg_no: &str, payload: &str) -> BytesMut {
    encode_to_bytes(Send { client_seq, ..plain_send(to, msg_no, payload) })
}

/// Encodes a SEND to a group, with `msg_no` as its payload.
pub fn group_send(to: &str, msg_no: &str) -> BytesMut {
    encode_to_bytes(Send { channel_type: 2, ..plain_send(to, msg_no, msg_no) })
}

/// Encodes a SEND that is delivered but not stored.
pub fn transient_send(to: &str, msg_no: &str) -> BytesMut {
    encode_to_bytes(Send { flags: Flags::NO_PERSIST, ..plain_send(to, msg_no, "x") })
}

/// Encodes a SEND whose message expires after `expire` seconds, or never if `expire` is 0.
pub fn expiring_send(to: &str, msg_no: &str, expire: u32) -> BytesMut {
    encode_to_bytes(Send { expire, ..plain_send(to, msg_no, "x") })
}

/// Encodes a SEND that is marked as encrypted but has a plaintext payload.
pub fn undecryptable_send(to: &str, msg_no: &str) -> BytesMut {
    encode_to_bytes(Send { setting: Setting::default(), ..plain_send(to, msg_no, "x") })
}
