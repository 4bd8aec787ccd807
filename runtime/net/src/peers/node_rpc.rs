//! One question of a process to another and its answer, on a connection of their own at the peers' port. Both prove the cluster's secret.
//!
//! It needs no link and no shard, so nodes found a cluster with it; later it carries what an operator asks of another node, and what
//! plugins and the indexes of search exchange.

use super::handshake::{HandshakeError, refusal, unexpected};
use super::queue::{AbortOnDrop, SendQueue};
use super::unauthenticated::{AUTH_TIMEOUT, CloseAllOnDrop, InboundConn, UnauthenticatedConns};
use super::wire::{self, Listener, PeerStream};
use super::{FRAME_MAX, LINGER_TIMEOUT, LINK_SETUP_TIMEOUT, expire_unauthenticated};
use crate::tls::Credentials;
use bytes::Bytes;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use wukong_api::ids::LinkClass;
use wukong_api::rng::RngStream;
use wukong_proto::hello::{Handshake, RefusalCode};
use wukong_util::sync::lock;

/// From the connection to the answer, at most.
pub const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Questions that wait for whoever answers them; more are refused.
const QUEUED_REQUESTS_MAX: usize = 64;

/// Questions of other nodes, each with the way back.
pub type IncomingRpcs = mpsc::Receiver<(Bytes, oneshot::Sender<Bytes>)>;

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RpcTransportError {
    SecretMismatch,
    Failed(String),
}

impl fmt::Display for RpcTransportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SecretMismatch => {
                "the cluster secrets differ. Give all nodes of the cluster the same --cluster-secret"
            }
            Self::Failed(reason) => reason,
        })
    }
}

/// This process's end of all enquiries.
pub struct RpcTransport {
    secret: Vec<u8>,
    tls: Option<Arc<Credentials>>,
    nonce_rng: Mutex<RngStream>,
    requests: mpsc::Sender<(Bytes, oneshot::Sender<Bytes>)>,
}

impl RpcTransport {
    /// `seed` is the root of the nonces.
    #[must_use]
    pub fn new(secret: &[u8], seed: &[u8; 32], tls: Option<Arc<Credentials>>) -> (Arc<Self>, IncomingRpcs) {
        let (requests, incoming) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let nonce_rng = Mutex::new(RngStream::fork(seed, "enquiry nonces"));
        (Arc::new(Self { secret: secret.to_vec(), tls, nonce_rng, requests }), incoming)
    }

    /// What it shows to other nodes. Links come to the same port, and need the same.
    #[must_use]
    pub fn tls(&self) -> Option<Arc<Credentials>> {
        self.tls.clone()
    }

    fn new_nonce(&self) -> [u8; 32] {
        let mut nonce = [0; 32];
        lock(&self.nonce_rng).fill(&mut nonce);
        nonce
    }

    /// Asks whoever listens at `addr`.
    ///
    /// # Errors
    /// No answer within `most`.
    pub async fn call(&self, addr: &str, request: Bytes, time_limit: Duration) -> Result<Bytes, RpcTransportError> {
        match timeout(time_limit, self.dial_and_call(addr, request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(HandshakeError::RefusedLocally(refusal) | HandshakeError::RefusedByPeer(refusal)))
                if refusal.code == RefusalCode::WrongSecret =>
            {
                Err(RpcTransportError::SecretMismatch)
            }
            Ok(Err(error)) => Err(RpcTransportError::Failed(error.to_string())),
            Err(_) => Err(RpcTransportError::Failed("no answer in time".to_owned())),
        }
    }

