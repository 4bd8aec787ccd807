//! What back ends written against the reference rely on, line by line, against the real server. Each test is named in
//! `docs/compatibility.md`, which the module `document` writes and checks.

mod any_node;
mod channels;
mod conversations;
mod document;
mod events;
mod messages;
mod node;
mod rights;
mod semantics;
mod table;
mod users;
mod world;
