//! Calls every route that acts on behalf of a user, for every channel type and every role of the user.

use super::routes::{ACCOUNT_ROUTES, DIRECTORY_ROUTES, Effect, GROUP_ROUTES, ROUTES, Route, UNRELATED_ROUTES};
use super::{channel_body, payload, post};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Mutex;
use wukong_tests::support::{Api, Options, Server, run_in_parallel, wait_until};

const SYSTEM: &str = "____system";
/// The roles. `ann` sends all messages. `mia` and `aud` are members, `dan` is a member on the deny list, and `fred` is
/// a former member. `bob` is the other user of the two-party channels, and `vic` is the visitor. `gus`, `eve` and the
/// system account `robot` have never been members. `aud` and `gus` are the audience of the restricted message.
const USERS: [&str; 12] = ["ann", "mia", "aud", "dan", "fred", "bob", "vic", "gus", "eve", "robot", SYSTEM, ""];
const MEMBERS: [&str; 4] = ["ann", "mia", "aud", "dan"];

/// The users who may read a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Readers {
    /// `ann` and `bob`.
    Pair,
    /// [`MEMBERS`].
    Members,
    /// [`MEMBERS`] and `vic`.
    MembersAndVisitor,
    /// Only `vic`, because the channel was never created.
    Visitor,
    /// All users, because the channel type is public.
    Public,
    /// All users, because the channel was never created.
    Unlisted,
}

/// One channel of the matrix.
#[derive(Clone, Copy, Debug)]
struct Channel {
    kind: u8,
    /// The stored id.
    id: &'static str,
    readers: Readers,
}

const CHANNELS: [Channel; 20] = {
    const fn channel(kind: u8, id: &'static str, readers: Readers) -> Channel {
        Channel { kind, id, readers }
    }
    [
        channel(1, "ann@bob", Readers::Pair),
        channel(2, "group", Readers::Members),
        channel(2, "never-created", Readers::Unlisted),
        channel(3, "vic|shop", Readers::MembersAndVisitor),
        channel(3, "vic|new-shop", Readers::Visitor),
        channel(3, "shop", Readers::Members),
        channel(4, "community", Readers::Members),
        channel(5, "topic", Readers::Members),
        channel(6, "info", Readers::Public),
        channel(7, "data", Readers::Members),
        channel(8, "temporary", Readers::Members),
        channel(9, "live", Readers::Members),
        channel(10, "vic", Readers::MembersAndVisitor),
        channel(11, "ann@bob", Readers::Pair),
        channel(12, "agents", Readers::Members),
        // An id that equals a uid gives that user no access.
        channel(13, "eve", Readers::Members),
        channel(255, "custom", Readers::Members),
        // These channels have `allow_stranger`, which has no effect on a group.
        channel(2, "open", Readers::Members),
        channel(7, "open", Readers::Members),
        channel(9, "open", Readers::Members),
    ]
};

impl Channel {
    /// Returns a word that occurs only in this channel. `label` distinguishes the channel's messages.
    fn word(self, label: &str) -> String {
        let index = CHANNELS.iter().position(|c| (c.kind, c.id) == (self.kind, self.id)).expect("unknown channel");
        format!("{label}{}z", char::from(b'a' + index as u8))
    }

    /// Creates the lists, an ordinary message with stream text, a restricted message and a command.
    fn populate(self, api: &Api) {
        let post_to = |path: &str, id: &str, fields: Value| post(api, path, channel_body(id, self.kind, fields));
        if matches!(self.readers, Readers::Members | Readers::MembersAndVisitor | Readers::Public) {
            post_to("/channel", self.id, json!({"subscribers": ["ann", "mia", "aud", "dan", "fred"]}));
            post_to("/channel/info", self.id, json!({"allow_stranger": u8::from(self.id == "open")}));
            post_to("/channel/subscriber_remove", self.id, json!({"subscribers": ["fred"]}));
            post_to("/channel/blacklist_add", self.id, json!({"uids": ["dan"]}));
        }
        let to = if self.readers == Readers::Pair { "bob" } else { self.id };
        let send = |label: &str, mut fields: Value| {
            (fields["from_uid"], fields["client_msg_no"]) = (json!("ann"), json!(label));
            fields["payload"] = json!(payload(&self.word(label)));
            assert_eq!(post_to("/message/send", to, fields)["reason"], 1, "{self:?}");
        };
        send("ordinary", json!({"is_stream": 1}));
        let event = json!({
            "from_uid": "ann", "client_msg_no": "ordinary", "event_id": "e", "event_type": "stream.snapshot",
            "payload": {"kind": "text", "text": self.word("streamed")},
        });
        post_to("/message/event", to, event);
        if self.readers != Readers::Pair {
            send("restricted", json!({"subscribers": ["aud", "gus"]}));
        }
        send("command", json!({"header": {"sync_once": 1}}));
    }

