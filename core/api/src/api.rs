//! API requests that the HTTP layer passes to a shard, and their responses.
//!
//! The HTTP layer only parses and formats; the core makes all decisions. A request that is being executed is a *call*.
//! References such as "http-api 8.1" name a section of a file in docs/spec.
//!
//! Each request is a struct that implements [`Validate`], in the module of its feature. The table in `requests.rs`
//! declares its response and its routing. This file lists the types of the responses.
//!
//! A channel id has one of two forms. The *client form* is the id as a user writes it, for example the other user's uid
//! for a person channel. The *stored form* is the same for all users, for example `bob@alice`. Unless a field says
//! otherwise, an id is in client form if the request also has a `uid`, a `from_uid` or a user as its actor. All other
//! ids are in stored form.
//!
//! The requests use these concepts:
//!
//! - A *channel* is a log of messages. A message's position in the log is its *seq*. A *person channel* is the chat
//!   between two users.
//! - A channel has three *lists* of users (member list, deny list and allow list) and a *record* with its flags.
//! - A *conversation* is one user's view of a channel. Its *read cursor* is the seq up to which the user has read.
//! - A message with an *audience* is visible only to the users in that audience, not to all members of the channel.
//! - A *command* is a message for the client application, not for the user. It has the `sync_once` flag.
//! - An *event* updates a message that was already sent, for example to stream a bot's reply. The events of a message
//!   are grouped into independent streams called *lanes*.
//! - A *stream session* is a row that names the sender of a message in a person channel, so that events can omit it.

mod cluster;
mod conversations;
mod files;
pub mod hooks;
mod members;
mod messages;
pub mod notifications;
mod pins;
mod reactions;
mod receipts;
mod reports;
mod requests;
pub mod retention;
mod settings;
mod spec;
mod users;

pub use cluster::*;
pub use conversations::*;
pub use files::*;
pub use members::*;
pub use messages::*;
pub use pins::*;
pub use reactions::*;
pub use receipts::*;
pub use reports::*;
pub use requests::ApiRequest;
pub use settings::*;
pub use spec::{CheckResult, Properties, RequestSpec, ResponseData, RetryPolicy, Target, Validate};
pub use users::*;

use crate::clock::ClockStatus;
use alloc::boxed::Box;
use alloc::vec::Vec;
use retention::Deletion;
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_base::ids::{ChannelKey, DeadLetterId};
use wukong_proto::{ReasonCode, Text};
use wukong_store::hooks::DeadLetter;
use wukong_store::lists::ChannelRecord;
use wukong_store::reports::{Report, ReportId};
use wukong_store::retention::RetentionRule;

/// Defines [`ApiResponse`] with one variant per type of response data. A type that contains messages is followed by a
/// function that returns their size in bytes. A large type is listed as `Box<Type>`, and `Type` is its response data.
macro_rules! define_responses {
    ($($name:ident($($field:tt)+) $(=> $bytes:expr)?,)*) => {
        /// The response to any [`ApiRequest`]. The request's [`RequestSpec::Response`] determines the variant of a
        /// successful response, and the request documents the meaning of the data.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum ApiResponse {
            /// The request succeeded and returns no data.
            Done,
            /// The request failed. With [`Refusal::Timeout`], it may still have taken effect.
            Refused(Refusal),
            $(#[doc = concat!("The request returned `", stringify!($($field)+), "`.")] $name($($field)+),)*
        }

        impl ApiResponse {
            /// Returns the size of the messages and events in this response, in bytes.
            #[must_use]
            pub fn bytes(&self) -> usize {
                match self {
                    $(Self::$name(data) => <define_responses!(@data $($field)+) as ResponseData>::bytes(data),)*
                    _ => 0,
                }
            }
        }

        define_responses!(@convert (), () => ApiResponse::Done, ApiResponse::Done => ());
        $(define_responses!(@variant $name($($field)+) $($bytes)?);)*
    };
    (@data Box<$data:ty>) => { $data };
    (@data $data:ty) => { $data };
    (@variant $name:ident(Box<$data:ty>) $($bytes:expr)?) => {
        define_responses!(
            @convert $data, data => ApiResponse::$name(Box::new(data)), ApiResponse::$name(data) => *data $(, $bytes)?
        );
    };
    (@variant $name:ident($data:ty) $($bytes:expr)?) => {
        define_responses!(
            @convert $data, data => ApiResponse::$name(data), ApiResponse::$name(data) => data $(, $bytes)?
        );
    };
    (@convert $data:ty, $from:pat => $wrapped:expr, $response:pat => $unwrapped:expr $(, $bytes:expr)?) => {
        impl From<$data> for ApiResponse {
            fn from($from: $data) -> Self { $wrapped }
        }

        impl ResponseData for $data {
            fn from_response(response: ApiResponse) -> Option<Self> {
                if let $response = response { Some($unwrapped) } else { None }
            }

            fn bytes(&self) -> usize { 0 $(+ $bytes(self))? }
        }
    };
}

