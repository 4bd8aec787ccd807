//! Commands on a channel's record and lists, in the slot of the channel (semantics 6.8, 8.4), and on the system accounts in slot 0.
//!
//! A list's rows are keyed by its generation, which a command names as its proposer saw it: what it reads is known from its bytes.
//! Should the list have begun anew meanwhile, nothing happens, and the proposer looks again.

use super::command::{Applied, Outcome, ReadRows, Touched};
use crate::keys;
use crate::lists::{
    ChannelFlags, ChannelRecord, Dead, Join, List, Listed, Owed, get_flags, get_join, get_uids, put_join, put_uids,
};
use crate::rows::{Damaged, Format, Row, get_channel, put_channel, put_u64};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId, channel_type, kind};
use wukong_proto::Text;

/// A change of a channel's record, of one of its lists, or of the system accounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListCommand {
    /// 6: writes the flags; makes the record if there is none.
    SetRecord { channel: ChannelKey, flags: ChannelFlags, now_ms: u64 },
    /// 10: sets `disband`, if there is a record.
    Disband { channel: ChannelKey, now_ms: u64 },
    /// 7: who is on a list.
    Change(ListEdit),
    /// 23, 24: system accounts.
    System { uids: Vec<Text>, add: bool },
    /// 64: the rows that these commands owed are committed.
    Paid { indexes: Vec<u64> },
    /// 66: rows of a list that another one took the place of go; with the last ones, what is known of it.
    Sweep { generation: u64, dead: Dead, uids: Vec<Text>, last: bool },
}

/// An edit of a list: at most `limits::COMMAND_UIDS_MAX` uids, each once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListEdit {
    pub channel: ChannelKey,
    pub list: List,
    pub op: ListOp,
    /// The generation that it is about; 0: the list has not begun.
    pub generation: u64,
    /// The generation of the members, where the edit asks who is one; 0: nobody is. Where members were replaced: that of the list being
    /// staged, whose members take part already.
    pub members: u64,
    /// The channel's end, for the membership rows of who joins.
    pub join: Join,
    pub now_ms: u64,
    pub uids: Vec<Text>,
}

/// What an edit does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListOp {
    Add,
    Remove,
    /// Adds to a list that is to take the place of the one in force. The first edit begins it, and its index is the generation of the
    /// following ones; the last one puts it in force.
    Set {
        by: u64,
        first: bool,
        last: bool,
    },
    /// These were on a list that another one took the place of: nothing changes in the lists. Who is not on the new one has their
    /// conversation again, if that was the deny list and they are a member; it ends, if that was the list of members.
    Replaced,
}

impl ListOp {
    fn put(self, out: &mut Vec<u8>) {
        match self {
            Self::Add => out.push(0),
            Self::Remove => out.push(1),
            Self::Replaced => out.push(2),
            Self::Set { by, first, last } => {
                out.push(4 | u8::from(first) | u8::from(last) << 1);
                put_u64(by, out);
            }
        }
    }

    fn get(r: &mut Row) -> Result<Self, Damaged> {
        match r.u8()? {
            0 => Ok(Self::Add),
            1 => Ok(Self::Remove),
            2 => Ok(Self::Replaced),
            n @ 4..=7 => Ok(Self::Set { by: r.u64()?, first: n & 1 != 0, last: n & 2 != 0 }),
            _ => Err(Damaged),
        }
    }
}

fn decoded<T: Format>(row: Option<&Option<Bytes>>) -> Result<Option<T>, Damaged> {
    row.and_then(Option::as_ref).map(T::decode).transpose()
}

impl ListCommand {
    pub(super) const fn kind(&self) -> u16 {
        match self {
            Self::SetRecord { .. } => 6,
            Self::Change(_) => 7,
            Self::Disband { .. } => 10,
            Self::System { .. } => 23,
            Self::Paid { .. } => 64,
            Self::Sweep { .. } => 66,
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::SetRecord { channel, flags, now_ms } => {
                put_channel(channel, out);
                out.push(flags.to_bits());
                put_u64(*now_ms, out);
            }
            Self::Disband { channel, now_ms } => {
                put_channel(channel, out);
                put_u64(*now_ms, out);
            }
            Self::Change(e) => {
                put_channel(&e.channel, out);
                out.push(e.list as u8);
                e.op.put(out);
                put_u64(e.generation, out);
                put_u64(e.members, out);
                put_join(&e.join, out);
                put_u64(e.now_ms, out);
                put_uids(&e.uids, out);
            }
            Self::System { uids, add } => {
                out.push(u8::from(*add));
                put_uids(uids, out);
            }
            Self::Paid { indexes } => {
                put_u64(indexes.len() as u64, out);
                indexes.iter().for_each(|i| put_u64(*i, out));
            }
            Self::Sweep { generation, dead, uids, last } => {
                put_u64(*generation, out);
                put_channel(&dead.channel, out);
                out.extend_from_slice(&[dead.list as u8, u8::from(*last)]);
                put_uids(uids, out);
            }
        }
    }