    fn has_access(self, uid: &str) -> bool {
        ["", SYSTEM].contains(&uid)
            || match self.readers {
                Readers::Pair => ["ann", "bob"].contains(&uid),
                Readers::Members => MEMBERS.contains(&uid),
                Readers::MembersAndVisitor => MEMBERS.contains(&uid) || uid == "vic",
                Readers::Visitor => uid == "vic",
                Readers::Public | Readers::Unlisted => true,
            }
    }

    /// Returns whether `uid` has a live membership row after marking the channel as read.
    fn has_row(self, uid: &str) -> bool {
        self.has_access(uid) && self.readers != Readers::Unlisted && uid != "fred"
    }

    fn sees_receipts(self, uid: &str) -> bool {
        ["", SYSTEM].contains(&uid) || self.readers == Readers::Public || self.has_row(uid)
    }

    fn sees_restricted(self, uid: &str) -> bool {
        self.readers != Readers::Pair && ["ann", "aud", "gus", SYSTEM, ""].contains(&uid)
    }

    /// Returns the text by which the matrix describes the expected outcome of a call.
    fn expected(self, route: &Route, uid: &str) -> String {
        let has_access = self.has_access(uid);
        // All users may read an open data or live channel, but only members may change it.
        let may_read = has_access || (self.id == "open" && [7, 9].contains(&self.kind));
        let is_third_user = self.readers == Readers::Pair && !has_access && route.names_channel();
        let is_deletion = matches!(route.effect, Effect::Deletes | Effect::Administers);
        if !route.accepts(uid, self.kind) || is_third_user || (is_deletion && !has_access) {
            return "rejected".to_owned();
        }
        let (is_listed, restricted) = (self.has_row(uid), self.sees_restricted(uid));
        let words = |list: &[(&str, bool)]| -> String {
            list.iter().filter(|(_, is_shown)| *is_shown).map(|(label, _)| *label).collect::<Vec<_>>().join(" ")
        };
        match route.effect {
            Effect::ReadsAll => words(&[("ordinary", may_read), ("restricted", restricted)]),
            Effect::ReadsOrdinary => words(&[("ordinary", may_read)]),
            Effect::ReadsRestricted => words(&[("restricted", restricted)]),
            Effect::ReadsLast => words(&[("ordinary", may_read && !restricted), ("restricted", restricted)]),
            Effect::ReadsStream => words(&[("streamed", may_read)]),
            Effect::ReadsCommandChannel => words(&[("command", has_access)]),
            Effect::ReadsLastSeq if restricted || (may_read && self.readers != Readers::Pair) => "2".to_owned(),
            Effect::ReadsLastSeq => u8::from(may_read).to_string(),
            Effect::ListsMessages => words(&[("ordinary", is_listed), ("restricted", is_listed && restricted)]),
            Effect::Searches(_) if [8, 9].contains(&self.kind) => String::new(),
            Effect::Searches(label) => words(&[(label, is_listed && (label == "ordinary" || restricted))]),
            Effect::ListsPreviews(_) => words(&[(if restricted { "restricted" } else { "ordinary" }, is_listed)]),
            Effect::ReadsReceipts | Effect::ChangesSettings => words(&[("rejected", !self.sees_receipts(uid))]),
            Effect::ListsChannels => is_listed.to_string(),
            Effect::ListsCommands => words(&[("command", self.has_row(uid) && self.kind != 9)]),
            Effect::Updates if route.path.contains("/channel/") => words(&[("channel_not_accessible", !may_read)]),
            Effect::Updates
                if ["POST /message/react", "POST /message/pin", "POST /message/report"].contains(&route.path)
                    && may_read =>
            {
                "message_not_found".to_owned()
            }
            Effect::Updates => if has_access { "message_not_found" } else { "channel_not_accessible" }.to_owned(),
            Effect::Deletes => (1 + u8::from(restricted)).to_string(),
            Effect::MovesCursor | Effect::Administers => String::new(),
        }
    }

