//! One question of a process to another and its answer, on a connection of their own at the peers' port. Both prove the cluster's secret.
//!
//! It needs no link and no shard, so nodes found a cluster with it; later it carries what an operator asks of another node, and what
//! plugins and the indexes of search exchange.

use super::handshake::{Failed, refusal, unexpected};
use super::queue::{Cut, OutQueue};
use super::strangers::{AUTH_TIMEOUT, Ending, Strangers, Visit};
use super::wire::{self, Listener, Wire};
use super::{FORMING, FRAME_MAX, LINGER, expire_strangers};
use crate::tls::Credentials;
use bytes::Bytes;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use wukong_api::ids::LinkClass;
use wukong_api::rng::Stream;
use wukong_proto::hello::{Handshake, RefusalCode};
use wukong_util::sync::lock;

/// From the connection to the answer, at most.
pub const ENQUIRY: Duration = Duration::from_secs(5);
/// Questions that wait for whoever answers them; more are refused.
const WAITING_MAX: usize = 64;

/// Questions of other nodes, each with the way back.
pub type Questions = mpsc::Receiver<(Bytes, oneshot::Sender<Bytes>)>;

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unanswered {
    OtherSecret,
    Failed(String),
}

impl fmt::Display for Unanswered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OtherSecret => "the cluster secrets differ. Give all nodes of the cluster the same --cluster-secret",
            Self::Failed(why) => why,
        })
    }
}

/// This process's end of all enquiries.
pub struct Enquiries {
    secret: Vec<u8>,
    tls: Option<Arc<Credentials>>,
    nonces: Mutex<Stream>,
    questions: mpsc::Sender<(Bytes, oneshot::Sender<Bytes>)>,
}

impl Enquiries {
    /// `seed` is the root of the nonces.
    #[must_use]
    pub fn new(secret: &[u8], seed: &[u8; 32], tls: Option<Arc<Credentials>>) -> (Arc<Self>, Questions) {
        let (questions, asked) = mpsc::channel(WAITING_MAX);
        let nonces = Mutex::new(Stream::fork(seed, "enquiry nonces"));
        (Arc::new(Self { secret: secret.to_vec(), tls, nonces, questions }), asked)
    }

    /// What it shows to other nodes. Links come to the same port, and need the same.
    #[must_use]
    pub fn tls(&self) -> Option<Arc<Credentials>> {
        self.tls.clone()
    }

    fn nonce(&self) -> [u8; 32] {
        let mut nonce = [0; 32];
        lock(&self.nonces).fill(&mut nonce);
        nonce
    }

    /// Asks whoever listens at `addr`.
    ///
    /// # Errors
    /// No answer within `most`.
    pub async fn ask(&self, addr: &str, question: Bytes, most: Duration) -> Result<Bytes, Unanswered> {
        match timeout(most, self.dial(addr, question)).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(Failed::Refuse(refusal) | Failed::Refused(refusal))) if refusal.code == RefusalCode::WrongSecret => {
                Err(Unanswered::OtherSecret)
            }
            Ok(Err(failed)) => Err(Unanswered::Failed(failed.to_string())),
            Err(_) => Err(Unanswered::Failed("no answer in time".to_owned())),
        }
    }

    async fn dial(&self, addr: &str, question: Bytes) -> Result<Bytes, Failed> {
        let out = Cut(OutQueue::new(FRAME_MAX));
        let incoming =
            wire::dial(addr, self.tls.as_ref(), LinkClass::Bulk, out.0.clone()).await.map_err(Failed::Broke)?;
        let (mut wire, mine) = (Wire { out: out.0.clone(), incoming }, self.nonce());
        wire.say(&Handshake::Enquiry { nonce: mine });
        let Handshake::Enquiry { nonce } = wire.hear().await? else {
            return Err(unexpected("no nonce"));
        };
        wire.prove_first(&self.secret, &mine, &nonce).await?;
        let Handshake::Welcome = wire.hear().await? else { return Err(unexpected("not a welcome")) };
        wire.incoming.prove();
        wire.out.push([question]);
        message(&mut wire).await
    }

    /// Serves a stream that began as an enquiry with this nonce, to its end.
    pub(super) async fn accept(&self, mut wire: Wire, visit: &Visit, theirs: [u8; 32]) {
        if let Ok(Err(failed)) = timeout(ENQUIRY, self.answer(&mut wire, visit, theirs)).await {
            tracing::debug!("an enquiry was not answered: {failed}");
            if let Failed::Refuse(refusal) = failed {
                wire.say(&Handshake::Refused(refusal));
            }
        }
        leave(wire, visit, ENQUIRY).await;
    }

    async fn answer(&self, wire: &mut Wire, visit: &Visit, theirs: [u8; 32]) -> Result<(), Failed> {
        let nonce = self.nonce();
        wire.say(&Handshake::Enquiry { nonce });
        wire.prove_second(&self.secret, &theirs, &nonce).await?;
        visit.prove();
        wire.incoming.prove();
        wire.out.set_room(FRAME_MAX);
        wire.say(&Handshake::Welcome);
        let (back, answer) = oneshot::channel();
        // A question that finds no room is dropped with its way back, which the next line sees.
        let _ = self.questions.try_send((message(wire).await?, back));
        let answer = answer.await.map_err(|_| Failed::Broke("nobody took it".to_owned()))?;
        wire.out.push([answer]);
        Ok(())
    }

    /// Takes enquiries, and no links, until it is dropped. `places` are those for strangers.
    ///
    /// # Errors
    /// The listener cannot be used.
    pub async fn serve(self: Arc<Self>, listener: Listener, places: usize) -> io::Result<()> {
        let strangers = Strangers::new(places, AUTH_TIMEOUT, Arc::default());
        let tls = self.tls.clone();
        let accepted: wire::Accepted = Arc::new(move |mut wire, visit| {
            let enquiries = self.clone();
            tokio::spawn(async move {
                if let Ok(Ok(Handshake::Enquiry { nonce })) = timeout(FORMING, wire.hear()).await {
                    return enquiries.accept(wire, &visit, nonce).await;
                }
                wire.say(&Handshake::Refused(refusal(RefusalCode::Busy, "that node is still starting")));
                leave(wire, &visit, LINGER).await;
            });
        });
        let (_never, stop) = watch::channel(false);
        let _all = Ending(&strangers);
        tokio::select! {
            biased;
            served = wire::serve(listener, tls, strangers.clone(), accepted, stop) => served,
            () = expire_strangers(strangers.clone()) => Ok(()),
        }
    }
}

async fn message(wire: &mut Wire) -> Result<Bytes, Failed> {
    wire.incoming.next().await.map_err(Failed::Broke)?.ok_or_else(|| Failed::Broke("it is busy, or stops".to_owned()))
}

/// The other side ends the stream when it has read all.
async fn leave(mut wire: Wire, visit: &Visit, most: Duration) {
    wire.out.close();
    let _ = timeout(most, wire.incoming.next()).await;
    wire.out.cut();
    visit.end();
}
