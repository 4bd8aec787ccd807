//! *Notices*: the stored messages with which the server reports a user's change of a group (http-api 6.13).
//!
//! A notice has one of the SDKs' system content types. An SDK displays its `content`, in which it replaces `{n}` with
//! the `name` of `extra[n]`. The other fields let an app write its own text.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::text::Text;

/// The start of the `client_msg_no` of a notice. A number follows, which ascends within a group.
pub const CLIENT_MSG_NO_PREFIX: &str = "____notice-";

/// The kind of change that a [`Notice`] reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NoticeAction {
    /// The actor has created the group with the users.
    #[default]
    Created,
    /// The actor has added the users.
    Added,
    /// The actor has accepted an invitation or used a link.
    Joined,
    /// The actor has left.
    Left,
    /// The actor has removed or banned the users.
    Removed,
    /// The user has become the owner.
    MadeOwner,
    /// The actor has made the user an admin.
    MadeAdmin,
    /// The actor has made the user an ordinary member.
    MadeMember,
    /// The actor has changed the name of the group.
    Renamed,
    /// The actor has disbanded the group.
    Disbanded,
}

/// One change of a group. An empty uid stands for an erased user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The kind of the change.
    pub action: NoticeAction,
    /// The user who has made the change.
    pub actor: Text,
    /// The users whom the change concerns.
    pub uids: Vec<Text>,
    /// The new name after [`NoticeAction::Renamed`], and otherwise empty.
    pub name: Text,
}

#[derive(Serialize)]
struct Placeholder<'a> {
    uid: &'a str,
    name: &'a str,
}

impl<'a> Placeholder<'a> {
    fn of_user(uid: &'a Text) -> Self {
        Self { uid, name: if uid.is_empty() { "Deleted user" } else { uid } }
    }
}

#[derive(Serialize)]
struct Payload<'a> {
    #[serde(rename = "type")]
    content_type: u16,
    content: String,
    extra: Vec<Placeholder<'a>>,
    action: NoticeAction,
    actor: &'a Text,
    uids: &'a [Text],
    name: &'a Text,
}

impl Notice {
    /// Parses the result of [`Self::to_payload`]. Returns `None` for any other payload.
    #[must_use]
    pub fn parse(payload: &[u8]) -> Option<Self> {
        serde_json::from_slice(payload).ok()
    }

    /// Returns the actor and the other users.
    pub fn users(&self) -> impl Iterator<Item = &Text> {
        [&self.actor].into_iter().chain(&self.uids)
    }

    /// Returns the notice after the erasure of `uid`, which also removes a name that this user has written.
    #[must_use]
    pub fn without(mut self, uid: &Text) -> Self {
        if self.actor == *uid {
            self.actor = Text::EMPTY;
            self.name = Text::EMPTY;
        }
        self.uids.iter_mut().filter(|other| *other == uid).for_each(|other| *other = Text::EMPTY);
        self
    }

    /// Returns the content type and the English text with its placeholders.
    fn template(&self) -> (u16, String) {
        let users = Vec::from_iter((1..=self.uids.len()).map(|index| format!("{{{index}}}"))).join(", ");
        match self.action {
            NoticeAction::Created if self.uids.is_empty() => (1001, "{0} created the group".into()),
            NoticeAction::Created => (1001, format!("{{0}} created the group with {users}")),
            NoticeAction::Added => (1002, format!("{{0}} added {users}")),
            NoticeAction::Joined => (1002, "{0} joined the group".into()),
            NoticeAction::Left => (1021, "{0} left the group".into()),
            NoticeAction::Removed => (1003, format!("{{0}} removed {users}")),
            NoticeAction::MadeOwner => (1008, "{1} is now the owner".into()),
            NoticeAction::MadeAdmin => (1005, "{0} made {1} an admin".into()),
            NoticeAction::MadeMember => (1005, "{0} made {1} an ordinary member".into()),
            NoticeAction::Renamed if self.name.is_empty() => (1005, "{0} renamed the group".into()),
            NoticeAction::Renamed => (1005, "{0} renamed the group to {1}".into()),
            NoticeAction::Disbanded => (1005, "{0} disbanded the group".into()),
        }
    }

    /// Builds the JSON payload of the message.
    #[must_use]
    pub fn to_payload(&self) -> Bytes {
        let Self { action, actor, uids, name } = self;
        let (content_type, content) = self.template();
        let mut extra = vec![Placeholder::of_user(actor)];
        extra.extend(uids.iter().map(Placeholder::of_user));
        extra.extend((!name.is_empty()).then(|| Placeholder { uid: "", name }));
        let payload = Payload { content_type, content, extra, action: *action, actor, uids, name };
        serde_json::to_vec(&payload).unwrap_or_default().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn erasure_leaves_only_the_other_users() {
        let uids = vec!["李雷".into(), "b\"ob".into()];
        let added = Notice { action: NoticeAction::Added, actor: "ann".into(), uids, name: Text::EMPTY };
        assert_eq!(Notice::parse(&added.to_payload()), Some(added.clone()));
        let expected = concat!(
            r#"{"type":1002,"content":"{0} added {1}, {2}","extra":[{"uid":"ann","name":"ann"},"#,
            r#"{"uid":"","name":"Deleted user"},{"uid":"b\"ob","name":"b\"ob"}],"#,
            r#""action":"added","actor":"ann","uids":["","b\"ob"],"name":""}"#
        );
        assert_eq!(added.without(&"李雷".into()).to_payload(), expected);
        let renamed = Notice { action: NoticeAction::Renamed, actor: "ann".into(), uids: vec![], name: "Diary".into() };
        assert_eq!(renamed.without(&"ann".into()), Notice { action: NoticeAction::Renamed, ..Notice::default() });
    }
}
