//! Routes each received shard message to the part of the shard that handles it, such as its connections, users,
//! channels or slots.
//!
//! A [`Work`] message carries a login or a chat message to its next processing stage. Sending one consumes a *credit*,
//! which the target shard gives back after it has processed the work. This provides backpressure between shards.

use super::Shard;
use crate::call::{Ack, CallInput, Caller};
use crate::channel::dirty;
use crate::channel::limits::PREFETCH_CHANNELS;
use crate::error::CloseReason;
use crate::ids::ShardAddr;
use crate::ids::{Address, ChannelKey, channel, slot_of};
use crate::output::Output;
use crate::pusher;
use crate::route::Route;
use crate::router::Router;
use crate::shard_msg::{
    Access, ChannelRef, CheckRequester, DeliveryTarget, Invalidation, MemberHint, MsgRun, Notification, PushAck,
    ReadKind, Reader, ShardMsg, ShardRequest, ShardResponse, Work, WorkClass,
};
use crate::slot::outbox::{self};
use crate::slot::{SlotWaiter, Slots};
use crate::tables::messages::events::EventCommand;
use crate::tables::users::UserCommand;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use crate::user::ban;
use wukong_proto::{ReasonCode, Text};

impl Shard {
    pub(super) fn on_shard_msg(&mut self, from: ShardAddr, msg: ShardMsg) {
        let Self { ctx, conns, users, channels, pusher, slots, .. } = self;
        match msg {
            ShardMsg::Credit { class, count } => ctx.on_credit(from, class, count),
            ShardMsg::Work(work) => match work {
                Work::Connect(event) => users.on_connect(ctx, slots, from, event),
                Work::ChannelSend(event) => {
                    ctx.finish_work(from, WorkClass::Route);
                    channels.on_send(ctx, slots, event);
                }
                Work::Push(push) if ctx.is_local(from) => {
                    let push = ctx.spare_boxes.unbox_push(push);
                    pusher.on_push(ctx, slots, users, from, push);
                }
                // The push comes from another node.
                Work::Push(push) => pusher.on_remote_pushes(ctx, slots, users, from, alloc::vec![*push]),
                Work::Deliver { conn, ref delivery, slot, epoch } => {
                    let cost = ctx.credit_cost(&work);
                    ctx.finish_work_with_cost(from, WorkClass::Deliver, cost);
                    if !pusher::is_outdated(ctx, delivery, slot, epoch) {
                        conns.deliver(ctx, conn, delivery);
                    }
                }
            },
            ShardMsg::Run(run) => self.on_msg_run(from, run),
            ShardMsg::Request(request) => self.on_request(request),
            ShardMsg::Response(response) => self.on_response(from, response),
            ShardMsg::LeaderRequest(leader_request) => self.on_leader_request(from, leader_request),
            ShardMsg::LeaderResponse(leader_response) => {
                if let Some(response) = ctx.on_leader_response(from, *leader_response) {
                    self.on_response(from, response);
                }
            }
            ShardMsg::Notification(notification) => match notification {
                Notification::LeaderAnnounced { slots } => {
                    slots.into_iter().for_each(|(slot, epoch)| ctx.update_route(slot, Route { epoch, leader: from }))
                }
                Notification::LeaderResigned { slot } => ctx.remove_route(slot, from),
                Notification::ConfirmLeader { round, slots: led } => slots.on_confirm_request(ctx, from, round, led),
                Notification::LeaderConfirmed { round, slots: led } => {
                    slots.on_confirm_response(ctx, from, round, &led)
                }
                Notification::Health(msg) => self.on_health_msg(from, msg),
                Notification::DrainStarted { sessions } => conns.on_drain_started(from.id(), sessions),
                Notification::StoreCheck(event) => self.on_check_event(*event),
                Notification::Topology(topology) => self.on_topology_msg(from, topology),
                Notification::Report(report) => self.on_report(from, *report),
                Notification::FeatureLevel(level) => self.learn_level(level),
                Notification::Clock(msg) => self.on_clock_msg(from, *msg),
                Notification::PresenceResync(resync) => users.on_presence_resync(ctx, from, resync),
                Notification::CredentialResync(resync) => users.on_credential_resync(from, *resync),
                Notification::Credential(update) => conns.on_credential(ctx, from, &update),
                Notification::CredentialAck { call, is_applied } => {
                    let outcome = if is_applied { Outcome::Done } else { Outcome::Stale };
                    slots.outcomes.push_back((SlotWaiter::Call(call), outcome));
                }
                Notification::PresencePageAck { slot, epoch } => conns.on_presence_page_ack(ctx, slot, epoch),
                Notification::Registered { slot, epoch, missed } => conns.on_registered(ctx, slot, epoch, missed),
                // Ignore a kick from a previous slot leader if the current leader has already accepted the connection's
                // login.
                Notification::Kick { conn, .. } if conns.is_stale_kick(ctx, from, conn) => {}
                Notification::Kick { conn, disconnect, after, reason } => {
                    conns.on_kick(ctx, conn, disconnect, after, reason)
                }
                Notification::CloseConn { conn, disconnect, after } => {
                    conns.on_kick(ctx, conn, disconnect, after, CloseReason::Kicked)
                }
                Notification::ConnClosed { conn, uid } => users.on_conn_closed(ctx, conn, &uid),
                Notification::Throttle { conn, until } => conns.on_throttle(ctx, conn, until),
                Notification::Status { conn, uid, device_flag, online } => {
                    self.feeds.on_status(ctx, &uid, (conn, device_flag), online)
                }
                Notification::DeliveryBarrier { push_seq } => pusher::on_delivery_barrier(ctx, from, push_seq),
                Notification::DeliveryBarrierAck { push_seq, epochs } => pusher.on_barrier_ack(from, push_seq, &epochs),
                Notification::Transient { feed, item } => self.feeds.on_transient(ctx, feed, *item),
                Notification::ReceiverHealthy { feed, at } => self.feeds.on_receiver_healthy(ctx, feed, at),
                Notification::UsageReport { conn, uid, messages, bytes } => {
                    users.on_usage_report(ctx, &uid, conn, messages, bytes)
                }
                Notification::WatchReady { watcher } => conns.subscriptions.on_watch_ready(ctx, watcher),
                Notification::Hint(hint) => channels.distribute_event(ctx, slots, &hint.channel.clone(), *hint),
                // The router has handled it, in order with the pushes of its batch.
                Notification::ReleaseUids { .. } => {}
                Notification::RequestProbe { id, number } => ctx.on_request_probe(from, id, number),
                Notification::RequestProbeReply { number, is_awaited } => ctx.on_probe_reply(from, number, is_awaited),
                Notification::ThrottleEnded { conn } => conns.end_throttle(ctx.now.mono, conn.id),
                Notification::StoredBytes { uid, bytes } => users.on_stored_bytes(ctx, from, &uid, bytes),
                Notification::BudgetExceeded { uid, wait_ms } => conns.on_budget_exceeded(ctx.now.mono, &uid, wait_ms),
                Notification::NewChat { conn, uid } => users.on_new_chat(ctx, &uid, conn),
                Notification::FanOut { conn, uid, count } => users.on_fan_out(ctx, &uid, conn, count),
            },
        }
        self.handle_slot_events();
    }

