//! A client of WuKongIM servers.
//!
//! Alice writes to Bob, and waits for an answer:
//!
//! ```no_run
//! use wukong_client::{Channel, Client, Login};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (alice, mut inbox) = Client::connect("127.0.0.1:5100", Login::new("alice")).await?;
//! let receipt = alice.say(&Channel::person("bob"), "are you there?").await?;
//! println!("the server has it, as message {} of this conversation", receipt.message_seq);
//!
//! while let Some(message) = inbox.message().await {
//!     println!("{}: {}", message.from, message.text().unwrap_or_default());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! When `say` returns a receipt, the message is on disk and will be there once, whatever crashes. When the connection
//! breaks before that, the client connects again and repeats the message under the same name, so that it is stored once.
//!
//! # What to use
//!
//! | for | use |
//! |---|---|
//! | a person, a bot | [`Client`] sends, [`Inbox`] receives; both outlive broken connections |
//! | a back end | [`Api`]: tokens, groups, members, messages in anybody's name, history |
//! | tests, load, gateways | [`Connection`]: one connection, each event of the protocol |
//! | a program without async | [`blocking`] |
//! | another runtime, a simulator | [`session`] and [`crypto`]: the protocol without IO; they are all there is without the feature `net` |
#![forbid(unsafe_code)]
#![warn(missing_docs)]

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
pub mod fresh;
#[cfg(feature = "net")]
pub mod limits;
#[cfg(feature = "net")]
mod message;
#[cfg(feature = "net")]
pub mod search;
#[cfg(feature = "net")]
pub mod wire;
#[cfg(feature = "net")]
mod worker;
#[cfg(feature = "net")]
pub mod ws;

pub use session::{Event, Login, Outgoing};
pub use wukong_proto::{Flags, ReasonCode, Recv, SendAck, Text};

#[cfg(feature = "net")]
pub use {
    api::{Api, ApiError, ChannelFlags, Conversation, History, OnlineDevice, Page, SendOptions, Token},
    client::{Client, Ended, Inbox, Notice, SendError},
    connection::{ConnectError, Connection, RecvError},
    message::{Channel, Draft, Message, Receipt, Streamed, text_payload},
};
