//! The handshake on a new stream between two nodes. The *link* between two nodes consists of one stream per
//! [`LinkClass`].
//!
//! The *dialer* opens the stream, and the *acceptor* accepts it. The handshake has three steps:
//!
//! 1. Both sides identify themselves with a `Hello`.
//! 2. Both sides prove that they know the cluster secret. The dialer sends its proof first.
//! 3. The acceptor sends `Welcome`.
//!
//! Either side can reject the stream with a reason.
//!
//! Among other fields, a `Hello` contains the *store id* of the node's data directory and the node's *incarnation*: the
//! number of times that a process has started on that directory. The dialer's `Hello` also contains a *fingerprint* of
//! the settings that must be equal on all nodes with the same settings revision.

use super::LocalProcess;
use super::link_manager::LinkManager;
use super::secrets::{ClusterSecrets, fingerprint, keyed_mac};
use super::unauthenticated::InboundConn;
use super::wire::PeerStream;
use bytes::Bytes;
use hmac::{Hmac, Mac};
use sha2::Sha256;
use std::fmt;
use wukong_api::bootstrap::SharedSettings;
use wukong_api::ids::{Incarnation, LinkClass, NodeId, PeerProcess, StoreId};
use wukong_proto::hello::{
    Handshake, Hello, Refusal, RefusalCode, Side, WIRE_VERSION_MAX, WIRE_VERSION_MIN, common_wire_version, transcript,
};

/// The remote process and the purpose of a stream, as announced in the peer's `Hello`.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamInfo {
    pub process: PeerProcess,
    pub class: LinkClass,
    /// Identifies the link that the stream belongs to. Chosen by the dialer.
    pub link_id: u64,
}

/// The reason why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    /// The connection failed or was closed.
    #[error("{0}")]
    Transport(String),
    /// The peer rejected the stream.
    #[error("rejected by the peer: {0}")]
    RefusedByPeer(Refusal),
    /// This node rejected the stream. The caller sends the refusal to the peer.
    #[error("{0}")]
    RefusedLocally(Refusal),
}

pub(super) fn refusal(code: RefusalCode, reason: impl Into<String>) -> Refusal {
    Refusal { code, reason: reason.into().into() }
}

/// Returns the error for a protocol violation during the handshake.
pub(super) fn unexpected(description: impl fmt::Display) -> HandshakeError {
    HandshakeError::RefusedLocally(refusal(RefusalCode::Other, format!("invalid handshake: {description}")))
}

/// A proof that one side knows the cluster secret: the HMAC-SHA256 of the handshake transcript, keyed with the secret.
/// The transcript contains the side that gives the proof and the bytes that both sides have exchanged.
struct Authenticator(Hmac<Sha256>);

impl Authenticator {
    fn new(secret: &str, side: Side, dialer_bytes: &[u8], acceptor_bytes: &[u8]) -> Self {
        Self(keyed_mac(secret).chain_update(transcript(side, dialer_bytes, acceptor_bytes)))
    }

    fn finalize(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.finalize().into_bytes())
    }

    /// Compares `proof` with the expected value in constant time.
    fn matches(self, proof: &[u8]) -> bool {
        self.0.verify_slice(proof).is_ok()
    }
}

fn wrong_secret() -> HandshakeError {
    let reason = "the cluster secrets differ. Use the same --cluster-secret on all nodes of the cluster. To replace \
                  it, first set the new one as --cluster-accepted-secret on all nodes.";
    HandshakeError::RefusedLocally(refusal(RefusalCode::WrongSecret, reason))
}

/// Returns the value of [`Hello::settings`].
fn setting_fingerprints(secret: &str, settings: &SharedSettings) -> Vec<u64> {
    let half = |text: &str| fingerprint(secret, text) >> 32;
    settings.iter().map(|(key, value)| half(key) << 32 | half(&format!("{key}={value}"))).collect()
}

/// Returns whether a setting has different values. A setting that only one side has comes from a newer version.
fn has_conflict(theirs: &[u64], ours: &[u64]) -> bool {
    theirs.iter().any(|other| !ours.contains(other) && ours.iter().any(|own| own >> 32 == other >> 32))
}

impl LocalProcess {
    fn hello(&self, class: LinkClass, link_id: u64, manager: &LinkManager) -> Hello {
        Hello {
            cluster: self.cluster,
            node: self.node.0,
            store: self.store.0,
            incarnation: self.incarnation.0,
            shards: self.shard_map.shards,
            shard_period: self.shard_map.period,
            wire_min: WIRE_VERSION_MIN,
            wire_max: WIRE_VERSION_MAX,
            class: class as u8,
            link: link_id,
            settings: setting_fingerprints(&manager.secrets.current, &manager.admission.settings),
            settings_revision: manager.admission.settings_revision,
            nonce: manager.new_nonce(),
        }
    }

