//! The transport for node RPC: requests and their responses, on dedicated connections to the peer port. A connection
//! carries one request at a time. It is reused, because a TLS handshake costs far more than a request.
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
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use wukong_api::ids::NodeId;
use wukong_api::rng::RngStream;
use wukong_proto::hello::{Handshake, RefusalCode};
use wukong_util::sync::lock;

/// Timeout for a node RPC, including the time to open a connection.
pub const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum idle time of a connection that is reused.
const REUSE_IDLE_MAX: Duration = Duration::from_secs(2);
/// Time for which a node waits for the next request on a connection. It covers the transfer of the previous response,
/// the idle time and the transfer of the request, so the connection never closes during a valid call.
const NEXT_REQUEST_TIMEOUT: Duration = RPC_TIMEOUT.saturating_mul(2).saturating_add(REUSE_IDLE_MAX);
/// Maximum age of a connection that is reused, so that changes of certificates and DNS records take effect.
const REUSE_AGE_MAX: Duration = Duration::from_secs(60);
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

/// An authenticated connection to another node. Dropping it closes the connection.
struct OutboundConn {
    addr: String,
    target: Option<NodeId>,
    stream: PeerStream,
    opened_at: Instant,
    used_at: Instant,
    _guard: AbortOnDrop,
}

impl OutboundConn {
    /// Returns whether the connection is recent, and the other node has not closed it.
    fn is_reusable(&mut self) -> bool {
        self.used_at.elapsed() < REUSE_IDLE_MAX
            && self.opened_at.elapsed() < REUSE_AGE_MAX
            && self.stream.incoming.poll_next(&mut Context::from_waker(Waker::noop())).is_pending()
    }
}

/// Sends and accepts the node RPCs of this process.
pub struct RpcTransport {
    local_node: NodeId,
    secrets: ClusterSecrets,
    tls: Option<Arc<Credentials>>,
    nonce_rng: Mutex<RngStream>,
    requests: mpsc::Sender<(Bytes, oneshot::Sender<Bytes>)>,
    /// The connections without a request. A call dials only if none of them has its address and target, so the limits
    /// on requests in flight also limit the connections.
    idle_conns: Mutex<Vec<OutboundConn>>,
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
        (Arc::new(Self { local_node, secrets, tls, nonce_rng, requests, idle_conns: Mutex::default() }), incoming)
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
        match timeout(time_limit, self.exchange(addr, target, request)).await {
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

    /// Sends `request` on an idle or a new connection. The connection becomes idle only after the response has arrived,
    /// so a late response cannot reach another call.
    async fn exchange(&self, addr: &str, target: Option<NodeId>, request: Bytes) -> Result<Bytes, HandshakeError> {
        let mut conn = match self.take_idle_conn(addr, target) {
            Some(conn) => conn,
            None => self.dial(addr, target).await?,
        };
        conn.stream.out.push([request]);
        let response = recv_message(&mut conn.stream).await?;
        // Without a target, the next call may be meant for another node behind the same address.
        if target.is_some() {
            lock(&self.idle_conns).push(OutboundConn { used_at: Instant::now(), ..conn });
        }
        Ok(response)
    }

    fn take_idle_conn(&self, addr: &str, target: Option<NodeId>) -> Option<OutboundConn> {
        let mut conns = lock(&self.idle_conns);
        conns.retain_mut(OutboundConn::is_reusable);
        let index = conns.iter().rposition(|conn| conn.addr == addr && conn.target == target)?;
        Some(conns.remove(index))
    }

    async fn dial(&self, addr: &str, target: Option<NodeId>) -> Result<OutboundConn, HandshakeError> {
        let guard = AbortOnDrop(SendQueue::new(FRAME_MAX));
        let incoming = wire::dial(addr, self.tls.as_ref(), guard.0.clone())
            .await
            .map_err(|error| HandshakeError::Transport(error.to_string()))?;
        let mut stream = PeerStream { out: guard.0.clone(), incoming };
        let our_nonce = self.new_nonce();
        stream.send_handshake(&Handshake::NodeRpc { nonce: our_nonce, target: target.map(|node| node.0) });
        let Handshake::NodeRpc { nonce, .. } = stream.recv_handshake().await? else {
            return Err(unexpected("expected a NodeRpc nonce"));
        };
        stream.authenticate_as_dialer(&self.secrets.current, &our_nonce, &nonce).await?;
        let Handshake::Welcome = stream.recv_handshake().await? else { return Err(unexpected("expected Welcome")) };
        stream.incoming.mark_authenticated();
        let now = Instant::now();
        Ok(OutboundConn { addr: addr.to_owned(), target, stream, opened_at: now, used_at: now, _guard: guard })
    }

    /// Serves inbound node RPCs until the connection fails or is idle, and then closes it. `their_nonce` and `target`
    /// come from the stream's first message.
    pub(super) async fn accept(
        &self,
        mut stream: PeerStream,
        conn: &InboundConn,
        their_nonce: [u8; 32],
        target: Option<u16>,
    ) {
        match timeout(RPC_TIMEOUT, self.authenticate(&mut stream, conn, their_nonce, target)).await {
            Ok(Ok(())) => while self.serve_request(&mut stream).await.is_some() {},
            Ok(Err(error)) => {
                tracing::debug!(%error, "failed to accept a connection for node RPCs");
                if let HandshakeError::RefusedLocally(refusal) = error {
                    stream.send_handshake(&Handshake::Refused(refusal));
                }
            }
            Err(_) => {}
        }
        close_gracefully(stream, conn, RPC_TIMEOUT).await;
    }

    async fn authenticate(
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
        Ok(())
    }

    /// Serves the next request. Returns `None` if no request arrives in time, or if it gets no response in time.
    async fn serve_request(&self, stream: &mut PeerStream) -> Option<()> {
        let request = timeout(NEXT_REQUEST_TIMEOUT, recv_message(stream)).await.ok()?.ok()?;
        let (reply_to, response) = oneshot::channel();
        self.requests.try_send((request, reply_to)).ok()?;
        let response = timeout(RPC_TIMEOUT, response).await.ok()?.ok()?;
        stream.out.push([response]);
        Some(())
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
