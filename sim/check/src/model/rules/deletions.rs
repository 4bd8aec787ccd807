//! The steps of a deletion of messages, and the retention rule of a channel (docs/operations/retention.md).

use super::{INVALID, Reply, Result, Rule, ensure, expect, require};
use crate::model::execution::Model;
use crate::model::state::{Deleted, Log, RetainedCount, Updates};
use std::collections::BTreeSet;
use std::rc::Rc;
use wukong_api::api::retention::{Deletion, DeletionStage, ReadLogStates, ReadRules, Selection, SetRule};
use wukong_api::ids::access::has_backend_rights;
use wukong_api::ids::channel::base_key;
use wukong_api::ids::slot_of;
use wukong_api::store::Record;
use wukong_api::store::access::Action;
use wukong_proto::Text;
use wukong_proto::notices::Notice;

/// Returns the seqs that a deletion has yet to delete, between `from` and `to`.
fn selected(m: &Model<'_>, deletion: &Deletion, (from, to): (u64, u64)) -> Result<Vec<u64>> {
    let Deletion { channel: key, actor, .. } = deletion;
    if let Selection::Explicit { seqs, ids, client_msg_nos, from_uid } = &deletion.selection {
        let view = m.view(actor, key, m.authorize(actor, key, Action::Moderate), 0);
        require(view.has_access, INVALID)?;
        let is_listed = |r: &Record| {
            let is_named =
                seqs.contains(&r.seq) || ids.contains(&r.message_id) || client_msg_nos.contains(&r.client_msg_no);
            is_named && r.seq <= to && (from_uid.is_empty() || r.from_uid == *from_uid)
        };
        return Ok(view.messages.iter().filter(|message| is_listed(message)).map(|message| message.seq).collect());
    }
    let log = m.get::<Log>(key);
    let deleted = m.get::<Deleted>(key);
    let existing =
        Vec::from_iter(log.iter().map(|stored| &stored.record).filter(|record| !deleted.contains(&record.seq)));
    let is_selected = |index: usize, record: &Record| match &deletion.selection {
        Selection::Sender(uid) => record.from_uid == *uid,
        Selection::User(uid) => record.from_uid == *uid || record.is_only_for(uid),
        Selection::Rule(_) => {
            // A concurrent deletion of newer messages does not prevent that of the older ones.
            let newer = (log.len() as u64 - record.seq).max((existing.len() - index - 1) as u64);
            record.expire > 0 || (1..=newer).contains(&deletion.progress.rule.count)
        }
        _ => true,
    };
    let is_visible = |record: &Record| has_backend_rights(actor) || record.is_visible_to(actor.login_uid());
    let records =
        existing.iter().enumerate().filter(|(index, record)| is_visible(record) && is_selected(*index, record));
    Ok(records.map(|(_, record)| record.seq).filter(|seq| (from..=to).contains(seq)).collect())
}

/// Returns the notices between `from` and `to` that name the user whom a deletion erases, each with that user.
fn named_notices(m: &Model<'_>, deletion: &Deletion, (from, to): (u64, u64)) -> Vec<(Record, Text)> {
    let Selection::User(uid) = &deletion.selection else { return Vec::new() };
    let key = &deletion.channel;
    let log = m.get::<Log>(key);
    let names_user = |notice: Notice| notice.users().any(|named| named == uid);
    let records = log.iter().map(|stored| &stored.record).filter(|record| (from..=to).contains(&record.seq));
    let mut named = Vec::from_iter(records.filter(|record| record.notice().is_some_and(names_user)));
    if !named.is_empty() {
        let deleted = m.get::<Deleted>(key);
        let updates = m.get::<Updates>(key);
        named.retain(|record| !deleted.contains(&record.seq) && names_user(current_notice(record, &updates)));
    }
    named.into_iter().map(|record| (record.clone(), uid.clone())).collect()
}

fn current_notice(record: &Record, updates: &Updates) -> Notice {
    let edit = updates.get(&record.seq).and_then(|update| update.edits.last());
    Notice::parse(edit.map_or(&record.payload, |(_, payload)| payload)).unwrap_or_default()
}

/// Removes the erased user from the notices that a step has passed. Returns their number.
fn edit_notices(m: &Model<'_>, deletion: &Deletion, next: Option<&Deletion>) -> u64 {
    let mut named = named_notices(m, deletion, (deletion.progress.from, deletion.progress.to));
    match next {
        Some(next) => {
            named.retain(|(record, _)| record.seq < next.progress.from || next.progress.stage != DeletionStage::Scan)
        }
        None => named.truncate(m.choose(named.len().min(8) + 1)),
    }
    let count = named.len() as u64;
    if !deletion.dry_run && count > 0 {
        m.update(&deletion.channel, move |updates: &mut Updates| {
            for (record, uid) in &named {
                let notice = current_notice(record, updates);
                if notice.users().any(|named| named == uid) {
                    let update = Rc::make_mut(updates.entry(record.seq).or_default());
                    update.edits.push((Text::EMPTY, notice.without(uid).to_payload()));
                    update.is_moderated = true;
                }
            }
        });
    }
    count
}

