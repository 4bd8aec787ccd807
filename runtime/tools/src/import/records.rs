//! Copies records, lists and system accounts from the source server to the target server, and compares them.
//!
//! Channels and users both have a record and lists (http-api 6). The record holds flags, such as `ban`. The lists are
//! the member, deny and allow lists.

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

/// The names that the HTTP APIs use for a member, deny or allow list.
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

/// Adds the system accounts that are missing on the target, except those whose uid the target does not allow.
///
/// Accounts that exist only on the target are reported but not removed, because the operator may have added them on
/// purpose.
pub fn copy_system_uids(source: &Source, target: &ServerApi, state: &State) -> Result<()> {
    let (on_source, on_target) = (source.system_uids()?, target.get::<BTreeSet<String>>("/user/systemuids")?);
    for uid in on_target.difference(&on_source) {
        let remedy = "remove it with POST /user/systemuids_remove if it is not needed";
        state.add_problem(&format!("user {uid:?}: is a system account only on the target server; {remedy}"))?;
    }
    let mut missing = on_source.difference(&on_target).filter(|uid| channel::check_uid(uid).is_ok());
    missing.try_for_each(|uid| target.post_ok("/user/systemuids_add", &json!({"uids": [uid]})))
}

impl Worker<'_> {
    fn target_record(&self, channel: &Channel) -> Result<Value> {
        self.target.get::<Map<_, _>>(&format!("/channel/info?{}", channel.query())).map(Value::Object)
    }

    /// Copies the flags that are set on the source, but never clears a flag on the target. Returns `true` if the
    /// channel or user is banned or disbanded on the target afterwards.
    pub fn copy_flags(&self, channel: &Channel) -> Result<bool> {
        let before = self.target_record(channel)?;
        let mut updated = before.clone();
        if let Some(on_source) = self.source.record(channel)? {
            let flags = [("exists", 1), ("ban", on_source.ban), ("disband", on_source.disband)];
            flags.into_iter().filter(|(_, set)| *set == 1).for_each(|(name, _)| updated[name] = json!(1));
        }
        if updated != before {
            self.target.post_ok("/channel/info", &channel.request_body(updated.clone()))?;
        }
        Ok(updated["ban"] == 1 || updated["disband"] == 1)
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

    /// Makes the target's list equal to the source's list, and returns the source's uids.
    ///
    /// Only the differences are applied, so a uid that is in the list on both servers is never removed, even briefly.
    pub fn copy_list(&self, channel: &Channel, list: &UidList) -> Result<BTreeSet<String>> {
        let (on_source, on_target) = (self.source_list(channel, list)?, self.target_list(channel, list)?);
        self.change_list(channel, list, "add", on_source.difference(&on_target))?;
        self.change_list(channel, list, "remove", on_target.difference(&on_source))?;
        Ok(on_source)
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

    /// Compares the flags and lists on both servers, and reports each difference as a problem.
    pub fn check_record(&mut self, channel: &Channel) -> Result<()> {
        let (on_source, on_target) = (self.source.record(channel)?, self.target_record(channel)?);
        if on_source.is_some() && on_target["exists"] != 1 {
            self.add_problem("its record is missing on the target server".to_owned());
        }
        let on_source = on_source.unwrap_or_default();
        for (flag, on_source) in [("ban", on_source.ban), ("disband", on_source.disband)] {
            if on_target[flag] != on_source {
                self.add_problem(format!(
                    "{flag} is {} on the target server but {on_source} on the source; change it with POST \
                     /channel/info",
                    on_target[flag]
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
