//! The greeting on a new stream: who is there, do both know the secret, and may this stream be.

use super::LocalProcess;
use super::link_manager::LinkManager;
use super::wire::PeerStream;
use bytes::Bytes;
use hmac::{Hmac, Mac};
use sha2::Sha256;
use std::fmt;
use wukong_api::ids::{Incarnation, LinkClass, NodeId, PeerProcess, StoreId};
use wukong_proto::hello::{
    Handshake, Hello, Refusal, RefusalCode, Side, WIRE_VERSION_MAX, WIRE_VERSION_MIN, common_wire_version, transcript,
};

/// Who is at the other end, for what.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamInfo {
    pub process: PeerProcess,
    pub class: LinkClass,
    pub link_id: u64,
}

/// Why there is no stream.
#[derive(Debug)]
pub(super) enum HandshakeError {
    Transport(String),
    /// The other side's decision.
    RefusedByPeer(Refusal),
    /// Ours; the other side is told.
    RefusedLocally(Refusal),
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Transport(reason) => f.write_str(reason),
            Self::RefusedByPeer(refusal) => write!(f, "refused: {refusal}"),
            Self::RefusedLocally(refusal) => refusal.fmt(f),
        }
    }
}

pub(super) fn refusal(code: RefusalCode, reason: impl Into<String>) -> Refusal {
    Refusal { code, reason: reason.into().into() }
}

pub(super) fn unexpected(description: impl fmt::Display) -> HandshakeError {
    HandshakeError::RefusedLocally(refusal(RefusalCode::Other, format!("unexpected: {description}")))
}

/// HMAC-SHA256 of the transcript under the cluster's secret.
struct Authenticator(Hmac<Sha256>);

impl Authenticator {
    fn new(secret: &[u8], side: Side, dialer_bytes: &[u8], acceptor_bytes: &[u8]) -> Self {
        // HMAC takes a key of any length.
        let mut mac = Hmac::<Sha256>::new_from_slice(secret).unwrap_or_else(|_| unreachable!());
        mac.update(&transcript(side, dialer_bytes, acceptor_bytes));
        Self(mac)
    }

    fn finalize(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.finalize().into_bytes())
    }

    /// Takes the same time wherever the first difference is.
    fn verify(self, proof: &[u8]) -> Result<(), Refusal> {
        self.0.verify_slice(proof).map_err(|_| {
            refusal(
                RefusalCode::WrongSecret,
                "the cluster secrets differ. Give all nodes of the cluster the same --cluster-secret.",
            )
        })
    }
}

impl LocalProcess {
    fn hello(&self, class: LinkClass, link_id: u64, manager: &LinkManager) -> Hello {
        Hello {
            cluster: self.cluster,
            node: self.node.0,
            store: self.store.0,
            incarnation: self.incarnation.0,
            shards: self.shards,
            wire_min: WIRE_VERSION_MIN,
            wire_max: WIRE_VERSION_MAX,
            class: class as u8,
            link: link_id,
            settings: manager.admission.settings_fingerprint,
            nonce: manager.new_nonce(),
        }
    }