    fn on_msg_run(&mut self, from: ShardAddr, run: MsgRun) {
        let Self { ctx, conns, users, pusher, slots, .. } = self;
        let cost = ctx.run_cost(&run);
        match run {
            MsgRun::Sends(sends) => {
                ctx.finish_work_with_cost(from, WorkClass::Route, cost);
                for send in sends {
                    self.channels.on_send(&mut self.ctx, &mut self.slots, send);
                    self.handle_slot_events();
                }
            }
            MsgRun::Outcomes(outcomes) => {
                for (window, attempt, position, outcome) in outcomes {
                    ctx.on_forward_outcome(window, attempt, position, outcome);
                }
            }
            MsgRun::Pushes(pushes) => pusher.on_remote_pushes(ctx, slots, users, from, pushes),
            MsgRun::PushAcks(acks) => {
                let mut acks = acks.into_iter();
                while !acks.as_slice().is_empty() {
                    self.channels.prefetch_for_push_acks(acks.as_slice());
                    acks.by_ref().take(PREFETCH_CHANNELS).for_each(|ack| self.on_push_ack(ack));
                }
            }
            MsgRun::Deliveries { bodies, targets } => {
                ctx.finish_work_with_cost(from, WorkClass::Deliver, cost);
                for DeliveryTarget { conn, body, slot, epoch } in targets {
                    let conn = ctx.local_address(conn);
                    let delivery = &bodies[body];
                    if !pusher::is_outdated(ctx, delivery, slot, epoch) {
                        conns.deliver(ctx, conn, delivery);
                    }
                }
            }
        }
    }

