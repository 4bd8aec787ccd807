//! Commands on the rows of a user, in their slot: membership rows and their cursors, commands taken, devices (semantics 6.2, 6.3, 6.5,
//! 3.3).

use super::command::{Applied, ReadRows};
use crate::keys;
use crate::lists::{CommandCursor, HandOut, Join, get_join, get_uids, put_join, put_uids};
use crate::rows::{Damaged, Device, Format, Membership, Row, get_channel, put_channel, put_text, put_u64};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

/// A change of rows that belong to users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserCommand {
    /// 2: these devices have no token any more, as far as there are such devices.
    ClearTokens { uid: Text, flags: Vec<u8> },
    /// 20: what a change of a channel's lists owes to these users, who all belong to this slot.
    Memberships { channel: ChannelKey, version: u64, join: Join, now_ms: u64, uids: Vec<Text> },
    /// 44: how far a channel is read. `back`: it may move back.
    Read { uid: Text, channel: ChannelKey, to: u64, back: bool, now_ms: u64 },
    /// 41: nothing up to here is shown any more, if there is a row.
    Hide { uid: Text, channel: ChannelKey, to: u64, now_ms: u64 },
    /// 65: commands taken; never less than before. `handed`: what was handed out is thereby dealt with.
    Taken { uid: Text, upto: Vec<(ChannelKey, u64)>, handed: bool },
    /// 67: commands handed out, in the place of those handed out before.
    HandOut { uid: Text, handed: HandOut },
}

impl UserCommand {
    pub(super) const fn kind(&self) -> u16 {
        match self {
            Self::ClearTokens { .. } => 2,
            Self::Memberships { .. } => 20,
            Self::Hide { .. } => 41,
            Self::Read { .. } => 44,
            Self::Taken { .. } => 65,
            Self::HandOut { .. } => 67,
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::ClearTokens { uid, flags } => {
                put_text(out, uid);
                put_text(out, flags);
            }
            Self::Memberships { channel, version, join, now_ms, uids } => {
                put_channel(channel, out);
                put_u64(*version, out);
                put_join(join, out);
                put_u64(*now_ms, out);
                put_uids(uids, out);
            }
            Self::Read { uid, channel, to, back, now_ms } => {
                put_text(out, uid);
                put_channel(channel, out);
                put_u64(*to, out);
                out.push(u8::from(*back));
                put_u64(*now_ms, out);
            }
            Self::Hide { uid, channel, to, now_ms } => {
                put_text(out, uid);
                put_channel(channel, out);
                put_u64(*to, out);
                put_u64(*now_ms, out);
            }
            Self::Taken { uid, upto, handed } => {
                put_text(out, uid);
                out.push(u8::from(*handed));
                HandOut { upto: upto.clone() }.body(out);
            }
            Self::HandOut { uid, handed } => {
                put_text(out, uid);
                handed.body(out);
            }
        }
    }

    /// `None`: of no kind that is known here.
    pub(super) fn get(kind: u16, r: &mut Row) -> Result<Option<Self>, Damaged> {
        Ok(Some(match kind {
            2 => Self::ClearTokens { uid: r.text()?, flags: r.short()? },
            20 => Self::Memberships {
                channel: get_channel(r)?,
                version: r.u64()?,
                join: get_join(r)?,
                now_ms: r.u64()?,
                uids: get_uids(r)?,
            },
            41 => Self::Hide { uid: r.text()?, channel: get_channel(r)?, to: r.u64()?, now_ms: r.u64()? },
            44 => {
                Self::Read { uid: r.text()?, channel: get_channel(r)?, to: r.u64()?, back: r.flag()?, now_ms: r.u64()? }
            }
            65 => {
                let (uid, handed) = (r.text()?, r.flag()?);
                Self::Taken { uid, handed, upto: HandOut::parse(r)?.upto }
            }
            67 => Self::HandOut { uid: r.text()?, handed: HandOut::parse(r)? },
            _ => return Ok(None),
        }))
    }

