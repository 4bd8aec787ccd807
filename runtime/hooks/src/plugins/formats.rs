//! The formats of the plugin host, for the golden files.

use super::{PluginRecords, PluginRpc, SharedState};
use wukong_net::formats::FormatVisitor;
use wukong_net::rpc::Base64Bytes;

/// Lists the types that are stored or sent to other nodes.
pub fn visit_formats(visitor: &mut impl FormatVisitor) {
    visitor.requests::<PluginRpc>("PluginRpc");
    visitor.response::<()>("PluginRefresh");
    visitor.response::<Base64Bytes>("PluginRoute");
    visitor.response::<SharedState>("PluginCache");
    visitor.json::<PluginRecords>("PLUGINS");
}
