//! Drives [`Founding`] at every start of a node that has peers: until there is a charter, and once around to compare settings.

use super::{NodeConfig, PeerOptions, StartError, announce};
use crate::logging::say;
use hmac::{Hmac, Mac};
use sha2::Sha256;
use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use wukong_api::founding::{Card, Charter, Founding, Member, Plan, SharedSettings, Standing, Unfit};
use wukong_api::store::cluster::ClusterState;
use wukong_backup::restored_from;
use wukong_http::api as http;
use wukong_net::cluster::ClusterRpc;
use wukong_net::peers::{Enquiries, Questions, Unanswered};
use wukong_net::rpc;
use wukong_net::tls::{Site, Tls, explain};
use wukong_storage::DataDir;
use wukong_util::clock::Clock;
use wukong_util::limits::SLOTS;

/// Between two cards for one node.
const AGAIN: Duration = Duration::from_millis(200);
/// For its answer. A start is so much later when a member stands still.
const ANSWER: Duration = Duration::from_secs(2);
/// Connections to the HTTP API that are served meanwhile.
const CONNECTIONS: usize = 32;
/// The revision among the settings of a card.
const REVISION: &str = "cluster.settingsRevision";
/// Among them until the founding: the backup that the node begins with.
const BACKUP: &str = "backup";

/// What the rest of the start needs.
pub(super) struct Founded {
    /// What this node expects in the cluster's slot.
    pub state: ClusterState,
    pub card: Card,
    pub enquiries: Arc<Enquiries>,
    pub questions: Questions,
}

/// What was written alone is in no other replica, and what a member wrote alone would contradict the others.
pub(super) fn check_directory(dir: &DataDir, has_peers: bool) -> Result<(), StartError> {
    let path = dir.path().display();
    let has_served = dir.has_database() && restored_from(dir.path()).map_err(StartError::Restored)?.is_none();
    match dir.standing() {
        Standing::Free if has_peers && has_served => Err(StartError::Cluster(format!(
            "the data directory {path} has served alone and may hold messages, and a node cannot grow into a cluster yet. Give this node an \
             empty data directory, or start it without --peer, --nodes and --join."
        ))),
        Standing::Pledged(_) | Standing::Founded(_) if !has_peers => Err(StartError::Cluster(format!(
            "the data directory {path} belongs to a cluster and cannot serve alone. Start it as before, with --peer, --nodes or --join; \
             a node alone needs a data directory of its own."
        ))),
        _ => Ok(()),
    }
}

/// Tells whether two texts are equal, and nothing more to whoever lacks the secret.
pub(super) fn fingerprint(secret: &str, text: &str) -> u64 {
    // HMAC takes a key of any length.
    let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).unwrap_or_else(|_| unreachable!());
    let digest = mac.chain_update("setting ").chain_update(text).finalize().into_bytes();
    digest.iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// With other values, who may log in or write, and what is found, would depend on the node that happens to lead.
fn shared_settings(config: &NodeConfig, secret: &str) -> SharedSettings {
    let hidden = |token: &String| format!("one with the fingerprint {:016x}", fingerprint(secret, token));
    let all = [
        ("tokenAuthOn", config.token_auth.to_string()),
        ("whitelistOffOfPerson", (!config.person_whitelist).to_string()),
        ("managerUID", config.manager_uid.clone()),
        ("managerToken", config.manager_token.as_ref().map_or_else(|| "not set".to_owned(), hidden)),
        ("cluster.slotCount", SLOTS.to_string()),
        ("search.on", config.search.to_string()),
        ("plugin.failClosed", format!("{:?}", BTreeSet::from_iter(&config.plugins.fail_closed))),
    ];
    // Their addresses may differ: each node may have a back end beside it.
    let asked = ["beforeSend", "tokenCheck", "datasource"]
        .map(|name| (name, if config.webhooks.has(name) { "set" } else { "not set" }.to_owned()));
    all.into_iter().chain(asked).map(|(key, value)| (key.to_owned(), value)).collect()
}

