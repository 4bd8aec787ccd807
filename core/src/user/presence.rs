//! A connection in the registry of its user.

use super::Users;
use super::office::Office;
use crate::ids::ConnRef;
use wukong_proto::Text;

/// A live connection of a user.
#[derive(Clone, Debug)]
pub struct Presence {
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
    pub fn under_way(&self) -> [(&'static str, usize); 2] {
        [
            ("logins", self.auths.len() + self.auths_of.len() + self.confirming.len()),
            ("roll calls and what waits for them", self.offices.values().map(Office::under_way).sum()),
        ]
    }
}
