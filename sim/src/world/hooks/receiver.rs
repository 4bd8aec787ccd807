//! What receivers and checkers do with a call.

use crate::machine::Machine;
use crate::world::net::process_number;
use crate::world::{Event, Phase, World};
use bytes::Bytes;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::hooks::{Exchange, Passed};
use wukong_check::history::payloads::{payload, tag};
use wukong_check::history::{LinkIx, MANAGER_TOKEN, Wrongs};
use wukong_check::rng::Rng;
use wukong_check::scenario::fault::Kind;
use wukong_check::scenario::hooks::How;
use wukong_core::Input;
use wukong_core::api::hooks::{Asked, HookAnswer, HookCall, Item, SendCheck, TokenCheck};
use wukong_core::ids::{HookId, Receiver};
use wukong_proto::ReasonCode;

/// Reasons from here on are those of back ends.
const OWN_REASONS: u8 = 128;

impl<M: Machine> World<M> {
    /// A shard calls. The receiver acts at once, and its answer takes time.
    pub(crate) fn hook_called(&mut self, n: usize, shard: u8, id: HookId, call: HookCall) {
        let number = self.history.hooks.exchanges.len();
        let rng = &mut Rng::fork(self.sc.seed, "hook call", number as u64);
        self.judge_call(&call);
        let (how, poison) = (self.trouble_of(call.to, rng), self.poison_in(&call));
        let answer = match (how, &call.what) {
            (Some(How::Down), _) => HookAnswer::Unavailable("down".into()),
            (Some(How::Error | How::Deaf), _) => HookAnswer::Failed("error".into()),
            _ if !poison.is_empty() => HookAnswer::Failed("poison".into()),
            (_, Asked::Tell { .. }) => HookAnswer::Accepted,
            (_, Asked::Send(check)) => self.verdict(call.to, check, rng),
            (_, Asked::Token(check)) => login(check),
        };
        let (within, life) = (call.within.as_nanos() as u64, self.life(n));
        let after = match how {
            Some(How::Slow) => rng.between(within / 2, within),
            Some(How::Late) => within + rng.below(SEC),
            _ => rng.between(self.sc.hooks.answer.0, self.sc.hooks.answer.1),
        };
        let arrives = |answer| Event::Arrive { node: n, shard, life, input: Input::HookAnswered { id, answer } };
        let accepted = answer == HookAnswer::Accepted;
        if how == Some(How::Twice) {
            self.seen.hook_answered_twice += 1;
            self.later(after + 1 + rng.below(50 * MS), arrives(opposite(&answer)));
        }
        if !matches!(how, Some(How::Mute | How::Deaf)) {
            self.later(after, arrives(answer));
        }
        self.seen.hook_answered_late += u64::from(how == Some(How::Late));
        self.seen.hook_accepted_unanswered += u64::from(accepted && how == Some(How::Mute));
        let (process, hooks) = (process_number(n, life), &mut self.history.hooks);
        hooks.exchanges.push(Exchange { process, shard, at: self.now, call, accepted, poison, heard: None });
        if hooks.unheard.insert((process, shard, id), number).is_some() {
            self.violation("HOOK", format!("two calls have the id {}", id.0));
        }
    }

    /// A shard is about to read this.
    pub(crate) fn note_for_hooks(&mut self, n: usize, shard: u8, input: &Input) {
        let (process, hooks) = (process_number(n, self.life(n)), &mut self.history.hooks);
        match input {
            Input::HookAnswered { id, answer } => {
                if let Some(number) = hooks.unheard.remove(&(process, shard, *id)) {
                    hooks.exchanges[number].heard = Some((self.now, answer.clone()));
                }
            }
            Input::ConnClosed { conn, .. } if hooks.is_on() => {
                hooks.closed.insert(conn.0 as LinkIx, self.now);
            }
            _ => {}
        }
    }

    /// Whether a message may have this payload: its sender's or a checker's, and on a node alone always the same. Which one is for INV-52.
    pub(crate) fn note_payload(&mut self, id: i64, shown: &Bytes) -> bool {
        let known = tag(shown).and_then(|intent| Some((intent, self.history.intents.get(intent as usize)?.bytes)));
        let Some((intent, bytes)) = known else { return false };
        let hooks = &mut self.history.hooks;
        let first = || Passed { at: self.now, intent, payload: shown.clone() };
        let same = !hooks.is_on() || hooks.passed.entry(id).or_insert_with(first).payload == *shown;
        let anew = !same && self.nodes.len() > 1;
        if anew {
            hooks.passed_anew.entry((id, shown.clone())).or_insert_with(first);
        }
        (same || anew) && (*shown == payload(intent, bytes)[..] || hooks.made_up.contains(shown))
    }