    pub(super) fn reads(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::ClearTokens { uid, flags } => flags.iter().map(|f| keys::device(slot, uid, *f)).collect(),
            Self::Memberships { channel, uids, .. } => {
                let row = |u: &Text| [keys::membership(slot, u, channel), keys::command_cursor(slot, u, channel)];
                uids.iter().flat_map(row).collect()
            }
            Self::Read { uid, channel, .. } | Self::Hide { uid, channel, .. } => {
                vec![keys::membership(slot, uid, channel)]
            }
            Self::Taken { uid, upto, handed } => {
                let cursors = upto.iter().map(|(c, _)| keys::command_cursor(slot, uid, c));
                cursors.chain(handed.then(|| keys::hand_out(slot, uid))).collect()
            }
            Self::HandOut { uid, .. } => vec![keys::hand_out(slot, uid)],
        }
    }

    pub(super) fn apply(&self, slot: SlotId, rows: &ReadRows) -> Result<Applied, Damaged> {
        let row = |i: usize| rows.get(i).and_then(Option::as_ref);
        let membership = || row(0).map(Membership::decode).transpose();
        let one = |key: Bytes, m: Option<Membership>| {
            Applied::done(m.map(|m| (key, Some(m.to_bytes()))).into_iter().collect())
        };
        Ok(match self {
            Self::ClearTokens { uid, flags } => {
                let mut written = Vec::new();
                for (i, flag) in flags.iter().enumerate() {
                    if let Some(device) = row(i).map(Device::decode).transpose()? {
                        let cleared = Device { token: Text::default(), ..device };
                        written.push((keys::device(slot, uid, *flag), Some(cleared.to_bytes())));
                    }
                }
                Applied::done(written)
            }
            Self::Memberships { channel, version, join, now_ms, uids } => {
                let mut written = Vec::new();
                for (i, uid) in uids.iter().enumerate() {
                    let old = row(2 * i).map(Membership::decode).transpose()?;
                    let begins = join.live && old.as_ref().is_none_or(|m| !m.live);
                    let Some(m) = reduce_membership(old, *version, *join, *now_ms) else { continue };
                    written.push((keys::membership(slot, uid, channel), Some(m.to_bytes())));
                    // Who comes back still has to take what waited for them.
                    if begins && row(2 * i + 1).is_none() {
                        let cursor = CommandCursor { taken: join.last_command };
                        written.push((keys::command_cursor(slot, uid, channel), Some(cursor.to_bytes())));
                    }
                }
                Applied::done(written)
            }
            Self::Read { uid, channel, to, back, now_ms } => {
                let key = keys::membership(slot, uid, channel);
                let m = membership()?.unwrap_or(Membership { live: true, join_seq: 1, ..Membership::default() });
                if !m.live {
                    // They are not in it any more: reading does not bring them back.
                    return Ok(Applied::done(Vec::new()));
                }
                let floor = m.join_seq.saturating_sub(1).max(m.deleted_to);
                let read_seq = if *back { (*to).max(floor) } else { m.read_seq.max(*to) };
                one(key, Some(Membership { read_seq, updated_ms: *now_ms, ..m }))
            }
            Self::Hide { uid, channel, to, now_ms } => {
                let key = keys::membership(slot, uid, channel);
                let hidden = |m: Membership| Membership { deleted_to: m.deleted_to.max(*to), updated_ms: *now_ms, ..m };
                one(key, membership()?.filter(|m| m.live).map(hidden))
            }
            Self::HandOut { uid, handed } => {
                let row = (!handed.upto.is_empty()).then(|| handed.to_bytes());
                Applied::done(vec![(keys::hand_out(slot, uid), row)])
            }
            Self::Taken { uid, upto, handed } => {
                let mut written: Vec<_> = handed.then(|| (keys::hand_out(slot, uid), None)).into_iter().collect();
                for (i, (channel, seq)) in upto.iter().enumerate() {
                    // A new row is written even if it says that none was taken: it names the channel.
                    let taken = row(i).map(CommandCursor::decode).transpose()?.map(|c| c.taken);
                    if taken.is_none_or(|taken| *seq > taken) {
                        let cursor = CommandCursor { taken: *seq };
                        written.push((keys::command_cursor(slot, uid, channel), Some(cursor.to_bytes())));
                    }
                }
                Applied::done(written)
            }
        })
    }
}

/// The reducer of semantics 6.2.7; `None` = nothing changes.
pub(super) fn reduce_membership(old: Option<Membership>, version: u64, join: Join, now_ms: u64) -> Option<Membership> {
    match old {
        Some(m) if version <= m.version => None,
        // A newer version of a live row keeps the personal cursors.
        Some(m) if m.live && join.live => {
            let read_seq = if join.anew { m.read_seq.max(join.last) } else { m.read_seq };
            Some(Membership { read_seq, version, updated_ms: now_ms, ..m })
        }
        Some(m) if !join.live => Some(Membership { live: false, version, updated_ms: now_ms, ..m }),
        // Who comes back sees what a new one sees: all that is there. Without a row there is still one that says that it ended: an older
        // change may be on its way.
        _ => Some(Membership {
            live: join.live,
            join_seq: 1,
            read_seq: if join.unread { 0 } else { join.last },
            deleted_to: 0,
            version,
            updated_ms: now_ms,
        }),
    }
}

