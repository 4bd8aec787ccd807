//! INV-35 of lists: whoever reads one page by page gets the whole of it, each once and in its order. Judged in the end, when nothing
//! changes any more.

use super::{Logs, broken};
use crate::history::{Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::ids::ChannelKey;

/// As many as one answer may hold: whoever asks for so many reads the whole list.
pub const WHOLE: u32 = 10_000;

#[derive(Default)]
struct List {
    whole: Option<Vec<String>>,
    pages: Option<Vec<String>>,
    /// Channels whose first message was never acknowledged. A read may take them up, which makes their rows (semantics 6.2.8).
    unopened: Vec<String>,
    ended: u64,
}

fn name_of(channel: &ChannelKey) -> String {
    format!("{} {}", channel.id, channel.kind)
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let Some(quiet) = h.events.iter().find(|(_, e)| *e == Event::Quiet).map(|(at, _)| *at) else { return Ok(0) };
    let sent: BTreeSet<_> = h.intents.iter().filter_map(|i| Some(h.origin(i.channel?))).collect();
    let mut lists: BTreeMap<String, List> = BTreeMap::new();
    for call in h.calls.iter().filter(|c| c.began > quiet) {
        let (name, limit, names): (_, _, Vec<String>) = match (&call.request, &call.answer) {
            (ApiRequest::UserChannels { uid, limit, .. }, Some(ApiAnswer::Channels(page))) => {
                (format!("channels of {uid}"), *limit, page.iter().map(name_of).collect())
            }
            (ApiRequest::ReadList { channel, list, limit, .. }, Some(ApiAnswer::List { entries, .. })) => {
                let name = format!("{list:?} of {} {}", channel.id, channel.kind);
                (name, *limit, entries.iter().map(|e| e.uid.to_string()).collect())
            }
            _ => continue,
        };
        let list = lists.entry(name).or_default();
        list.ended = call.ended.unwrap_or(call.began);
        if limit == WHOLE {
            let silent = call.bounds.iter().filter(|(c, acked, _)| *acked == 0 && h.is_cluster() && sent.contains(c));
            let of_parties = silent.map(|(c, ..)| &h.channels[*c as usize]).filter(|c| !c.users.is_empty());
            list.unopened.extend(of_parties.map(|c| name_of(&c.key)));
            list.whole.get_or_insert_default().extend(names);
        } else {
            list.pages.get_or_insert_default().extend(names);
        }
    }
    let mut judged = 0;
    for (name, list) in &lists {
        let (Some(whole), Some(pages)) = (&list.whole, &list.pages) else { continue };
        judged += 1;
        let counts = |name: &&String| !list.unopened.contains(name) || whole.contains(name) && pages.contains(name);
        let [whole, pages] = [whole, pages].map(|names| names.iter().filter(counts).collect::<Vec<_>>());
        if whole != pages {
            let at = whole.iter().zip(&pages).position(|(a, b)| a != b).unwrap_or(whole.len().min(pages.len()));
            let (there, told) = (whole.get(at), pages.get(at));
            return broken("INV-35", list.ended, format!("pages of the {name}: {told:?} in the place of {there:?}"));
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn pages_are_the_whole() {
        let told = |pages: &[&str]| {
            let mut h = history(&[(1, Event::Quiet)]);
            let key = |id: &&str| ChannelKey { id: (*id).into(), kind: 2 };
            let mut ask = |limit, ids: &[&str]| {
                let request = ApiRequest::UserChannels { uid: "a".into(), after: None, limit };
                call(&mut h, 2, 3, request, ApiAnswer::Channels(ids.iter().map(key).collect()));
            };
            ask(WHOLE, &["x", "y", "z"]);
            pages.chunks(2).for_each(|page| ask(2, page));
            h
        };
        fine(check, &told(&["x", "y", "z"]), &[]);
        for bad in [&["x", "y"][..], &["x", "z"], &["x", "y", "y", "z"], &["x", "z", "y"]] {
            broken_by(check, &told(bad), &[], "INV-35");
        }
    }
}
