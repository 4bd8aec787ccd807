//! Flags and lists of channels and people (http-api 6), and the system accounts.

use super::limits;
use super::model::Channel;
use super::server_api::{Result, ServerApi, url_encode};
use super::source::Source;
use super::state::State;
use super::worker::Worker;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use wukong_api::ids::{channel, channel_type, kind};
use wukong_api::limits::UID_MAX;

/// The names that a list has in the API.
#[derive(PartialEq, Eq)]
pub struct UidList {
    /// Where it is read at the old server, and at the new one.
    source_name: &'static str,
    target_name: &'static str,
    /// How the routes begin that change it, and their member for the uids.
    route_prefix: &'static str,
    uids_field: &'static str,
}

pub const MEMBERS: UidList = UidList {
    source_name: "subscribers",
    target_name: "subscribers",
    route_prefix: "subscriber",
    uids_field: "subscribers",
};
pub const DENIED: UidList =
    UidList { source_name: "denylist", target_name: "blacklist", route_prefix: "blacklist", uids_field: "uids" };
pub const ALLOWED: UidList =
    UidList { source_name: "allowlist", target_name: "whitelist", route_prefix: "whitelist", uids_field: "uids" };

impl UidList {
    fn exists_for(&self, channel: &Channel) -> bool {
        kind::pair(&channel.key()).is_none() && (channel.kind != channel_type::PERSON || *self != MEMBERS)
    }
}

/// Adds those that the new server lacks, and names those that it alone has: they may be the operator's own.
pub fn copy_system_uids(source: &Source, target: &ServerApi, state: &State) -> Result<()> {
    let (old, new) = (source.system_uids()?, target.get::<BTreeSet<String>>("/user/systemuids")?);
    for uid in new.difference(&old) {
        let remedy = "POST /user/systemuids_remove changes it";
        state.add_problem(&format!("person {uid:?}: a system account at the new server only; {remedy}"))?;
    }
    let mut missing = old.difference(&new).filter(|uid| channel::check_uid(uid).is_ok());
    missing.try_for_each(|uid| target.post_ok("/user/systemuids_add", &json!({"uids": [uid]})))
}

impl Worker<'_> {
    fn target_record(&self, channel: &Channel) -> Result<Value> {
        self.target.get::<Map<_, _>>(&format!("/channel/info?{}", channel.query())).map(Value::Object)
    }

    /// Sets flags, and clears none. Returns whether it is banned or disbanded then.
    pub fn copy_flags(&self, channel: &Channel) -> Result<bool> {
        let before = self.target_record(channel)?;
        let mut new = before.clone();
        if let Some(old) = self.source.record(channel)? {
            let flags = [("exists", 1), ("ban", old.ban), ("disband", old.disband)];
            flags.into_iter().filter(|(_, set)| *set == 1).for_each(|(name, _)| new[name] = json!(1));
        }
        if new != before {
            self.target.post_ok("/channel/info", &channel.request_body(new.clone()))?;
        }
        Ok(new["ban"] == 1 || new["disband"] == 1)
    }

    pub fn source_list(&self, channel: &Channel, list: &UidList) -> Result<BTreeSet<String>> {
        if list.exists_for(channel) { self.source.uids(channel, list.source_name) } else { Ok(BTreeSet::new()) }
    }

    fn target_list(&self, channel: &Channel, list: &UidList) -> Result<BTreeSet<String>> {
        #[derive(Deserialize)]
        struct Page {
            next: String,
            items: Vec<Entry>,
        }
        #[derive(Deserialize)]
        struct Entry {
            uid: String,
        }
        let path = format!("/channel/{}?{}&limit={}", list.target_name, channel.query(), limits::UIDS_PER_CALL);
        let (mut uids, mut next) = (BTreeSet::new(), list.exists_for(channel).then(String::new));
        while let Some(after) = next {
            let page: Page = self.target.get(&format!("{path}&after={}", url_encode(&after)))?;
            uids.extend(page.items.into_iter().map(|entry| entry.uid));
            next = Some(page.next).filter(|next| !next.is_empty());
        }
        Ok(uids)
    }

    /// Makes the list what it is at the old server, and returns that. Who stays on it is not off it for a moment.
    pub fn copy_list(&self, channel: &Channel, list: &UidList) -> Result<BTreeSet<String>> {
        let (old, new) = (self.source_list(channel, list)?, self.target_list(channel, list)?);
        self.change_list(channel, list, "add", old.difference(&new))?;
        self.change_list(channel, list, "remove", new.difference(&old))?;
        Ok(old)
    }

    pub fn change_list<'a>(
        &self,
        channel: &Channel,
        list: &UidList,
        verb: &str,
        uids: impl Iterator<Item = &'a String>,
    ) -> Result<()> {
        let path = format!("/channel/{}_{verb}", list.route_prefix);
        // The check names those that are too long.
        let uids: Vec<_> = uids.filter(|uid| uid.len() <= UID_MAX).collect();
        uids.chunks(limits::UIDS_PER_CALL)
            .try_for_each(|uids| self.target.post_ok(&path, &channel.request_body(json!({list.uids_field: uids}))))
    }

    pub fn check_record(&mut self, channel: &Channel) -> Result<()> {
        let (old, new) = (self.source.record(channel)?, self.target_record(channel)?);
        if old.is_some() && new["exists"] != 1 {
            self.add_problem("the new server has no record of it".to_owned());
        }
        let old = old.unwrap_or_default();
        for (flag, old) in [("ban", old.ban), ("disband", old.disband)] {
            if new[flag] != old {
                self.add_problem(format!(
                    "{flag} is {}, and {old} at the old server; POST /channel/info changes it",
                    new[flag]
                ));
            }
        }
        for list in [&MEMBERS, &DENIED, &ALLOWED] {
            for uid in self.source_list(channel, list)?.symmetric_difference(&self.target_list(channel, list)?) {
                self.add_problem(format!("{uid:?} is in its {} at only one of the servers", list.target_name));
            }
        }
        Ok(())
    }
}
