//! What the targets share: arbitrary bytes read as choices, and a node in memory that acts on them.

pub mod calls;
pub mod feed;
pub mod frames;
pub mod hooks;
pub mod node;
