//! Tests that the real server behaves as backends written for upstream WuKongIM expect.
//!
//! The modules `api_table` and `semantic_defects` map each item of the spec to its tests. The module `document`
//! generates docs/reference/compatibility.md from those tables.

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
