//! Mail goes to the machine that it is for.

use super::Shard;
use crate::call::Ack;
use crate::channel::dirty;
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::ShardAddr;
use crate::ids::{Address, ChannelKey, channel, slot_of};
use crate::mail::{Answer, ChannelRef, Mail, Notice, Question, Reader, Work, WorkClass};
use crate::mutants::Mutant;
use crate::output::Output;
use crate::pusher::cluster;
use crate::route::Route;
use crate::slot::outbox::{self};
use crate::slot::{Slots, Waiter};
use crate::system::{self};
use crate::tables::events::EventCommand;
use crate::tables::user::UserCommand;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use crate::user::ban;
use wukong_proto::Text;

impl Shard {
    pub(super) fn on_mail(&mut self, from: ShardAddr, mail: Mail) {
        let Self { ctx, conns, users, channels, pusher, slots, .. } = self;
        match mail {
            Mail::Credit { class, count } => {
                ctx.credited(from, class, count);
                self.on_credit(from, class);
            }
            Mail::Work(work) => match work {
                Work::Connect(event) => users.on_connect(ctx, slots, from, event),
                Work::ChannelSend(event) => {
                    ctx.work_done(from, WorkClass::Route);
                    channels.on_send(ctx, slots, event);
                }
                Work::Push(push) => pusher.accept(ctx, users, *push),
                Work::SlotPush(push) if ctx.is_near(from) => {
                    self.cluster_pusher.on_push(ctx, slots, users, from, *push)
                }
                Work::SlotPush(push) => self.cluster_pusher.relay.on_push(ctx, from, *push),
                Work::Deliver { conn, delivery, slot, epoch } => {
                    ctx.work_done(from, WorkClass::Deliver);
                    if !cluster::is_outdated(ctx, &delivery, slot, epoch) {
                        conns.deliver(ctx, conn, &delivery);
                    }
                }
            },
            Mail::Question(question) => self.on_question(question),
            Mail::Answer(answer) => self.on_answer(answer),
            Mail::Ask(ask) => self.on_ask(from, ask),
            Mail::Told(told) => {
                if let Some(answer) = ctx.on_told(from, *told) {
                    self.on_answer(answer);
                }
            }
            Mail::Notice(notice) => match notice {
                Notice::Leads { slots } => {
                    slots.into_iter().for_each(|(slot, epoch)| ctx.routes.learn(slot, Route { epoch, leader: from }))
                }
                Notice::Resigns { slot } => ctx.routes.vacate(|of, leader| of == slot && leader == from),
                Notice::Willing { links } => self.on_willing(from.node(), links),
                Notice::RollCall(call) => users.on_roll_call(ctx, from, call),
                Notice::Registered { slot, epoch, missed } => conns.on_registered(ctx, slot, epoch, missed),
                Notice::Kick { conn, .. } if conns.outlives_kick(ctx, from, conn) => {}
                Notice::Kick { conn, disconnect, after, reason } => conns.on_kick(ctx, conn, disconnect, after, reason),
                Notice::End { conn, disconnect, after } => {
                    conns.on_kick(ctx, conn, disconnect, after, CloseReason::Kicked)
                }
                Notice::Gone { conn, uid } => users.on_gone(ctx, conn, &uid),
                Notice::SlowDown { conn, until } => conns.on_slow_down(ctx, conn, until),
                Notice::Status { conn, uid, device_flag, online } => {
                    self.feeds.on_status(ctx, &uid, (conn, device_flag), online)
                }
                Notice::Delivered { ticket } => cluster::on_delivered(ctx, from, ticket),
                Notice::DeliveriesTaken { ticket, epochs } => self.cluster_pusher.on_taken(from, ticket, &epochs),
                Notice::Transient { feed, item } => self.feeds.on_transient(ctx, feed, *item),
                Notice::Accepting { feed, at } => self.feeds.on_accepting(ctx, feed, at),
                Notice::Used { conn, uid, messages, bytes } => users.on_used(ctx, &uid, conn, messages, bytes),
                Notice::NewChat { conn, uid } => users.on_new_chat(ctx, &uid, conn),
                Notice::Readers { conn, uid, count } => users.on_readers(ctx, &uid, conn, count),
            },
        }
        self.drain_slots();
    }

    pub(super) fn on_question(&mut self, question: Question) {
        let Self { ctx, users, channels, slots, pairs, .. } = self;
        match question {
            Question::Membership { back, uid, channel } => ensure_membership(ctx, slots, back, uid, channel),
            Question::Memberships(due) => outbox::on_due(ctx, slots, *due),
            Question::SendBan { back, uid } => ban::read(ctx, back, &uid),
            Question::Pair(ask) => pairs.ask(ctx, slots, ask),
            Question::Forget { back, what } => system::forget(ctx, back, what),
            Question::Lease { back } => self.on_lease_asked(back),
            Question::Online { back, uids } => {
                let devices = Ok(users.online_devices(&uids));
                ctx.answer(back.shard, Answer::Online { call: back.who, devices });
            }
            Question::Read(job) => channels.on_read(ctx, slots, job),
            Question::Heads { back, channels: asked } => channels.on_heads_asked(ctx, back, &asked),
            Question::Dirty { back, slot, after } => dirty::on_asked(ctx, back, slot, after.as_ref()),
            Question::Event(job) => channels.on_event(ctx, slots, job),
            Question::Check(job) => self.checks.on_send(ctx, job),
            Question::Token { back, check } => self.checks.on_token(ctx, back, check),
            Question::Call { back, request } => self.with_calls(|calls, m| calls.begin(m, back, *request)),
            Question::Propose { back, slot, command } => {
                // Without the row of a message that is stored already, its events would reach people who are not its audience.
                let is_owed = matches!(*command, Command::Events(EventCommand::Register { .. }));
                if (ctx.is_disk_behind() && !is_owed) || !slots.propose(ctx, slot, *command, Waiter::FarCall(back)) {
                    ctx.answer(back.shard, Answer::Proposed { call: back.who, outcome: Outcome::Stale.into() });
                }
            }
            Question::Delete { back, channel } => channels.on_delete(ctx, slots, back, &channel),
        }
    }