    /// What is true only at this instant: a message that is told of is committed, and is what the disks hold.
    fn judge_call(&mut self, call: &HookCall) {
        let (Asked::Tell { feed, items }, true) = (&call.what, self.mode.oracles) else { return };
        let most = self.sc.feeds.iter().find(|f| f.id() == *feed).map_or(0, |f| f.batch as usize);
        if call.to != feed.to || !(1..=most).contains(&items.len()) {
            self.violation("HOOK", format!("{} items of {feed:?} in a call to {:?}", items.len(), call.to));
        }
        for item in items {
            let (Item::Stored { channel, record } | Item::Offline { channel, record, .. }) = item else { continue };
            let mut wrong = Wrongs::default();
            let right = if matches!(item, Item::Offline { .. }) && record.flags.no_persist() {
                self.seen.offline_not_stored += 1;
                record.seq == 0 && self.note_payload(record.message_id, &record.payload)
            } else {
                let known = self.history.channel_of.get(&channel.id).copied();
                let row = known.and_then(|c| self.judge_row(c, record.seq, record.message_id, &mut wrong));
                row.as_ref() == Some(record) && wrong == Wrongs::default()
            };
            if !right {
                let what =
                    format!("{feed:?} is told what is not committed in {}: {}; {record:?}", channel.id, wrong.names());
                self.violation("INV-23", what);
            }
        }
    }

    fn trouble_of(&self, to: Receiver, rng: &mut Rng) -> Option<How> {
        let faults = self.sc.faults.iter().filter(|f| f.kind == Kind::Hook && self.phase == Phase::Active);
        let mut now = faults.map(|f| &f.fields).filter(|f| (f.at.0..f.at.0 + f.span.0).contains(&self.now));
        now.find(|f| u16::from(f.to) == to.0 && rng.chance(f.share)).map(|f| f.how)
    }

    fn poison_in(&self, call: &HookCall) -> Vec<usize> {
        let (Asked::Tell { feed, items }, None) = (&call.what, self.history.hooks.mended) else { return Vec::new() };
        let share = self.sc.feeds.iter().find(|f| f.id() == *feed).map_or(0, |f| f.poison);
        let is_poison = |item: &Item| {
            let (name, number) = match item {
                Item::Stored { record, .. } | Item::Offline { record, .. } => ("poison", record.message_id as u64),
                Item::Status { line, .. } => ("poison", line.conn.who.0 << 1 | u64::from(line.online)),
                Item::Stream(ended) => (ended.client_msg_no.as_str(), ended.event_key.len() as u64),
            };
            Rng::fork(self.sc.seed, name, number).chance(share)
        };
        (0..items.len()).filter(|i| is_poison(&items[*i])).collect()
    }

    /// A message is refused always or never, with a reason that few others have; no payload is made up twice.
    fn verdict(&mut self, to: Receiver, check: &SendCheck, rng: &mut Rng) -> HookAnswer {
        let checker = self.sc.checkers.iter().find(|c| c.receiver() == to);
        let (Some(checker), Some(intent)) = (checker, tag(&check.payload)) else {
            self.violation("INV-52", format!("{to:?} is no checker, or nobody sent {check:?}"));
            return HookAnswer::Allowed(None);
        };
        if Rng::fork(self.sc.seed, "denied", u64::from(intent) << 16 | u64::from(to.0)).chance(checker.deny) {
            self.seen.check_denied += 1;
            return HookAnswer::Denied(ReasonCode(OWN_REASONS | intent as u8));
        }
        let hooks = &mut self.history.hooks;
        let changed =
            rng.chance(checker.change).then(|| Bytes::from(format!("{intent:08x}~{}", hooks.exchanges.len())));
        self.seen.check_changed += u64::from(changed.is_some());
        hooks.made_up.extend(changed.clone());
        HookAnswer::Allowed(changed)
    }
}

/// Strangers and wrong tokens stay out. The first device of a user is a master.
fn login(check: &TokenCheck) -> HookAnswer {
    if check.device_id.starts_with("stranger") || ["no such token", MANAGER_TOKEN].contains(&check.token.as_str()) {
        return HookAnswer::Denied(ReasonCode::AUTH_FAIL);
    }
    HookAnswer::LoggedIn { level: u8::from(check.device_id == *"dev0") }
}

fn opposite(answer: &HookAnswer) -> HookAnswer {
    match answer {
        HookAnswer::Accepted => HookAnswer::Failed("on second thought".into()),
        HookAnswer::Allowed(_) | HookAnswer::LoggedIn { .. } => HookAnswer::Denied(ReasonCode(OWN_REASONS)),
        HookAnswer::Denied(ReasonCode::AUTH_FAIL) => HookAnswer::LoggedIn { level: 1 },
        HookAnswer::Denied(_) => HookAnswer::Allowed(None),
        HookAnswer::Failed(_) | HookAnswer::Unavailable(_) => HookAnswer::Accepted,
    }
}
