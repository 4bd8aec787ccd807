//! Founding, raced: cards are lost, doubled and late, processes crash around their writes, disks are wiped, and there are nodes too many.

use wukong_base::ids::{NodeId, StoreId};
use wukong_base::limits;
use wukong_base::rng::Stream;
use wukong_base::time::Instant;
use wukong_store::founding::{Card, Charter, Founding, Member, Plan, SharedSettings, Standing, Unfit};

const SEEDS: u64 = 300;

fn list(nodes: &[u16]) -> Plan {
    Plan::List(nodes.iter().copied().map(NodeId).collect())
}

fn card(node: u16, store: u128, plan: Plan) -> Card {
    let member = Member { node: NodeId(node), store: StoreId(store), addr: String::new() };
    Card::new(member, plan, SharedSettings::from([("key".to_owned(), "a".to_owned())]), Standing::Free)
}

fn boot(disk: &Card) -> Founding {
    Founding::new(disk.clone(), disk.member.store.0).expect("its plan has not changed")
}

struct World {
    /// What a process begins with, and the process.
    nodes: Vec<(Card, Founding)>,
    /// Every card that was ever shown may arrive anywhere, at any time.
    shown: Vec<Card>,
    charters: Vec<Charter>,
    now: Instant,
    chance: Stream,
    boot: fn(&Card) -> Founding,
}

impl World {
    fn new(seed: u64, ids: &[u16], boot: fn(&Card) -> Founding) -> Self {
        let plan = |id| match (seed % 2, id) {
            (0, 1..=3) => list(&[1, 2, 3]),
            (_, 1) => Plan::Count(3),
            _ => Plan::Join,
        };
        let disks = ids.iter().zip(1..).map(|(id, store)| card(*id, store, plan(*id)));
        let nodes = disks.map(|disk| (disk.clone(), boot(&disk))).collect();
        let chance = Stream::fork(&[7; 32], &seed.to_string());
        Self { nodes, shown: Vec::new(), charters: Vec::new(), now: Instant(0), chance, boot }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.chance.below(bound as u64) as usize
    }

    fn restart(&mut self, at: usize) {
        self.nodes[at].1 = (self.boot)(&self.nodes[at].0);
    }

    fn show(&mut self, to: usize, card: &Card, dies_before_write: bool) -> Result<(), Unfit> {
        let (disk, process) = &mut self.nodes[to];
        match process.hear(self.now, card)? {
            Some(_) if dies_before_write => self.restart(to),
            Some(standing) => {
                disk.standing = standing.clone();
                let new = process.charter().filter(|charter| !self.charters.contains(charter));
                self.charters.extend(new.cloned());
            }
            None => {}
        }
        Ok(())
    }

    /// Gives how often a node was refused; it is started again, as a service manager would.
    fn race(&mut self, steps: usize, wipes: bool) -> usize {
        let mut refused = 0;
        for _ in 0..steps {
            let (from, to) = (self.below(self.nodes.len()), self.below(self.nodes.len()));
            self.shown.push(self.nodes[from].1.card().clone());
            match self.below(100) {
                0..3 => self.restart(to),
                3 if wipes => {
                    self.nodes[to].0.member.store = StoreId(self.chance.u64().into());
                    self.nodes[to].0.standing = Standing::Free;
                    self.restart(to);
                }
                3..8 => self.now = self.now + limits::FOUNDING_ABSENT / 3,
                draw => {
                    let which = if draw < 30 { self.below(self.shown.len()) } else { self.shown.len() - 1 };
                    let card = self.shown[which].clone();
                    if self.show(to, &card, draw % 8 == 0).is_err() {
                        refused += 1;
                        self.restart(to);
                    }
                }
            }
        }
        refused
    }

    fn calm(&mut self) {
        for (from, to) in (0..4 * 9).map(|n| (n / 3 % 3, n % 3)) {
            let card = self.nodes[from].1.card().clone();
            assert_eq!(self.show(to, &card, false), Ok(()));
        }
    }

