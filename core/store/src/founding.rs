//! How empty nodes become one cluster, once (docs/cluster.md, "Founding"). It happens before there are shards.
//!
//! Nodes show each other their [`Card`], again and again, and each judges itself by what it is shown. Cards may be lost, doubled or late.
//!
//! 1. The founder gathers the nodes that show up.
//! 2. A node that sees itself in a complete gathering *pledges* its store to the founder's store, on disk and for good.
//! 3. When all have pledged, the founder writes the [`Charter`]. The others take it from whoever has it.
//!
//! A store pledges once, and a founder's store writes one charter. So no store is named by two charters, whoever crashes or loses a disk.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{NodeId, StoreId};
use wukong_base::limits;
use wukong_base::map::BTreeMap;
use wukong_base::mutants::Mutant;
use wukong_base::time::Instant;

/// A node with its data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: NodeId,
    pub store: StoreId,
    /// Where it says that the others reach it: host and port.
    pub addr: String,
}

/// What a cluster was founded as.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charter {
    pub cluster: u128,
    /// Ascending by node.
    pub members: Vec<Member>,
}

/// What a data directory keeps about founding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    #[default]
    Free,
    /// To the founder with this store.
    Pledged(StoreId),
    Founded(Charter),
}

/// How the operator said who belongs to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Plan {
    /// These, ascending, this node among them. The first one founds.
    List(Vec<NodeId>),
    /// This node founds, as soon as there are so many.
    Count(usize),
    /// The founder knows.
    Join,
}

impl Plan {
    /// The number of nodes, if it tells.
    #[must_use]
    pub fn size(&self) -> Option<usize> {
        match self {
            Self::List(nodes) => Some(nodes.len()),
            Self::Count(count) => Some(*count),
            Self::Join => None,
        }
    }

    fn allows(&self, node: NodeId) -> bool {
        !matches!(self, Self::List(nodes) if !nodes.contains(&node))
    }

    fn fits(&self, members: &[Member]) -> bool {
        self.size().is_none_or(|size| size == members.len()) && members.iter().all(|m| self.allows(m.node))
    }
}

/// Values of the settings that must be equal at all nodes, by their keys.
pub type SharedSettings = BTreeMap<String, String>;

/// The first key whose values differ, and these. A key that only one of two versions knows does not count.
pub(crate) fn difference(here: &SharedSettings, there: &SharedSettings) -> Option<[String; 3]> {
    here.iter()
        .find_map(|(key, own)| Some([key, own, there.get(key).filter(|other| *other != own)?].map(String::clone)))
}

/// All that a node tells of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Card {
    pub member: Member,
    pub plan: Plan,
    pub settings: SharedSettings,
    pub standing: Standing,
    /// Of a founder that has no charter yet: who is there, itself included, ascending by node.
    pub gathered: Vec<Member>,
    /// Its shards run and it is linked with a majority, so a node with other settings gives way to it.
    pub runs: bool,
}

impl Card {
    /// Of a node that has just started.
    #[must_use]
    pub const fn new(member: Member, plan: Plan, settings: SharedSettings, standing: Standing) -> Self {
        Self { member, plan, settings, standing, gathered: Vec::new(), runs: false }
    }

    /// Whether this is the founder.
    #[must_use]
    pub fn founds(&self) -> bool {
        match &self.plan {
            Plan::List(nodes) => nodes.first() == Some(&self.member.node),
            Plan::Count(_) => true,
            Plan::Join => false,
        }
    }

    fn is_complete(&self) -> bool {
        self.plan.size() == Some(self.gathered.len())
    }

    fn check_settings(&self, other: &Self) -> Result<(), Unfit> {
        difference(&self.settings, &other.settings)
            .map_or(Ok(()), |[key, here, there]| Err(Unfit::Setting { node: other.member.node, key, here, there }))
    }

    /// Whether this node has a place in that founder's gathering. Both ask this, so they agree.
    fn check_place(&self, founder: &Self) -> Result<(), Unfit> {
        let node = self.member.node;
        match founder.gathered.iter().find(|m| m.node == node) {
            Some(m) if m.store != self.member.store => return Err(Unfit::SameId(m.clone())),
            None if founder.is_complete() || !founder.plan.allows(node) => {
                return Err(Unfit::TooMany(founder.plan.size().unwrap_or(0)));
            }
            _ => {}
        }
        if self.founds() || (self.plan != Plan::Join && self.plan != founder.plan) {
            return Err(Unfit::OtherPlan(founder.member.node));
        }
        self.check_settings(founder)
    }

