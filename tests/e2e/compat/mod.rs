//! What back ends written against the reference rely on, line by line, against the real server. Each test is named in
//! `docs/reference/compatibility.md`, which the module `document` writes and checks.

mod any_node;
mod api_table;
mod channels;
mod conversations;
mod document;
mod events;
mod messages;
mod node;
mod permissions;
mod semantic_defects;
mod users;
mod world;
