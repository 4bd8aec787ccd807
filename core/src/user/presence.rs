//! A connection in the registry of its user.

use super::Users;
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
}

impl Users {
    /// What users wait for.
    pub fn under_way(&self) -> [(&'static str, usize); 3] {
        let users = || self.slab.iter().map(|(_, user)| user);
        [
            ("logins", self.auths.len() + self.auths_of.len()),
            ("records of users that are read", self.asking.len()),
            ("events of users", users().map(|user| user.queue.len()).sum()),
        ]
    }
}