    fn check_charter(&self, charter: &Charter) -> Result<(), Unfit> {
        match charter.members.iter().find(|m| m.node == self.member.node) {
            None => Err(Unfit::TooMany(charter.members.len())),
            Some(m) if m.store != self.member.store => Err(Unfit::OtherStore(m.clone())),
            Some(_) if self.plan.fits(&charter.members) => Ok(()),
            Some(_) => Err(Unfit::OtherMembers(charter.members.iter().map(|m| m.node.0).collect())),
        }
    }
}

/// Why this node cannot belong to the cluster. `Display` gives the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// The cluster has so many nodes without it.
    TooMany(usize),
    /// That one came first.
    SameId(Member),
    /// The charter names that one.
    OtherStore(Member),
    /// This founder was told of other nodes.
    OtherPlan(NodeId),
    /// The charter names these, and the plan others.
    OtherMembers(Vec<u16>),
    /// This node, which the founder needs, has pledged to another founder.
    Pledged(NodeId),
    Setting {
        node: NodeId,
        key: String,
        here: String,
        there: String,
    },
    /// The cluster's slot holds another value under the same revision.
    StoredSetting {
        key: String,
        here: String,
        stored: String,
        revision: u64,
    },
    /// It holds this later revision.
    OldRevision(u64),
    /// It holds another charter, of this cluster.
    OtherCharter(u128),
    /// It holds a level of features that this version does not know.
    Level {
        known: u16,
        stored: u16,
    },
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooMany(size) => write!(
                f,
                "the cluster has its {size} nodes, and this is one too many: a cluster cannot grow yet. If it is meant to be one of them, \
                 correct its --node-id."
            ),
            Self::SameId(Member { node, addr, .. }) => write!(
                f,
                "there is a node {node} already, at {addr}. Give each node its own --node-id and an empty data directory. If that one has \
                 just been stopped, try again in {} s.",
                limits::FOUNDING_ABSENT.as_secs()
            ),
            Self::OtherStore(Member { node, store, .. }) => write!(
                f,
                "the cluster was founded with another data directory as node {node} (store {:032x}). Start this node with that directory. \
                 If it is lost, leave this node off: the others go on while they are a majority, and a node cannot be replaced yet.",
                store.0
            ),
            Self::OtherPlan(node) => write!(
                f,
                "node {node} founds the cluster, and was told of other nodes than this one was. Give all nodes the same list (--peer), or \
                 --nodes to one and --join to the others."
            ),
            Self::OtherMembers(nodes) => write!(
                f,
                "the cluster was founded with the nodes {nodes:?}, and its members cannot change yet. Make --peer or --nodes agree with that."
            ),
            Self::Pledged(node) => write!(
                f,
                "node {node} takes part in a founding that another data directory began. Start the founder with that directory. If it is \
                 lost and no node has ever served, empty the data directories of all nodes and begin again."
            ),
            Self::Setting { node, key, here, there } => write!(
                f,
                "{key} must be equal at all nodes, but is {here} here and {there} at node {node}. Correct it; to change it for the \
                 cluster, stop all nodes first, and raise --settings-revision."
            ),
            Self::StoredSetting { key, here, stored, revision } => write!(
                f,
                "{key} is {here} here, but the cluster has stored {stored}. Correct it{}; to change it for the cluster, stop all nodes and \
                 start them with the new value and --settings-revision {}.",
                if here.contains("fingerprint") {
                    " or the cluster secret, on which a fingerprint depends"
                } else {
                    ""
                },
                revision.saturating_add(1)
            ),
            Self::OldRevision(stored) => write!(
                f,
                "the settings of the cluster have been revised. Give this node those of the others, and --settings-revision {stored}."
            ),
            Self::OtherCharter(cluster) => write!(
                f,
                "the database belongs to cluster {cluster:032x}, and the file IDENTITY beside it names another cluster or other members. \
                 Start this node with its own data directory, whole."
            ),
            Self::Level { known, stored } => write!(
                f,
                "the cluster uses features of level {stored}, and this version knows level {known}. Start this node with a newer version."
            ),
        }
    }
}

#[derive(Clone, Debug)]
struct Guest {
    member: Member,
    has_pledged: bool,
    heard: Instant,
}