// The position of an entry is its number between nodes, so append new entries at the end.
define_responses! {
    Online(Vec<OnlineDevice>),
    Uids(Vec<Text>),
    Sent(SendResult),
    SentBatch(Vec<(Text, ReasonCode)>),
    Channel(Option<Box<ChannelRecord>>),
    List(ListPage),
    Messages(MessagePage) => page_size,
    Conversations(Vec<Conversation>) => conversations_size,
    Channels(Vec<ChannelKey>),
    Readable(Vec<(ChannelKey, u64)>),
    Commands(CommandPage) => commands_size,
    Event(EventResponse),
    Events(LanePage),
    HookState(hooks::HookState),
    DeadLetters(Vec<(DeadLetterId, DeadLetter)>),
    Rules(Vec<(u8, RetentionRule)>),
    LocalStatus(retention::LocalStatus),
    LogStates(Vec<retention::LogState>),
    UserLists(retention::UserLists),
    ErasedRows(retention::ErasedRows),
    AppliedIndex(u64),
    Truncated(bool),
    Clock(ClockStatus),
    DeadLetter(Box<hooks::DeadLetterItems>),
    Deletion(Box<Deletion>),
    ClusterChanged(Box<ChangeResponse>),
    RetentionCandidates(Box<retention::RetentionCandidates>),
    Receipts(Box<ReceiptPage>),
    ConversationPage(Box<ConversationPage>) => ConversationPage::size,
    Authentication(Option<wukong_base::error::LoginError>),
    Updated(UpdatedMessage),
    Updates(Box<UpdatePage>) => UpdatePage::size,
    Floor(Floor),
    Renewal(auth::RenewalResult),
    SendBanVersion(SendBanVersion),
    Settings(Box<SettingsPage>),
    ConversationSettings(Vec<ConversationSettingsRow>),
    SettingsChanges(Box<SettingsChanges>),
    Reactions(Box<ReactionPage>),
    UnreadTotal(UnreadTotal),
    ReadStateChanges(Box<ReadStateChanges>),
    CreatedFile(CreatedFile),
    FileState(Box<FileState>),
    FileCandidates(Box<FileCandidates>),
    Profile(Box<ProfileView>),
    Group(Box<ChannelKey>),
    Members(Box<MemberPage>),
    NotifiedMembers(Box<notifications::NotifiedMembers>),
    DueNotifications(Vec<notifications::DueNotification>),
    PreparedNotification(Box<notifications::PreparedNotification>),
    HookRows(Box<retention::HookRowPage>),
    Pins(Vec<PinnedMessage>),
    ReceiptSeq(Option<u64>),
    PreparedNotifications(Vec<Option<notifications::PreparedNotification>>),
    Badges(Vec<Option<UnreadTotal>>),
    Reports(Vec<(ReportId, Report)>),
    DirectoryMatches(DirectoryMatches),
    Terms(TermPage),
    Candidates(Vec<(Text, Profile)>),
    Privacy(Privacy),
    GroupWithInvitations(Box<(ChannelKey, Vec<Text>)>),
    Consent(Consent),
    GroupPreview(Option<Box<GroupPreview>>),
    Invitations(Vec<GroupPreview>),
    Moderation(Box<ModerationPage>),
    Logins(Vec<account::DeviceLogin>),
    AccountDeletions(Vec<(Text, account::PendingDeletion)>),
}

fn page_size(page: &MessagePage) -> usize {
    total_bytes(&page.messages, &page.events)
}

fn conversations_size(list: &[Conversation]) -> usize {
    list.iter().map(|conversation| total_bytes(&conversation.recents, &conversation.events)).sum()
}

fn commands_size(page: &CommandPage) -> usize {
    page.commands.iter().map(|(_, record)| record.size()).sum::<usize>() + total_bytes(&[], &page.events)
}

impl ApiResponse {
    /// Changes a failure into an unknown outcome. This is used for the response to a retry, because an earlier attempt
    /// may have stored the message even though the retry failed.
    ///
    /// Successes and validation errors stay unchanged.
    pub fn mark_outcome_unknown(&mut self) {
        match self {
            Self::Refused(Refusal::Invalid(_)) => {}
            Self::Refused(reason) => *reason = Refusal::Timeout,
            Self::Sent(sent) if sent.reason != ReasonCode::SUCCESS => sent.reason = ReasonCode::SYSTEM_ERROR,
            _ => {}
        }
    }
}
