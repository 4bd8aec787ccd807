//! Streams between clients and shards: first in first out, cut anywhere, slow, broken, or not read.

use super::shell::Order;
use super::{Event, World};
use crate::machine::Machine;
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use wukong_check::clock::{MS, SEC};
use wukong_check::history::{Event as Happened, IntentIx, LinkInfo, LinkIx};
use wukong_client::crypto::Keys;
use wukong_client::session::Session;
use wukong_core::error::CloseReason;
use wukong_core::ids::ConnId;
use wukong_core::output::Frames;
use wukong_core::{CloseCause, Input, Transport};
use wukong_proto::Frame;

/// Bytes that a shell reads at once.
const READ_MAX: usize = 64 * 1024;

/// Oracles know shards by one number: those of different nodes have different ones.
pub const fn seat_number(node: usize, shard: u8) -> u8 {
    (node as u8) << 4 | shard
}

/// The same of processes.
pub const fn process_number(node: usize, life: u64) -> u64 {
    (node as u64) << 32 | life
}

/// Something the server is about to have read completely.
#[derive(Clone, Copy, Debug)]
pub enum Mark {
    Send(IntentIx),
    RecvAck(i64),
    Ping,
    /// The client breaks the protocol or says goodbye: what follows is not read.
    End,
}

#[derive(Clone, Debug)]
enum Up {
    Open,
    Bytes(Bytes),
    Fin,
}

#[derive(Clone, Debug)]
pub enum Down {
    Frames(Vec<Frame>),
    Fin,
}

/// One connection, both ends.
#[derive(Clone, Debug)]
pub struct Link {
    pub device: u32,
    pub node: usize,
    pub shard: u8,
    /// Process it belongs to.
    pub life: u64,
    /// The client still holds it.
    pub client_open: bool,
    /// The shard was told of it and not of its end.
    pub server_open: bool,
    /// The core asked for the close.
    pub closing: bool,
    pub version: u8,
    /// It speaks JSON-RPC.
    pub json: bool,
    /// Error responses that are due for what its client broke.
    pub errors_due: u32,
    pub connected: bool,
    pub keys: Option<Keys>,
    /// The client's side of the binary protocol, from CONNECT on.
    pub session: Option<Box<Session>>,
    pub frozen: bool,
    /// Inputs of it that the shard has left in the socket.
    pub held: u32,
    /// Its CONNECT carried a token that was never stored.
    pub wrong_token: bool,
    /// When the shard last heard of it.
    pub heard: u64,
    /// After the end of what the server reads.
    pub ended: bool,
    up: VecDeque<Up>,
    up_last: u64,
    down: VecDeque<Down>,
    down_last: u64,
    /// Arrivals that found a client that does not read.
    stuck: u32,
    room: u64,
    /// Written, not taken by the kernel.
    waiting: u64,
    /// Written, and not credited by the last write; credited since.
    uncredited: u64,
    credited: u64,
    /// Bytes written to it, and those that the kernel has reported as taken.
    sent: u64,
    taken: u64,
    /// The writes that were not reported whole: when, and up to which byte.
    left: VecDeque<(u64, u64)>,
    credit: u32,
    credit_waits: bool,
    marks: VecDeque<(u64, Mark)>,
    written: u64,
    read: u64,
    out: BytesMut,
}

impl Link {
    /// Bytes written to it that its shard was not told to have left.
    fn waits(&self) -> u64 {
        self.uncredited.saturating_sub(self.credited)
    }
}

impl<M: Machine> World<M> {
    /// How the bytes of a link travel. The production shell is given streams alone.
    pub(crate) const fn transport(&self, link: LinkIx) -> Transport {
        if link.is_multiple_of(2) || self.shell.is_some() { Transport::Tcp } else { Transport::WebSocket }
    }

