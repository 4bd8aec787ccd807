//! The API calls of the chat features, with one module per feature. [`crate::call`] runs them.
//!
//! A feature has the same name here, in `wukong_api::api`, in `wukong_store::tables`, in the HTTP routes and in
//! `wukong-types`.

pub mod conversations;
pub mod files;
pub mod members;
pub mod messages;
pub mod notifications;
mod pins;
pub mod reactions;
pub mod receipts;
mod reports;
pub(crate) mod users;

pub use receipts::ReceiptCounters;

use crate::call::CallEnv;
use crate::ids::SlotId;
use crate::store::QueryResult;
use alloc::vec::Vec;
use conversations::commands::NewestSyncs;
use conversations::page_orders::PageOrders;
use members::notices::Notices;
use reactions::ReactionHints;
use users::index_pass::IndexPass;
use users::profile_hints::ProfileHints;

/// The memory that the chat features of a shard keep between calls.
#[derive(Clone, Debug, Default)]
pub struct ChatState {
    pub newest_syncs: NewestSyncs,
    pub notices: Notices,
    pub page_orders: PageOrders,
    pub reaction_hints: ReactionHints,
    pub profile_hints: ProfileHints,
    pub index_pass: IndexPass,
}

/// The handlers of the features' timers and loads. [`crate::call`] imports nothing else from this module.
impl ChatState {
    pub(crate) fn on_profile_hints_timer(env: &mut CallEnv<'_>) {
        ProfileHints::on_timer(env);
    }

    pub(crate) fn on_index_pass_timer(env: &mut CallEnv<'_>) {
        IndexPass::on_timer(env);
    }

    pub(crate) fn on_notices_timer(env: &mut CallEnv<'_>) {
        members::notices::on_timer(env);
    }

    pub(crate) fn on_notices_page(env: &mut CallEnv<'_>, slot: SlotId, results: Option<Vec<QueryResult>>) {
        members::notices::on_page(env, slot, results);
    }
}