#[cfg(test)]
mod tests {
    use crate::tables::user::*;

    const SLOT: SlotId = SlotId(3);

    fn channel() -> ChannelKey {
        ChannelKey { id: "g".into(), kind: 2 }
    }

    fn live(last: u64) -> Join {
        Join { live: true, last, last_command: 2, ..Join::default() }
    }

    #[test]
    fn membership_rows_follow_the_newest_version() {
        let ended = Join::default();
        let m = reduce_membership(None, 5, live(7), 1).expect("new");
        assert_eq!((m.live, m.join_seq, m.read_seq), (true, 1, 7));
        assert_eq!(reduce_membership(Some(m.clone()), 5, live(9), 2), None);
        let again = reduce_membership(Some(m.clone()), 6, live(9), 2).expect("newer");
        assert_eq!(again.read_seq, 7, "added once more: nothing is marked read");
        let anew = reduce_membership(Some(m.clone()), 6, Join { anew: true, ..live(9) }, 2).expect("newer");
        assert_eq!(anew.read_seq, 9, "they were on no list meanwhile");
        let gone = reduce_membership(Some(m), 8, ended, 3).expect("ended");
        assert!(!gone.live);
        assert_eq!(reduce_membership(Some(gone.clone()), 7, live(9), 4), None, "an older change that comes late");
        let back = reduce_membership(Some(gone), 9, live(20), 5).expect("back");
        assert_eq!((back.live, back.join_seq, back.read_seq), (true, 1, 20));
        assert!(!reduce_membership(None, 4, ended, 1).expect("a tombstone").live);
        let fresh = Join { unread: true, ..live(7) };
        assert_eq!(reduce_membership(None, 4, fresh, 1).expect("new").read_seq, 0);
        let denied = Membership { live: false, read_seq: 5, deleted_to: 6, version: 3, ..Membership::default() };
        let allowed = reduce_membership(Some(denied), 4, fresh, 1).expect("back");
        assert_eq!((allowed.live, allowed.read_seq, allowed.deleted_to), (true, 0, 0));
    }

    fn apply(command: &UserCommand, rows: &[Option<Bytes>]) -> Vec<Option<Bytes>> {
        command.apply(SLOT, rows).expect("whole rows").written.into_iter().map(|(_, row)| row).collect()
    }

    #[test]
    fn read_positions_move_forward_unless_set_back() {
        let row = |read_seq| Some(Membership { live: true, join_seq: 4, read_seq, ..Membership::default() }.to_bytes());
        let read = |to, back, old: Option<Bytes>| {
            let command = UserCommand::Read { uid: "u".into(), channel: channel(), to, back, now_ms: 1 };
            let written = apply(&command, &[old]).pop().flatten().expect("a row");
            Membership::decode(&written).expect("whole").read_seq
        };
        assert_eq!(read(9, false, row(5)), 9);
        assert_eq!(read(3, false, row(5)), 5);
        assert_eq!(read(4, true, row(9)), 4);
        assert_eq!(read(0, true, row(9)), 3, "not below what can be seen");
        assert_eq!(read(6, false, None), 6);
        let left = Membership { live: false, version: 7, ..Membership::default() }.to_bytes();
        let command = UserCommand::Read { uid: "u".into(), channel: channel(), to: 9, back: false, now_ms: 1 };
        assert_eq!(apply(&command, &[Some(left)]), []);
    }

    #[test]
    fn who_comes_back_takes_the_commands_that_waited() {
        let join = live(9);
        let joins = |cursor: Option<u64>| {
            let left = Membership { live: false, version: 3, ..Membership::default() }.to_bytes();
            let (version, uids) = (4, vec!["u".into()]);
            let command = UserCommand::Memberships { channel: channel(), version, join, now_ms: 1, uids };
            let written = apply(&command, &[Some(left), cursor.map(|taken| CommandCursor { taken }.to_bytes())]);
            written.get(1).cloned().flatten().map(|r| CommandCursor::decode(&r).expect("whole").taken)
        };
        assert_eq!(joins(None), Some(join.last_command), "older ones are not for a new one");
        assert_eq!(joins(Some(1)), None, "their cursor stays");
    }

    #[test]
    fn commands_taken_never_move_back() {
        let upto = vec![(channel(), 5), (ChannelKey { id: "h".into(), kind: 2 }, 9)];
        let command = UserCommand::Taken { uid: "u".into(), upto, handed: false };
        let row = |taken| Some(CommandCursor { taken }.to_bytes());
        assert_eq!(apply(&command, &[row(6), row(8)]), [row(9)]);
    }
}
