//! The fields with which the backend names the user for whom it makes a request.
//!
//! Only [`ActorParam`] lets the backend omit the user and act with its own rights.

use crate::input::Required;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use wukong_proto::{Actor, Uid};

/// The names of the fields in which a [`Subject`] has its user.
pub const USER_FIELDS: [&str; 2] = ["uid", "login_uid"];

/// The fields of an operation that only the backend may set. The server never reads them from a user's request.
pub trait Subject: Serialize + DeserializeOwned + ToSchema + Send {
    /// Returns the values for a request that the authenticated user `uid` has sent.
    fn of_user(uid: Uid) -> Self;
}

/// The subject of an operation that is not made for a user.
impl Subject for () {
    fn of_user(_: Uid) {}
}

/// A user.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct UserParam {
    /// The user's uid.
    pub uid: Required,
}

impl Subject for UserParam {
    fn of_user(uid: Uid) -> Self {
        Self { uid: uid.into() }
    }
}

/// A user, for the operations that call the field `login_uid`.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LoginParam {
    /// The user's uid.
    pub login_uid: Required,
}

impl LoginParam {
    /// Returns the user as an actor.
    pub fn actor(&self) -> Actor {
        Actor::from_login_uid(self.login_uid.0.clone())
    }
}

impl Subject for LoginParam {
    fn of_user(uid: Uid) -> Self {
        Self { login_uid: uid.into() }
    }
}

/// A user, or the backend itself.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ActorParam {
    /// The user whose role must allow the request. Omit it to act as the backend.
    #[serde(rename = "login_uid")]
    #[schema(value_type = String)]
    pub actor: Actor,
}

impl Subject for ActorParam {
    fn of_user(uid: Uid) -> Self {
        Self { actor: Actor::User(uid) }
    }
}

/// A user who reads conversations.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ViewerParam {
    /// The user's uid.
    pub uid: Required,
    /// If true, the `channel_id` of the user's agent channel is the agent's uid.
    pub peer_channel_id: bool,
}

impl Subject for ViewerParam {
    fn of_user(uid: Uid) -> Self {
        Self { uid: uid.into(), peer_channel_id: true }
    }
}
