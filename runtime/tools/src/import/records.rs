//! Copies and compares the flags and lists of channels and users (http-api 6), and the system accounts.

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

/// The API names of a member, deny or allow list.
#[derive(PartialEq, Eq)]
pub struct UidList {
    /// The name of the list in the source server's read route.
    source_name: &'static str,
    /// The name of the list in the target server's read route.
    target_name: &'static str,
    /// The prefix of the routes that change the list, as in `/channel/{prefix}_add`.
    route_prefix: &'static str,
    /// The request field that holds the uids.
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
    /// Returns `true` if `channel` can have this list. A channel between two users has no lists, and a user has no
    /// members.
    fn exists_for(&self, channel: &Channel) -> bool {
        kind::pair(&channel.key()).is_none() && (channel.kind != channel_type::PERSON || *self != MEMBERS)
    }
}

/// Adds the system accounts that are missing on the target.
///
/// Accounts that exist only on the target are reported but not removed, because the operator may have added them on
/// purpose.
pub fn copy_system_uids(source: &Source, target: &ServerApi, state: &State) -> Result<()> {
    let (old, new) = (source.system_uids()?, target.get::<BTreeSet<String>>("/user/systemuids")?);
    for uid in new.difference(&old) {
        let remedy = "remove it with POST /user/systemuids_remove if it is not needed";
        state.add_problem(&format!("user {uid:?}: is a system account only on the target server; {remedy}"))?;
    }
    let mut missing = old.difference(&new).filter(|uid| channel::check_uid(uid).is_ok());
    missing.try_for_each(|uid| target.post_ok("/user/systemuids_add", &json!({"uids": [uid]})))
}

impl Worker<'_> {
    fn target_record(&self, channel: &Channel) -> Result<Value> {
        self.target.get::<Map<_, _>>(&format!("/channel/info?{}", channel.query())).map(Value::Object)
    }

    /// Copies the flags that are set on the source, but never clears a flag on the target. Returns `true` if the
    /// channel or user is banned or disbanded afterwards.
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

    /// Makes the target's list equal to the source's list, and returns that list.
    ///
    /// Only the differences are applied, so a uid that is on both lists is never removed, even briefly.
    pub fn copy_list(&self, channel: &Channel, list: &UidList) -> Result<BTreeSet<String>> {
        let (old, new) = (self.source_list(channel, list)?, self.target_list(channel, list)?);
        self.change_list(channel, list, "add", old.difference(&new))?;
        self.change_list(channel, list, "remove", new.difference(&old))?;
        Ok(old)
    }

    /// Adds uids to a list on the target, or removes them. `verb` is `"add"` or `"remove"`.
    pub fn change_list<'a>(
        &self,
        channel: &Channel,
        list: &UidList,
        verb: &str,
        uids: impl Iterator<Item = &'a String>,
    ) -> Result<()> {
        let path = format!("/channel/{}_{verb}", list.route_prefix);
        // Uids that are too long are skipped here and reported by the check stage.
        let uids: Vec<_> = uids.filter(|uid| uid.len() <= UID_MAX).collect();
        uids.chunks(limits::UIDS_PER_CALL)
            .try_for_each(|uids| self.target.post_ok(&path, &channel.request_body(json!({list.uids_field: uids}))))
    }

    /// Compares the flags and lists on both servers and records the differences.
    pub fn check_record(&mut self, channel: &Channel) -> Result<()> {
        let (old, new) = (self.source.record(channel)?, self.target_record(channel)?);
        if old.is_some() && new["exists"] != 1 {
            self.add_problem("its record is missing on the target server".to_owned());
        }
        let old = old.unwrap_or_default();
        for (flag, old) in [("ban", old.ban), ("disband", old.disband)] {
            if new[flag] != old {
                self.add_problem(format!(
                    "{flag} is {} on the target server but {old} on the source; change it with POST /channel/info",
                    new[flag]
                ));
            }
        }
        for list in [&MEMBERS, &DENIED, &ALLOWED] {
            for uid in self.source_list(channel, list)?.symmetric_difference(&self.target_list(channel, list)?) {
                self.add_problem(format!("{uid:?} is in its {} on only one of the servers", list.target_name));
            }
        }
        Ok(())
    }
}
