//! Mail leaves here, to a shard that is near (of this process) or far, and credit for work is kept.

use super::{Ctx, RunKey};
use crate::config::ShardConfig;
use crate::ids::ShardAddr;
use crate::ids::{NodeId, ShardId};
use crate::limits;
use crate::mail::{Answer, Mail, Notice, Question, SendEvent, SendOutcome, Work, WorkClass};
use crate::mutants::Mutant;
use crate::output::Output;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wukong_proto::ReasonCode;

#[derive(Clone, Debug, Default)]
pub(super) struct Account {
    /// Below zero after work that waits for no credit, such as answers to calls: what is under way is bounded, whoever began it.
    credit: isize,
    owed_back: u32,
    /// Work of a far shard that came on this link and is not dealt with.
    held: u32,
    waiting: VecDeque<RunKey>,
}

/// Credit with each shard that mail reaches, by class of work.
pub(super) type Accounts = Vec<(ShardAddr, [Account; WorkClass::ALL.len()])>;

impl Ctx {
    /// Whether it is a shard of this process: mail to it is never lost, and its credit may be waited for.
    pub const fn is_near(&self, shard: ShardAddr) -> bool {
        self.me.is_beside(shard)
    }

    /// Whether it is near, or its process is linked.
    pub fn reaches(&self, shard: ShardAddr) -> bool {
        self.account_at(shard).is_some()
    }

    /// The shards of this process, this one among them.
    pub fn near_shards(&self) -> impl Iterator<Item = ShardAddr> + use<> {
        let me = self.me;
        (0..self.config.shards).map(move |shard| me.beside(ShardId(shard)))
    }

    /// All shards that mail reaches, near ones first.
    pub fn all_shards(&self) -> Vec<ShardAddr> {
        self.accounts.iter().map(|(shard, _)| *shard).collect()
    }

    /// Mail reaches these shards from now on.
    pub fn open_accounts(&mut self, shards: impl Iterator<Item = ShardAddr>) {
        let full =
            WorkClass::ALL.map(|class| Account { credit: full_credit(&self.config, class), ..Account::default() });
        self.accounts.extend(shards.map(|shard| (shard, full.clone())));
    }

    /// A shard of the process of another node that mail reaches.
    pub fn linked(&self, node: NodeId) -> Option<ShardAddr> {
        self.accounts.iter().map(|(shard, _)| *shard).find(|shard| shard.node() == node && !self.is_near(*shard))
    }

    /// Credit ends with the link to the process of this shard.
    pub fn close_accounts(&mut self, process: ShardAddr) {
        self.mail_links.down(process.node());
        if self.mutant(Mutant::CreditKeptOverLink) {
            let mut of_it = self
                .accounts
                .iter()
                .filter(|(shard, _)| shard.is_beside(process))
                .flat_map(|(_, of)| of.iter().zip(WorkClass::ALL));
            if of_it.any(|(account, class)| account.credit < full_credit(&self.config, class)) {
                return;
            }
        }
        self.accounts.retain(|(shard, _)| !shard.is_beside(process));
    }

    fn account_at(&self, shard: ShardAddr) -> Option<usize> {
        if self.is_near(shard) {
            return (shard.id().0 < self.config.shards).then_some(usize::from(shard.id().0));
        }
        self.accounts.iter().position(|(of, _)| *of == shard)
    }

    fn account(&mut self, shard: ShardAddr, class: WorkClass) -> Option<&mut Account> {
        self.account_at(shard).map(|at| &mut self.accounts[at].1[class as usize])
    }

    /// Whether work for `to` may be sent now.
    pub fn has_credit(&self, to: ShardAddr, class: WorkClass) -> bool {
        self.credit(to, class) > 0
    }

    /// How much work may be sent to `to` now. Far work is bounded in bytes too; when these are used up, credit is still to come back.
    pub fn credit(&self, to: ShardAddr, class: WorkClass) -> usize {
        if !self.is_near(to) && self.mail_links.is_full_of_work(to, class) {
            return 0;
        }
        self.account_at(to).map_or(0, |at| usize::try_from(self.accounts[at].1[class as usize].credit).unwrap_or(0))
    }

    /// Runs `key` again when `to` has credit.
    pub fn wait_credit(&mut self, to: ShardAddr, class: WorkClass, key: RunKey) {
        self.counters.mail_waits += 1;
        debug_assert!(self.is_near(to), "near waits, far refuses");
        if let Some(account) = self.account(to, class) {
            account.waiting.push_back(key);
        }
    }

    /// Sends work; the caller has checked `has_credit`.
    pub fn work(&mut self, to: ShardAddr, work: Work) {
        if let Some(account) = self.account(to, work.class()) {
            account.credit -= 1;
        }
        self.mail(to, Mail::Work(work));
    }

    /// Asks one shard, whatever it leads. Nothing is kept: the answer of a far one may never come.
    pub fn ask_shard(&mut self, to: ShardAddr, question: Question) {
        self.mail(to, Mail::Question(question));
    }

