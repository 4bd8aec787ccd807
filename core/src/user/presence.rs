//! A connection in the registry of its user.

use super::Users;
use super::slot_presence::SlotPresence;
use crate::ids::ConnRef;
use wukong_proto::Text;

/// A live connection of a user.
#[derive(Clone, Debug)]
pub struct PresenceEntry {
    pub conn: ConnRef,
    pub device_flag: u8,
    pub device_id: Text,
    /// 0 slave, 1 master.
    pub level: u8,
    /// It is at another node, which has not answered its kick. It is not online any more, but pushes still wait for its owner: if the kick
    /// is lost with this leader, the connection lives on.
    pub kicked: bool,
}

impl Users {
    /// What users wait for.
    pub fn in_flight(&self) -> [(&'static str, usize); 2] {
        [
            ("logins", self.logins.len() + self.logins_by_user.len() + self.awaiting_quorum.len()),
            ("presence resyncs and their waiters", self.presence_by_slot.values().map(SlotPresence::in_flight).sum()),
        ]
    }
}
