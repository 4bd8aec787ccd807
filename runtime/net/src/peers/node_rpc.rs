//! The transport for node RPC: one request and one response on a separate connection to the peer port.
//!
//! Both sides authenticate with the cluster secret. Node RPC needs neither a link (the long-lived connection between
//! two nodes) nor a running shard, so nodes use it to bootstrap a cluster. After bootstrap, node RPC carries the
//! traffic of plugins and search indexes, and operator requests that are meant for other nodes.

use super::handshake::{HandshakeError, refusal, unexpected};
use super::queue::{AbortOnDrop, SendQueue};
use super::secrets::ClusterSecrets;
use super::unauthenticated::{AUTH_TIMEOUT, CloseAllOnDrop, InboundConn, UnauthenticatedConns};
use super::wire::{self, Listener, PeerStream};
use super::{FRAME_MAX, LINGER_TIMEOUT, LINK_SETUP_TIMEOUT, expire_unauthenticated};
use crate::io_threads::IoThreads;
use crate::tls::Credentials;
use bytes::Bytes;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use wukong_api::ids::NodeId;
use wukong_api::rng::RngStream;
use wukong_proto::hello::{Handshake, RefusalCode};
use wukong_util::sync::lock;

/// Timeout for a node RPC, from opening the connection to receiving the response.
pub const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of inbound requests that are queued for the handler. A further request is dropped, and its stream is
/// closed without a response.
const QUEUED_REQUESTS_MAX: usize = 64;

/// The queue of inbound node RPCs. Each item is an encoded request and the sender for its encoded response.
pub type IncomingRpcs = mpsc::Receiver<(Bytes, oneshot::Sender<Bytes>)>;

/// The reason why a node RPC failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcTransportError {
    /// The two nodes have different cluster secrets.
    #[error("the cluster secrets differ. Use the same --cluster-secret on all nodes of the cluster")]
    SecretMismatch,
    /// Any other failure, with a description for the operator.
    #[error("{0}")]
    Failed(String),
}

/// Sends and accepts the node RPCs of this process.
pub struct RpcTransport {
    local_node: NodeId,
    secrets: ClusterSecrets,
    tls: Option<Arc<Credentials>>,
    nonce_rng: Mutex<RngStream>,
    requests: mpsc::Sender<(Bytes, oneshot::Sender<Bytes>)>,
}

impl RpcTransport {
    /// Creates the transport and its queue of inbound requests. `seed` is the RNG seed for the handshake nonces.
    #[must_use]
    pub fn new(
        local_node: NodeId,
        secrets: ClusterSecrets,
        seed: &[u8; 32],
        tls: Option<Arc<Credentials>>,
    ) -> (Arc<Self>, IncomingRpcs) {
        let (requests, incoming) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let nonce_rng = Mutex::new(RngStream::fork(seed, "enquiry nonces"));
        (Arc::new(Self { local_node, secrets, tls, nonce_rng, requests }), incoming)
    }

    /// Returns the TLS credentials for the peer port, if any. Links use the same port, so they must use the same
    /// credentials.
    #[must_use]
    pub fn tls(&self) -> Option<Arc<Credentials>> {
        self.tls.clone()
    }

    fn new_nonce(&self) -> [u8; 32] {
        let mut nonce = [0; 32];
        lock(&self.nonce_rng).fill(&mut nonce);
        nonce
    }

    /// Sends `request` to the node at `addr` (`host:port`) and returns the response. If `target` is set, only that
    /// node handles the request, because a stale DNS record can lead to another node of the cluster.
    ///
    /// # Errors
    /// Fails if the connection or the authentication fails, if `addr` leads to another node than `target`, or if no
    /// response arrives within `time_limit`.
    pub async fn call(
        &self,
        addr: &str,
        target: Option<NodeId>,
        request: Bytes,
        time_limit: Duration,
    ) -> Result<Bytes, RpcTransportError> {
        match timeout(time_limit, self.dial_and_call(addr, target, request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(HandshakeError::RefusedLocally(refusal) | HandshakeError::RefusedByPeer(refusal)))
                if refusal.code == RefusalCode::WrongSecret =>
            {
                Err(RpcTransportError::SecretMismatch)
            }
            Ok(Err(error)) => Err(RpcTransportError::Failed(error.to_string())),
            Err(_) => Err(RpcTransportError::Failed("the request timed out".to_owned())),
        }
    }

    async fn dial_and_call(&self, addr: &str, target: Option<NodeId>, request: Bytes) -> Result<Bytes, HandshakeError> {
        let guard = AbortOnDrop(SendQueue::new(FRAME_MAX));
        let incoming = wire::dial(addr, self.tls.as_ref(), guard.0.clone())
            .await
            .map_err(|error| HandshakeError::Transport(error.to_string()))?;
        let (mut stream, our_nonce) = (PeerStream { out: guard.0.clone(), incoming }, self.new_nonce());
        stream.send_handshake(&Handshake::NodeRpc { nonce: our_nonce, target: target.map(|node| node.0) });
        let Handshake::NodeRpc { nonce, .. } = stream.recv_handshake().await? else {
            return Err(unexpected("expected a NodeRpc nonce"));
        };
        stream.authenticate_as_dialer(&self.secrets.current, &our_nonce, &nonce).await?;
        let Handshake::Welcome = stream.recv_handshake().await? else { return Err(unexpected("expected Welcome")) };
        stream.incoming.mark_authenticated();
        stream.out.push([request]);
        recv_message(&mut stream).await
    }

