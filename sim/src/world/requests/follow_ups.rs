//! Handles responses like a client: remembers IDs, reads the next page, and keeps the position in each feed.

use super::scripts::pin_after;
use super::{Job, World};
use crate::state_machine::SimStateMachine;
use std::collections::BTreeMap;
use wukong_check::generator::{KnownMessage, kind_of};
use wukong_check::history::requests::{RequestCall, RequestHistory};
use wukong_check::rng::Rng;
use wukong_check::scenario::fault::FaultKind;
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeCursor, ChangeGroup, CheckFile, ConversationState, ConversationSync, FileState,
    FileTimeouts, GroupOp, ListConversations, ListInvitations, ReadUpdates, RemoveFile, ResolveReport, RetryPolicy,
};
use wukong_core::ids::channel::{person_key, stored_key_for_send};
use wukong_core::ids::{ChannelKey, channel_type};
use wukong_proto::{Actor, Text};

/// Identifies a feed that one user follows: the kind of request, the uid, and the channel if there is one.
pub(super) type ChainKey = (&'static str, Text, ChannelKey);

/// Returns the feed that `request` reads, or `None` if it reads none.
fn chain_key(request: &ApiRequest) -> Option<ChainKey> {
    let of_channel =
        |query: &ReadUpdates| Some((query.locator.actor.login_uid().clone(), query.locator.resolve().ok()?));
    let (uid, channel) = match request {
        ApiRequest::ReadUpdates(query) => of_channel(query)?,
        ApiRequest::ReadReactions(request) => of_channel(&request.query)?,
        ApiRequest::SyncConversationSettings(query) => (query.uid.clone(), ChannelKey::default()),
        ApiRequest::SyncReadState(request) => (request.page.uid.clone(), ChannelKey::default()),
        ApiRequest::ConversationSync(query) if !query.only_unread && query.page == 0 && query.msg_count > 0 => {
            let is_whole_list = query.exclude_types.is_empty() && (query.last_seqs.is_empty() || query.version > 0);
            (is_whole_list.then(|| query.uid.clone())?, ChannelKey::default())
        }
        _ => return None,
    };
    Some((kind_of(request), uid, channel))
}

/// Returns the sync of a device that has stored the responses up to `call`, like the mobile SDKs.
fn next_sync(history: &RequestHistory, call: &RequestCall, query: &ConversationSync) -> ConversationSync {
    let mut entries = BTreeMap::new();
    let mut version = 0;
    for call in [call].into_iter().chain(history.predecessors(call)) {
        let Some(ApiResponse::Conversations(list)) = &call.response else { continue };
        for entry in list.iter().filter(|entry| entry.state != ConversationState::Unresolved) {
            entries.entry((&entry.channel_id, entry.channel_type)).or_insert(entry);
            version = version.max(if entry.state.is_listed() { entry.version } else { 0 });
        }
    }
    let last_seqs =
        entries.iter().filter_map(|((id, kind), entry)| Some(((*id).clone(), *kind, entry.recents.first()?.seq)));
    // After a restore, a device can have a conversation that the server lacks.
    let lost = call.previous.is_none().then(|| ("chat-lost".into(), channel_type::GROUP, 7));
    ConversationSync { version, last_seqs: last_seqs.chain(lost).collect(), is_small: false, ..query.clone() }
}

/// Returns the requests with which the first of the `invited` users reacts to the call `index`. Half of them accept.
fn acceptance(index: usize, channel: &ChannelKey, invited: &[Text], is_ownership: bool) -> Vec<Job> {
    let Some(uid) = invited.first() else { return Vec::new() };
    let actor = Actor::from_login_uid(uid.clone());
    let accept =
        ChangeGroup { actor, channel: channel.clone(), op: GroupOp::Accept { is_ownership }, uids: vec![uid.clone()] };
    let list = Job::once(ListInvitations { uid: uid.clone() }, None);
    [list].into_iter().chain(index.is_multiple_of(2).then(|| Job::once(accept, None))).collect()
}

/// Clients get and return a cursor as text.
fn as_text_and_back(cursor: ChangeCursor) -> Option<ChangeCursor> {
    ChangeCursor::parse(&cursor.to_string())
}

/// Returns the request that continues after the response to `call`, and whether a client sends it at once.
pub(super) fn continuation(history: &RequestHistory, call: &RequestCall) -> Option<(ApiRequest, bool)> {
    let mut request = call.request.clone();
    let is_needed = match (&mut request, call.response.as_ref()?) {
        (ApiRequest::ReadUpdates(query), ApiResponse::Updates(page)) => {
            query.cursor = as_text_and_back(page.next);
            page.more
        }
        (ApiRequest::ReadReactions(request), ApiResponse::Reactions(page)) => {
            request.query.cursor = as_text_and_back(page.next);
            page.more
        }
        (ApiRequest::SyncConversationSettings(query), ApiResponse::SettingsChanges(page)) => {
            query.cursor = as_text_and_back(page.next);
            page.more
        }
        (ApiRequest::SyncReadState(request), ApiResponse::ReadStateChanges(page)) => {
            request.page.cursor = as_text_and_back(page.next);
            page.more
        }
        (ApiRequest::ConversationSync(query), ApiResponse::Conversations(_)) => {
            *query = next_sync(history, call, query);
            call.is_quiet && !history.predecessors(call).any(|earlier| earlier.is_quiet)
        }
        (ApiRequest::ListConversations(ListConversations { after, .. }), ApiResponse::ConversationPage(page)) => {
            *after = Some(page.next.clone()?);
            true
        }
        (ApiRequest::UserChannels(query), ApiResponse::Channels(page)) => {
            query.after = Some(page.last()?.clone());
            true
        }
        (ApiRequest::ListReports(query), ApiResponse::Reports(page)) => {
            query.after = Some(page.last()?.0);
            true
        }
        (ApiRequest::Delete(deletion), ApiResponse::Deletion(next)) => {
            deletion.clone_from(next);
            !next.is_done()
        }
        (ApiRequest::CheckFile(_), ApiResponse::FileState(state)) => **state == FileState::Scanning,
        _ => return None,
    };
    Some((request, is_needed))
}

impl<M: SimStateMachine> World<M> {
    /// Returns the job for a generated request. A read of a feed usually continues where the user's last one has ended.
    pub(super) fn continue_chain(&self, request: ApiRequest, rng: &mut Rng) -> Job {
        let history = &self.history.requests;
        let previous = chain_key(&request).and_then(|key| self.requests.chains.get(&key)).filter(|_| rng.chance(900));
        if let Some((next, _)) = previous.and_then(|index| continuation(history, &history.calls[*index])) {
            return Job::once(next, previous.copied());
        }
        // Most changes are repeated after a failure, which also tells the model their outcome.
        let is_change = request.properties().retry_policy != RetryPolicy::AnyOrder;
        Job { retries: if is_change && rng.chance(900) { 20 } else { 0 }, ..Job::once(request, None) }
    }

    /// Handles the definite result of the call with this `index`.
    pub(super) fn follow_up(&mut self, index: usize, job: &Job) {
        if self.requests.setup.pop_front_if(|request| *request == job.request).is_some() {
            pin_after(&self.history.requests.calls[index])
                .into_iter()
                .for_each(|pin| self.requests.setup.push_front(pin));
            match self.requests.setup.front() {
                Some(next) => self.requests.queued.push_back(Job::retried(next.clone(), None)),
                None => self.plan_feed_reads(),
            }
        }
        let workload = &mut self.requests;
        let history = &self.history.requests;
        let call = &history.calls[index];
        if let Some((next, is_needed)) = continuation(history, call) {
            workload.chains.extend(chain_key(&call.request).map(|key| (key, index)));
            workload.queued.extend(is_needed.then(|| Job::retried(next, Some(index))));
        }
        let pools = &mut workload.pools;
        match (&call.request, &call.response) {
            (ApiRequest::Send(send), Some(ApiResponse::Sent(sent))) if sent.seq > 0 && !send.flags.sync_once() => {
                let Ok(key) = stored_key_for_send(&send.from_uid, &send.channel_id, send.channel_type) else { return };
                let message = KnownMessage { id: sent.message_id, seq: sent.seq, version: 0, send: (**send).clone() };
                pools.messages.entry(key).or_default().push(message);
            }
            (ApiRequest::UpdateMessage(update), Some(ApiResponse::Updated(updated))) => {
                for message in pools.messages.values_mut().flatten().filter(|message| message.id == update.message_id) {
                    message.version = message.version.max(updated.revision.version);
                }
            }
            (ApiRequest::CreateFile(create), Some(ApiResponse::CreatedFile(file))) => {
                let uploader = create.locator.actor.login_uid().clone();
                let channel = create.locator.resolve().unwrap_or_else(|_| person_key(&uploader));
                pools.files.push((file.0.clone(), channel, uploader));
            }
            // After a clock jump, the model would not know when a resolved report stops counting.
            (ApiRequest::ListReports(_), Some(ApiResponse::Reports(page)))
                if self.scenario.faults.iter().all(|fault| fault.kind != FaultKind::ClockJump) =>
            {
                let resolved = page.first().filter(|(id, _)| id.index % 2 == 0);
                workload.queued.extend(resolved.map(|&(id, _)| Job::retried(ResolveReport { id }, None)));
            }
            (ApiRequest::ChangeGroup(change), Some(ApiResponse::Uids(invited))) => {
                let is_ownership = change.op != GroupOp::Add;
                workload.queued.extend(acceptance(index, &change.channel, invited, is_ownership));
            }
            (ApiRequest::CreateGroup(_), Some(ApiResponse::GroupWithInvitations(created))) => {
                workload.queued.extend(acceptance(index, &created.0, &created.1, false));
            }
            (ApiRequest::ScanFiles(_), Some(ApiResponse::FileCandidates(page))) => {
                let sweep = Some(FileTimeouts { upload_ms: 100, unused_ms: 1_000 });
                workload.queued.extend(page.ids.iter().map(|id| Job::once(CheckFile { id: id.clone(), sweep }, None)));
            }
            (ApiRequest::CheckFile(check), Some(ApiResponse::FileState(state))) => {
                let is_removable = **state == FileState::Deletable { is_final: true };
                workload.queued.extend(is_removable.then(|| Job::once(RemoveFile { id: check.id.clone() }, None)));
            }
            _ => {}
        }
    }
}
