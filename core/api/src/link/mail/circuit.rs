//! The mail between one shard here and one shard of a peer, for as long as one link lives.

use super::codec::{Bundle, append};
use super::{MailCounters, MailFault};
use crate::mail::{Mail, WorkClass};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use core::mem::take;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{LinkClass, ShardAddr};
use wukong_base::limits;
use wukong_base::time::Instant;
use wukong_proto::peer::{FRAME_FORMAT, FRAME_HEADER};

/// More than a frame has before its part. Each part counts so much more against the window.
const HEAD_ROOM: usize = 64;

/// Bytes of work, by its class.
type WorkBytes = [usize; WorkClass::ALL.len()];

/// Follows the three bytes that all frames begin with. The rest of the frame is a bundle, a part of one, or nothing.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Head {
    pub from: ShardAddr,
    pub to: ShardAddr,
    pub link: u64,
    /// Bytes that were sent before this frame.
    offset: u64,
    /// The receipt: bytes that have arrived from the other side.
    received: u64,
    pub clock: Instant,
    /// The bundle goes on in the next frame.
    more: bool,
}

impl Head {
    /// With the part behind it.
    pub fn of(frame: &Bytes) -> Option<(Self, Bytes)> {
        let (head, part) = postcard::take_from_bytes(frame.get(FRAME_HEADER..)?).ok()?;
        Some((head, frame.slice_ref(part)))
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Circuit {
    /// Of the next frame.
    head: Head,
    window: u64,
    /// Takes the next mail; and how many of its bytes are work.
    open: (Bundle, WorkBytes),
    /// Those before it. The first may have left in part.
    closed: VecDeque<(Bytes, WorkBytes)>,
    /// Bytes of all these, and of the work in them.
    pub waiting: usize,
    pub work: WorkBytes,
    /// The newest receipt of the other side, and when a newer one has to be here.
    acked: u64,
    stalled_at: Instant,
    /// The newest receipt of this side, and when a newer one has to leave.
    told: u64,
    tell_at: Instant,
    /// Parts of a bundle whose last has not come.
    pub assembly: Vec<u8>,
}

impl Circuit {
    pub fn new(from: ShardAddr, to: ShardAddr, link: u64, window: usize) -> Self {
        Self {
            head: Head { from, to, link, ..Head::default() },
            window: window as u64,
            open: Default::default(),
            closed: VecDeque::new(),
            waiting: 0,
            work: WorkBytes::default(),
            acked: 0,
            stalled_at: Instant::NEVER,
            told: 0,
            tell_at: Instant::NEVER,
            assembly: Vec::new(),
        }
    }

    pub fn put(&mut self, mail: Mail, counters: &mut MailCounters) {
        let class = if let Mail::Work(work) = &mail { Some(work.class() as usize) } else { None };
        let before = self.open.0.bytes().len();
        counters.far_mail_bodies_shared += self.open.0.put(mail) as u64;
        let bytes = self.open.0.bytes().len() - before;
        self.waiting += bytes;
        if let Some(class) = class {
            self.open.1[class] += bytes;
            self.work[class] += bytes;
        }
        if before + bytes >= limits::MAIL_PART_BYTES {
            self.close();
        }
    }

    fn close(&mut self) {
        let (bundle, work) = take(&mut self.open);
        self.closed.push_back((bundle.into_bytes().into(), work));
    }

    /// Bytes that the window has room for in one more part.
    const fn room(&self) -> usize {
        (self.window - (self.head.offset - self.acked)).saturating_sub(HEAD_ROOM as u64) as usize
    }

    /// When the next frame is due.
    pub const fn due(&self) -> Instant {
        if self.waiting > 0 && self.room() > 0 { Instant(0) } else { self.tell_at }
    }

    pub fn deadline(&self) -> Instant {
        self.due().min(self.stalled_at)
    }

    pub fn is_stalled(&self, now: Instant) -> bool {
        self.stalled_at <= now
    }

    /// The next frame, if one is due.
    pub fn frame(&mut self, now: Instant, part_max: usize, counters: &mut MailCounters) -> Option<Bytes> {
        if now < self.due() {
            return None;
        }
        let (part, more) = self.next_part(part_max.min(self.room())).unwrap_or_default();
        let mut frame = Vec::with_capacity(HEAD_ROOM + part.len());
        frame.extend_from_slice(&[FRAME_FORMAT, LinkClass::Mail as u8, self.head.to.id().0]);
        append(&Head { clock: now, more, ..self.head }, &mut frame);
        frame.extend_from_slice(&part);
        (self.told, self.tell_at) = (self.head.received, Instant::NEVER);
        if !part.is_empty() {
            self.head.offset += (HEAD_ROOM + part.len()) as u64;
            self.stalled_at = self.stalled_at.min(now + limits::MAIL_STALL);
        }
        counters.far_mail_frames_out += 1;
        counters.far_mail_parts_out += u64::from(more);
        counters.far_mail_bytes_out += frame.len() as u64;
        Some(frame.into())
    }

    /// And whether its bundle has more.
    fn next_part(&mut self, most: usize) -> Option<(Bytes, bool)> {
        if self.waiting == 0 || most == 0 {
            return None;
        }
        if self.closed.is_empty() {
            self.close();
        }
        let (rest, work) = self.closed.front_mut()?;
        let part = if rest.len() > most { rest.split_to(most) } else { take(rest) };
        let more = !rest.is_empty();
        self.waiting -= part.len();
        if !more {
            self.work.iter_mut().zip(work).for_each(|(all, gone)| *all -= *gone);
            self.closed.pop_front();
        }
        Some((part, more))
    }

    /// The bundle that this frame completes.
    pub fn receive(&mut self, now: Instant, head: &Head, part: Bytes) -> Result<Option<Bytes>, MailFault> {
        if head.offset != self.head.received {
            return Err(MailFault::Gap);
        }
        if head.received > self.head.offset {
            return Err(MailFault::Unreadable);
        }
        if head.received > self.acked {
            self.acked = head.received;
            self.stalled_at = if self.acked == self.head.offset { Instant::NEVER } else { now + limits::MAIL_STALL };
        }
        if part.is_empty() {
            return Ok(None);
        }
        self.head.received += (HEAD_ROOM + part.len()) as u64;
        let urgent = self.head.received - self.told >= self.window / 4;
        self.tell_at = self.tell_at.min(if urgent { now } else { now + limits::MAIL_RECEIPT_DELAY });
        if !head.more && self.assembly.is_empty() {
            return Ok(Some(part));
        }
        self.assembly.extend_from_slice(&part);
        Ok((!head.more).then(|| take(&mut self.assembly).into()))
    }
}
