//! Mail to and from other processes passes here, between the machines and the links.

use super::Ctx;
use crate::ids::{Incarnation, NodeId, PeerProcess, ShardAddr};
use crate::limits;
use crate::link::mail::{Arrived, Bundle, Clocks, MailFault, decode};
use crate::mail::Mail;
use crate::mutants::Mutant;
use crate::note::{MailTrace, Note};
use crate::output::Output;
use alloc::vec::Vec;
use bytes::Bytes;

impl Ctx {
    pub(super) fn mail_far(&mut self, to: ShardAddr, mail: Mail) {
        if let Some((trace, bundle)) = self.trace(self.me, to, &mail) {
            self.note(Note::MailSent(trace, bundle.into()));
        }
        if self.mutant(Mutant::AnswerToNextLife)
            && let Some(process) = self.linked(to.node())
        {
            return self.mail_links.send(process.beside(to.id()), mail);
        }
        self.mail_links.send(to, mail);
    }

    /// The mail that a frame brings, and its sender.
    pub fn receive_mail(&mut self, node: NodeId, frame: &Bytes) -> Option<(ShardAddr, Vec<Mail>)> {
        if self.mutant(Mutant::PartLost) {
            self.mail_links.forget_parts();
        }
        let Arrived { from, clocks, bundle } = self.mail_links.receive(self.now.mono, node, frame)?;
        let mails = decode(&bundle, clocks).inspect_err(|_| self.mail_links.fail(node, MailFault::Unreadable)).ok()?;
        if !mails.iter().all(|mail| mail.is_plausible(from, self.me)) {
            self.mail_links.fail(node, MailFault::Implausible);
            return None;
        }
        for mail in &mails {
            if let Mail::Work(work) = mail {
                self.hold_far_credit(from, work.class());
            }
        }
        if self.config.mail_traced {
            // On the sender's clock, as its checksum was made.
            for mail in decode(&bundle, Clocks::default()).unwrap_or_default() {
                self.out
                    .extend(self.trace(from, self.me, &mail).map(|(trace, _)| Output::Note(Note::MailArrived(trace))));
            }
        }
        Some((from, mails))
    }

    /// With the bundle of this mail alone, of which the checksum is.
    fn trace(&self, from: ShardAddr, to: ShardAddr, mail: &Mail) -> Option<(MailTrace, Vec<u8>)> {
        if !self.config.mail_traced {
            return None;
        }
        let link = self.mail_links.link(if from == self.me { to.node() } else { from.node() })?;
        let bundle = Bundle::of(mail.clone()).into_bytes();
        Some((MailTrace { from, to, link, checksum: crc32fast::hash(&bundle) }, bundle))
    }

    /// See `ShardConfig::mail_coded`.
    #[cold]
    pub(super) fn code_some(&mut self, mail: &mut Mail) {
        self.uncoded = (self.uncoded + 1) % self.config.mail_coded;
        if self.uncoded == 0 {
            let read = decode(Bundle::of(mail.clone()).bytes(), Clocks::default());
            *mail = read.ok().and_then(|mut all| all.pop()).expect("the codec reads what it wrote");
        }
    }

    /// The shell ends these links, and then tells all shards at both ends.
    pub(super) fn reset_failed_links(&mut self) {
        while let Some((process, fault)) = self.mail_links.take_failed() {
            self.note(Note::MailFailed { node: process.node(), fault });
            self.push(Output::PeerReset { to: process.node(), incarnation: process.incarnation() });
        }
    }

    /// The link to this process is about to end, and both ends have agreed on that.
    pub fn expect_back(&mut self, node: NodeId, incarnation: Incarnation) {
        if let Some(process) = self.peer(node).filter(|process| process.incarnation == incarnation) {
            self.expected.insert(node, (*process, self.now.mono + limits::LINK_RESET_GRACE));
        }
    }

    /// The process of a node that is linked, or whose link was reset a moment ago.
    pub(super) fn living(&self, node: NodeId) -> Option<&PeerProcess> {
        let expected = || self.expected.get(&node).filter(|(_, until)| self.now.mono < *until);
        self.peer(node).or_else(|| expected().map(|(process, _)| process))
    }
}
