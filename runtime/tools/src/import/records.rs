//! Copies records, lists and system accounts from the source server to the target server, and verifies them.
//!
//! Channels and users both have a record and lists (http-api 6). The record holds flags, such as `ban`. The lists are
//! the member, deny and allow lists.

use super::limits;
use super::model::Channel;
use super::server_api::{Result, ServerApi, url_encode};
use super::source::{Row, Source};
use super::state::{Part, State};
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
    /// Tells the operator what happens, and what to do, if the list cannot be imported.
    if_missing: &'static str,
}

pub const MEMBERS: UidList = UidList {
    source_name: "subscribers",
    target_name: "subscribers",
    route_prefix: "subscriber",
    uids_field: "subscribers",
    if_missing: "members are missing; add them from your backend, and run the import again for their read positions",
};
pub const DENIED: UidList = UidList {
    source_name: "denylist",
    target_name: "blacklist",
    route_prefix: "blacklist",
    uids_field: "uids",
    if_missing: "the deny list is missing, so it blocks no sender until your backend sets it again",
};
pub const ALLOWED: UidList = UidList {
    source_name: "allowlist",
    target_name: "whitelist",
    route_prefix: "whitelist",
    uids_field: "uids",
    if_missing: "the allow list is missing until your backend sets it again",
};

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
    let on_source = source.system_uids()?;
    let on_target = target.get::<BTreeSet<String>>("/user/systemuids")?;
    for uid in on_target.difference(&on_source) {
        let remedy = "remove it with POST /user/systemuids_remove if it is not needed";
        state.add_problem(&format!("user {uid:?}: is a system account only on the target server; {remedy}"))?;
    }
    on_source.difference(&on_target).try_for_each(|uid| match channel::check_uid(uid) {
        Ok(()) => target.post_ok("/user/systemuids_add", &json!({"uids": [uid]})),
        Err(_) if uid == channel::SYSTEM_UID => Ok(()),
        Err(reason) => state.add_problem(&format!("user {uid:?}: not imported as a system account: {reason}")),
    })
}

impl Worker<'_> {
    fn target_record(&self, channel: &Channel) -> Result<Value> {
        self.target.get::<Map<_, _>>(&format!("/channel/info?{}", channel.query())).map(Value::Object)
    }

    /// Copies the flags that are set on the source, but never clears a flag on the target. Returns `true` if the
    /// channel or user is banned or disbanded on the target afterwards.
    pub fn copy_flags(&mut self, channel: &Channel) -> Result<bool> {
        let record = self.source.record(channel)?;
        let exists = u8::from(record.is_some());
        let Row { ban, disband, .. } = record.unwrap_or_default();
        let mut is_blocked = ban == 1 || disband == 1;
        self.copy_if_changed(channel, Part::Flags, &(exists, ban, disband), |worker| {
            let mut on_target = worker.target_record(channel)?;
            let mut updated = on_target.clone();
            let flags = [("exists", exists), ("ban", ban), ("disband", disband)];
            flags.iter().filter(|(_, is_set)| *is_set == 1).for_each(|(name, _)| updated[name] = json!(1));
            if updated != on_target {
                worker.target.post_ok("/channel/info", &channel.request_body(updated))?;
                on_target = worker.target_record(channel)?;
            }
            // The target may have a record where the source has none, because adding a member creates one.
            for (flag, on_source) in flags.into_iter().skip(usize::from(exists == 0)) {
                if on_target[flag] != on_source {
                    worker.add_problem(format!(
                        "{flag} is {} on the target server but {on_source} on the source; change it with POST \
                         /channel/info",
                        on_target[flag]
                    ));
                }
            }
            is_blocked = on_target["ban"] == 1 || on_target["disband"] == 1;
            Ok(())
        })?;
        Ok(is_blocked)
    }

    /// Returns a list from the source. If the source cannot return it, reports that and returns `None`.
    pub fn source_list(&mut self, channel: &Channel, list: &UidList) -> Result<Option<BTreeSet<String>>> {
        if !list.exists_for(channel) {
            return Ok(Some(BTreeSet::new()));
        }
        let uids = self.source.uids(channel, list.source_name);
        self.or_report(list.if_missing, uids)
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
        let mut uids = BTreeSet::new();
        let mut next = list.exists_for(channel).then(String::new);
        while let Some(after) = next {
            let page: Page = self.target.get(&format!("{path}&after={}", url_encode(&after)))?;
            uids.extend(page.items.into_iter().map(|entry| entry.uid));
            next = Some(page.next).filter(|next| !next.is_empty());
        }
        Ok(uids)
    }

    /// Makes the target's list equal to the source's list, and returns the uids. If the source cannot return the list,
    /// leaves the target's list unchanged and returns that list.
    ///
    /// Only the differences are applied, so a uid that is in the list on both servers is never removed, even briefly.
    pub fn copy_list(&mut self, channel: &Channel, list: &UidList) -> Result<BTreeSet<String>> {
        let Some(on_source) = self.source_list(channel, list)? else { return self.target_list(channel, list) };
        if !list.exists_for(channel) {
            return Ok(on_source);
        }
        self.copy_if_changed(channel, Part::List(list.source_name), &on_source, |worker| {
            let mut on_target = worker.target_list(channel, list)?;
            if on_target != on_source {
                worker.change_list(channel, list, "add", on_source.difference(&on_target))?;
                worker.change_list(channel, list, "remove", on_target.difference(&on_source))?;
                on_target = worker.target_list(channel, list)?;
            }
            for uid in on_source.symmetric_difference(&on_target) {
                worker.add_problem(format!("{uid:?} is in its {} on only one of the servers", list.target_name));
            }
            Ok(())
        })?;
        Ok(on_source)
    }

    /// Adds uids to a list on the target, or removes them. `verb` is `"add"` or `"remove"`.
    fn change_list<'a>(
        &self,
        channel: &Channel,
        list: &UidList,
        verb: &str,
        uids: impl Iterator<Item = &'a String>,
    ) -> Result<()> {
        let path = format!("/channel/{}_{verb}", list.route_prefix);
        // Uids that are too long are skipped here, and reported when the list is verified.
        let uids: Vec<_> = uids.filter(|uid| uid.len() <= UID_MAX).collect();
        // A change of a list resets the read positions of the affected users.
        self.state.invalidate(uids.iter().map(|uid| Channel::user(uid)), Part::Position(channel))?;
        uids.chunks(limits::UIDS_PER_CALL)
            .try_for_each(|uids| self.target.post_ok(&path, &channel.request_body(json!({list.uids_field: uids}))))
    }
}
