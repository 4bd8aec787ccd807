//! Slot commands that change a stored message: its events, edits, recall and deletion.

pub mod events;
pub mod update_hooks;
pub mod updates;