    /// `None`: of no kind that is known here.
    pub(super) fn get(kind: u16, r: &mut Row) -> Result<Option<Self>, Damaged> {
        Ok(Some(match kind {
            6 => Self::SetRecord { channel: get_channel(r)?, flags: get_flags(r)?, now_ms: r.u64()? },
            7 => Self::Change(ListEdit {
                channel: get_channel(r)?,
                list: List::of(r.u8()?).ok_or(Damaged)?,
                op: ListOp::get(r)?,
                generation: r.u64()?,
                members: r.u64()?,
                join: get_join(r)?,
                now_ms: r.u64()?,
                uids: get_uids(r)?,
            }),
            10 => Self::Disband { channel: get_channel(r)?, now_ms: r.u64()? },
            23 => Self::System { add: r.flag()?, uids: get_uids(r)? },
            64 => Self::Paid { indexes: (0..r.u64()?).map(|_| r.u64()).collect::<Result<_, _>>()? },
            66 => {
                let (generation, channel) = (r.u64()?, get_channel(r)?);
                let dead = Dead { channel, list: List::of(r.u8()?).ok_or(Damaged)? };
                let last = r.flag()?;
                Self::Sweep { generation, dead, uids: get_uids(r)?, last }
            }
            _ => return Ok(None),
        }))
    }

    /// The keys that it reads. Rows keyed by the index of the entry itself are known to be absent.
    pub(super) fn reads(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::SetRecord { channel, .. } | Self::Disband { channel, .. } => vec![keys::record(slot, channel)],
            Self::Change(e) => e.reads(slot),
            Self::System { uids, .. } => uids.iter().map(|u| keys::system(slot, u)).collect(),
            Self::Paid { indexes } => indexes.iter().map(|i| keys::owed(slot, *i)).collect(),
            Self::Sweep { generation, dead, uids, .. } => {
                let row = |u| keys::listed(slot, &dead.channel, dead.list, *generation, u);
                core::iter::once(keys::dead(slot, *generation)).chain(uids.iter().map(|u| row(u))).collect()
            }
        }
    }

    pub(super) fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<Applied, Damaged> {
        let record = || decoded::<ChannelRecord>(rows.first());
        Ok(match self {
            Self::SetRecord { channel, flags, now_ms } => {
                let mut record = record()?.unwrap_or_default();
                record.flags = *flags;
                written(slot, channel, record, index, *now_ms, Vec::new())
            }
            Self::Disband { channel, now_ms } => match record()? {
                None => Applied::done(Vec::new()),
                Some(mut record) => {
                    record.flags.disband = true;
                    written(slot, channel, record, index, *now_ms, Vec::new())
                }
            },
            Self::Change(e) => e.apply(slot, index, rows)?,
            Self::System { uids, add } => {
                let row = add.then(|| Listed::default().to_bytes());
                let written = uids.iter().map(|u| (keys::system(slot, u), row.clone())).collect();
                Applied { touched: Some(Touched::System), ..Applied::done(written) }
            }
            Self::Paid { indexes } => Applied::done(indexes.iter().map(|i| (keys::owed(slot, *i), None)).collect()),
            Self::Sweep { last, .. } => {
                let keep = usize::from(!*last);
                Applied::done(self.reads(slot).into_iter().skip(keep).map(|key| (key, None)).collect())
            }
        })
    }
}

/// The record with what else changes.
fn written(
    slot: SlotId,
    channel: &ChannelKey,
    mut record: ChannelRecord,
    index: u64,
    now_ms: u64,
    mut rows: Vec<(Bytes, Option<Bytes>)>,
) -> Applied {
    if record.version == 0 {
        record.created_ms = now_ms;
    }
    record.version = index;
    record.updated_ms = now_ms;
    rows.push((keys::record(slot, channel), Some(record.to_bytes())));
    let touched =
        Some(Touched::Channel { channel: channel.clone(), record: record.into(), owed: None, died: Vec::new() });
    Applied { touched, ..Applied::done(rows) }
}

