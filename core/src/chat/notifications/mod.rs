//! API calls for push notifications and mentions. [`crate::api::notifications`] describes their order.

pub(crate) mod blocks;
mod group_mentions;
pub mod limits;
mod mentions;
mod pages;
mod prepare;
mod queue;
mod targets;