    /// Validates the peer's `Hello`. The peer is not authenticated yet at this point.
    fn check_hello(&self, ours: &Hello, theirs: &Hello) -> Result<StreamInfo, Refusal> {
        if theirs.cluster != self.cluster {
            return Err(refusal(
                RefusalCode::ClusterMismatch,
                format!(
                    "node {} belongs to cluster {:032x}, but node {} belongs to cluster {:032x}. Correct the address \
                     in --peer, or start the node with its data directory for this cluster.",
                    theirs.node, theirs.cluster, self.node, self.cluster
                ),
            ));
        }
        if theirs.node == self.node.0 {
            let reason = format!(
                "both ends of the connection have node id {}. Give each node its own --node-id and data directory, and \
                 check that --peer does not point a node at itself.",
                self.node
            );
            return Err(refusal(RefusalCode::SelfConnection, reason));
        }
        if theirs.store == self.store.0 {
            let reason = format!(
                "nodes {} and {} have the same store id {}, so a data directory was copied. Start one of them with an \
                 empty data directory.",
                self.node,
                theirs.node,
                store_hex(self.store)
            );
            return Err(refusal(RefusalCode::DuplicateStore, reason));
        }
        let Some(wire_version) = common_wire_version(ours, theirs) else {
            let reason = format!(
                "no common peer protocol version: node {} supports {} to {}, and node {} supports {} to {}. Upgrade \
                 the older node.",
                self.node, ours.wire_min, ours.wire_max, theirs.node, theirs.wire_min, theirs.wire_max
            );
            return Err(refusal(RefusalCode::NoCommonVersion, reason));
        };
        let process = PeerProcess {
            node: NodeId(theirs.node),
            store: StoreId(theirs.store),
            incarnation: Incarnation(theirs.incarnation),
            shards: theirs.shards,
            shard_period: theirs.shard_period,
            wire_version,
            link: theirs.link,
        };
        let class =
            LinkClass::from_u8(theirs.class).ok_or_else(|| refusal(RefusalCode::Other, "unknown link class"))?;
        Ok(StreamInfo { process, class, link_id: theirs.link })
    }
}

pub(super) fn store_hex(store: StoreId) -> String {
    format!("{:032x}", store.0)
}

impl PeerStream {
    pub(super) fn send_handshake(&self, message: &Handshake) {
        self.out.push([message.encode()]);
    }

    /// Sends the dialer's proof of the secret, then verifies the acceptor's proof.
    ///
    /// Both proofs cover `dialer_bytes` and `acceptor_bytes`. For the stream of a link, these are the encoded `Hello`
    /// messages of the two sides. For a node RPC (a single request to another node), they are the nonces of the two
    /// sides.
    pub(super) async fn authenticate_as_dialer(
        &mut self,
        secret: &str,
        dialer_bytes: &[u8],
        acceptor_bytes: &[u8],
    ) -> Result<(), HandshakeError> {
        self.send_handshake(&Handshake::Authenticator(
            Authenticator::new(secret, Side::Dial, dialer_bytes, acceptor_bytes).finalize(),
        ));
        let proof = self.recv_proof().await?;
        let is_valid = Authenticator::new(secret, Side::Accept, dialer_bytes, acceptor_bytes).matches(&proof);
        is_valid.then_some(()).ok_or_else(wrong_secret)
    }

    /// Verifies the dialer's proof of the secret, then sends the acceptor's proof. An unauthenticated dialer therefore
    /// never receives a value that is derived from the secret. Returns the secret that the dialer has used.
    pub(super) async fn authenticate_as_acceptor<'a>(
        &mut self,
        conn: &InboundConn,
        secrets: &'a ClusterSecrets,
        dialer_bytes: &[u8],
        acceptor_bytes: &[u8],
    ) -> Result<&'a str, HandshakeError> {
        let proof = self.recv_proof().await?;
        let authenticator = |secret: &str, side| Authenticator::new(secret, side, dialer_bytes, acceptor_bytes);
        let find_secret = || secrets.all().find(|secret| authenticator(secret, Side::Dial).matches(&proof));
        let secret = conn.check_secret(find_secret).await.ok_or_else(wrong_secret)?;
        self.send_handshake(&Handshake::Authenticator(authenticator(secret, Side::Accept).finalize()));
        Ok(secret)
    }

    async fn recv_proof(&mut self) -> Result<Bytes, HandshakeError> {
        match self.recv_handshake().await? {
            Handshake::Authenticator(proof) => Ok(proof),
            _ => Err(unexpected("expected Authenticator")),
        }
    }

    /// Receives the next handshake message. A refusal from the peer is returned as an error.
    pub(super) async fn recv_handshake(&mut self) -> Result<Handshake, HandshakeError> {
        match self.incoming.next().await {
            Ok(Some(message)) => match Handshake::decode(&message).map_err(unexpected)? {
                Handshake::Refused(refusal) => Err(HandshakeError::RefusedByPeer(refusal)),
                message => Ok(message),
            },
            Ok(None) => Err(HandshakeError::Transport("the peer closed the stream".to_owned())),
            Err(error) => Err(HandshakeError::Transport(error.to_string())),
        }
    }
}

