//! INV-43: a pair has one channel, whoever writes first; ids of commands and of their channels lead to each other.

use super::{Logs, broken};
use crate::history::{History, Violation};
use std::collections::BTreeMap;
use wukong_api::ids::{channel, channel_type as t};

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut pairs = BTreeMap::new();
    let mut judged = 0;
    for key in &h.heads {
        judged += 1;
        let own = channel::origin(&key.id);
        if own.ends_with(channel::CMD_SUFFIX) || (own.len() != key.id.len() && *channel::command(own) != *key.id) {
            return broken("INV-43", u64::MAX, format!("{} is no channel's commands", key.id));
        }
        if key.kind != t::PERSON {
            continue;
        }
        let Some((a, b)) = channel::split(own) else {
            return broken("INV-43", u64::MAX, format!("{} is no pair", key.id));
        };
        let mut pair = [a, b];
        pair.sort_unstable();
        let wrong_order = *channel::compose(a, b) != *own || channel::compose(a, b) != channel::compose(b, a);
        let twice = pairs.insert((pair, own.len() != key.id.len()), &key.id);
        if wrong_order || twice.is_some() {
            return broken("INV-43", u64::MAX, format!("{} and {twice:?} are channels of one pair", key.id));
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::ids::ChannelKey;
    use wukong_proto::Text;

    #[test]
    fn one_pair_one_channel() {
        let told = |ids: &[(&str, u8)]| {
            let mut h = history(&[]);
            h.heads = ids.iter().map(|(id, kind)| ChannelKey { id: Text::from(*id), kind: *kind }).collect();
            h
        };
        let (right, wrong) =
            (channel::compose("a", "b"), if *channel::compose("a", "b") == *"a@b" { "b@a" } else { "a@b" });
        let commands = channel::command(&right);
        fine(check, &told(&[(&right, 1), (&commands, 1), ("g", 2), ("g____cmd", 2)]), &[]);
        broken_by(check, &told(&[(wrong, 1)]), &[], "INV-43");
        broken_by(check, &told(&[("g____cmd____cmd", 2)]), &[], "INV-43");
        broken_by(check, &told(&[("a", 1)]), &[], "INV-43");
    }
}