    /// Serves an inbound node RPC and then closes the connection. `their_nonce` and `target` come from the stream's
    /// first message.
    pub(super) async fn accept(
        &self,
        mut stream: PeerStream,
        conn: &InboundConn,
        their_nonce: [u8; 32],
        target: Option<u16>,
    ) {
        let served = timeout(RPC_TIMEOUT, self.handle_request(&mut stream, conn, their_nonce, target)).await;
        if let Ok(Err(error)) = served {
            tracing::debug!(%error, "failed to serve node RPC");
            if let HandshakeError::RefusedLocally(refusal) = error {
                stream.send_handshake(&Handshake::Refused(refusal));
            }
        }
        close_gracefully(stream, conn, RPC_TIMEOUT).await;
    }

    async fn handle_request(
        &self,
        stream: &mut PeerStream,
        conn: &InboundConn,
        their_nonce: [u8; 32],
        target: Option<u16>,
    ) -> Result<(), HandshakeError> {
        let nonce = self.new_nonce();
        stream.send_handshake(&Handshake::NodeRpc { nonce, target: None });
        stream.authenticate_as_acceptor(conn, &self.secrets, &their_nonce, &nonce).await?;
        conn.mark_authenticated();
        if let Some(target) = target.filter(|target| *target != self.local_node.0) {
            let local = self.local_node;
            let reason = format!("dialed node {target}, but node {local} responded. The address is wrong or stale.");
            return Err(HandshakeError::RefusedLocally(refusal(RefusalCode::WrongNode, reason)));
        }
        stream.incoming.mark_authenticated();
        stream.out.set_bytes_max(FRAME_MAX);
        stream.send_handshake(&Handshake::Welcome);
        let (reply_to, response_rx) = oneshot::channel();
        // If the queue is full, `reply_to` is dropped together with the request, so the wait for the response fails
        // immediately.
        let _ = self.requests.try_send((recv_message(stream).await?, reply_to));
        let response = response_rx
            .await
            .map_err(|_| HandshakeError::Transport("the request was dropped without a response".to_owned()))?;
        stream.out.push([response]);
        Ok(())
    }

    /// Serves node RPCs, and rejects attempts to open a link, until the returned future is dropped. Used while the node
    /// is starting.
    ///
    /// `unauthenticated_max` is the maximum number of unauthenticated connections.
    ///
    /// # Errors
    /// Fails if the listener cannot be used.
    pub async fn serve_rpc_only(self: Arc<Self>, listener: Listener, unauthenticated_max: usize) -> io::Result<()> {
        let unauthenticated = UnauthenticatedConns::new(unauthenticated_max, AUTH_TIMEOUT, Arc::default());
        let tls = self.tls.clone();
        let on_stream: wire::StreamHandler = Arc::new(move |mut stream, conn| {
            let transport = self.clone();
            tokio::spawn(async move {
                let first_message = timeout(LINK_SETUP_TIMEOUT, stream.recv_handshake()).await;
                if let Ok(Ok(Handshake::NodeRpc { nonce, target })) = first_message {
                    return transport.accept(stream, &conn, nonce, target).await;
                }
                let reason = "the node is starting or waits to join; its output and its /readyz give the reason";
                stream.send_handshake(&Handshake::Refused(refusal(RefusalCode::Busy, reason)));
                close_gracefully(stream, &conn, LINGER_TIMEOUT).await;
            });
        });
        let threads = IoThreads::default();
        let _close_all = CloseAllOnDrop(&unauthenticated);
        tokio::select! {
            biased;
            result = wire::serve(listener, tls, unauthenticated.clone(), on_stream, &threads) => result,
            () = expire_unauthenticated(unauthenticated.clone()) => Ok(()),
        }
    }
}

async fn recv_message(stream: &mut PeerStream) -> Result<Bytes, HandshakeError> {
    stream
        .incoming
        .next()
        .await
        .map_err(|error| HandshakeError::Transport(error.to_string()))?
        .ok_or_else(|| HandshakeError::Transport("the node closed the stream; it is busy or shutting down".to_owned()))
}

/// Finishes sending, waits up to `time_limit` for the peer to close the stream, and then closes the connection. The
/// peer closes the stream once it has read everything.
async fn close_gracefully(mut stream: PeerStream, conn: &InboundConn, time_limit: Duration) {
    stream.out.close();
    let _ = timeout(time_limit, stream.incoming.next()).await;
    stream.out.abort();
    conn.close();
}
