//! Mail to and from other processes passes here, between the machines and the links.

use super::Ctx;
use crate::ids::{NodeId, ShardAddr};
use crate::link::mail::{Arrived, MailFault, decode};
use crate::mail::Mail;
use crate::note::Note;
use crate::output::Output;
use alloc::vec::Vec;
use bytes::Bytes;

impl Ctx {
    pub(super) fn mail_far(&mut self, to: ShardAddr, mail: Mail) {
        self.mail_links.send(to, mail);
    }

    /// The mail that a frame brings, and its sender.
    pub fn receive_mail(&mut self, node: NodeId, frame: &Bytes) -> Option<(ShardAddr, Vec<Mail>)> {
        let Arrived { from, clocks, bundle } = self.mail_links.receive(self.now.mono, node, frame)?;
        let mails = decode(&bundle, clocks).inspect_err(|_| self.mail_links.fail(node, MailFault::Unreadable)).ok()?;
        Some((from, mails))
    }

    /// The shell ends these links, and then tells all shards at both ends.
    pub(super) fn reset_failed_links(&mut self) {
        while let Some((process, fault)) = self.mail_links.take_failed() {
            self.note(Note::MailFailed { node: process.node(), fault });
            self.push(Output::PeerReset { to: process.node(), incarnation: process.incarnation() });
        }
    }
}