/// Returns when this node is a member. It may be dropped at any time.
///
/// `strangers` are the places at the peers' port, as many as later: members that are done dial all streams of their links meanwhile.
pub(super) async fn found(
    config: &NodeConfig,
    options: &PeerOptions,
    dir: &mut DataDir,
    [peer_port, api_port]: [&TcpListener; 2],
    tls: &Tls,
    strangers: usize,
    seed: [u8; 32],
) -> Result<Founded, StartError> {
    let failed = |e| StartError::Cluster(format!("cannot listen while the cluster is founded: {e}."));
    let bound = peer_port.local_addr().map_err(failed)?;
    let addr = match (&options.addr, options.join.first()) {
        (Some(given), _) => given.clone(),
        (None, Some(founder)) => announce::reachable_beside(founder, bound).await.to_string(),
        (None, None) => announce::reachable(bound).to_string(),
    };
    let member = Member { node: config.node_id, store: dir.identity().store, addr };
    let settings = shared_settings(config, &options.secret);
    let mut card = Card::new(member, options.plan.clone(), settings.clone(), dir.standing().clone());
    // So nodes are linked only within one revision, and whichever of them leads stores it.
    card.settings.insert(REVISION.to_owned(), config.settings_revision.to_string());
    if !matches!(dir.standing(), Standing::Founded(_)) {
        let backup = restored_from(dir.path()).map_err(StartError::Restored)?;
        card.settings.insert(BACKUP.to_owned(), backup.map_or("no data".to_owned(), |name| format!("backup {name}")));
    }
    let machine = Founding::new(card, dir.identity().cluster.0)?;
    let (enquiries, mut questions) = Enquiries::new(options.secret.as_bytes(), &seed, tls.nodes.clone());
    let (waiting, told) = watch::channel("the node is starting".to_owned());
    let mut driver = Driver { machine, options, dir, clock: Clock::start(), heard: BTreeMap::new(), waiting };
    let (peer_port, api_port) = (peer_port.try_clone().map_err(failed)?, api_port.try_clone().map_err(failed)?);
    let charter = tokio::select! {
        charter = driver.run(&enquiries, &mut questions) => charter?,
        Err(e) = enquiries.clone().serve(peer_port, strangers) => return Err(failed(e)),
        Err(e) = http::serve_waiting(api_port, tls.https(Site::Api), CONNECTIONS, told) => return Err(failed(e)),
    };
    let mut card = driver.machine.card().clone();
    card.settings.remove(BACKUP);
    dir.check_cluster(config.cluster)?;
    Ok(Founded { state: ClusterState::new(charter, config.settings_revision, settings), card, enquiries, questions })
}

struct Driver<'a> {
    machine: Founding,
    options: &'a PeerOptions,
    dir: &'a mut DataDir,
    clock: Clock,
    /// The last answer from each address.
    heard: BTreeMap<String, Result<Card, Unanswered>>,
    /// For whom it waits, as the probes tell it.
    waiting: watch::Sender<String>,
}

