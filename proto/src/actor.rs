//! [`Actor`], the party for which a request is made.

use crate::Text;
use core::fmt;
use core::ops::Deref;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The party for which a request is made. There is no default, so a forgotten actor cannot get the backend's rights.
///
/// Rows and messages between nodes hold an actor as its [`login_uid`](Self::login_uid).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Actor {
    /// The backend or the server itself.
    Backend,
    /// The user with this uid.
    User(Uid),
}

impl Actor {
    /// Converts the form that the backend API and the codecs use, in which an empty uid means the backend.
    ///
    /// Never call this with a value that a user controls. Use [`Uid::new`] for such a value.
    pub fn from_login_uid(uid: impl Into<Text>) -> Self {
        Uid::new(uid).map_or(Self::Backend, Self::User)
    }

    /// Returns the form that [`Self::from_login_uid`] converts: the user's uid, or an empty text for the backend.
    #[must_use]
    pub fn login_uid(&self) -> &Text {
        static BACKEND: Text = Text::EMPTY;
        self.uid().unwrap_or(&BACKEND)
    }

    /// Returns the user's uid, or `None` for the backend.
    #[must_use]
    pub const fn uid(&self) -> Option<&Text> {
        match self {
            Self::Backend => None,
            Self::User(uid) => Some(&uid.0),
        }
    }

    /// Returns whether the actor is the backend.
    #[must_use]
    pub const fn is_backend(&self) -> bool {
        matches!(self, Self::Backend)
    }

    /// Returns whether the actor is the user `uid`.
    #[must_use]
    pub fn is_user(&self, uid: &Text) -> bool {
        self.uid() == Some(uid)
    }
}

impl Serialize for Actor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.login_uid().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Actor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Text::deserialize(deserializer).map(Self::from_login_uid)
    }
}

/// The uid of an [`Actor::User`]. It is never empty, because another node would decode an empty uid as the backend.
/// Each request checks the other rules for uids.
#[derive(Clone, PartialEq, Eq)]
pub struct Uid(Text);

impl Uid {
    /// Returns `None` if `uid` is empty.
    pub fn new(uid: impl Into<Text>) -> Option<Self> {
        let uid = uid.into();
        (!uid.is_empty()).then_some(Self(uid))
    }
}

impl Deref for Uid {
    type Target = Text;

    fn deref(&self) -> &Text {
        &self.0
    }
}

impl From<Uid> for Text {
    fn from(uid: Uid) -> Self {
        uid.0
    }
}

impl fmt::Debug for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_cannot_have_an_empty_uid() {
        assert_eq!(Uid::new(""), None);
    }

    #[test]
    fn actor_is_encoded_as_its_login_uid() {
        for (actor, json) in [(Actor::Backend, r#""""#), (Actor::User(Uid::new("ann").unwrap()), r#""ann""#)] {
            assert_eq!(serde_json::to_string(&actor).unwrap(), json);
            assert_eq!(serde_json::from_str::<Actor>(json).unwrap(), actor);
        }
    }
}