impl ListEdit {
    /// Whether the edit asks which of the uids are members.
    fn asks_members(&self) -> bool {
        let asks = match self.list {
            List::Denied => matches!(self.op, ListOp::Remove | ListOp::Replaced),
            List::Members => self.op == ListOp::Replaced,
            List::Allowed => false,
        };
        asks && self.members != 0
    }

    fn begins(&self) -> bool {
        self.generation == 0 || matches!(self.op, ListOp::Set { first: true, .. })
    }

    fn reads(&self, slot: SlotId) -> Vec<Bytes> {
        let mut keys = vec![keys::record(slot, &self.channel)];
        if !self.begins() {
            keys.extend(self.uids.iter().map(|u| keys::listed(slot, &self.channel, self.list, self.generation, u)));
        }
        if self.asks_members() {
            keys.extend(self.uids.iter().map(|u| keys::listed(slot, &self.channel, List::Members, self.members, u)));
        }
        keys
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<Applied, Damaged> {
        let mut record = decoded::<ChannelRecord>(rows.first())?.unwrap_or_default();
        let members = record.list(List::Members);
        let members = if self.list == List::Members { members.staged } else { members.generation };
        let head = record.list_mut(self.list);
        let holds = match self.op {
            ListOp::Set { by, first, .. } => first || (head.staged == self.generation && head.staged_by == by),
            _ => head.generation == self.generation,
        };
        let of_members = self.asks_members() || (self.list == List::Members && self.op == ListOp::Replaced);
        if !holds || (of_members && members != self.members) {
            return Ok(Applied { outcome: Outcome::Stale, ..Applied::done(Vec::new()) });
        }
        let generation = if self.begins() { index } else { self.generation };
        let there = if self.begins() { &[][..] } else { &rows[1..=self.uids.len()] };
        let add = self.op != ListOp::Remove;
        let (mut changed, mut died) = (Vec::new(), Vec::new());
        let row = add.then(|| Listed { since_ms: self.now_ms }.to_bytes());
        let edited = if self.op == ListOp::Replaced { &[][..] } else { &self.uids[..] };
        for (i, uid) in edited.iter().enumerate() {
            if there.get(i).is_some_and(Option::is_some) != add {
                changed.push((keys::listed(slot, &self.channel, self.list, generation, uid), row.clone()));
            }
        }
        let n = changed.len() as u64;
        match self.op {
            ListOp::Add => (head.generation, head.count) = (generation, head.count.saturating_add(n)),
            ListOp::Remove => head.count = head.count.saturating_sub(n),
            ListOp::Replaced => {}
            ListOp::Set { by, first, last } => {
                let count = if first { n } else { head.staged_count.saturating_add(n) };
                died.extend((first && head.staged != 0).then_some(head.staged));
                died.extend((last && head.generation != 0).then_some(head.generation));
                (head.staged, head.staged_by, head.staged_count) = (generation, by, count);
                if last {
                    (head.generation, head.count) = (generation, count);
                    (head.staged, head.staged_by, head.staged_count) = (0, 0, 0);
                }
            }
        }
        let join = Join { anew: self.list == List::Members && self.op == ListOp::Add, ..self.join };
        let owed = self.owed(rows).map(|uids| Owed { channel: self.channel.clone(), join, uids });
        if let Some(owed) = &owed {
            changed.push((keys::owed(slot, index), Some(owed.to_bytes())));
        }
        let dead = Dead { channel: self.channel.clone(), list: self.list };
        changed.extend(died.iter().map(|g| (keys::dead(slot, *g), Some(dead.to_bytes()))));
        let mut applied = written(slot, &self.channel, record, index, self.now_ms, changed);
        if let Some(Touched::Channel { owed: owes, died: dies, .. }) = &mut applied.touched {
            *owes = owed.map(Into::into);
            *dies = died.into_iter().map(|generation| (generation, dead.clone())).collect();
        }
        applied.outcome = Outcome::Listed { generation, index };
        Ok(applied)
    }

    /// Whose membership rows follow (6.2.4, 6.2.5, 6.2.8).
    fn owed(&self, rows: &ReadRows) -> Option<Vec<Text>> {
        let of_person = self.channel.kind == channel_type::PERSON;
        if self.channel.kind == channel_type::LIVE || self.uids.is_empty() {
            return None;
        }
        match (self.list, self.op) {
            // Who is a member already keeps what they have.
            (List::Members, ListOp::Add) if !of_person && !self.begins() => {
                let new = self.uids.iter().zip(&rows[1..]).filter(|(_, row)| row.is_none());
                Some(new.map(|(u, _)| u.clone()).collect::<Vec<_>>()).filter(|new| !new.is_empty())
            }
            (List::Members, ListOp::Replaced) if !of_person => {
                let gone = self.uids.iter().enumerate().filter(|(i, _)| !self.is_listed(rows, *i));
                Some(gone.map(|(_, u)| u.clone()).collect::<Vec<_>>()).filter(|gone| !gone.is_empty())
            }
            (List::Members, _) if !of_person => Some(self.uids.clone()),
            (List::Denied, ListOp::Add | ListOp::Set { .. }) if !of_person => Some(self.uids.clone()),
            (List::Denied, ListOp::Remove | ListOp::Replaced) if !of_person => {
                let uids: Vec<Text> = self
                    .uids
                    .iter()
                    .enumerate()
                    .filter(|(i, u)| self.comes_back(rows, *i, u))
                    .map(|(_, u)| u.clone())
                    .collect();
                (!uids.is_empty()).then_some(uids)
            }
            (List::Allowed, ListOp::Add) if of_person => Some(self.uids.clone()),
            _ => None,
        }
    }

    /// Whether the uid at `i`, who was on a list of members, is on the one in force, or on the one being staged.
    fn is_listed(&self, rows: &ReadRows, i: usize) -> bool {
        let lists = usize::from(!self.begins()) + usize::from(self.asks_members());
        (0..lists).any(|list| rows.get(1 + list * self.uids.len() + i).is_some_and(Option::is_some))
    }

    /// Whether the uid at `i`, who was denied, takes part in the channel again.
    fn comes_back(&self, rows: &ReadRows, i: usize, uid: &Text) -> bool {
        let there = |at: usize| rows.get(at + i).is_some_and(Option::is_some);
        let behind = if self.begins() { 1 } else { 1 + self.uids.len() };
        let still_denied = self.op == ListOp::Replaced && !self.begins() && there(1);
        let takes_part =
            (self.asks_members() && there(behind)) || kind::participants(&self.channel, false).any(|p| *p == **uid);
        takes_part && !still_denied
    }
}

#[cfg(test)]
mod tests {
    use crate::tables::lists::*;

