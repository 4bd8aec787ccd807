//! Tokens, devices, and who is online (http-api 8.1 to 8.3, semantics 3.3).

use super::{Machines, Next, Step, Task};
use crate::api::{ApiAnswer, OnlineDevice};
use crate::error::Refusal;
use crate::ids::{ConnRef, SlotId, channel};
use crate::limits;
use crate::mail::{Notice, Question};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::store::rows::Device;
use crate::tables::Command;
use crate::tables::user::UserCommand;
use crate::user::Kick;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_proto::Text;

const TOKEN_TEXT: &str = "the token of this device was replaced";
const QUIT_TEXT: &str = "this device was signed out";

#[derive(Clone, Debug)]
pub(super) struct SetToken {
    uid: Text,
    flag: u8,
    level: u8,
}

/// Proposed at once, so that tokens given one after the other are stored in this order.
pub(super) fn set_token(m: &mut Machines<'_>, call: u64, uid: Text, token: Text, flag: u8, level: u8) -> Step {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    if token.is_empty() || token.len() > limits::TOKEN_MAX {
        return Err(Refusal::invalid("token must be 1 to 2560 bytes"));
    }
    let level = u8::from(level == 1);
    let command = Command::UpsertDevice { uid: uid.clone(), flag, device: Device { token, level } };
    m.propose(call, m.slot_of(&uid), command)?;
    Ok(Next::Wait(Task::SetToken(SetToken { uid, flag, level })))
}

impl SetToken {
    /// A master's token puts out who used the one before.
    pub fn stored(self, m: &mut Machines<'_>, call: u64) -> Next {
        if self.level == 1 {
            let kick = Kick {
                flags: Some(alloc::vec![self.flag]),
                text: TOKEN_TEXT,
                after: m.ctx.config.timeouts.token_kick_close,
            };
            m.users.kick_for(m.ctx, m.slots, call, self.uid, kick);
            return Next::Wait(Task::Command);
        }
        Next::Answer(ApiAnswer::Done)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Quit {
    uid: Text,
    flags: Vec<u8>,
}

pub(super) fn quit(m: &mut Machines<'_>, call: u64, uid: Text, mut flags: Vec<u8>) -> Step {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    flags.sort_unstable();
    flags.dedup();
    let cleared = flags.clone();
    let cleared = m.ctx.plant(Mutant::QuitLeavesToken, cleared, Vec::new());
    let command = UserCommand::ClearTokens { uid: uid.clone(), flags: cleared };
    m.propose(call, m.slot_of(&uid), Command::User(command))?;
    Ok(Next::Wait(Task::Quit(Quit { uid, flags })))
}

impl Quit {
    pub fn cleared(self, m: &mut Machines<'_>, call: u64) -> Next {
        let kick = Kick { flags: Some(self.flags), text: QUIT_TEXT, after: m.ctx.config.timeouts.kick_close };
        m.users.kick_for(m.ctx, m.slots, call, self.uid, kick);
        Next::Wait(Task::Command)
    }
}

/// One connection goes: its owner is told. One of an earlier process of its node is gone already.
pub(super) fn end(m: &mut Machines<'_>, conn: ConnRef, kick: bool) -> Step {
    let (disconnect, after) =
        if kick { (Some(QUIT_TEXT), m.ctx.config.timeouts.kick_close) } else { (None, Duration::ZERO) };
    let me = m.ctx.me();
    let shard = if conn.shard.node().0 == 0 { me.beside(conn.shard.id()) } else { conn.shard };
    if shard.node() != me.node() && m.ctx.linked(shard.node()).is_none() {
        return Err(Refusal::Busy);
    }
    let conn = ConnRef { shard, ..conn };
    m.ctx.tell(shard, Notice::End { conn, disconnect: disconnect.map(Text::from_static), after });
    Ok(Next::Answer(ApiAnswer::Done))
}

#[derive(Clone, Debug)]
pub(super) struct Online {
    missing: usize,
    devices: Vec<OnlineDevice>,
}

pub(super) fn online(m: &mut Machines<'_>, call: u64, uids: Vec<Text>) -> Step {
    if uids.len() > limits::ONLINE_UIDS_MAX {
        return Err(Refusal::invalid("at most 10000 uids may be asked for at once"));
    }
    let mut by_slot: BTreeMap<SlotId, Vec<Text>> = BTreeMap::new();
    for uid in uids {
        by_slot.entry(m.slot_of(&uid)).or_default().push(uid);
    }
    if by_slot.is_empty() {
        return Ok(Next::Answer(ApiAnswer::Online(Vec::new())));
    }
    let missing = by_slot.len();
    let missing = m.ctx.plant(Mutant::OnlineOfOneShard, missing, 1);
    for (slot, mut uids) in by_slot {
        uids.sort_unstable();
        uids.dedup();
        m.ctx.ask(m.ctx.home_of(slot), Question::Online { back: m.ctx.here(call), uids });
    }
    Ok(Next::Wait(Task::Online(Online { missing, devices: Vec::new() })))
}

impl Online {
    pub fn told(mut self, devices: Vec<OnlineDevice>) -> Next {
        self.devices.extend(devices);
        self.missing -= 1;
        if self.missing > 0 {
            return Next::Wait(Task::Online(self));
        }
        self.devices.sort_unstable();
        Next::Answer(ApiAnswer::Online(self.devices))
    }
}
