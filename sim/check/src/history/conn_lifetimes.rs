//! The times at which the client connections began and ended.

use super::{Event, History};

/// The lifetime of each client connection. All fields are indexed by connection. Times are in nanoseconds.
pub(crate) struct ConnLifetimes {
    /// Time of the successful CONNACK. `None` if the connection never logged in.
    pub connected: Vec<Option<u64>>,
    /// Time at which the connection was closed or broke. `None` if it was still open at the end of the run.
    pub ended: Vec<Option<u64>>,
    /// Whether the client stopped reading from the connection at any time.
    pub frozen: Vec<bool>,
}

pub(crate) fn conn_lifetimes(h: &History) -> ConnLifetimes {
    let n = h.conns.len();
    let mut lifetimes = ConnLifetimes { connected: vec![None; n], ended: vec![None; n], frozen: vec![false; n] };
    for (at, event) in &h.events {
        match *event {
            Event::Connack { conn, reason: 1 } => lifetimes.connected[conn as usize] = Some(*at),
            Event::CloseOut { conn, .. } | Event::ConnBroken { conn } => {
                lifetimes.ended[conn as usize].get_or_insert(*at);
            }
            Event::Frozen { conn, on: true } => lifetimes.frozen[conn as usize] = true,
            _ => {}
        }
    }
    lifetimes
}
