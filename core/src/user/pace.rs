//! What one user may cost: messages, their bytes, and chats that they open, each at a rate and with a burst. Whoever is beyond it
//! is refused nothing. The connection that sent is told to decode nothing for a while, so that the rest waits in its socket.

use super::Users;
use crate::config::UserLimits;
use crate::ctx::Ctx;
use crate::ctx::pace::{Pace, Prices};
use crate::ids::ConnRef;
use crate::limits;
use crate::map::{BTreeMap, BTreeSet};
use crate::time::Instant;
use wukong_proto::Text;

/// What is not paid for by users who are gone: it is theirs again when they come back.
#[derive(Clone, Debug)]
pub(super) struct Paces {
    pub prices: Prices,
    gone: BTreeMap<Text, Pace>,
    /// The keys of `gone`, by when nothing has to be known of them any more.
    paid: BTreeSet<(Instant, Text)>,
    /// When somebody sent last.
    now: Instant,
}

impl Paces {
    pub fn new(limits: UserLimits) -> Self {
        Self { prices: limits.into(), gone: BTreeMap::new(), paid: BTreeSet::new(), now: Instant::default() }
    }

    /// A user leaves memory.
    pub fn leave(&mut self, uid: &Text, pace: Pace) {
        while let Some((at, _)) = self.paid.first()
            && (*at <= self.now || self.gone.len() >= limits::USERS_OWING_MAX)
            && let Some((_, uid)) = self.paid.pop_first()
        {
            self.gone.remove(&uid);
        }
        let until = pace.paid_until();
        if until > self.now {
            self.gone.insert(uid.clone(), pace);
            self.paid.insert((until, uid.clone()));
        }
    }

    /// A user comes into memory.
    pub fn enter(&mut self, uid: &Text) -> Pace {
        // Nearly always there is none.
        let Some(pace) = (!self.gone.is_empty()).then(|| self.gone.remove(uid)).flatten() else {
            return Pace::default();
        };
        self.paid.remove(&(pace.paid_until(), uid.clone()));
        pace
    }
}

impl Users {
    /// Other rates, at which nobody owes anything yet.
    pub fn set_limits(&mut self, limits: UserLimits) {
        self.paces = Paces::new(limits);
        self.slab.iter_mut().for_each(|(_, user)| user.pace = Pace::default());
    }

    /// A connection says what it has sent. What the server's own back end sends for a user costs them nothing.
    pub fn on_used(&mut self, ctx: &mut Ctx, uid: &Text, conn: ConnRef, messages: u32, bytes: u32) {
        self.charge(ctx, uid, conn, |pace, now, prices| pace.add_messages(now, prices, messages, bytes));
    }

    /// A channel began with a message of this user.
    pub fn on_new_chat(&mut self, ctx: &mut Ctx, uid: &Text, conn: ConnRef) {
        self.charge(ctx, uid, conn, Pace::add_new_chat);
    }

    /// Many get what this user said.
    pub fn on_readers(&mut self, ctx: &mut Ctx, uid: &Text, conn: ConnRef, count: u32) {
        self.charge(ctx, uid, conn, |pace, now, prices| pace.add_readers(now, prices, count));
    }

    /// Also who is not registered pays: a connection that was kicked still sends.
    fn charge(&mut self, ctx: &mut Ctx, uid: &Text, conn: ConnRef, add: impl Fn(&mut Pace, Instant, Prices)) {
        let index = self.entry(uid);
        let now = ctx.now.mono;
        let user = &mut self.slab[index as usize];
        self.paces.now = now;
        add(&mut user.pace, now, self.paces.prices);
        if let Some(until) = user.pace.pause(now, self.paces.prices) {
            ctx.slow_down(&user.uid, conn, until);
        }
        self.retire(index);
    }
}