    const SLOT: SlotId = SlotId(3);

    fn group() -> ChannelKey {
        ChannelKey { id: "g".into(), kind: 2 }
    }

    fn edit(op: ListOp, generation: u64, uids: &[&str]) -> ListEdit {
        let uids = uids.iter().map(|u| Text::from(*u)).collect();
        let join = Join { live: op != ListOp::Remove, last: 4, ..Join::default() };
        ListEdit { channel: group(), list: List::Members, op, generation, members: 0, join, now_ms: 9, uids }
    }

    /// A table of rows, as the slot keeps them.
    #[derive(Default)]
    struct Rows(alloc::collections::BTreeMap<Bytes, Bytes>);

    impl Rows {
        fn apply(&mut self, index: u64, command: &ListCommand) -> Outcome {
            let rows: Vec<_> = command.reads(SLOT).iter().map(|k| self.0.get(k).cloned()).collect();
            let applied = command.apply(SLOT, index, &rows).expect("whole rows");
            for (key, row) in applied.written {
                match row {
                    Some(row) => self.0.insert(key, row),
                    None => self.0.remove(&key),
                };
            }
            applied.outcome
        }

        fn edit(&mut self, index: u64, e: ListEdit) -> Outcome {
            self.apply(index, &ListCommand::Change(e))
        }

        fn record(&self) -> ChannelRecord {
            ChannelRecord::decode(&self.0[&keys::record(SLOT, &group())]).expect("a record")
        }

        fn members(&self) -> Vec<Text> {
            let (from, to) = keys::listed_range(SLOT, &group(), List::Members, self.record().lists[0].generation, "");
            self.0.range(from..to).map(|(k, _)| keys::parse_listed(k, &group()).expect("a uid")).collect()
        }
    }

    #[test]
    fn lists_count_who_is_on_them() {
        let mut rows = Rows::default();
        assert_eq!(rows.edit(5, edit(ListOp::Add, 0, &["a", "b"])), Outcome::Listed { generation: 5, index: 5 });
        assert_eq!(rows.edit(6, edit(ListOp::Add, 5, &["b", "c"])), Outcome::Listed { generation: 5, index: 6 });
        assert_eq!((rows.members(), rows.record().lists[0].count), (vec!["a".into(), "b".into(), "c".into()], 3));
        rows.edit(7, edit(ListOp::Remove, 5, &["a", "x"]));
        assert_eq!((rows.members(), rows.record().lists[0].count), (vec!["b".into(), "c".into()], 2));
        // What another proposer saw is not so any more.
        assert_eq!(rows.edit(8, edit(ListOp::Add, 0, &["z"])), Outcome::Stale);
        assert_eq!(rows.record().version, 7);
    }