    fn on_push_ack(&mut self, ack: PushAck) {
        let to = ack.id.reply_to.shard;
        if to == self.ctx.me() {
            self.channels.on_push_ack(&mut self.ctx, ack);
        } else {
            // This shard has relayed the push from another node.
            let ack = self.ctx.spare_boxes.box_ack(ack);
            self.ctx.respond(to, ShardResponse::PushAck(ack));
        }
    }

    pub(super) fn on_request(&mut self, request: ShardRequest) {
        let Self { ctx, users, channels, slots, .. } = self;
        match request {
            ShardRequest::Membership { reply_to, uid, channel } => {
                ensure_membership(ctx, slots, reply_to, uid, channel)
            }
            ShardRequest::Memberships(memberships) => outbox::on_memberships_request(ctx, slots, *memberships),
            ShardRequest::SendBan { reply_to, uid } => ban::load_send_ban(ctx, reply_to, &uid),
            ShardRequest::ContactCheck(check) => {
                let is_rate_limited = check.invitations > 0
                    && slots.leads(slot_of(&check.recipient, ctx.config.slots))
                    && !users.try_charge_invitations(ctx, &check.recipient, check.invitations);
                channels.on_contact_check(ctx, slots, check, is_rate_limited);
            }
            ShardRequest::Invalidate { reply_to, invalidation } => {
                if let Invalidation::Messages(ids) = &invalidation {
                    self.conns.deleted_ids.add(ctx, reply_to.shard, ids);
                }
                ctx.on_invalidate(reply_to, invalidation);
            }
            ShardRequest::Lease { reply_to } => self.on_lease_request(reply_to),
            ShardRequest::Online { reply_to, uids } => {
                let devices = Ok(users.online_devices(&uids));
                ctx.respond(reply_to.shard, ShardResponse::Online { call: reply_to.id, devices });
            }
            ShardRequest::Read(mut job) => {
                if let Access::Unchecked(check) = &mut job.access
                    && check.member == MemberHint::HasRow
                    && self.list_sweeper.is_idle()
                    && !self.outbox.may_have_outdated_rows(ctx, &job.channel)
                {
                    check.member = MemberHint::IsMember;
                }
                if let ReadKind::Count { from, read_to, marked_seq } = job.kind {
                    job.kind = ReadKind::Newest { from, count: 1, read_to, marked_seq, bytes: 0 };
                    job.is_count = true;
                }
                let is_for_user = !job.viewer.is_backend();
                if matches!(job.kind, ReadKind::Newest { .. }) || (job.kind == ReadKind::END && is_for_user) {
                    let epoch = slots.leader_epoch(slot_of(&job.channel.id, ctx.config.slots));
                    channels.changes.record_passed_expiry(ctx.age_clock(), &job.channel);
                    job.mark = epoch.map(|epoch| channels.changes.mark(epoch));
                }
                channels.on_read(ctx, slots, job);
            }
            ShardRequest::Reads(batch) => self.on_read_batch(batch),
            ShardRequest::Unchanged { reply_to, slot, probes } => {
                let ids = self.unchanged_channels(slot, &probes);
                self.ctx.respond(reply_to.shard, ShardResponse::Unchanged { call: reply_to.id, ids });
            }
            ShardRequest::Heads { reply_to, channels: requested } => {
                channels.on_heads_request(ctx, reply_to, &requested)
            }
            ShardRequest::Dirty { reply_to, slot, after } => dirty::on_request(ctx, reply_to, slot, after.as_ref()),
            ShardRequest::Watch(request) => channels.on_watch_request(ctx, slots, request),
            ShardRequest::Event(job) => channels.on_event(ctx, slots, job),
            ShardRequest::Intercept(job) => self.interceptors.on_send(ctx, job),
            ShardRequest::Token { reply_to, check } => self.interceptors.on_token(ctx, reply_to, check),
            ShardRequest::Call { reply_to, request } => {
                self.with_calls(|calls, env| calls.start(env, Caller::Api(reply_to), *request))
            }
            ShardRequest::Subcall(subcall) => {
                self.with_calls(|calls, env| calls.start(env, Caller::of(&subcall), subcall.request))
            }
            ShardRequest::Propose { reply_to, slot, command } => {
                // `Register` belongs to a message that is already stored, so accept it even if the write queue is full.
                let is_required = matches!(*command, Command::Events(EventCommand::Register { .. }));
                if (ctx.is_write_queue_full() && !is_required)
                    || !slots.propose(ctx, slot, *command, SlotWaiter::RemoteCall(reply_to))
                {
                    ctx.respond(
                        reply_to.shard,
                        ShardResponse::Proposed { call: reply_to.id, outcome: Outcome::Stale.into() },
                    );
                }
            }
        }
    }

