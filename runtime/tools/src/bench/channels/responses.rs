//! Passes the SENDACKs and RECVs of a `ChannelLoad` to the checks of their channels, and records their latencies.

use anyhow::{Context, Result};
use std::time::Duration;

use wukong_client::Event;
use wukong_proto::{Flags, Recv, SendAck};

use super::{ChannelLoad, TrackedChannel};
use crate::bench::check::{AckOutcome, DeliveryOutcome};
use crate::bench::net::{ConnIndex, NetEvent, NetEventKind};

/// Returns `true` for a transient command of the server itself, such as a read receipt. It needs no RECVACK.
fn is_hint(recv: &Recv) -> bool {
    recv.flags.with(Flags::NO_PERSIST) == recv.flags && recv.from_uid.is_empty()
}

impl ChannelLoad {
    /// Returns `true` if `time` is in the current measurement window.
    pub(super) fn is_in_window(&self, time: u64) -> bool {
        (self.window.0..self.window.1).contains(&time)
    }

    /// Waits up to `timeout` for socket events and handles them.
    pub(super) fn poll_once(&mut self, timeout: Duration) -> Result<()> {
        let mut events = std::mem::take(&mut self.events);
        self.net.poll(timeout, &mut events).context("cannot poll the sockets")?;
        for NetEvent { conn, at, kind } in events.drain(..) {
            let at = at.saturating_duration_since(self.start).as_nanos() as u64;
            match kind {
                NetEventKind::Event(Event::SendAck(ack)) => self.on_ack(conn, &ack, at),
                NetEventKind::Event(Event::Recv(recv)) if is_hint(&recv) => {}
                NetEventKind::Event(Event::Recv(recv)) => self.on_recv(conn, &recv, at),
                NetEventKind::Event(Event::Pong) => {}
                NetEventKind::Event(other) => {
                    self.violations.add("unexpected frame", || format!("connection {conn}: {other:?}"));
                }
                NetEventKind::Lost(reason) => {
                    self.violations.add("connection lost", || format!("{}: {reason}", self.uids[conn]));
                    self.lost_reason.get_or_insert(format!("connection {conn} was lost: {reason}"));
                }
            }
        }
        self.events = events;
        Ok(())
    }

    fn on_ack(&mut self, conn: ConnIndex, ack: &SendAck, at: u64) {
        let Some((index, no)) = self.pending.remove(&(conn, ack.client_seq)) else {
            let was_sent = (1..=self.client_seqs[conn]).contains(&ack.client_seq);
            let kind = if was_sent { "duplicate SENDACK" } else { "SENDACK for unknown message" };
            self.violations.add(kind, || format!("{}: {ack:?}", self.uids[conn]));
            return;
        };
        let check = &mut self.channels[index].check;
        let before = (check.unacked(), check.undelivered());
        let outcome = check.on_ack(no, ack, &mut self.violations);
        self.update_totals(index, before);
        match outcome {
            AckOutcome::Accepted { due } => {
                self.acked += 1;
                if self.is_in_window(at) {
                    self.phase.acked_in_window += 1;
                }
                if self.is_in_window(due) {
                    self.phase.accepted += 1;
                    self.phase.ack.saturating_record((at.saturating_sub(due) / 1000).max(1));
                }
            }
            AckOutcome::Refused(reason) => *self.phase.refused.entry(reason).or_default() += 1,
            AckOutcome::Violation => {}
        }
    }

    fn on_recv(&mut self, conn: ConnIndex, recv: &Recv, at: u64) {
        let find_receiver = |(index, no): (u32, u64)| {
            let receiver = self.channels.get(index as usize)?.spec.receivers.binary_search(&conn).ok()?;
            Some((index as usize, no, receiver))
        };
        let parsed = self.messages.parse_client_msg_no(recv.client_msg_no.as_bytes());
        let Some((index, no, receiver)) = parsed.and_then(find_receiver) else {
            self.violations.add("foreign message", || format!("connection {conn}: {recv:?}"));
            return;
        };
        self.messages.fill_payload(index as u32, no, &mut self.expected_payload);
        let TrackedChannel { spec, check } = &mut self.channels[index];
        let from = &self.uids[spec.senders[no as usize % spec.senders.len()]];
        let route_matches = recv.from_uid.as_str() == from
            && recv.channel_id == spec.recv_channel_id
            && recv.channel_type == spec.channel_type;
        let intact = route_matches && recv.payload == self.expected_payload;
        let before = (check.unacked(), check.undelivered());
        let outcome = check.on_recv(receiver, no, recv, intact, &mut self.violations);
        self.update_totals(index, before);
        // Without a RECVACK, the server would retransmit the message.
        self.net.recv_ack(conn, recv).expect("a received seq should fit in a RECVACK");
        match outcome {
            DeliveryOutcome::First { due, is_last } => {
                self.delivered += 1;
                if self.is_in_window(at) {
                    self.phase.delivered_in_window += 1;
                }
                if self.is_in_window(due) {
                    self.phase.delivered += 1;
                    let latency_us = (at.saturating_sub(due) / 1000).max(1);
                    self.phase.recv.saturating_record(latency_us);
                    if is_last {
                        self.phase.last_recv.saturating_record(latency_us);
                    }
                }
            }
            DeliveryOutcome::Retry => self.phase.retries += 1,
            DeliveryOutcome::Violation => {}
        }
    }

    /// Updates the run's `unacked` and `undelivered` totals after a change in channel `index`. `before` holds the
    /// channel's values of these two counts before the change.
    fn update_totals(&mut self, index: usize, before: (u64, u64)) {
        let check = &self.channels[index].check;
        self.unacked = self.unacked - before.0 + check.unacked();
        self.undelivered = self.undelivered - before.1 + check.undelivered();
    }
}
