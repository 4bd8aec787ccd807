//! Tests that the real server is compatible with backends that were written for upstream WuKongIM.
//!
//! The modules `api_table`, `api_checklist` and `semantic_defects` map the routes, requirements and upstream defects
//! to their tests. The module `document` generates docs/reference/compatibility.md from those tables.

mod any_node;
mod api_checklist;
mod api_table;
mod channels;
mod conversation_list;
mod conversation_settings;
mod conversations;
mod document;
mod events;
mod messages;
mod node;
mod permissions;
mod receipts;
mod semantic_defects;
mod send_ban;
mod updates;
mod users;
mod world;
