//! The formats of the node RPCs about the cluster, for the golden files.

use super::rpc_access::MemberRequest;
use super::{ClusterRpc, JoinResponse, ProcessInfo};
use crate::formats::FormatVisitor;
use crate::rpc::{Base64Bytes, RpcError, encode_response};
use wukong_api::api::ChangeResponse;
use wukong_api::bootstrap::NodeInfo;
use wukong_api::clock::ClockStatus;

/// Lists the types that are stored or sent to other nodes.
pub fn visit_formats(visitor: &mut impl FormatVisitor) {
    visitor.json::<MemberRequest<String>>("MemberRequest");
    visitor.bytes("rpc/ok", encode_response(Ok(Base64Bytes::encode(&[0xfb, 0xff]))).into());
    visitor.bytes("rpc/error", encode_response::<()>(Err(RpcError::new("text"))).into());
    visitor.requests::<ClusterRpc>("ClusterRpc");
    visitor.response::<NodeInfo>("NodeInfo");
    visitor.response::<ProcessInfo>("ProcessInfo");
    visitor.json::<ClockStatus>("ClockStatus");
    visitor.response::<ChangeResponse>("ChangeCluster");
    visitor.response::<JoinResponse>("Join");
}