/// Checks the first step, which determines the range so that a delayed step cannot delete newer messages.
fn start(m: &Model<'_>, deletion: &Deletion, reply: &Reply<'_, Deletion>) -> Result {
    let Deletion { channel: key, actor, selection, .. } = deletion;
    let last_seq = m.get::<Log>(key).len() as u64;
    // A channel without a log has nothing to authorize.
    if last_seq == 0 && m.either() {
        return expect("the stage", reply.get()?.is_done(), true);
    }
    if let Selection::Rule(default) = selection {
        let count = m.get::<RetainedCount>(&base_key(key)).unwrap_or(default.count);
        return expect("the retained count", reply.get()?.progress.rule.count, count);
    }
    let floor = m.authorize(actor, key, Action::Moderate).map_err(|_| INVALID)?;
    let next = reply.get()?;
    let (from, to) = if let Selection::Range { from, to } = *selection { (from, to) } else { (1, u64::MAX) };
    let from = from.max(floor + 1);
    expect("the last seq to delete", next.progress.to, to.min(last_seq))?;
    ensure(next.progress.from >= from, format_args!("a first seq of {from} or more"))?;
    let skipped_to = if next.is_done() { next.progress.to } else { next.progress.from - 1 };
    let is_explicit = matches!(selection, Selection::Explicit { .. });
    ensure(named_notices(m, deletion, (from, skipped_to)).is_empty(), format_args!("that the notices are scanned"))?;
    ensure(is_explicit || selected(m, deletion, (from, skipped_to))?.is_empty(), format_args!("a first seq of {from}"))
}

impl Rule for Deletion {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        match self.progress.stage {
            DeletionStage::Start => return start(m, self, &reply),
            DeletionStage::Scan => {}
            _ => return Ok(()),
        }
        let mut seqs = selected(m, self, (self.progress.from, self.progress.to))?;
        let edited = edit_notices(m, self, reply.0);
        let deleted_at = |seq: &u64| m.h.requests.deleted.get(&self.channel)?.get(seq).copied();
        match (reply.0, &self.selection) {
            // A rule keeps the messages that are still being delivered, and a step can end after any page.
            (_, Selection::Rule(_)) | (None, _) => {
                let mut times = BTreeSet::from_iter(seqs.iter().filter_map(deleted_at).chain([0]));
                times.retain(|at| *at <= m.context.window.1);
                let skipped = if reply.0.is_some() { 0 } else { m.choose(times.len()) };
                let until = times.iter().rev().nth(skipped).copied();
                seqs.retain(|seq| deleted_at(seq).is_some_and(|at| Some(at) <= until));
            }
            (Some(next), selection) => {
                let is_last_step = next.progress.stage != DeletionStage::Scan;
                let is_explicit = matches!(selection, Selection::Explicit { .. });
                // The response omits the messages of an earlier attempt, which may have got further.
                let may_be_retry = m.oracle.faults.is_disrupted(m.call().started, m.call().ended);
                let is_retried = |seq: &u64| may_be_retry && deleted_at(seq).is_some_and(|at| at <= m.call().ended);
                seqs.retain(|seq| is_last_step || is_explicit || *seq < next.progress.from || is_retried(seq));
                ensure(may_be_retry || next.count >= self.count + edited, format_args!("{edited} edited notices"))?;
                let count = (next.count - self.count).saturating_sub(edited);
                let is_retry = count < seqs.len() as u64 && may_be_retry;
                ensure(is_retry || count == seqs.len() as u64, format_args!("the deletion of {seqs:?}"))?;
                if is_retry && !self.dry_run {
                    // Readers can see the result of the earlier attempt alone.
                    let earlier = seqs[..seqs.len() - count as usize].to_vec();
                    m.update_eventually(&self.channel, move |deleted: &mut Deleted| deleted.extend(&earlier));
                }
            }
        }
        if !self.dry_run {
            m.update(&self.channel, move |deleted: &mut Deleted| deleted.extend(&seqs));
        }
        Ok(())
    }
}

impl Rule for SetRule {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        let count = self.rule.map(|rule| rule.count);
        m.update(&self.scope, move |retained: &mut RetainedCount| *retained = count);
        Ok(())
    }
}

impl Rule for ReadRules {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let rules = reply.get()?;
        let channels = Vec::from_iter(m.h.requests.stored.keys().filter(|key| key.id == self.id));
        m.for_each(&channels, |key| {
            let count = rules.iter().find(|(kind, _)| *kind == key.kind).map(|(_, rule)| rule.count);
            expect("the retained count", count, *m.get::<RetainedCount>(*key))
        })
    }
}

impl Rule for ReadLogStates {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let is_in_slot = self.channels.iter().all(|key| slot_of(&key.id, m.h.slots) == self.slot);
        require(is_in_slot || m.either(), INVALID)?;
        let states = Vec::from_iter(self.channels.iter().zip(reply.get()?).filter(|_| is_in_slot));
        m.for_each(&states, |(key, state)| {
            expect("the deleted seqs", &state.deleted, &m.get::<Deleted>(*key).iter().copied().collect())
        })
    }
}
