//! Invitations, links, mutes and bans of groups (http-api 6.13).

use super::groups::ChangeMembersRequest;
use crate::input::{Required, RequiredUids};
use crate::operation::operations;
use crate::subject::{ActorParam, LoginParam};
use crate::{ChannelParam, ChannelRef, Status};
use serde::{Deserialize, Serialize};

operations! {
    /// Returns the invitations that the user can accept, oldest first.
    ListInvitations: Post "/group/invitations" (InvitationsRequest) -> InvitationsResponse {
        access: UsersWith(Groups, Scan),
        /// The invited user.
        subject: LoginParam,
        example: r#"{"login_uid":"bob"}"#,
    }

    /// Accepts an invitation, and makes the inviter a contact. A repeated request changes nothing.
    AcceptInvitation: Post "/group/accept" (AcceptRequest) -> Status {
        access: UsersWith(Groups, Fixed),
        /// The invited user.
        subject: LoginParam,
        example: r#"{"login_uid":"bob","channel_id":"group1","channel_type":2}"#,
    }

    /// Declines an invitation. The inviter is not told.
    DeclineInvitation: Post "/group/decline" (DeclineRequest) -> Status {
        access: UsersWith(Groups, Fixed),
        /// The invited user.
        subject: LoginParam,
        example: r#"{"login_uid":"bob","channel_id":"group1","channel_type":2}"#,
    }

    /// Withdraws the invitations of users, as an admin or the owner.
    WithdrawInvitations: Post "/group/uninvite" (ChangeMembersRequest) -> Status {
        access: UsersWith(Groups, PerItem("uids")),
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2,"uids":["cat"]}"#,
    }

    /// Creates a link with which any user can join, as an admin or the owner.
    CreateLink: Post "/group/link/create" (CreateLinkRequest) -> CreateLinkResponse {
        access: UsersWith(Groups, Fixed),
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2,"seconds":86400,"uses":10}"#,
    }

    /// Ends a link, as an admin or the owner. A repeated request changes nothing.
    RevokeLink: Post "/group/link/revoke" (RevokeLinkRequest) -> Status {
        access: UsersWith(Groups, Fixed),
        subject: ActorParam,
        example: r#"{"link":"group1.6f1c28e88f4a1d9b7c0d5e3a7f9c2ba4"}"#,
    }

    /// Describes the group of a link, so that the user can decide whether to join.
    PreviewLink: Post "/group/preview" (LinkRequest) -> GroupPreview {
        access: UsersWith(Groups, Fixed),
        /// The user who has the link.
        subject: LoginParam,
        example: r#"{"login_uid":"cat","link":"group1.6f1c28e88f4a1d9b7c0d5e3a7f9c2ba4"}"#,
    }

    /// Joins the group of a link, and returns that group. For a member, it changes nothing.
    JoinGroup: Post "/group/join" (LinkRequest) -> ChannelRef {
        access: UsersWith(Groups, Fixed),
        /// The user who has the link.
        subject: LoginParam,
        example: r#"{"login_uid":"bob","link":"group1.6f1c28e88f4a1d9b7c0d5e3a7f9c2ba4"}"#,
    }

    /// Keeps members below the caller's role from sending, editing and reacting, for a time.
    MuteMembers: Post "/group/mute" (MuteRequest) -> Status {
        access: UsersWith(Groups, PerItem("uids")),
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2,"uids":["bob"],"seconds":1}"#,
    }

    /// Removes users below the caller's role if they are members, and keeps them from joining.
    BanUsers: Post "/group/ban" (ChangeMembersRequest) -> Status {
        access: UsersWith(Groups, PerItem("uids")),
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2,"uids":["eve"]}"#,
    }

    /// Allows banned users to join again, as an admin or the owner.
    UnbanUsers: Post "/group/unban" (ChangeMembersRequest) -> Status {
        access: UsersWith(Groups, PerItem("uids")),
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2,"uids":["eve"]}"#,
    }

    /// Returns one page of a group's bans, mutes and invitations, and its links. An ordinary member gets only the own
    /// mute.
    ReadModeration: Post "/group/moderation" (ModerationRequest) -> ModerationResponse {
        access: UsersWith(Groups, Scan),
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2}"#,
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct InvitationsRequest {}

#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct InvitationsResponse {
    /// At most 200 groups, each with its `invitation`.
    pub invitations: Vec<GroupPreview>,
}

/// What a user may know about a group before joining it.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupPreview {
    /// The ID of the group.
    pub channel_id: String,
    /// Always 2.
    pub channel_type: u8,
    /// The name of the group.
    pub name: String,
    /// The URL of the group's picture.
    pub avatar: String,
    /// The number of members.
    pub member_count: u64,
    /// The user's invitation. Omitted for a link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub invitation: Option<Invitation>,
}

/// An offer of the membership, or to a member of the ownership.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Invitation {
    /// The invited user.
    pub uid: String,
    /// The admin or owner who has made the offer.
    pub inviter_uid: String,
    /// Whether the ownership is offered.
    pub ownership: bool,
    /// The end of the offer in Unix milliseconds.
    pub expires_at_ms: u64,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct AcceptRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The `ownership` of the invitation.
    pub ownership: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeclineRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CreateLinkRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The lifetime, up to 366 days. Default: 7 days.
    pub seconds: Option<u32>,
    /// The number of users who can join, up to 10,000. Default: 100.
    pub uses: Option<u32>,
}

#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CreateLinkResponse {
    /// The text for `/group/join`. Put it into a URL of your app.
    pub link: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LinkRequest {
    /// The result of `/group/link/create`.
    pub link: Required,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RevokeLinkRequest {
    /// The result of `/group/link/create`.
    pub link: Required,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MuteRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// At most 100 members.
    pub uids: RequiredUids,
    /// The duration, up to 366 days. 0 ends the mute.
    #[schema(required)]
    pub seconds: Option<u32>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ModerationRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The `next_cursor` of the previous page.
    pub cursor: String,
}

/// The lists of users can be empty even if another page follows.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ModerationResponse {
    /// The uids of the banned users.
    pub banned: Vec<String>,
    /// The current mutes.
    pub muted: Vec<GroupMute>,
    /// The invitations that can be accepted.
    pub invitations: Vec<Invitation>,
    /// All usable links, oldest first.
    pub links: Vec<GroupLink>,
    /// The cursor of the next page. Empty on the last page.
    pub next_cursor: String,
    /// Whether another page follows.
    pub more: bool,
}

/// The mute of a user in a group.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupMute {
    /// The muted user.
    pub uid: String,
    /// The end of the mute in Unix milliseconds.
    pub until_ms: u64,
}

/// A link with which users can join a group.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupLink {
    /// The text for `/group/join`.
    pub link: String,
    /// The end of the link in Unix milliseconds.
    pub expires_at_ms: u64,
    /// The number of users who can still join.
    pub uses: u32,
}