    /// Nothing stands still for far credit, but what was put aside for want of it can leave now.
    fn on_credit(&mut self, from: ShardAddr, class: WorkClass) {
        match class {
            WorkClass::Push => self.channels.on_push_credit(&mut self.ctx, from),
            WorkClass::Deliver => self.cluster_pusher.on_credit(&mut self.ctx, from),
            _ => {}
        }
    }

    fn on_answer(&mut self, answer: Answer) {
        let Self { ctx, conns, users, channels, slots, outbox, .. } = self;
        match answer {
            Answer::Connected { conn, verdict } => conns.on_connected(ctx, conn, verdict),
            Answer::SendBan { conn, banned } => conns.on_send_ban(ctx, conn, banned),
            Answer::Forwarded { series, round, place, outcome } => ctx.on_forwarded(series, round, place, outcome),
            Answer::SendAck { conn, owed_id, message_id, seq, reason } => match conn.who.call() {
                Some(call) => {
                    ctx.answered(owed_id, (message_id, seq), reason, None);
                    let ack = Ack { owed_id, message_id, seq, reason };
                    self.with_calls(|calls, m| calls.on_send_ack(m, call, ack));
                }
                None => conns.on_send_ack(ctx, conn.who, owed_id, message_id, seq, reason),
            },
            Answer::PushAccepted { channel, number, absences } => channels.on_accepted(ctx, channel, number, absences),
            Answer::Pushed(receipt) if receipt.id.back.shard == ctx.me() => channels.on_receipt(ctx, *receipt),
            Answer::Pushed(receipt) => ctx.answer(receipt.id.back.shard, Answer::Pushed(receipt)),
            Answer::Checked { channel, message_id, payload } => channels.on_checked(ctx, channel, message_id, *payload),
            Answer::Token { auth, level } => users.on_token(ctx, auth, level),
            Answer::Membership { channel, uid, recorded } => {
                channels.on_membership(ctx, slots, channel, &uid, recorded)
            }
            Answer::Memberships { owed, recorded } => outbox.on_answer(ctx, slots, owed, recorded),
            Answer::Pair { channel, sender, pair } => channels.on_pair(ctx, channel, &sender, pair),
            Answer::Read { reader: Reader::Call { call, part }, answer } => {
                self.with_calls(|calls, m| calls.on_read(m, call, part, answer))
            }
            Answer::Read { reader: Reader::Lagging { conn }, answer } => conns.on_missed(ctx, conn, *answer),
            Answer::Read { reader: Reader::Feed { feed, ticket }, answer } => {
                self.feeds.on_read(ctx, feed, ticket, *answer)
            }
            Answer::Heads { by, ends } => channels.on_heads(ctx, slots, by, ends),
            Answer::Dirty { by, slot, channels: page, more } => channels.on_dirty_at(ctx, slots, by, slot, page, more),
            Answer::Forgot { call, by } => self.on_forgot(call, by),
            Answer::Lease { by, sent } => ctx.on_lease(by, Instant(sent)),
            Answer::Online { call, devices } => self.with_calls(|calls, m| calls.on_online(m, call, devices)),
            Answer::Event { call, result } => self.with_calls(|calls, m| calls.on_event(m, call, *result)),
            Answer::Call { call, answer } => ctx.push(Output::Answer { call, answer: *answer }),
            Answer::Proposed { call, outcome } => self.with_calls(|calls, m| calls.on_applied(m, call, &outcome)),
            Answer::Deleted { call, result } => self.with_calls(|calls, m| calls.on_deleted(m, call, result)),
        }
    }
}

/// A channel wants a user's membership row: the slot of the user records it (semantics 6.2.8).
fn ensure_membership(ctx: &mut Ctx, slots: &mut Slots, back: Address<ChannelRef>, uid: Text, channel: ChannelKey) {
    let slot = slot_of(&uid, ctx.config.slots);
    let now_ms = ctx.now.wall.0;
    let own = channel::origin(&channel.id);
    let command = if own.len() == channel.id.len() {
        Command::UpsertMembership { uid: uid.clone(), channel, version: 1, join_seq: 1, now_ms }
    } else {
        // Of its commands they have taken none; that they have a conversation does not follow.
        let channel = ChannelKey { id: Text::from(own), kind: channel.kind };
        let taken = 0;
        let taken = ctx.plant(Mutant::FirstCommandSkipped, taken, 1);
        Command::User(UserCommand::Taken { uid: uid.clone(), upto: alloc::vec![(channel, taken)], handed: false })
    };
    if !slots.propose(ctx, slot, command, Waiter::Membership { back, uid: uid.clone() }) {
        ctx.answer(back.shard, Answer::Membership { channel: back.who, uid, recorded: false });
    }
}