    fn has_founded_twice(&self) -> bool {
        let stores: Vec<StoreId> = self.charters.iter().flat_map(|c| &c.members).map(|m| m.store).collect();
        (0..stores.len()).any(|n| stores[..n].contains(&stores[n]))
    }
}

fn rough_worlds(boot: fn(&Card) -> Founding) -> impl Iterator<Item = World> {
    (0..SEEDS).map(move |seed| {
        let crowds: [&[u16]; 3] = [&[1, 2, 3], &[1, 1, 2, 3], &[1, 2, 2, 3, 4]];
        let mut world = World::new(seed, crowds[seed as usize % 3], boot);
        world.race(500, true);
        world
    })
}

#[test]
fn three_nodes_found_one_cluster_whatever_is_lost_and_whoever_crashes() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed, &[1, 2, 3], boot);
        assert_eq!(world.race(seed as usize / 2, false), 0, "seed {seed}");
        world.calm();
        assert_eq!(world.charters.len(), 1, "seed {seed}");
        assert!(world.nodes.iter().all(|(disk, _)| boot(disk).charter() == world.charters.first()), "seed {seed}");
    }
}

#[test]
fn no_store_is_named_by_two_charters() {
    let mut founded = 0;
    for (seed, world) in rough_worlds(boot).enumerate() {
        assert!(!world.has_founded_twice(), "seed {seed}: {:?}", world.charters);
        founded += u64::from(!world.charters.is_empty());
    }
    assert!(founded > SEEDS / 4, "only {founded} worlds came as far as a charter");
}

#[cfg(feature = "mutants")]
#[test]
fn planted_two_foundings_are_noticed() {
    let planted = |disk: &Card| {
        let mut founding = boot(disk);
        founding.mutant = Some(wukong_base::mutants::Mutant::TwoFoundings);
        founding
    };
    assert!(rough_worlds(planted).any(|world| world.has_founded_twice()));
}

#[test]
fn who_does_not_fit_is_told_why() {
    let told = |own: Card, other: &Card| boot(&own).hear(Instant(0), other).err();
    let mut founder = boot(&card(1, 1, list(&[1, 2, 3])));
    assert_eq!(founder.hear(Instant(0), &card(2, 2, Plan::Join)), Ok(None));
    assert!(matches!(told(card(2, 9, Plan::Join), founder.card()), Some(Unfit::SameId(_))));
    assert_eq!(told(card(4, 9, Plan::Join), founder.card()), Some(Unfit::TooMany(3)));
    assert_eq!(told(card(3, 9, list(&[1, 3])), founder.card()), Some(Unfit::OtherPlan(NodeId(1))));
    let mut odd = card(3, 9, Plan::Join);
    odd.settings.insert("key".to_owned(), "b".to_owned());
    assert!(matches!(told(odd, founder.card()), Some(Unfit::Setting { .. })));
    founder.tick(Instant(0) + limits::FOUNDING_ABSENT);
    assert_eq!(told(card(2, 9, Plan::Join), founder.card()), None, "the first node 2 has gone");

    let pledged = Card { standing: Standing::Pledged(StoreId(1)), ..card(2, 2, Plan::Join) };
    assert_eq!(told(card(1, 9, Plan::Count(3)), &pledged), Some(Unfit::Pledged(NodeId(2))));
    let mut world = World::new(0, &[1, 2, 3], boot);
    world.calm();
    let member = &world.nodes[1].0;
    assert!(matches!(told(card(1, 9, Plan::Count(3)), member), Some(Unfit::OtherStore(_))));
    let grown = Card { plan: list(&[1, 2, 3, 4]), ..member.clone() };
    assert_eq!(Founding::new(grown, 0).err(), Some(Unfit::OtherMembers(vec![1, 2, 3])));
}
