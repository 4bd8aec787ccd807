//! What back ends written against the reference rely on, line by line, against the real server. Each test is named in
//! `docs/compatibility.md`, which the module `document` writes and checks.

#[path = "compat/any_node.rs"]
mod any_node;
#[path = "compat/channels.rs"]
mod channels;
#[path = "compat/conversations.rs"]
mod conversations;
#[path = "compat/document.rs"]
mod document;
#[path = "compat/events.rs"]
mod events;
#[path = "compat/messages.rs"]
mod messages;
#[path = "compat/node.rs"]
mod node;
#[path = "compat/rights.rs"]
mod rights;
#[path = "compat/semantics.rs"]
mod semantics;
#[path = "compat/table.rs"]
mod table;
#[path = "compat/users.rs"]
mod users;
#[path = "compat/world.rs"]
mod world;
