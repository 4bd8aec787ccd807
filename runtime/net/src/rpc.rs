//! The encoding of node RPCs: requests from one node's process to another. They do not pass through the shards.
//!
//! Each feature, such as backup or search, declares its requests as an enum that implements [`Rpc`]. A request is sent
//! as JSON, and the name of its variant serves as the method name. Variant names are therefore part of the wire format,
//! and must be unique among all these enums. A response is the JSON of a `Result<T, RpcError>`. `serve_node_rpc` in
//! `wukong-http` dispatches each request to its handler. Between members, `cluster/rpc_access.rs` wraps each request
//! with the cluster id and the stores of both ends.

use crate::peers::{FRAME_MAX, RpcTransport, RpcTransportError};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use wukong_api::ids::NodeId;

/// An enum that lists the node RPC requests of one feature.
pub trait Rpc: Serialize + Send + Sync + 'static {
    /// Returns the class whose concurrency limit applies to this request.
    fn class(&self) -> RpcClass {
        RpcClass::General
    }
}

/// The concurrency class of a node RPC. Each class has its own limit of requests in flight, so that slow requests do
/// not delay the short requests of operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RpcClass {
    /// Short requests.
    General,
    /// Writes to a search index.
    Index,
    /// Large disk reads, and requests that wait for a plugin.
    Slow,
}

/// The error for a request that got no response, or that the other node rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{msg}")]
#[serde(transparent)]
pub struct RpcError {
    /// A message for the operator that names the node and the cause.
    pub msg: String,
}

impl RpcError {
    /// Creates an error with the given message.
    pub fn new(msg: impl Into<String>) -> Self {
        Self { msg: msg.into() }
    }
}

/// Binary data in a node RPC request or response, serialized as a base64 string.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Base64Bytes(String);

impl Base64Bytes {
    /// The error message for data from another node that cannot be decoded.
    pub const DECODE_ERROR: &str = "cannot decode data from another node; check that all nodes run the same version";

    /// Encodes `bytes` as standard base64 with padding.
    #[must_use]
    pub fn encode(bytes: &[u8]) -> Self {
        Self(STANDARD.encode(bytes))
    }

    /// Returns the decoded bytes, or `None` if the string is not valid base64.
    #[must_use]
    pub fn decode(&self) -> Option<Vec<u8>> {
        STANDARD.decode(&self.0).ok()
    }
}

/// Sends `request` to the node at `addr` and decodes the response. `target` is the node that must handle the request,
/// or `None` for any node.
///
/// # Errors
/// Fails if the connection fails, no response arrives within `timeout`, the response cannot be decoded, or the node
/// rejects the request.
pub async fn call<T: DeserializeOwned>(
    request: &(impl Serialize + Sync),
    transport: &RpcTransport,
    addr: &str,
    target: Option<NodeId>,
    timeout: Duration,
) -> Result<T, RpcTransportError> {
    let invalid = |e: serde_json::Error| {
        RpcTransportError::Failed(format!("invalid node RPC message ({e}); check that all nodes run the same version"))
    };
    let response = transport.call(addr, target, serde_json::to_vec(request).map_err(invalid)?.into(), timeout).await?;
    serde_json::from_slice::<Result<T, RpcError>>(&response)
        .map_err(invalid)?
        .map_err(|e| RpcTransportError::Failed(e.msg))
}

/// Decodes a request. Returns `None` if the request is malformed or is not a variant of `R`.
#[must_use]
pub fn decode<R: Rpc + DeserializeOwned>(request: &[u8]) -> Option<R> {
    serde_json::from_slice(request).ok()
}

/// Encodes a response. A response that exceeds the frame limit is replaced by an error.
pub fn encode_response<T: Serialize>(response: Result<T, RpcError>) -> Bytes {
    let bytes = serde_json::to_vec(&response).ok().filter(|bytes| bytes.len() <= FRAME_MAX);
    bytes.map_or(
        Bytes::from_static(br#"{"Err":"the response is too large; request less data, or query that node directly"}"#),
        Bytes::from,
    )
}

/// Deserializes a list without the elements that this version cannot decode. Use it with `deserialize_with` for a
/// status list to which a newer version may add kinds of elements.
///
/// # Errors
/// Fails if the value is not a list.
pub fn skip_unknown<'de, D: serde::Deserializer<'de>, T: DeserializeOwned>(list: D) -> Result<Vec<T>, D::Error> {
    let elements = Vec::<serde_json::Value>::deserialize(list)?;
    Ok(elements.into_iter().filter_map(|element| serde_json::from_value(element).ok()).collect())
}