    /// What can be said about the other side before it proved anything.
    fn check_hello(&self, ours: &Hello, theirs: &Hello) -> Result<StreamInfo, Refusal> {
        if theirs.cluster != self.cluster {
            return Err(refusal(
                RefusalCode::ClusterMismatch,
                format!(
                    "node {} belongs to cluster {:032x} and node {} to {:032x}. Correct the address in --peer, or start \
                     the node with the data directory that it has in this cluster.",
                    theirs.node, theirs.cluster, self.node, self.cluster
                ),
            ));
        }
        if theirs.node == self.node.0 {
            let reason = format!(
                "both ends call themselves node {}. Every node needs its own --node-id and data directory, and none is its own --peer.",
                self.node
            );
            return Err(refusal(RefusalCode::SelfConnection, reason));
        }
        if theirs.store == self.store.0 {
            let reason = format!(
                "nodes {} and {} have the same store {}: a copied data directory. Start one of them with an empty one.",
                self.node,
                theirs.node,
                store_hex(self.store)
            );
            return Err(refusal(RefusalCode::DuplicateStore, reason));
        }
        let Some(wire_version) = common_wire_version(ours, theirs) else {
            let reason = format!(
                "node {} speaks versions {} to {} between nodes, node {} speaks {} to {}. Upgrade the older one.",
                self.node, ours.wire_min, ours.wire_max, theirs.node, theirs.wire_min, theirs.wire_max
            );
            return Err(refusal(RefusalCode::NoCommonVersion, reason));
        };
        let process = PeerProcess {
            node: NodeId(theirs.node),
            store: StoreId(theirs.store),
            incarnation: Incarnation(theirs.incarnation),
            shards: theirs.shards,
            wire_version,
            link: theirs.link,
        };
        let class = LinkClass::from_u8(theirs.class).ok_or_else(|| refusal(RefusalCode::Other, "an unknown class"))?;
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

    /// The dialling side proves the secret, and checks the proof that it gets in return.
    pub(super) async fn authenticate_as_dialer(
        &mut self,
        secret: &[u8],
        dialer_bytes: &[u8],
        acceptor_bytes: &[u8],
    ) -> Result<(), HandshakeError> {
        self.send_handshake(&Handshake::Authenticator(
            Authenticator::new(secret, Side::Dial, dialer_bytes, acceptor_bytes).finalize(),
        ));
        self.verify_peer_proof(Authenticator::new(secret, Side::Accept, dialer_bytes, acceptor_bytes)).await
    }

    /// The accepting side proves it only to whoever has.
    pub(super) async fn authenticate_as_acceptor(
        &mut self,
        secret: &[u8],
        dialer_bytes: &[u8],
        acceptor_bytes: &[u8],
    ) -> Result<(), HandshakeError> {
        self.verify_peer_proof(Authenticator::new(secret, Side::Dial, dialer_bytes, acceptor_bytes)).await?;
        self.send_handshake(&Handshake::Authenticator(
            Authenticator::new(secret, Side::Accept, dialer_bytes, acceptor_bytes).finalize(),
        ));
        Ok(())
    }

    async fn verify_peer_proof(&mut self, expected: Authenticator) -> Result<(), HandshakeError> {
        let Handshake::Authenticator(proof) = self.recv_handshake().await? else {
            return Err(unexpected("no authenticator"));
        };
        expected.verify(&proof).map_err(HandshakeError::RefusedLocally)
    }

    pub(super) async fn recv_handshake(&mut self) -> Result<Handshake, HandshakeError> {
        match self.incoming.next().await {
            Ok(Some(message)) => match Handshake::decode(&message).map_err(unexpected)? {
                Handshake::Refused(refusal) => Err(HandshakeError::RefusedByPeer(refusal)),
                message => Ok(message),
            },
            Ok(None) => Err(HandshakeError::Transport("the other side closed the stream".to_owned())),
            Err(reason) => Err(HandshakeError::Transport(reason)),
        }
    }
}

/// The dialling side, up to the welcome.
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
        return Err(unexpected("not a hello"));
    };
    let theirs = Hello::decode(&their_hello).map_err(unexpected)?;
    let info = local.check_hello(&ours, &theirs).map_err(HandshakeError::RefusedLocally)?;
    if info.process.node != dialed_node {
        let reason = format!(
            "node {dialed_node} was dialled and node {} answered. Correct the address in --peer {dialed_node}=HOST:PORT of node {}.",
            info.process.node, local.node
        );
        return Err(HandshakeError::RefusedLocally(refusal(RefusalCode::WrongNode, reason)));
    }
    if info.class != class || info.link_id != link_id {
        return Err(unexpected("an answer for another stream"));
    }
    // Before the proof, so that the other side never takes for open what is refused here.
    manager.check_store(&info.process, false).map_err(HandshakeError::RefusedLocally)?;
    stream.authenticate_as_dialer(&manager.secret, &our_hello, &their_hello).await?;
    match stream.recv_handshake().await? {
        Handshake::Welcome => Ok(info),
        _ => Err(unexpected("not a welcome")),
    }
}

/// The accepting side, up to but not including the welcome: that is said when the stream has its seat.
pub(super) async fn accept(
    manager: &LinkManager,
    stream: &mut PeerStream,
    first_message: Handshake,
) -> Result<StreamInfo, HandshakeError> {
    let local = &manager.local;
    let Handshake::Hello { hello: their_hello } = first_message else { return Err(unexpected("not a hello")) };
    let theirs = Hello::decode(&their_hello).map_err(unexpected)?;
    let class = LinkClass::from_u8(theirs.class).ok_or_else(|| unexpected("an unknown class"))?;
    let ours = Hello { settings: 0, ..local.hello(class, theirs.link, manager) };
    let info = local.check_hello(&ours, &theirs).map_err(HandshakeError::RefusedLocally)?;
    let our_hello = ours.encode();
    stream.send_handshake(&Handshake::Hello { hello: our_hello.clone() });
    stream.authenticate_as_acceptor(&manager.secret, &their_hello, &our_hello).await?;
    // After the proof: with another secret the fingerprints differ too.
    if theirs.settings != manager.admission.settings_fingerprint {
        let reason = format!(
            "nodes {} and {} differ in a setting that must be equal. Restart one of them: it then names the setting.",
            theirs.node, ours.node
        );
        return Err(HandshakeError::RefusedLocally(refusal(RefusalCode::SettingsMismatch, reason)));
    }
    Ok(info)
}