impl Driver<'_> {
    async fn run(&mut self, enquiries: &Arc<Enquiries>, questions: &mut Questions) -> Result<Charter, StartError> {
        let listed = self
            .machine
            .charter()
            .map_or_else(|| self.options.nodes.clone(), |c| self.options.others(c, self.dir.identity().node));
        let contacts: BTreeSet<String> =
            listed.into_iter().map(|(_, addr)| addr).chain(self.options.join.clone()).collect();
        let (mut idle, mut asked, mut again) = (contacts.clone(), JoinSet::new(), tokio::time::interval(AGAIN));
        loop {
            tokio::select! {
                _ = again.tick() => {
                    self.machine.tick(self.clock.now().mono);
                    for addr in std::mem::take(&mut idle) {
                        let card = ClusterRpc::Card(Box::new(self.machine.card().clone()));
                        let enquiries = enquiries.clone();
                        asked.spawn(async move { (rpc::call::<Card>(&card, &enquiries, &addr, ANSWER).await, addr) });
                    }
                }
                Some(Ok((answer, addr))) = asked.join_next() => {
                    self.on_answer(&addr, answer)?;
                    idle.insert(addr);
                }
                Some((question, back)) = questions.recv() => {
                    if let Some(ClusterRpc::Card(card)) = rpc::decode(&question) {
                        self.hear(&card)?;
                        // Who has gone asks again.
                        let _ = back.send(rpc::encode_response(Ok(self.machine.card())));
                    }
                }
            }
            match self.machine.charter() {
                _ if self.heard.len() < contacts.len() => {}
                Some(charter) => return self.check_company(charter).map(|()| charter.clone()),
                None => self.tell(),
            }
        }
    }

    /// One node of another cluster may be the one that is wrong. Where all that answer agree, and are several, it is this one.
    fn check_company(&self, own: &Charter) -> Result<(), StartError> {
        let founded = self.heard.values().flatten().filter_map(|card| match &card.standing {
            Standing::Founded(charter) => Some((card.member.node.0, charter.cluster)),
            _ => None,
        });
        let (nodes, clusters): (BTreeSet<u16>, BTreeSet<u128>) = founded.unzip();
        match Vec::from_iter(clusters)[..] {
            [theirs] if theirs != own.cluster && nodes.len() > 1 => Err(StartError::Cluster(format!(
                "the data directory {} belongs to another cluster ({:032x}) than the nodes {:?} do ({theirs:032x}). Start this node \
                 with the directory that it has in theirs, or correct the addresses of the other nodes.",
                self.dir.path().display(),
                own.cluster,
                Vec::from_iter(nodes)
            ))),
            _ => Ok(()),
        }
    }

    fn hear(&mut self, card: &Card) -> Result<(), StartError> {
        if let Some(standing) = self.machine.hear(self.clock.now().mono, card).map_err(explain)? {
            self.dir.set_standing(standing.clone())?;
        }
        Ok(())
    }

    fn on_answer(&mut self, addr: &str, answer: Result<Card, Unanswered>) -> Result<(), StartError> {
        let first = self.options.nodes.iter().min().map(|(_, addr)| addr);
        let is_founder = !self.machine.card().founds() && self.options.join.iter().chain(first).any(|at| at == addr);
        let listed = self.options.nodes.iter().find(|(_, at)| at == addr);
        match &answer {
            Ok(card) if card.member == self.machine.card().member && listed.is_some() => {
                let (own, listed) = (card.member.node, listed.map_or(0, |(id, _)| id.0));
                return Err(StartError::Cluster(format!(
                    "this is node {own}, but the list has its address {addr} under the id {listed}. Start it with --node-id {listed}, \
                     or correct the list."
                )));
            }
            Ok(card) => self.hear(card)?,
            // The founder's secret is the cluster's. Otherwise it is open which of the two is wrong.
            Err(why @ Unanswered::OtherSecret) if is_founder && self.machine.charter().is_none() => {
                return Err(StartError::Cluster(format!("cannot join the node at {addr}: {why}.")));
            }
            Err(_) => {}
        }
        self.heard.insert(addr.to_owned(), answer);
        Ok(())
    }

    /// Says for whom it waits, when that has changed.
    fn tell(&self) {
        let mut cards = [self.machine.card()].into_iter().chain(self.heard.values().flatten());
        let founder = cards.find(|card| card.founds());
        let whom = match (founder, &self.options.plan) {
            (Some(founder), _) => missing(founder),
            (None, Plan::List(nodes)) => format!("node {}, the founder", nodes[0]),
            (None, _) => "the founder (--join has to name the node that has --nodes)".to_owned(),
        };
        let now = format!("the cluster is not founded yet: waiting for {whom}");
        // Who has reached the founder since is not missed.
        let is_missed = |addr: &str| !founder.is_some_and(|card| card.gathered.iter().any(|m| m.addr == addr));
        let silent = self.heard.iter().filter_map(|(addr, answer)| {
            let why = answer.as_ref().err().filter(|why| **why == Unanswered::OtherSecret || is_missed(addr))?;
            Some(format!("\n            {addr}: {why}{}", remedy(why)))
        });
        let now = silent.fold(now, |all, line| all + &line);
        if *self.waiting.borrow() != now {
            say(&format!("cluster     {now}"));
            self.waiting.send_replace(now);
        }
    }
}

fn explain(unfit: Unfit) -> StartError {
    match unfit {
        Unfit::Setting { node, key, here, there } if key == BACKUP => StartError::Restored(format!(
            "this node begins with {here}, and node {node} with {there}. Restore the same backup into an empty data directory for \
             every node of the new cluster."
        )),
        other => name_revision(other).into(),
    }
}

/// A revision that is behind is no setting to correct like the others.
fn name_revision(unfit: Unfit) -> Unfit {
    let Unfit::Setting { key, here, there, .. } = &unfit else { return unfit };
    match (here.parse::<u64>(), there.parse()) {
        (Ok(here), Ok(there)) if key == REVISION && here < there => Unfit::OldRevision(there),
        _ => unfit,
    }
}

fn remedy(why: &Unanswered) -> &'static str {
    match why {
        Unanswered::OtherSecret => "",
        Unanswered::Failed(why) if why.starts_with(explain::PREFIX) => "",
        Unanswered::Failed(_) => " (does that node run, and is this its port for other nodes, 11110 by default?)",
    }
}

fn missing(founder: &Card) -> String {
    let here: Vec<u16> = founder.gathered.iter().map(|m| m.node.0).collect();
    match (&founder.plan, founder.plan.size().unwrap_or(0).saturating_sub(here.len())) {
        (_, 0) => format!("the nodes {here:?} to agree"),
        (Plan::List(nodes), _) => {
            let absent = nodes.iter().filter(|node| !here.contains(&node.0));
            absent.map(|node| format!("node {node}")).collect::<Vec<_>>().join(" and ")
        }
        (_, more) => format!("{more} more beside the nodes {here:?}, started with --join {}", founder.member.addr),
    }
}