    #[test]
    fn a_staged_list_is_in_force_at_once_or_not() {
        let mut rows = Rows::default();
        rows.edit(5, edit(ListOp::Add, 0, &["a", "b"]));
        let part = |first, last| ListOp::Set { by: 77, first, last };
        assert_eq!(rows.edit(6, edit(part(true, false), 0, &["c"])), Outcome::Listed { generation: 6, index: 6 });
        assert_eq!(rows.members(), vec![Text::from("a"), "b".into()]);
        let other = ListOp::Set { by: 78, first: false, last: true };
        assert_eq!(rows.edit(7, edit(other, 6, &["x"])), Outcome::Stale);
        rows.edit(8, edit(part(false, true), 6, &["d"]));
        assert_eq!((rows.members(), rows.record().lists[0].count), (vec!["c".into(), "d".into()], 2));
        rows.edit(9, edit(part(true, true), 0, &[]));
        assert_eq!((rows.members(), rows.record().lists[0].count), (vec![], 0));
        // What they took the place of is swept, and nothing is left of it.
        for generation in [5, 6] {
            let dead = Dead::decode(&rows.0[&keys::dead(SLOT, generation)]).expect("known as dead");
            let uids = ["a", "b", "c", "d"].map(Text::from).to_vec();
            rows.apply(10, &ListCommand::Sweep { generation, dead, uids, last: true });
        }
        assert_eq!(rows.0.keys().filter(|k| k[2] == keys::table::MEMBERS || k[2] == keys::table::DEAD).count(), 0);
    }

    #[test]
    fn changes_of_members_owe_membership_rows_until_they_are_paid() {
        let mut rows = Rows::default();
        rows.edit(5, edit(ListOp::Add, 0, &["a"]));
        let owed = Owed::decode(&rows.0[&keys::owed(SLOT, 5)]).expect("owed");
        assert_eq!((owed.uids, owed.join.live, owed.join.last), (vec!["a".into()], true, 4));
        rows.apply(6, &ListCommand::Paid { indexes: vec![5] });
        assert!(!rows.0.contains_key(&keys::owed(SLOT, 5)));
        // Off the deny list: only members have a row again.
        let deny =
            |op, generation, members| ListEdit { list: List::Denied, members, ..edit(op, generation, &["a", "s"]) };
        rows.edit(7, deny(ListOp::Add, 0, 0));
        rows.edit(8, deny(ListOp::Remove, 7, 5));
        assert_eq!(Owed::decode(&rows.0[&keys::owed(SLOT, 8)]).expect("owed").uids, vec![Text::from("a")]);
        // Another deny list took the place of theirs: who is on the new one stays denied.
        rows.edit(9, edit(ListOp::Add, 5, &["b"]));
        let denied = ListEdit { uids: vec!["b".into()], ..deny(ListOp::Add, 7, 0) };
        rows.edit(10, denied);
        let again = |uids: &[&str]| {
            let uids = uids.iter().map(|u| Text::from(*u)).collect();
            ListEdit { uids, ..deny(ListOp::Replaced, 7, 5) }
        };
        let before = rows.record().lists;
        rows.edit(11, again(&["a", "b", "s"]));
        assert_eq!(Owed::decode(&rows.0[&keys::owed(SLOT, 11)]).expect("owed").uids, vec![Text::from("a")]);
        assert_eq!(rows.record().lists, before, "the lists are as they were");
    }

    #[test]
    fn records_keep_lists_and_flags_are_replaced() {
        let mut rows = Rows::default();
        let flags = ChannelFlags { ban: true, ..ChannelFlags::default() };
        let disband = ListCommand::Disband { channel: group(), now_ms: 1 };
        rows.apply(1, &disband);
        assert!(rows.0.is_empty(), "no record is made");
        rows.edit(5, edit(ListOp::Add, 0, &["a"]));
        rows.apply(6, &ListCommand::SetRecord { channel: group(), flags, now_ms: 3 });
        rows.apply(7, &disband);
        let record = rows.record();
        assert!(record.flags.ban && record.flags.disband && record.lists[0].count == 1);
        assert_eq!((record.created_ms, record.updated_ms), (9, 1));
        rows.apply(8, &ListCommand::SetRecord { channel: group(), flags: ChannelFlags::default(), now_ms: 3 });
        assert_eq!(rows.record().flags, ChannelFlags::default());
    }
}