    async fn dial_and_call(&self, addr: &str, request: Bytes) -> Result<Bytes, HandshakeError> {
        let guard = AbortOnDrop(SendQueue::new(FRAME_MAX));
        let incoming = wire::dial(addr, self.tls.as_ref(), LinkClass::Bulk, guard.0.clone())
            .await
            .map_err(HandshakeError::Transport)?;
        let (mut stream, our_nonce) = (PeerStream { out: guard.0.clone(), incoming }, self.new_nonce());
        stream.send_handshake(&Handshake::NodeRpc { nonce: our_nonce });
        let Handshake::NodeRpc { nonce } = stream.recv_handshake().await? else {
            return Err(unexpected("no nonce"));
        };
        stream.authenticate_as_dialer(&self.secret, &our_nonce, &nonce).await?;
        let Handshake::Welcome = stream.recv_handshake().await? else { return Err(unexpected("not a welcome")) };
        stream.incoming.mark_authenticated();
        stream.out.push([request]);
        recv_message(&mut stream).await
    }

    /// Serves a stream that began as an enquiry with this nonce, to its end.
    pub(super) async fn accept(&self, mut stream: PeerStream, conn: &InboundConn, their_nonce: [u8; 32]) {
        if let Ok(Err(error)) = timeout(RPC_TIMEOUT, self.handle_request(&mut stream, conn, their_nonce)).await {
            tracing::debug!("an enquiry was not answered: {error}");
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
    ) -> Result<(), HandshakeError> {
        let nonce = self.new_nonce();
        stream.send_handshake(&Handshake::NodeRpc { nonce });
        stream.authenticate_as_acceptor(&self.secret, &their_nonce, &nonce).await?;
        conn.mark_authenticated();
        stream.incoming.mark_authenticated();
        stream.out.set_bytes_max(FRAME_MAX);
        stream.send_handshake(&Handshake::Welcome);
        let (reply_to, response_rx) = oneshot::channel();
        // A question that finds no room is dropped with its way back, which the next line sees.
        let _ = self.requests.try_send((recv_message(stream).await?, reply_to));
        let response = response_rx.await.map_err(|_| HandshakeError::Transport("nobody took it".to_owned()))?;
        stream.out.push([response]);
        Ok(())
    }

    /// Takes enquiries, and no links, until it is dropped. `places` are those for strangers.
    ///
    /// # Errors
    /// The listener cannot be used.
    pub async fn serve_rpc_only(self: Arc<Self>, listener: Listener, unauthenticated_max: usize) -> io::Result<()> {
        let unauthenticated = UnauthenticatedConns::new(unauthenticated_max, AUTH_TIMEOUT, Arc::default());
        let tls = self.tls.clone();
        let on_stream: wire::StreamHandler = Arc::new(move |mut stream, conn| {
            let transport = self.clone();
            tokio::spawn(async move {
                if let Ok(Ok(Handshake::NodeRpc { nonce })) = timeout(LINK_SETUP_TIMEOUT, stream.recv_handshake()).await
                {
                    return transport.accept(stream, &conn, nonce).await;
                }
                stream.send_handshake(&Handshake::Refused(refusal(RefusalCode::Busy, "that node is still starting")));
                close_gracefully(stream, &conn, LINGER_TIMEOUT).await;
            });
        });
        let (_shutdown_tx, shutdown) = watch::channel(false);
        let _close_all = CloseAllOnDrop(&unauthenticated);
        tokio::select! {
            biased;
            result = wire::serve(listener, tls, unauthenticated.clone(), on_stream, shutdown) => result,
            () = expire_unauthenticated(unauthenticated.clone()) => Ok(()),
        }
    }
}

async fn recv_message(stream: &mut PeerStream) -> Result<Bytes, HandshakeError> {
    stream
        .incoming
        .next()
        .await
        .map_err(HandshakeError::Transport)?
        .ok_or_else(|| HandshakeError::Transport("it is busy, or stops".to_owned()))
}

/// The other side ends the stream when it has read all.
async fn close_gracefully(mut stream: PeerStream, conn: &InboundConn, time_limit: Duration) {
    stream.out.close();
    let _ = timeout(time_limit, stream.incoming.next()).await;
    stream.out.abort();
    conn.close();
}
