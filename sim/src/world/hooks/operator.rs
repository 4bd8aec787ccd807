//! The operator: lists dead letters, shows, retries and drops some; in the end mends the receivers and waits until all is told.

use crate::machine::Machine;
use crate::world::{Event, Phase, World};
use wukong_check::clock::{MS, SEC};
use wukong_check::history::hooks::Letter;
use wukong_check::rng::Rng;
use wukong_check::scenario::fault::Kind;
use wukong_core::api::hooks::{HookReport, HookRequest};
use wukong_core::api::{ApiAnswer, ApiRequest};
use wukong_core::ids::{LetterId, ShardId, SlotId};
use wukong_core::store::hooks::{Cause, DeadLetter};

/// A feed that makes no call for so long, beyond its timeout and its pause, has nothing to tell.
const LULL: u64 = 10 * SEC;
/// No world owes so much that it takes longer to tell.
const TOLD_MAX: u64 = 3_000 * SEC;

/// What the operator waits for in the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Awaits {
    #[default]
    Nothing,
    /// All that poison does not hold back is told.
    Digestible,
    Everything,
    Retries,
    LastLook,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct Operator {
    awaits: Awaits,
    since: u64,
    /// Calls without an answer.
    open: usize,
}

impl<M: Machine> World<M> {
    /// A look while people talk.
    pub(crate) fn operate(&mut self) {
        if self.phase == Phase::Active {
            self.list_letters();
            let after = Rng::fork(self.sc.seed, "operator", self.now).spread(self.sc.hooks.operator.0);
            self.later(after, Event::Operator);
        }
    }

    fn ask(&mut self, request: HookRequest) {
        self.operator.open += usize::from(self.call(ApiRequest::Hooks(request), false, Vec::new()).is_some());
    }

    /// Each shard of each node counts for itself.
    fn ask_states(&mut self) {
        for n in 0..self.nodes.len() {
            for shard in (0..self.shards_up(n)).map(ShardId) {
                self.call_at(n, ApiRequest::Hooks(HookRequest::State { shard }), false, Vec::new());
                self.operator.open += 1;
            }
        }
    }

    fn list_letters(&mut self) {
        (0..self.sc.node.slots).for_each(|slot| self.ask(HookRequest::Letters { slot: SlotId(slot), after: None }));
    }

    /// Takes the end one step further, if it is time; true when it is reached.
    pub(crate) fn hooks_settle(&mut self) -> bool {
        let Some(longest) = self.sc.feeds.iter().map(|f| f.timeout.0 + f.pause.0).max() else { return true };
        let Operator { awaits, since, open } = self.operator;
        let calls = &self.history.hooks.exchanges;
        let last = calls.iter().rfind(|x| x.accepted || awaits != Awaits::Digestible).map_or(0, |x| x.at);
        let silent = self.now - last.max(since);
        self.operator.awaits = match awaits {
            Awaits::Nothing if calls.iter().any(|x| !x.poison.is_empty()) => Awaits::Digestible,
            _ if awaits != Awaits::Nothing && self.now > since + TOLD_MAX => {
                self.violation("HOOK", format!("receivers are still called after {} s", TOLD_MAX / SEC));
                return true;
            }
            Awaits::Digestible if silent < 2 * (LULL + longest) => return false,
            Awaits::Nothing | Awaits::Digestible => {
                self.history.hooks.mended = Some(self.now);
                Awaits::Everything
            }
            Awaits::Everything if silent >= LULL + longest => {
                self.list_letters();
                Awaits::Retries
            }
            Awaits::Retries if open == 0 && (silent >= LULL || self.history.hooks.letters.is_empty()) => {
                self.list_letters();
                self.ask_states();
                Awaits::LastLook
            }
            Awaits::LastLook if open == 0 => {
                self.history.hooks.settled = Some(self.now);
                return true;
            }
            _ => return false,
        };
        self.operator.since = self.now;
        false
    }

    /// A call of the API is over, perhaps the operator's.
    pub(crate) fn operator_hears(&mut self, call: usize) {
        let c = &self.history.calls[call];
        let ApiRequest::Hooks(request) = &c.request else { return };
        self.operator.open -= 1;
        match (request.clone(), c.answer.clone()) {
            (HookRequest::Retry(id) | HookRequest::Drop(id), Some(ApiAnswer::Done)) => {
                self.history.hooks.letters.entry(id).and_modify(|l| l.done = true);
            }
            (request, Some(ApiAnswer::Hooks(report))) => self.read_report(&request, *report),
            (request, answer) if self.phase == Phase::Checking => {
                self.violation("LETTER", format!("nothing is wrong, and {request:?} is answered {answer:?}"));
            }
            _ => {}
        }
    }

    fn read_report(&mut self, request: &HookRequest, report: HookReport) {
        match (request, report) {
            (HookRequest::Letters { slot, .. }, HookReport::Letters(page)) => {
                let Some(last) = page.last().map(|(id, _)| *id) else { return };
                page.into_iter().for_each(|(id, letter)| self.see_letter(id, letter));
                self.ask(HookRequest::Letters { slot: *slot, after: Some(last) });
            }
            (HookRequest::Letter(id), HookReport::Letter(letter, _)) => self.note_letter(*id, letter),
            (HookRequest::State { .. }, HookReport::State { feeds, .. }) => {
                feeds.iter().for_each(|f| *self.history.hooks.lost.entry(f.feed).or_default() += f.counts.lost);
            }
            (_, report) => self.violation("LETTER", format!("{request:?} is answered {report:?}")),
        }
    }

    fn note_letter(&mut self, id: LetterId, letter: DeadLetter) {
        if let Some(known) = self.history.hooks.letters.get(&id) {
            if known.letter != letter {
                self.violation("LETTER", format!("{id} was {:?}, and is {letter:?}", known.letter));
            }
            return;
        }
        self.seen.letter_rejected += u64::from(letter.cause == Cause::Rejected);
        self.seen.letter_by_horizon += u64::from(letter.cause == Cause::Horizon);
        // Its date tells its age as far as calendars can be trusted.
        let jumps = self.sc.faults.iter().any(|f| f.kind == Kind::Jump);
        let age = if jumps { 0 } else { self.wall_ms(0).saturating_sub(letter.at_ms) * MS };
        let doubt = 2 * MS + self.now / 1_000_000 * 3 * self.sc.run.drift.unsigned_abs();
        let born = self.now.saturating_sub(age.saturating_sub(doubt));
        self.history.hooks.letters.insert(id, Letter { letter, born, retried: None, dropped: false, done: false });
    }

    fn see_letter(&mut self, id: LetterId, letter: DeadLetter) {
        self.note_letter(id, letter);
        if self.operator.awaits == Awaits::LastLook {
            self.history.hooks.left.insert(id);
            return;
        }
        let untouched = self.history.hooks.letters.get_mut(&id).filter(|l| l.retried.is_none() && !l.dropped);
        let Some(letter) = untouched else { return };
        match Rng::fork(self.sc.seed, "letter", self.history.calls.len() as u64).below(4) {
            0 => self.ask(HookRequest::Letter(id)),
            1 => {
                letter.dropped = true;
                self.seen.letter_dropped += 1;
                self.ask(HookRequest::Drop(id));
            }
            _ => {
                letter.retried = Some(self.now);
                self.seen.letter_retried += 1;
                self.ask(HookRequest::Retry(id));
            }
        }
    }
}