    /// Calls `route` for `uid`, and describes the outcome in the same way as [`Self::expected`].
    fn actual(self, api: &Api, route: &Route, uid: &str) -> String {
        let keyword = if let Effect::Searches(label) = route.effect { self.word(label) } else { String::new() };
        let response = route.call(api, uid, (self.id, self.kind), &keyword);
        let body = response.json();
        if matches!(route.effect, Effect::ReadsReceipts | Effect::ChangesSettings)
            && body["code"] == "channel_not_accessible"
        {
            return "rejected".to_owned();
        }
        if response.status == 400 || body["items"][0]["error"].is_string() {
            let message = body.to_string();
            return if message.contains("uid") { "rejected".to_owned() } else { message };
        }
        if route.effect == Effect::Updates {
            return body["code"].as_str().unwrap_or_default().to_owned();
        }
        assert_eq!(response.status, 200, "{}: {response:?}", route.path);
        match route.effect {
            Effect::ReadsLastSeq => body["message_seq"].to_string(),
            Effect::Deletes => body["messages"].to_string(),
            Effect::ReadsStream => {
                if body.to_string().contains(&self.word("streamed")) { "streamed" } else { "" }.to_owned()
            }
            Effect::ListsChannels => {
                let is_this =
                    |c: &Value| c["channel_type"] == self.kind && (self.kind == 1 || c["channel_id"] == self.id);
                body.get("items").unwrap_or(&body).as_array().expect("expected a list").iter().any(is_this).to_string()
            }
            _ => {
                let text = body.to_string();
                let is_shown = |label: &&str| text.contains(&payload(&self.word(label)));
                let shown = ["ordinary", "restricted", "command"].into_iter().filter(is_shown).collect::<Vec<_>>();
                assert!(shown.contains(&"ordinary") || !text.contains(&self.word("streamed")), "{uid}: {text}");
                shown.join(" ")
            }
        }
    }
}

#[test]
fn every_route_applies_access_rule_to_every_channel_type_and_role() {
    let server = Server::service(Options::default().arg("--search").arg("--read-receipts").env("WK_SHARDS", "2"));
    let api = server.api();
    post(&api, "/user/systemuids_add", json!({"uids": ["robot"]}));
    run_in_parallel(CHANNELS, |channel| channel.populate(&api));
    // Use the message whose search document does not wait for the end of a stream.
    for channel in CHANNELS.iter().filter(|c| c.sees_restricted("ann") && c.has_row("ann") && ![8, 9].contains(&c.kind))
    {
        let query = json!({"uid": "ann", "keyword": channel.word("restricted")});
        wait_until("the search index", || post(&api, "/message/search", query.clone()) != json!([]));
    }
    let failures = Mutex::new(Vec::new());
    run_in_parallel(CHANNELS, |channel| {
        for (route, uid) in ROUTES.iter().flat_map(|route| USERS.map(|uid| (route, uid))) {
            let (actual, expected) = (channel.actual(&api, route, uid), channel.expected(route, uid));
            if actual != expected {
                let (path, effect) = (route.path, route.effect);
                let failure = format!("{path} ({effect:?}) for {uid:?} in {channel:?}: {actual:?}, not {expected:?}");
                failures.lock().unwrap().push(failure);
            }
        }
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn matrix_covers_every_route_that_takes_a_user() {
    let server = Server::start(Options::default());
    let spec = crate::openapi::dereferenced_spec(&server.api());
    let mut taking_user = BTreeSet::new();
    for (path, methods) in spec["paths"].as_object().expect("expected an object of paths") {
        for (method, operation) in methods.as_object().expect("expected an object of methods") {
            let fields = &operation["requestBody"]["content"]["application/json"]["schema"]["properties"];
            let parameters = || operation["parameters"].as_array().into_iter().flatten();
            let takes = |name: &&str| fields.get(name).is_some() || parameters().any(|p| p["name"] == *name);
            if ["uid", "login_uid"].iter().any(takes) {
                taking_user.insert(format!("{} {path}", method.to_uppercase()));
            }
        }
    }
    let covered = ROUTES
        .iter()
        .map(|route| route.path)
        .chain(UNRELATED_ROUTES)
        .chain(DIRECTORY_ROUTES)
        .chain(GROUP_ROUTES)
        .chain(ACCOUNT_ROUTES)
        .map(str::to_owned)
        .collect();
    assert_eq!(taking_user, covered, "add each route that takes a user to tests/e2e/access/routes.rs");
}
