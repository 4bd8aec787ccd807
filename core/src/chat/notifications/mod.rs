//! API calls for push notifications and mentions. [`crate::api::notifications`] describes their order.

pub(crate) mod blocks;
pub mod limits;
mod mentions;
mod pages;
mod prepare;
mod queue;
mod targets;
