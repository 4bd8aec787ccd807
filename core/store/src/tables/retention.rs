//! Commands of retention (semantics 6.9). They say what is deleted; the rows of logs go later, at each replica (`channel/prune.rs`).

use super::command::{Applied, Outcome, ReadRows, Touched};
use crate::hooks::{get_all, put_all};
use crate::keys;
use crate::retention::{Deletions, Rule};
use crate::rows::{Assignment, Damaged, Format, Row, get_channel, put_channel, put_text, put_u64};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId, channel};
use wukong_base::limits;
use wukong_proto::{ReasonCode, Text};

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetentionCommand {
    /// 80: the rule of a channel. With an empty id: of its type, or with type 0 of all. `None` removes it.
    SetRule { scope: ChannelKey, rule: Option<Rule> },
    /// 81: committed messages are deleted, and with them the events of these client_msg_nos.
    Delete { generation: u64, more: Deletions, numbers: Vec<Text> },
    /// 82: a user's devices go, what they were handed out, and their rows of these channels.
    Forget { uid: Text, flags: Vec<u8>, channels: Vec<ChannelKey> },
}

impl RetentionCommand {
    pub(super) const fn kind(&self) -> u16 {
        match self {
            Self::SetRule { .. } => 80,
            Self::Delete { .. } => 81,
            Self::Forget { .. } => 82,
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::SetRule { scope, rule } => {
                put_channel(scope, out);
                out.push(u8::from(rule.is_some()));
                rule.iter().for_each(|rule| rule.body(out));
            }
            Self::Delete { generation, more, numbers } => {
                put_u64(*generation, out);
                more.body(out);
                put_all(numbers, out, |number, out| put_text(out, number));
            }
            Self::Forget { uid, flags, channels } => {
                put_text(out, uid);
                put_text(out, flags);
                put_all(channels, out, put_channel);
            }
        }
    }

    pub(super) fn get(kind: u16, r: &mut Row) -> Result<Self, Damaged> {
        Ok(match kind {
            80 => Self::SetRule { scope: get_channel(r)?, rule: r.flag()?.then(|| Rule::parse(r)).transpose()? },
            81 => Self::Delete { generation: r.u64()?, more: Deletions::parse(r)?, numbers: get_all(r, Row::text)? },
            _ => Self::Forget { uid: r.text()?, flags: r.short()?, channels: get_all(r, get_channel)? },
        })
    }

    pub(super) fn reads(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::SetRule { scope, .. } => vec![keys::rule(slot, scope)],
            Self::Delete { generation, more, numbers } => {
                let original = channel::original(&more.channel);
                let own = [keys::assignment(slot, &more.channel), keys::deletions(slot, *generation)];
                own.into_iter().chain(numbers.iter().map(|number| keys::events(slot, &original, number))).collect()
            }
            Self::Forget { uid, flags, channels } => {
                let of = |channel| [keys::membership(slot, uid, channel), keys::command_cursor(slot, uid, channel)];
                let devices = flags.iter().map(|flag| keys::device(slot, uid, *flag));
                devices.chain([keys::hand_out(slot, uid)]).chain(channels.iter().flat_map(of)).collect()
            }
        }
    }

    pub(super) fn apply(&self, slot: SlotId, rows: &ReadRows) -> Result<Applied, Damaged> {
        let keys = self.reads(slot);
        let removed = |from: usize| {
            let there = keys.iter().zip(rows).skip(from).filter(|(_, row)| row.is_some());
            let mut written: Vec<_> = there.map(|(key, _)| (key.clone(), None)).collect();
            written.sort_unstable();
            written.dedup();
            written
        };
        let unchanged = |outcome| Ok(Applied { outcome, ..Applied::done(Vec::new()) });
        match self {
            Self::SetRule { rule, .. } => Ok(Applied::done(vec![(keys[0].clone(), rule.map(|r| r.to_bytes()))])),
            Self::Forget { .. } => Ok(Applied::done(removed(0))),
            Self::Delete { generation, more, numbers } => {
                let assignment = rows[0].as_ref().map(Assignment::decode).transpose()?;
                let Some(assignment) = assignment.filter(|a| a.generation == *generation && !a.deleted) else {
                    return unchanged(Outcome::Stale);
                };
                let mut all = more.clone();
                if let Some(old) = rows[1].as_ref().map(Deletions::decode).transpose()? {
                    (all.seqs, all.lasting_to) = (old.seqs.union(&more.seqs), old.lasting_to.max(more.lasting_to));
                }
                // What goes from the beginning does not count, so that there is always a way back below the limit.
                if all.seqs.runs().len() - usize::from(all.seqs.floor() > 0) > limits::HOLES_MAX {
                    return unchanged(Outcome::Refused(ReasonCode::RATE_LIMIT));
                }
                let mut written = removed(2);
                written.push((keys[1].clone(), Some(all.to_bytes())));
                if !assignment.has_deletions {
                    written.push((keys[0].clone(), Some(Assignment { has_deletions: true, ..assignment }.to_bytes())));
                }
                let touched =
                    Touched::Deletions { channel: all.channel, generation: *generation, numbers: numbers.clone() };
                Ok(Applied { touched: Some(touched), ..Applied::done(written) })
            }
        }
    }
}
