//! The entries of the presence registry, which lists the connections of each online user.

use super::Users;
use super::slot_presence::SlotPresence;
use crate::ids::ConnRef;
use crate::shard_msg::SessionCredential;
use alloc::boxed::Box;
use wukong_proto::Text;

/// A registered connection of a user.
#[derive(Clone, Debug)]
pub struct PresenceEntry {
    /// The connection and the shard that owns it.
    pub conn: ConnRef,
    /// The device type from the CONNECT: 0 is app, 1 is web, 2 is PC.
    pub device_flag: u8,
    /// The device ID from the CONNECT.
    pub device_id: Text,
    /// Device level: 0 is slave, 1 is master.
    pub level: u8,
    /// `None` unless the connection has a JWT or is anonymous.
    pub credential: Option<Box<SessionCredential>>,
    /// `true` if the connection was kicked, and its owner (the shard that holds the socket) is on another node and has
    /// not confirmed the kick yet.
    ///
    /// The connection is no longer reported as online, but pushes still go to its owner and wait for the owner's
    /// acknowledgment. The reason is that the kick can be lost if this slot leader fails. The connection then stays
    /// open, and must not have missed any message.
    pub kicked: bool,
}

impl Users {
    /// Returns labeled counts of the logins and presence work in flight. All of them are zero when the shard is idle.
    pub fn in_flight(&self) -> [(&'static str, usize); 2] {
        [
            ("logins", self.logins.len() + self.logins_by_user.len() + self.awaiting_quorum.len()),
            ("presence resyncs and their waiters", self.presence_by_slot.values().map(SlotPresence::in_flight).sum()),
        ]
    }
}
