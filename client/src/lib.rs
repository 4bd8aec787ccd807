//! A client library for WuKongIM servers.
//!
//! This example logs in as `alice`, sends a message to `bob` and prints incoming messages:
//!
//! ```no_run
//! use wukong_client::{Channel, Client, Login};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (alice, mut inbox) = Client::connect("127.0.0.1:5100", Login::new("alice")).await?;
//! let receipt = alice.send_text(&Channel::person("bob"), "are you there?").await?;
//! println!("stored with seq {}", receipt.message_seq);
//!
//! while let Some(message) = inbox.next_message().await {
//!     println!("{}: {}", message.from, message.text().unwrap_or_default());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! When `send_text` returns a receipt, the message is durable and stored exactly once. If the connection breaks
//! earlier, the client reconnects and resends the message with the same `client_msg_no`, which the server uses to
//! detect duplicates.
//!
//! # What to use
//!
//! | for | use |
//! |---|---|
//! | a user or a bot | [`Client`] sends and [`Inbox`] receives; both keep working across reconnects |
//! | a user's history, edits and receipts | [`UserApi`], which calls the client API with the user's own token |
//! | a backend | [`Api`]: tokens, groups, members, history, and sending on behalf of any user |
//! | tests, load generators, gateways | [`Connection`]: a single connection that exposes every protocol event |
//! | a program without async | [`blocking`] |
//! | another runtime, a simulator | [`session`] and [`crypto`]: the sans-IO protocol, available without feature `net` |
#![forbid(unsafe_code)]

pub mod crypto;
pub mod session;

#[cfg(feature = "net")]
mod address;
#[cfg(feature = "net")]
mod api;
#[cfg(feature = "net")]
pub mod blocking;
#[cfg(feature = "net")]
mod client;
#[cfg(feature = "net")]
mod connection;
#[cfg(feature = "net")]
pub mod http;
#[cfg(feature = "net")]
pub mod limits;
#[cfg(feature = "net")]
mod message;
#[cfg(feature = "net")]
mod stream;
#[cfg(feature = "net")]
mod subscriptions;
#[cfg(feature = "net")]
pub mod sys;
#[cfg(feature = "net")]
pub mod tls;
#[cfg(feature = "net")]
pub mod wire;
#[cfg(feature = "net")]
mod worker;
#[cfg(feature = "net")]
pub mod ws;

pub use session::{Event, Login, OutgoingMessage};
pub use wukong_proto::hints::{Hint, HintTopic};
pub use wukong_proto::{Flags, ReasonCode, Recv, SendAck, Text};

#[cfg(feature = "net")]
pub use {
    api::{Api, ApiError, ChannelFlags, Conversation, HistoryRange, OnlineDevice, Page, SendOptions, Token},
    api::{Changes, ConversationPage, Edit, Reader, Readers, SettingsChange, UserApi, name_labels},
    client::{Client, EndReason, Inbox, Notification, SendError},
    connection::{ConnectError, Connection, RecvError},
    message::{Channel, Draft, Message, Receipt, text_payload},
    stream::StreamedText,
    subscriptions::SubscribeError,
    wukong_types as types,
};
