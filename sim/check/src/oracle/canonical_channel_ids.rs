//! Checks INV-43: two users have at most one person channel, regardless of which of them sends first.
//!
//! Also checks that the id of a channel and the id of its command channel can be converted into each other. The command
//! channel stores the channel's `sync_once` messages.

use super::{Logs, violation};
use crate::history::{History, Violation};
use std::collections::BTreeMap;
use wukong_api::ids::{channel, channel_type as t};

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut pairs = BTreeMap::new();
    let mut checked = 0;
    for key in &h.heads {
        checked += 1;
        let base_id = channel::base_id(&key.id);
        if base_id.ends_with(channel::CMD_SUFFIX)
            || (base_id.len() != key.id.len() && *channel::command_id(base_id) != *key.id)
        {
            return violation("INV-43", u64::MAX, format!("{} is not a valid command channel id", key.id));
        }
        if key.kind != t::PERSON {
            continue;
        }
        let Some((a, b)) = channel::split(base_id) else {
            return violation("INV-43", u64::MAX, format!("person channel id {} does not split into two uids", key.id));
        };
        let mut pair = [a, b];
        pair.sort_unstable();
        let wrong_order = *channel::compose(a, b) != *base_id || channel::compose(a, b) != channel::compose(b, a);
        let duplicate = pairs.insert((pair, base_id.len() != key.id.len()), &key.id);
        if wrong_order || duplicate.is_some() {
            let message = format!("person channel id {} is not canonical, or duplicates {duplicate:?}", key.id);
            return violation("INV-43", u64::MAX, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::ids::ChannelKey;
    use wukong_proto::Text;

    #[test]
    fn user_pair_has_one_canonical_channel() {
        let history_with = |ids: &[(&str, u8)]| {
            let mut h = history(&[]);
            h.heads = ids.iter().map(|(id, kind)| ChannelKey { id: Text::from(*id), kind: *kind }).collect();
            h
        };
        let (canonical, reversed) =
            (channel::compose("a", "b"), if *channel::compose("a", "b") == *"a@b" { "b@a" } else { "a@b" });
        let commands = channel::command_id(&canonical);
        assert_passes(check, &history_with(&[(&canonical, 1), (&commands, 1), ("g", 2), ("g____cmd", 2)]), &[]);
        assert_violates(check, &history_with(&[(reversed, 1)]), &[], "INV-43");
        assert_violates(check, &history_with(&[("g____cmd____cmd", 2)]), &[], "INV-43");
        assert_violates(check, &history_with(&[("a", 1)]), &[], "INV-43");
    }
}