    /// A device opens a connection; its first bytes may follow at once.
    pub(crate) fn open(&mut self, device: u32) -> Option<LinkIx> {
        let n = self.node_for(device)?;
        if !self.is_up(n) || self.nodes[n].process.stopping {
            return None;
        }
        let d = &self.devices[device as usize];
        let shards = self.shards_up(n);
        let shard = d.shard.map_or_else(|| self.rng.net.below(u64::from(shards)) as u8, |s| s % shards);
        let ix = self.links.len() as LinkIx;
        let life = self.life(n);
        self.history.links.push(LinkInfo {
            device,
            user: d.user,
            version: d.version,
            shard: seat_number(n, shard),
            incarnation: process_number(n, life),
            opened: self.now,
            flag: d.flag,
            device_id: d.id.clone(),
            token: None,
            most_waiting: 0,
            waits_since: 0,
            pushed: 0,
        });
        self.links.push(Link {
            device,
            node: n,
            shard,
            life,
            client_open: true,
            server_open: false,
            closing: false,
            version: d.version,
            json: d.json,
            errors_due: 0,
            connected: false,
            keys: None,
            session: None,
            frozen: false,
            held: 0,
            wrong_token: false,
            heard: self.now,
            ended: false,
            up: VecDeque::new(),
            up_last: 0,
            down: VecDeque::new(),
            down_last: 0,
            stuck: 0,
            room: self.kernel_room(),
            waiting: 0,
            uncredited: 0,
            credited: 0,
            sent: 0,
            taken: 0,
            left: VecDeque::new(),
            credit: 0,
            credit_waits: false,
            marks: VecDeque::new(),
            written: 0,
            read: 0,
            out: BytesMut::new(),
        });
        if self.narrates() {
            self.narrate(format_args!("{} opens", self.history.show_link(ix)));
        }
        self.send_up(ix, Up::Open);
        Some(ix)
    }

    /// Bytes that a kernel takes for a client that does not read.
    fn kernel_room(&self) -> u64 {
        let small = self.sc.node.lagging().map_or(64 * 1024, |lagging| lagging / 2);
        small.min(self.sc.node.backlog_max() / 4) as u64
    }

    fn latency(&mut self) -> u64 {
        let (from, to) = self.sc.time.net;
        self.rng.net.between(from, to)
    }

    fn send_up(&mut self, link: LinkIx, item: Up) {
        let at = self.now + self.latency();
        let l = &mut self.links[link as usize];
        l.up_last = l.up_last.max(at);
        l.up.push_back(item);
        let at = l.up_last;
        self.heap.add(at, Event::Up { link });
    }

    pub(super) fn send_down(&mut self, link: LinkIx, item: Down) {
        let at = self.now + self.latency();
        let l = &mut self.links[link as usize];
        l.down_last = l.down_last.max(at);
        l.down.push_back(item);
        let at = l.down_last;
        self.heap.add(at, Event::Down { link });
    }

    /// The buffer a client encodes into; `flush_up` sends it.
    pub(crate) fn out(&mut self, link: LinkIx) -> &mut BytesMut {
        &mut self.links[link as usize].out
    }

    /// What the bytes written so far end with.
    pub(crate) fn mark(&mut self, link: LinkIx, mark: Mark) {
        let l = &mut self.links[link as usize];
        let end = l.written + l.out.len() as u64;
        l.marks.push_back((end, mark));
    }