    /// Answers whoever asked, or whose work it was.
    pub fn answer(&mut self, to: ShardAddr, answer: Answer) {
        match to.question() {
            Some(number) => self.end_question(number, Ok(answer)),
            None => self.mail(to, Mail::Answer(answer)),
        }
    }

    /// Tells something that wants no answer.
    pub fn tell(&mut self, to: ShardAddr, notice: Notice) {
        self.mail(to, Mail::Notice(notice));
    }

    pub(super) fn mail(&mut self, to: ShardAddr, mut mail: Mail) {
        if self.config.mail_coded > 0 && self.is_near(to) {
            self.code_some(&mut mail);
        }
        if to == self.me {
            self.local.push_back(mail);
        } else if self.is_near(to) && to.id().0 < self.config.shards {
            self.counters.mail_out += 1;
            self.push(Output::Mail { to: to.id(), mail });
        } else {
            self.mail_far(to, mail);
        }
    }

    /// What is under way between machines, and at the store.
    pub fn under_way(&self) -> [(&'static str, usize); 9] {
        let accounts = || self.accounts.iter().flat_map(|(_, of)| of.iter().zip(WorkClass::ALL));
        let lent = |(a, class): (&Account, WorkClass)| (full_credit(&self.config, class) - a.credit).unsigned_abs();
        [
            ("things to do", self.run.len() + self.local.len()),
            ("bytes that wait for an append", self.ready_bytes),
            ("bytes on their way to the disk", self.writing_bytes),
            ("loads", self.loads_in_flight + self.load_waiters.len()),
            ("credit for work that is not dealt with", accounts().map(lent).sum()),
            ("credit that is owed back", accounts().map(|(a, _)| a.owed_back as usize).sum()),
            ("work of other nodes", accounts().map(|(a, _)| a.held as usize).sum()),
            ("bytes of mail to and from other nodes", self.mail_links.bytes_held()),
            ("machines that wait for credit", accounts().map(|(a, _)| a.waiting.len()).sum()),
        ]
    }

    /// Work of a far shard has arrived.
    pub(super) fn hold_far_credit(&mut self, from: ShardAddr, class: WorkClass) {
        if let Some(account) = self.account(from, class) {
            account.held += 1;
        }
    }

    /// Work from `from` is dealt with: its credit goes back. That of far work ends with its link, so whoever keeps such work forgets the
    /// credit in `on_unlinked`; and a link is never given back more than came on it.
    pub fn work_done(&mut self, from: ShardAddr, class: WorkClass) {
        let far = u32::from(!self.is_near(from));
        if let Some(account) = self.account(from, class).filter(|account| account.held >= far) {
            account.held -= far;
            account.owed_back += 1;
        }
    }

    /// Credit came back.
    pub fn credited(&mut self, from: ShardAddr, class: WorkClass, count: u32) {
        let Some(at) = self.account_at(from) else { return };
        let account = &mut self.accounts[at].1[class as usize];
        account.credit += count as isize;
        for key in account.waiting.drain(..) {
            self.run.push_back(key);
        }
        if class == WorkClass::Route && !self.is_near(from) {
            self.credit_forwards(from);
        }
    }

    /// Returns this shard's own credits to itself; true when some machine may go on.
    pub fn flush_credit_self(&mut self) -> bool {
        let me = self.me;
        for class in WorkClass::ALL {
            let n = core::mem::take(&mut self.accounts[usize::from(me.id().0)].1[class as usize].owed_back);
            if n > 0 {
                self.credited(me, class, n);
            }
        }
        !self.run.is_empty()
    }

    /// Returns the other shards' credits. Far credit gets a frame of its own only when it is much, or has waited for long.
    pub fn flush_credit_out(&mut self) {
        let due = core::mem::replace(&mut self.credit_due, Instant::NEVER);
        for i in 0..self.accounts.len() {
            let to = self.accounts[i].0;
            if to == self.me {
                continue;
            }
            for class in WorkClass::ALL {
                let count = self.accounts[i].1[class as usize].owed_back;
                if count == 0 {
                    continue;
                }
                let much = || count as isize >= full_credit(&self.config, class) / 4;
                if self.is_near(to)
                    || due <= self.now.mono
                    || much()
                    || self.mail_links.has_frame_for(to, self.now.mono)
                {
                    self.accounts[i].1[class as usize].owed_back = 0;
                    self.mail(to, Mail::Credit { class, count });
                } else {
                    self.credit_due = due.min(self.now.mono + limits::MAIL_CREDIT_DELAY);
                }
            }
        }
    }
}

/// Work of a class that may be in flight to one shard.
fn full_credit(config: &ShardConfig, class: WorkClass) -> isize {
    let most = if class == WorkClass::Push { limits::PUSHES_MAX } else { usize::MAX };
    config.mail_credit.min(most) as isize
}

/// The terminal answer of a SEND that is not stored: seq 0, and the id it was given.
pub(crate) fn answer_unstored(ctx: &mut Ctx, event: &SendEvent, reason: ReasonCode) {
    let taken = SendOutcome::Taken { message_id: event.message_id, seq: 0 };
    ctx.end_send(event, if reason == ReasonCode::SUCCESS { taken } else { SendOutcome::Refused(reason) });
}
