//! The messages that `build.rs` generates from `protobuf/peer.proto`, and the limits of their lists.
//!
//! This module defines only the wire format. The types with the same names in `wukong-raft`, `wukong-base` and
//! `wukong-api` define the behavior. A oneof field decodes as `None` if its variant is unknown to this build.

use super::list::{Element, List};
use super::{LOG_ITEMS_MAX, PACK_ROWS_MAX, REPLICAS_MAX};

pub use self::group_item::{Group, Message as GroupMessage};
pub use self::item::Kind as ItemKind;
pub use self::log_item::Kind as LogItemKind;

include!(concat!(env!("OUT_DIR"), "/wukong.peer.rs"));

/// A list of at most [`REPLICAS_MAX`] replicas.
pub type Replicas = ReplicaList;
type ReplicaList = List<Replica, REPLICAS_MAX>;
type LogItemList = List<LogItem, LOG_ITEMS_MAX>;
type RowList = List<Row, PACK_ROWS_MAX>;

impl Element for Replica {}
impl Element for LogItem {}
impl Element for Row {}

impl Element for Item {
    fn weight(&self) -> usize {
        let Some(ItemKind::Group(GroupItem { message: Some(message), .. })) = &self.kind else { return 1 };
        match message {
            GroupMessage::Items(Items { items, .. }) | GroupMessage::LogItems(LogItems { items, .. }) => {
                1 + items.0.len()
            }
            _ => 1,
        }
    }
}