    /// Sends what was encoded, cut into chunks now and then.
    pub(crate) fn flush_up(&mut self, link: LinkIx) {
        let whole = self.transport(link) == Transport::WebSocket;
        let l = &mut self.links[link as usize];
        if !l.client_open {
            l.out.clear();
            l.marks.clear();
            return;
        }
        let mut bytes = l.out.split().freeze();
        l.written += bytes.len() as u64;
        if l.json && whole {
            // A message arrives whole, and its end means something.
            if !bytes.is_empty() {
                self.send_up(link, Up::Bytes(bytes));
            }
            return;
        }
        if self.rng.net.chance(self.sc.time.chunk) {
            self.seen.chunked += 1;
            let mut pieces = 0;
            while bytes.len() > 1 && pieces < 6 {
                let n = 1 + self.rng.net.index(bytes.len() - 1);
                let piece = bytes.split_to(n);
                self.send_up(link, Up::Bytes(piece));
                pieces += 1;
            }
        }
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(READ_MAX));
            self.send_up(link, Up::Bytes(piece));
        }
    }

    pub(super) fn up_arrives(&mut self, link: LinkIx) {
        let live = self.has_process(link);
        let l = &mut self.links[link as usize];
        let Some(item) = l.up.pop_front() else { return };
        let (n, shard, conn) = (l.node, l.shard, ConnId(u64::from(link)));
        if !live {
            return;
        }
        if self.shell.is_some() {
            self.order(match item {
                Up::Open => Order::Open(link),
                Up::Bytes(bytes) => Order::Write(link, bytes),
                Up::Fin => Order::HangUp(link),
            });
            return;
        }
        let transport = self.transport(link);
        let l = &mut self.links[link as usize];
        match item {
            Up::Open => {
                l.server_open = true;
                let device = l.device;
                let host = if self.devices[device as usize].stranger { 2 + device as u8 % 250 } else { 1 };
                let peer = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, host)), 10_000 + (link % 50_000) as u16);
                self.arrive(n, shard, Input::ConnOpened { conn, transport, peer });
            }
            Up::Bytes(bytes) if l.server_open && !l.closing => {
                self.arrive(n, shard, Input::ConnReceived { conn, bytes })
            }
            Up::Fin if l.server_open => self.server_forgets(link, CloseCause::Peer),
            Up::Bytes(_) | Up::Fin => {}
        }
    }

    /// In the end: connections that should have been closed as idle, and were not.
    pub(crate) fn note_silence(&mut self) {
        for link in 0..self.links.len() as LinkIx {
            let l = &self.links[link as usize];
            let span = self.now - l.heard;
            if self.life(l.node) == l.life && l.server_open && !l.closing && span > wukong_check::oracle::SILENT {
                self.happened(Happened::Silent { link, span, closed: false });
            }
        }
    }

    pub(super) fn server_forgets(&mut self, link: LinkIx, cause: CloseCause) {
        let l = &mut self.links[link as usize];
        l.server_open = false;
        let (n, shard, conn) = (l.node, l.shard, ConnId(u64::from(link)));
        // Once the core has asked for the close nothing more is read; a broken connection may lose what was not.
        let closing = l.closing;
        if closing || self.rng.net.chance(300) {
            self.forget_held(n, shard, conn);
        }
        self.arrive(n, shard, Input::ConnClosed { conn, cause });
    }

    /// The machine is about to handle an input: what it then knows of clients.
    pub(super) fn note_input(&mut self, n: usize, shard: u8, link: Option<LinkIx>, input: &Input) {
        self.note_links(n, shard, input);
        match (input, link) {
            (Input::ConnReceived { bytes, .. }, Some(link)) => {
                let l = &mut self.links[link as usize];
                l.read += bytes.len() as u64;
                let silent = self.now - l.heard;
                l.heard = self.now;
                let known = self.history.events.len();
                while let Some((end, mark)) = l.marks.front().copied()
                    && end <= l.read
                {
                    l.marks.pop_front();
                    if l.ended || l.closing {
                        continue;
                    }
                    let happened = match mark {
                        Mark::Send(intent) => Happened::SendIn { link, intent },
                        Mark::RecvAck(id) => Happened::RecvAckIn { link, id },
                        Mark::Ping => Happened::PingIn { link },
                        Mark::End => {
                            l.ended = true;
                            continue;
                        }
                    };
                    if self.mode.oracles {
                        self.history.events.push((self.now, happened));
                    }
                }
                self.history.events[known..].iter().for_each(|(_, event)| self.narrate(format_args!("{event:?}")));
                if silent > wukong_check::oracle::SILENT {
                    self.happened(Happened::Silent { link, span: silent, closed: false });
                }
            }
            (Input::ConnOpened { .. }, Some(link)) => self.links[link as usize].heard = self.now,
            // The production shell numbers them itself.
            (Input::Call { call, .. }, _) if self.shell.is_none() && call.0 < crate::world::retention::FIRST_CALL => {
                self.history.calls[call.0 as usize].taken = Some(self.now);
            }
            (Input::ConnDrained { bytes, .. }, Some(link)) => self.links[link as usize].credited += u64::from(*bytes),
            (Input::Mail { mail, .. }, _) => self.push_arrives(n, mail),
            (Input::Completed { .. }, _) if self.nodes[n].storage.busy() => self.seen.completions_while_busy += 1,
            (Input::Space { low }, _) => {
                self.nodes[n].process.seats[usize::from(shard)].low = *low;
                let before = self.is_low();
                self.nodes[n].process.low = self.nodes[n].process.seats.iter().all(|seat| seat.low);
                let low = self.is_low();
                if low != before {
                    self.seen.space_low += u64::from(low);
                    self.happened(Happened::Space { low });
                }
            }
            _ => {}
        }
    }

    /// The server wrote: decoded frames travel to the client, credit comes back when the kernel took the bytes.
    pub(super) fn frames_leave(&mut self, link: LinkIx, chunks: &Frames, mut frames: Vec<Frame>, bytes: u32) {
        let l = &mut self.links[link as usize];
        let told = &mut self.history.links[link as usize];
        let waits = l.waits();
        l.sent += u64::from(bytes);
        l.left.push_back((self.now, l.sent));
        told.waits_since = l.left.front().map_or(self.now, |(at, _)| *at);
        told.pushed = told.pushed.min(waits);
        let recvs = frames.iter().filter(|frame| matches!(frame, Frame::Recv(_))).count();
        told.pushed += u64::from(bytes) * recvs as u64 / frames.len().max(1) as u64;
        l.uncredited += u64::from(bytes);
        told.most_waiting = l.uncredited.max(told.most_waiting);
        l.uncredited -= std::mem::take(&mut l.credited);
        if self.is_streamed(link, chunks, &mut frames) {
            return;
        }
        let l = &mut self.links[link as usize];
        let reads = l.client_open && !l.frozen;
        let taken = if reads {
            bytes
        } else {
            let n = u64::from(bytes).min(l.room);
            l.room -= n;
            l.waiting += u64::from(bytes) - n;
            n as u32
        };
        l.credit += taken;
        if l.credit > 0 && !l.credit_waits {
            l.credit_waits = true;
            let after = self.rng.net.below(100_000);
            self.later(after, Event::Credit { link });
        }
        if self.links[link as usize].client_open {
            self.send_down(link, Down::Frames(frames));
        }
    }

    /// The same of all open connections.
    pub(super) fn waits(&self) -> u64 {
        let open = |l: &&Link| l.life == self.life(l.node) && l.server_open && !l.closing;
        self.links.iter().filter(open).map(Link::waits).sum()
    }

    pub(super) fn credit(&mut self, link: LinkIx) {
        let live = self.has_process(link);
        let l = &mut self.links[link as usize];
        l.credit_waits = false;
        let bytes = std::mem::take(&mut l.credit);
        self.took(link, bytes);
        let l = &self.links[link as usize];
        if live && l.server_open && bytes > 0 {
            let (n, shard, conn) = (l.node, l.shard, ConnId(u64::from(link)));
            self.arrive(n, shard, Input::ConnDrained { conn, bytes });
        }
    }

    /// The kernel, or the client, took so many bytes more.
    pub(super) fn took(&mut self, link: LinkIx, bytes: u32) {
        let l = &mut self.links[link as usize];
        l.taken += u64::from(bytes);
        while l.left.pop_front_if(|(_, end)| *end <= l.taken).is_some() {}
    }

    pub(super) fn down_arrives(&mut self, link: LinkIx) {
        let l = &mut self.links[link as usize];
        if l.frozen {
            l.stuck += 1;
            return;
        }
        let Some(item) = l.down.pop_front() else { return };
        if !l.client_open {
            return;
        }
        match item {
            Down::Frames(frames) => self.client_receives(link, frames),
            Down::Fin => {
                self.links[link as usize].client_open = false;
                self.client_lost(link);
            }
        }
    }

    /// The core asked for the close: what was written goes first.
    pub(super) fn close(&mut self, conn: ConnId, reason: CloseReason) {
        let link = conn.0 as LinkIx;
        let Some(l) = self.links.get_mut(link as usize) else {
            self.violation("CONN", format!("Close for connection {conn}, which never was"));
            return;
        };
        if l.closing {
            self.happened(Happened::Illegal { link, what: "a second Close" });
            return;
        }
        l.closing = true;
        let (n, shard) = (l.node, l.shard);
        self.forget_held(n, shard, conn);
        self.seen.closed(reason);
        self.visible.num(u64::from(link) << 8 | reason as u64);
        if matches!(reason, CloseReason::Idle) {
            let span = self.now - self.links[link as usize].heard;
            self.happened(Happened::Silent { link, span, closed: true });
        }
        self.happened(Happened::CloseOut { link, reason });
        if self.shell.is_some() {
            return;
        }
        let most = if self.links[link as usize].frozen { 2 * SEC } else { 2 * MS };
        let after = self.rng.net.below(most);
        self.later(after, Event::ServerClose { link });
    }

    pub(super) fn server_closes(&mut self, link: LinkIx) {
        if !self.has_process(link) || !self.links[link as usize].server_open {
            return;
        }
        self.server_forgets(link, CloseCause::Asked);
        if self.links[link as usize].client_open {
            self.send_down(link, Down::Fin);
        }
    }

    /// The client, or its network, ends the connection. `heard`: the server learns of it.
    pub(crate) fn cut(&mut self, link: LinkIx, heard: bool) {
        let l = &mut self.links[link as usize];
        if !l.client_open {
            return;
        }
        l.client_open = false;
        l.down.clear();
        self.happened(Happened::Broken { link });
        if heard {
            self.send_up(link, Up::Fin);
        }
        self.client_lost(link);
    }

    /// The process at its other end is the one that runs.
    fn has_process(&self, link: LinkIx) -> bool {
        let l = &self.links[link as usize];
        self.lives(l.node, l.life)
    }

    /// Every shard of every node was told that space is low.
    fn is_low(&self) -> bool {
        self.nodes.iter().all(|node| node.process.up && node.process.low)
    }

    /// The process died: every connection of it breaks.
    pub(super) fn break_all_links(&mut self, n: usize) {
        let life = self.nodes[n].process.life;
        for link in 0..self.links.len() as LinkIx {
            let l = &mut self.links[link as usize];
            if l.node != n || l.life != life {
                continue;
            }
            l.server_open = false;
            if !l.client_open {
                continue;
            }
            self.happened(Happened::Broken { link });
            // What the kernel had taken may still arrive.
            self.send_down(link, Down::Fin);
        }
    }

    pub(crate) fn freeze(&mut self, link: LinkIx, on: bool) {
        let l = &mut self.links[link as usize];
        if l.frozen == on || !l.client_open {
            return;
        }
        l.frozen = on;
        self.happened(Happened::Frozen { link, on });
        if on {
            return;
        }
        let room = self.kernel_room();
        let l = &mut self.links[link as usize];
        let stuck = std::mem::take(&mut l.stuck);
        // Everything that waited is taken at once.
        l.credit += l.waiting as u32;
        l.waiting = 0;
        l.room = room;
        for _ in 0..stuck {
            self.later(1, Event::Down { link });
        }
        if !self.links[link as usize].credit_waits {
            self.links[link as usize].credit_waits = true;
            self.later(1, Event::Credit { link });
        }
    }
}