    fn on_response(&mut self, from: ShardAddr, response: ShardResponse) {
        let Self { ctx, conns, users, channels, slots, outbox, .. } = self;
        match response {
            ShardResponse::Connected { conn, verdict } => conns.on_connect_verdict(ctx, from, conn.id, verdict),
            ShardResponse::SendBan { conn, banned, retry_later } => conns.on_send_ban(ctx, conn, banned, retry_later),
            ShardResponse::Forwarded { window, attempt, position, outcome } => {
                ctx.on_forward_outcome(window, attempt, position, outcome)
            }
            ShardResponse::Admitted { window, attempt, position } => {
                if let Some((call, message_id)) = ctx.on_forward_admitted(window, attempt, position) {
                    let ack = Ack { ack_id: message_id, message_id, seq: 0, reason: ReasonCode::SUCCESS };
                    self.resume_call(call, CallInput::SendAck(ack));
                }
            }
            ShardResponse::SendAck { conn, ack_id, message_id, seq, reason } => match conn.id.call() {
                Some(call) => {
                    ctx.record_send_ack(ack_id, (message_id, seq), reason, None);
                    let ack = Ack { ack_id, message_id, seq, reason };
                    self.resume_call(call, CallInput::SendAck(ack));
                }
                None => conns.on_send_ack(ctx, conn.id, ack_id, message_id, seq, reason),
            },
            ShardResponse::PushAck(ack) => {
                let ack = ctx.spare_boxes.unbox_ack(ack);
                self.on_push_ack(ack);
            }
            ShardResponse::Intercepted { requester: CheckRequester::Call(call), payload, .. } => {
                self.resume_call(call, CallInput::Intercepted(*payload))
            }
            ShardResponse::Intercepted {
                requester: CheckRequester::Channel(channel),
                message_id,
                payload,
                retry_later,
            } => {
                if retry_later {
                    channels.on_intercept_queue_full(ctx, channel, message_id)
                } else {
                    channels.on_intercepted(ctx, channel, message_id, *payload)
                }
            }
            // A watcher requests no interception.
            ShardResponse::Intercepted { requester: CheckRequester::Watcher { .. }, .. } => {}
            ShardResponse::Token { auth, level } => users.on_token_checked(ctx, auth, level),
            ShardResponse::Membership { channel, uid, recorded } => {
                channels.on_membership(ctx, slots, channel, &uid, recorded)
            }
            ShardResponse::Memberships { part_id, recorded } => outbox.on_response(ctx, slots, part_id, recorded),
            ShardResponse::ContactCheck { requester: CheckRequester::Call(call), sender, metadata } => {
                self.resume_call(call, CallInput::Contact(sender, metadata))
            }
            ShardResponse::ContactCheck { requester: CheckRequester::Channel(channel), sender, metadata } => {
                channels.on_contact_checked(ctx, channel, &sender, metadata)
            }
            ShardResponse::ContactCheck { requester: CheckRequester::Watcher { id, index }, sender, metadata } => {
                conns.subscriptions.on_block_checked(ctx, (id, index), &sender, metadata)
            }
            ShardResponse::UnknownRecipient { channel } => channels.on_unknown_recipient(ctx, channel),
            ShardResponse::Read { reader: Reader::Call { call, part }, response } => {
                self.resume_call(call, CallInput::Read(part, response))
            }
            ShardResponse::Read { reader: Reader::Event { lookup_id }, response } => {
                channels.on_message_missing(ctx, slots, lookup_id, response.result)
            }
            ShardResponse::Read { reader: Reader::Lagging { conn }, response } => {
                conns.on_catch_up_page(ctx, conn, *response)
            }
            ShardResponse::Read { reader: Reader::Feed { feed, read_id }, response } => {
                self.feeds.on_read(ctx, feed, read_id, *response)
            }
            ShardResponse::Read { reader: Reader::Watcher { watcher }, response } => {
                conns.on_watcher_read(ctx, watcher, *response)
            }
            ShardResponse::Read { reader: Reader::Batch { batch, index }, response } => {
                self.on_batched_read_done(batch, index, response)
            }
            ShardResponse::Reads { batch, results } => self.on_read_batch_response(batch, results),
            ShardResponse::Subcall { parent, response } => {
                self.resume_call(parent.call, CallInput::Subcall(parent.part, response))
            }
            ShardResponse::Watch { watcher, response } => conns.on_watch_response(ctx, watcher, *response),
            ShardResponse::Heads { from, ends } => channels.on_heads_response(ctx, slots, from, ends),
            ShardResponse::Dirty { from, slot, channels: page, more } => {
                channels.on_remote_dirty(ctx, slots, from, slot, page, more)
            }
            ShardResponse::Invalidated { call, from, lease_scope } => self.on_invalidated(call, from, lease_scope),
            ShardResponse::Lease { from, sent_at } => ctx.on_lease_granted(from, Instant(sent_at)),
            ShardResponse::Online { call, devices } => self.resume_call(call, CallInput::Online(devices)),
            ShardResponse::Unchanged { call, ids } => self.resume_call(call, CallInput::Unchanged(ids)),
            ShardResponse::Event { call, result } => self.resume_call(call, CallInput::Event(result)),
            ShardResponse::Call { call, response } if call.is_conn_request() => {
                conns.on_call_response(ctx, call, *response)
            }
            ShardResponse::Call { call, response } => {
                ctx.push_output(Output::ApiResponse { call, response: *response })
            }
            ShardResponse::Proposed { call, outcome } => self.resume_call(call, CallInput::Applied(*outcome)),
        }
    }
}

/// Records in the user's slot that the user `uid` is in `channel`, at the request of that channel (semantics 6.2.8).
fn ensure_membership(
    ctx: &mut Router,
    slots: &mut Slots,
    reply_to: Address<ChannelRef>,
    uid: Text,
    channel: ChannelKey,
) {
    let slot = slot_of(&uid, ctx.config.slots);
    let base_id = channel::base_id(&channel.id);
    if base_id.len() == channel.id.len() {
        // The ID has no command suffix, so this is an ordinary channel.
        return slots.add_participant(ctx, slot, reply_to, uid, channel);
    }
    // This is a command channel: it holds *commands*, which are messages with `sync_once`. Create the user's command
    // cursor at seq 0, which means that no command is acknowledged yet. Do not create a membership row, because
    // commands do not create a conversation.
    let acked_seq = 0;
    let up_to = alloc::vec![(ChannelKey { id: Text::from(base_id), kind: channel.kind }, acked_seq)];
    let command = UserCommand::AckCommands { uid: uid.clone(), up_to, clear_unacked: false, device: None };
    slots.propose_batched(ctx, slot, Command::User(command), SlotWaiter::Memberships(alloc::vec![(reply_to, uid)]));
}