/// Runs the dialer's side of the handshake, up to and including the receipt of `Welcome`.
pub(super) async fn dial(
    manager: &LinkManager,
    stream: &mut PeerStream,
    dialed_node: NodeId,
    class: LinkClass,
    link_id: u64,
) -> Result<StreamInfo, HandshakeError> {
    let local = &manager.local;
    let ours = local.hello(class, link_id, manager);
    let our_hello = ours.encode();
    stream.send_handshake(&Handshake::Hello { hello: our_hello.clone() });
    let Handshake::Hello { hello: their_hello } = stream.recv_handshake().await? else {
        return Err(unexpected("expected Hello"));
    };
    let theirs = Hello::decode(&their_hello).map_err(unexpected)?;
    let info = local.check_hello(&ours, &theirs).map_err(HandshakeError::RefusedLocally)?;
    if info.process.node != dialed_node {
        let reason = format!(
            "dialed node {dialed_node}, but node {} responded. Correct --peer-addr on node {dialed_node}, or its \
             entry in the --peer list of node {}.",
            info.process.node, local.node
        );
        return Err(HandshakeError::RefusedLocally(refusal(RefusalCode::WrongNode, reason)));
    }
    if info.class != class || info.link_id != link_id {
        return Err(unexpected("the response has a different link class or link id"));
    }
    // Check the peer's store id before sending the proof. After the proof, the peer would consider the
    // stream open even if this node rejected it.
    manager.check_store(&info.process).map_err(HandshakeError::RefusedLocally)?;
    stream.authenticate_as_dialer(&manager.secrets.current, &our_hello, &their_hello).await?;
    match stream.recv_handshake().await? {
        Handshake::Welcome => Ok(info),
        _ => Err(unexpected("expected Welcome")),
    }
}

/// Runs the acceptor's side of the handshake, except for sending `Welcome`. That message is sent when the stream is
/// attached to its link.
pub(super) async fn accept(
    manager: &LinkManager,
    stream: &mut PeerStream,
    conn: &InboundConn,
    first_message: Handshake,
) -> Result<StreamInfo, HandshakeError> {
    let local = &manager.local;
    let Handshake::Hello { hello: their_hello } = first_message else { return Err(unexpected("expected Hello")) };
    let theirs = Hello::decode(&their_hello).map_err(unexpected)?;
    let class = LinkClass::from_u8(theirs.class).ok_or_else(|| unexpected("unknown link class"))?;
    // Do not send the settings fingerprint. It is keyed with the cluster secret, and the dialer is not authenticated
    // yet.
    let ours = Hello { settings: Vec::new(), ..local.hello(class, theirs.link, manager) };
    let info = local.check_hello(&ours, &theirs).map_err(HandshakeError::RefusedLocally)?;
    let our_hello = ours.encode();
    stream.send_handshake(&Handshake::Hello { hello: our_hello.clone() });
    let secret = stream.authenticate_as_acceptor(conn, &manager.secrets, &their_hello, &our_hello).await?;
    // Compare the settings only after authentication. The fingerprint depends on the secret, so an earlier check would
    // report a wrong secret as a settings mismatch.
    let revision = ours.settings_revision;
    if theirs.settings_revision == revision
        && has_conflict(&theirs.settings, &setting_fingerprints(secret, &manager.admission.settings))
    {
        let reason = format!(
            "nodes {} and {} differ in a setting that must be equal on all nodes with --settings-revision {revision}. \
             Restart one of them to see which setting differs.",
            theirs.node, ours.node
        );
        return Err(HandshakeError::RefusedLocally(refusal(RefusalCode::SettingsMismatch, reason)));
    }
    Ok(info)
}