/// One process's part. See the module.
#[derive(Clone, Debug)]
pub struct Founding {
    card: Card,
    /// The id that the cluster gets if this node founds it.
    cluster: u128,
    guests: BTreeMap<NodeId, Guest>,
    /// The planted bug of this run.
    #[cfg(feature = "mutants")]
    pub mutant: Option<Mutant>,
}

impl Founding {
    /// # Errors
    /// The plan does not go with what the data directory keeps.
    pub fn new(card: Card, cluster: u128) -> Result<Self, Unfit> {
        match &card.standing {
            Standing::Founded(charter) => card.check_charter(charter)?,
            Standing::Pledged(_) if card.founds() => return Err(Unfit::Pledged(card.member.node)),
            _ => {}
        }
        let mut founding = Self {
            card,
            cluster,
            guests: BTreeMap::new(),
            #[cfg(feature = "mutants")]
            mutant: None,
        };
        founding.tick(Instant(0));
        Ok(founding)
    }

    /// What to show to the others.
    #[must_use]
    pub const fn card(&self) -> &Card {
        &self.card
    }

    /// With it, shards may be made.
    #[must_use]
    pub const fn charter(&self) -> Option<&Charter> {
        if let Standing::Founded(charter) = &self.card.standing { Some(charter) } else { None }
    }

    /// Time has passed: who has not been heard for long leaves its place to others.
    pub fn tick(&mut self, now: Instant) {
        self.guests.retain(|_, guest| now < guest.heard + limits::FOUNDING_ABSENT);
        self.card.gathered.clear();
        if self.card.founds() && self.charter().is_none() {
            self.card.gathered.extend(self.guests.values().map(|g| &g.member).chain([&self.card.member]).cloned());
            self.card.gathered.sort_by_key(|m| m.node);
        }
    }

    /// Another node has shown its card. A standing that is returned has to be on disk before this machine is used again.
    ///
    /// # Errors
    /// This node has to end.
    pub fn hear(&mut self, now: Instant, other: &Card) -> Result<Option<&Standing>, Unfit> {
        self.tick(now);
        let next = match (&self.card.standing, &other.standing) {
            _ if other.member.store == self.card.member.store => None,
            (Standing::Founded(own), Standing::Founded(theirs)) if own == theirs && other.runs => {
                self.card.check_settings(other)?;
                None
            }
            (Standing::Founded(_), _) => None,
            (_, Standing::Founded(charter)) => {
                self.card.check_charter(charter)?;
                self.card.check_settings(other)?;
                Some(other.standing.clone())
            }
            // Of two founders the one with the higher id gives way.
            _ if other.founds() && !(self.card.founds() && self.card.member.node < other.member.node) => {
                self.pledge(other)?
            }
            _ if self.card.founds() => self.gather(now, other)?,
            _ => None,
        };
        let Some(next) = next else { return Ok(None) };
        self.card.standing = next;
        self.tick(now);
        Ok(Some(&self.card.standing))
    }

    /// Not before all are there: until then the operator may begin again with any node.
    fn pledge(&self, founder: &Card) -> Result<Option<Standing>, Unfit> {
        let pledge = founder.is_complete().then_some(Standing::Pledged(founder.member.store));
        match self.card.standing {
            Standing::Free => self.card.check_place(founder).map(|()| pledge),
            Standing::Pledged(to) if to == founder.member.store => self.card.check_place(founder).map(|()| None),
            _ => Ok(None),
        }
    }

    fn gather(&mut self, now: Instant, other: &Card) -> Result<Option<Standing>, Unfit> {
        if other.check_place(&self.card).is_err() {
            return Ok(None);
        }
        let has_pledged = other.standing == Standing::Pledged(self.card.member.store);
        if !has_pledged && other.standing != Standing::Free {
            return Err(Unfit::Pledged(other.member.node));
        }
        let has_pledged = self.plant(Mutant::TwoFoundings, has_pledged, true);
        self.guests.insert(other.member.node, Guest { member: other.member.clone(), has_pledged, heard: now });
        self.tick(now);
        let is_agreed = self.card.is_complete() && self.guests.values().all(|guest| guest.has_pledged);
        Ok(is_agreed.then(|| Standing::Founded(Charter { cluster: self.cluster, members: self.card.gathered.clone() })))
    }

    #[cfg(feature = "mutants")]
    fn plant<T>(&self, mutant: Mutant, right: T, wrong: T) -> T {
        if self.mutant == Some(mutant) { wrong } else { right }
    }

    #[cfg(not(feature = "mutants"))]
    fn plant<T>(&self, _: Mutant, right: T, _: T) -> T {
        right
    }
}
