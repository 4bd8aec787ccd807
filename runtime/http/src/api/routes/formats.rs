//! The formats of the HTTP routes, the console and monitoring, for the golden files.

use super::hooks;
use super::rpc::ApiRpc;
use crate::auth::StoredState;
use crate::jwt::jwks_file::StoredJwks;
use wukong_api::status::SlotReport;
use wukong_net::formats::FormatVisitor;
use wukong_services::inspect::ListPage;
use wukong_services::monitor::{Sample, StatsReport, TimelineResult};
use wukong_types::hooks::calls::HookCall;
use wukong_types::hooks::plugins::{Plugin, PluginFile};
use wukong_types::inspect::{ChannelSummary, Device, ListMembership, LocateResult, ReadPosition, UserSummary};
use wukong_types::node::Varz;
use wukong_types::notifications::PushServiceStatus;
use wukong_types::timeline::StepDetails;
use wukong_types::users::connections::ConnectionPage;

/// Lists the types that are stored or sent to other nodes.
pub fn visit_formats(visitor: &mut impl FormatVisitor) {
    visitor.requests::<ApiRpc>("ApiRpc");
    visitor.response::<ConnectionPage>("Connz");
    visitor.response::<Varz>("Varz");
    visitor.response::<StatsReport>("Stats");
    visitor.response::<Vec<Option<Sample>>>("History");
    visitor.response::<TimelineResult>("Timeline");
    visitor.json::<StepDetails>("StepDetails");
    visitor.response::<()>("CloseConn");
    visitor.response::<hooks::ReceiverStates>("Hooks");
    visitor.response::<Vec<HookCall>>("HookCalls");
    visitor.response::<Vec<PushServiceStatus>>("Notifications");
    // A query without slots returns null. Otherwise the type depends on the query.
    visitor.response::<()>("Inspect");
    visitor.response::<ListPage<ChannelSummary>>("Inspect/Channels");
    visitor.response::<ListPage<UserSummary>>("Inspect/Users");
    visitor.response::<LocateResult>("Inspect/Message");
    visitor.response::<Vec<Device>>("Inspect/Devices");
    visitor.response::<Option<ReadPosition>>("Inspect/Position");
    visitor.response::<ListMembership>("Inspect/Lists");
    visitor.response::<Vec<SlotReport>>("Slots");
    visitor.response::<Vec<PluginFile>>("PluginFiles");
    visitor.response::<Vec<Plugin>>("Plugins");
    visitor.response::<()>("Uninstall");
    visitor.json::<StoredState>("CONSOLE");
    visitor.json::<StoredJwks>("JWKS");
    visitor.postcard::<Sample>("history");
}
