//! RECV at the tap: right message, right view, right keys (INV-20, INV-21).

use super::World;
use crate::machine::Machine;
use bytes::Bytes;
use wukong_check::history::payloads::tag;
use wukong_check::history::{BACK_END, Event as Happened, IntentIx, LinkIx, UserIx, Wrongs};
use wukong_core::ids::channel::SYSTEM_UID;
use wukong_core::ids::channel_type;
use wukong_proto::{Recv, Setting};

impl<M: Machine> World<M> {
    pub(super) fn tap_recv(&mut self, link: LinkIx, recv: &Recv) {
        if !self.mode.oracles {
            return;
        }
        let mut wrong = Wrongs::default();
        let l = &self.links[link as usize];
        let user = self.devices[l.device as usize].user;
        if l.keys.as_ref().is_some_and(|keys| !keys.is_signed(recv)) {
            wrong.0 |= Wrongs::SIGNATURE;
        }
        let plain = match &l.keys {
            Some(keys) => keys.decrypt(&recv.payload).ok().map(Bytes::from),
            None => l.json.then(|| recv.payload.clone()),
        };
        let intent = plain.as_deref().and_then(tag).filter(|i| (*i as usize) < self.history.intents.len());
        if !plain.as_ref().is_some_and(|plain| self.note_payload(recv.message_id, plain)) {
            wrong.0 |= Wrongs::PAYLOAD;
        }
        let Some(intent) = intent else {
            self.happened(Happened::Illegal { link, what: "a RECV whose payload no client sent, or with other keys" });
            return;
        };
        let intent = self.batched(intent, user, recv);
        let i = &self.history.intents[intent as usize];
        let Some(channel) = i.channel else {
            self.happened(Happened::Illegal { link, what: "a RECV of a message that had to be refused" });
            return;
        };
        let c = &self.history.channels[channel as usize];
        let kind = c.key.kind;
        let from = i.from;
        let parties = matches!(kind, channel_type::PERSON | channel_type::AGENT);
        let named = if i.only.is_empty() { !parties || c.users.contains(&user) } else { i.only.contains(&user) };
        if !named {
            wrong.0 |= Wrongs::NOT_FOR_USER;
        }
        if recv.channel_id != self.history.shown(channel, user) {
            wrong.0 |= Wrongs::CHANNEL_ID;
        }
        let from_uid = &self.history.users[from as usize];
        if recv.from_uid != if *from_uid == *SYSTEM_UID { "" } else { from_uid } {
            wrong.0 |= Wrongs::FROM_UID;
        }
        let version = self.links[link as usize].version;
        let no = if i.no.is_empty() {
            i.device != BACK_END || made_up(&recv.client_msg_no)
        } else {
            recv.client_msg_no == i.no
        };
        let expire = version < 3 || recv.expire == i.expire;
        if !no || !expire || recv.channel_type != kind || recv.setting.0 & Setting::NO_ENCRYPT.0 != 0 {
            wrong.0 |= Wrongs::OTHER_ROW;
        }
        let flags = (recv.flags.no_persist(), recv.flags.sync_once());
        let dotted = i.flags.red_dot() && from != user;
        if recv.flags.red_dot() != dotted || flags != (i.flags.no_persist(), i.flags.sync_once()) {
            wrong.0 |= Wrongs::FLAGS;
        }
        if i.flags.no_persist() {
            if recv.message_seq != 0 {
                wrong.0 |= Wrongs::FLAGS;
            }
        } else if let Some(row) = self.judge_row(channel, recv.message_seq, recv.message_id, &mut wrong) {
            if plain.as_ref() != Some(&row.payload) {
                wrong.0 |= Wrongs::PAYLOAD;
            }
            if recv.timestamp != row.timestamp() {
                wrong.0 |= Wrongs::TIMESTAMP;
            }
            if tag(&row.payload).and_then(|t| self.history.intent_of(t, Some(channel))) != Some(intent) {
                wrong.0 |= Wrongs::OTHER_ROW;
            }
        }
        self.happened(Happened::RecvOut {
            link,
            channel,
            seq: recv.message_seq,
            id: recv.message_id,
            intent,
            dup: recv.flags.dup(),
            wrong,
        });
    }

    /// Which message of a batch it is: that between its sender and whom it names.
    fn batched(&self, first: IntentIx, user: UserIx, recv: &Recv) -> IntentIx {
        let i = &self.history.intents[first as usize];
        let all = first..first + i.batch.max(1);
        let is = |ix: &u32| {
            let channel = self.history.intents[*ix as usize].channel;
            channel.is_some_and(|c| {
                let users = &self.history.channels[c as usize].users;
                users.contains(&user) && self.history.shown(c, user) == recv.channel_id
            })
        };
        all.clone().find(is).unwrap_or(first)
    }
}

/// A client_msg_no that the server makes: 32 hex digits, and a 0.
pub(super) fn made_up(no: &str) -> bool {
    no.len() == 33 && no.bytes().all(|b| b.is_ascii_hexdigit())
}
