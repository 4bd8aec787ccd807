//! Decodes the rows of old backups into the current types. A field that a row lacks is 0 or empty.

use super::RowResult;
use super::old_fields::OldFields;
use bytes::Bytes;
use wukong_api::ids::access_rules::HistoryVisibility;
use wukong_api::ids::{
    ChannelKey, ChannelNo, ConnId, ConnRef, Epoch, Feed, FeedKind, Position, Receiver, ShardAddr, SlotId, channel,
};
use wukong_api::store::events::{AppliedEvent, Lane, LaneStatus, MessageEvents, StreamSession};
use wukong_api::store::hooks::{
    DeadLetter, DeadLetterCause, EndedStream, HookCursor, HookTask, OfflineRecipient, ReportedConns, StatusLine,
    TaskSubject,
};
use wukong_api::store::keys::{self, table};
use wukong_api::store::lists::{
    ChannelFlags, ChannelFloors, ChannelRecord, CmdMsgCursor, ListEntryRow, ListHead, ListKind, MembershipChange,
    ObsoleteList, OutboxEntry, UnackedCmdMsgs,
};
use wukong_api::store::presence::{LoginSeq, PresenceWatermarks};
use wukong_api::store::retention::{Deletions, RetentionRule, SeqSet};
use wukong_api::store::rows::{
    ChannelHead, ChannelMeta, CorruptRow, Device, GenerationRow, Membership, RowFormat, RowReader, put_text,
};
use wukong_api::store::updates::{EditId, Revision, UpdateRow};
use wukong_api::tables::receipts::{CountRange, ReadCounts, ReceiptRow};
use wukong_api::tables::users::logouts::{Logout, Logouts};
use wukong_api::tables::users::revocations::{Revocation, Revocations};

const LANE_STATUSES: [LaneStatus; 5] =
    [LaneStatus::Unopened, LaneStatus::Open, LaneStatus::Closed, LaneStatus::Error, LaneStatus::Cancelled];

/// Returns the *name* of a message: the key of its event row from before such keys had a seq. Several messages can have
/// the same name.
pub fn message_name(slot: SlotId, log: &ChannelKey, client_msg_no: &str) -> Vec<u8> {
    let (base, mut name) = (channel::base_key(log), keys::singleton(slot, table::EVENTS).to_vec());
    put_text(&mut name, &base.id);
    name.push(base.kind);
    name.extend_from_slice(client_msg_no.as_bytes());
    name
}

/// Returns whether the key of an event row is a [`message_name`]. A seq follows the byte 0xff, which is not in UTF-8.
pub fn is_message_name(key: &Bytes) -> RowResult<bool> {
    let Some(&[high, low]) = key.get(3..5) else { return Err(CorruptRow) };
    let after_channel = key.get(6 + usize::from(u16::from_be_bytes([high, low]))..).ok_or(CorruptRow)?;
    Ok(after_channel.first() != Some(&0xff))
}

/// Reads the whole body of a row whose format byte is 1.
fn decode<T>(row: &Bytes, read: impl FnOnce(&mut RowReader) -> RowResult<T>) -> RowResult<T> {
    let mut r = RowReader::open(row, 1)?;
    let decoded = read(&mut r)?;
    r.finish().map(|()| decoded)
}

/// Reads `u32 count | items`.
fn read_list<T>(r: &mut RowReader, read: impl Fn(&mut RowReader) -> RowResult<T>) -> RowResult<Vec<T>> {
    (0..r.u32()?).map(|_| read(r)).collect()
}

fn read_channel(r: &mut RowReader) -> RowResult<ChannelKey> {
    Ok(ChannelKey { id: r.text()?, kind: r.u8()? })
}

fn variant<T: Copy>(variants: &[T], number: u8) -> RowResult<T> {
    variants.get(usize::from(number)).copied().ok_or(CorruptRow)
}

pub fn head(row: &Bytes) -> RowResult<ChannelHead> {
    decode(row, |r| {
        let (channel_no, generation, epoch) = (ChannelNo(r.u64()?), r.u64()?, Epoch(r.u64()?));
        let (end, hw, distributed) = (Position { epoch: Epoch(r.u64()?), index: r.u64()? }, r.u64()?, r.u64()?);
        let (audience_to, expiring_to) = r.optional(|r| Ok((r.u64()?, r.optional(RowReader::u64)?)))?;
        let silent = SeqSet::default();
        Ok(ChannelHead { channel_no, generation, epoch, end, hw, distributed, audience_to, expiring_to, silent })
    })
}

pub fn setting(row: &Bytes) -> RowResult<Bytes> {
    decode(row, RowReader::bytes32)
}

/// Converts a row that needs nothing from other rows.
pub fn reencode(table_id: u8, row: &Bytes) -> RowResult<Bytes> {
    let read: fn(&mut RowReader) -> RowResult<Bytes> = match table_id {
        table::DEVICE => |r| Ok(Device { token: r.text()?, level: r.u8()? }.to_bytes()),
        table::CHANNEL_META => |r| Ok(ChannelMeta { directory_ready: r.flag()? }.to_bytes()),
        table::RECORD => channel_record,
        table::MEMBERS | table::DENIED | table::ALLOWED | table::SYSTEM => {
            |r| Ok(ListEntryRow { since_ms: r.u64()?, floor: r.optional(RowReader::u64)? }.to_bytes())
        }
        table::OUTBOX => outbox_entry,
        table::OBSOLETE_LIST => {
            |r| Ok(ObsoleteList { channel: read_channel(r)?, list: variant(&ListKind::ALL, r.u8()?)? }.to_bytes())
        }
        table::ERASED => |r| Ok(read_seqs(r)?.to_bytes()),
        table::RETENTION_RULE => {
            |r| Ok(RetentionRule { age_ms: r.u64()?, count: r.u64()?, bytes: r.u64()? }.to_bytes())
        }
        table::MEMBERSHIP => |r| {
            let (live, _join_seq, read_seq, deleted_to) = (r.flag()?, r.u64()?, r.u64()?, r.u64()?);
            let (version, _updated_ms, activated_ms) = (r.u64()?, r.u64()?, r.optional(RowReader::u64)?);
            Ok(Membership { live, read_seq, deleted_to, version, activated_ms, ..Membership::default() }.to_bytes())
        },
        table::COMMAND_CURSOR => |r| {
            Ok(CmdMsgCursor { acked_seq: r.u64()?, is_bound: r.optional(|r| r.flag().map(Some))?, behind: Vec::new() }
                .to_bytes())
        },
        table::UNACKED_COMMANDS => |r| {
            let up_to = (0..r.u64()?).map(|_| Ok((read_channel(r)?, r.u64()?))).collect::<RowResult<_>>()?;
            Ok(UnackedCmdMsgs { up_to, devices: Vec::new() }.to_bytes())
        },
        table::PRESENCE_WATERMARKS => |r| {
            let (default, by_owner) = (read_login(r)?, read_list(r, |r| Ok((ShardAddr(r.u64()?), read_login(r)?)))?);
            Ok(PresenceWatermarks { by_owner, default }.to_bytes())
        },
        table::FEED_CURSOR => |r| Ok(HookCursor { generation: r.u64()?, seq: r.u64()? }.to_bytes()),
        table::REPORTED_CONNS => {
            |r| Ok(ReportedConns { epoch: Epoch(r.u64()?), conns: read_list(r, read_conn)? }.to_bytes())
        }
        table::MESSAGE_UPDATE => return Ok(update(row)?.to_bytes()),
        table::RECEIPT => |r| Ok(ReceiptRow { read_seq: r.u64()?, read_at_ms: r.u64()? }.to_bytes()),
        table::READ_COUNTS => read_counts,
        table::LOGOUTS => |r| Ok(Logouts(read_list(r, read_logout)?).to_bytes()),
        table::REVOCATIONS => |r| Ok(Revocations(read_list(r, read_revocation)?).to_bytes()),
        _ => return Ok(row.clone()),
    };
    decode(row, read)
}

fn channel_record(r: &mut RowReader) -> RowResult<Bytes> {
    let (bits, histories) = (r.u8()?, [None, Some(HistoryVisibility::All), Some(HistoryVisibility::Joined)]);
    let history = if bits < 0x80 { None } else { variant(&histories, r.u8()? >> 1)? };
    let flags = ChannelFlags {
        large: bits & 1 != 0,
        ban: bits & 2 != 0,
        disband: bits & 4 != 0,
        send_ban: bits & 8 != 0,
        keep_send_ban: false,
        allow_stranger: bits & 16 != 0,
        whitelist_only: bits & 32 != 0,
        allow_comments: bits & 64 != 0,
        history,
    };
    let (version, created_ms, updated_ms, mut lists) = (r.u64()?, r.u64()?, r.u64()?, [ListHead::default(); 3]);
    for ListHead { generation, count, staged, staged_by, staged_count } in &mut lists {
        (*generation, *count, *staged, *staged_by, *staged_count) = (r.u64()?, r.u64()?, r.u64()?, r.u64()?, r.u64()?);
    }
    let (floors, send_ban_version) =
        r.optional(|r| Ok((ChannelFloors { all_users: r.u64()?, has_member_floors: r.flag()? }, r.u64()?)))?;
    Ok(ChannelRecord { flags, version, created_ms, updated_ms, lists, floors, send_ban_version, ..<_>::default() }
        .to_bytes())
}

fn outbox_entry(r: &mut RowReader) -> RowResult<Bytes> {
    let (channel, bits, last_seq, last_command_seq) = (read_channel(r)?, r.bits(15)?, r.u64()?, r.u64()?);
    let [live, unread, newly_added, has_floor] = [1_u8, 2, 4, 8].map(|bit| bits & bit != 0);
    let membership_change = MembershipChange { live, last_seq, last_command_seq, unread, newly_added, has_floor };
    let uids = (0..r.u16()?).map(|_| r.text()).collect::<RowResult<_>>()?;
    Ok(OutboxEntry { channel, membership_change, uids }.to_bytes())
}

pub fn deletions(row: &Bytes) -> RowResult<Deletions> {
    decode(row, |r| {
        let empty = Deletions::empty(&read_channel(r)?);
        Ok(Deletions { seqs: read_seqs(r)?, non_expiring_to: r.u64()?, ..empty })
    })
}

/// The current encoding follows one more varint, which counts the others.
fn read_seqs(r: &mut RowReader) -> RowResult<SeqSet> {
    r.bytes32()?.splitn(2, |byte| *byte < 0x80).nth(1).and_then(SeqSet::unpack).ok_or(CorruptRow)
}

fn read_login(r: &mut RowReader) -> RowResult<LoginSeq> {
    Ok(LoginSeq { epoch: Epoch(r.u64()?), count: r.u64()? })
}

fn read_logout(r: &mut RowReader) -> RowResult<Logout> {
    Ok(Logout { device_flag: r.flag()?.then(|| r.u8()).transpose()?, at_ms: r.u64()? })
}

fn read_revocation(r: &mut RowReader) -> RowResult<(Revocation, u64)> {
    match r.u8()? {
        2 => Ok((Revocation::MasterToken(r.u8()?), r.u64()?)),
        3 => Ok((Revocation::Logout(r.u8()?), r.u64()?)),
        number => Ok((variant(&[Revocation::Ban, Revocation::VisitorToken], number)?, r.u64()?)),
    }
}

pub fn generation(row: &Bytes) -> RowResult<GenerationRow> {
    if let Ok(mut r) = RowReader::open(row, 2) {
        let (generation, deleted, has_deletions, is_from_backup) = (r.u64()?, r.flag()?, r.flag()?, r.flag()?);
        return r.finish().map(|()| GenerationRow {
            generation,
            reserved: deleted,
            has_deletions,
            is_from_backup,
            needs_sweep: false,
        });
    }
    decode(row, |r| {
        let (generation, _epoch, _config_version) = (r.u64()?, r.u64()?, r.u64()?);
        // The optional leader with its incarnation, and three lists of members.
        for item_bytes in [26, 18, 18, 18] {
            (0..usize::from(r.u8()?) * item_bytes).try_for_each(|_| r.u8().map(drop))?;
        }
        let (_retention_floor, deleted, _last_seq) = (r.u64()?, r.flag()?, r.u64()?);
        Ok(GenerationRow {
            generation,
            reserved: deleted,
            has_deletions: r.optional(RowReader::flag)?,
            is_from_backup: true,
            needs_sweep: false,
        })
    })
}

/// The row may end before its `message_id` or before its `generation`.
pub fn events(row: &Bytes) -> RowResult<MessageEvents> {
    decode(row, |r| {
        let (last_seq, lanes) = (r.u64()?, (0..r.u8()?).map(|_| read_lane(r)).collect::<RowResult<_>>()?);
        let applied = (0..r.u16()?).map(|_| Ok(AppliedEvent { lane: r.u8()?, id: r.text()?, seq: r.u64()? }));
        let applied = applied.collect::<RowResult<_>>()?;
        let message_id = r.optional(|r| r.u64().map(Some))?.unwrap_or(0);
        let (generation, from_uid) = r.optional(|r| Ok(Some((r.u64()?, r.text()?))))?.unwrap_or_default();
        Ok(MessageEvents { last_seq, lanes, applied, message_id, generation, from_uid })
    })
}

fn read_lane(r: &mut RowReader) -> RowResult<Lane> {
    let (key, status, flags, seq) = (r.text()?, variant(&LANE_STATUSES, r.u8()?)?, r.bits(7)?, r.u64()?);
    let mut lane = Lane { key, status, seq, ..Lane::default() };
    (lane.has_unsaved_deltas, lane.incomplete) = (flags & 1 != 0, flags & 2 != 0);
    (lane.event_id, lane.event_type, lane.visibility) = (r.text()?, r.text()?, r.text()?);
    (lane.occurred_at, lane.end_reason, lane.error, lane.snapshot) =
        (r.u64()? as i64, r.u8()?, r.text()?, r.bytes32()?);
    let id_count = if flags & 4 == 0 { 0 } else { r.u8()? };
    Ok(Lane { delta_ids: (0..id_count).map(|_| r.u64()).collect::<RowResult<_>>()?, ..lane })
}

pub fn stream_session(row: &Bytes) -> RowResult<StreamSession> {
    decode(row, |r| {
        let (from_uid, message_id) = (r.text()?, r.u64()? as i64);
        // The optional rest has an unused audience, and then a byte that is 0 if an event needs no further fields.
        Ok(StreamSession { from_uid, message_id, is_ambiguous: r.rest().last().is_some_and(|byte| *byte != 0) })
    })
}

pub fn hook_task(row: &Bytes) -> RowResult<HookTask> {
    decode(row, read_task)
}

pub fn dead_letter(row: &Bytes) -> RowResult<DeadLetter> {
    let causes = [DeadLetterCause::Rejected, DeadLetterCause::MaxRetryAge, DeadLetterCause::Unreadable];
    decode(row, |r| {
        let (task, cause) = (read_task(r)?, variant(&causes, r.u8()?)?);
        Ok(DeadLetter { task, cause, at_ms: r.u64()?, error: r.text()? })
    })
}

fn read_task(r: &mut RowReader) -> RowResult<HookTask> {
    let feed = Feed { to: Receiver(r.u16()?), kind: variant(&FeedKind::ALL, r.u8()?)? };
    let (delivered_to, pending_to, since_ms) = (r.u64()?, r.u64()?, r.u64()?);
    let subject = match feed.kind {
        FeedKind::Status => TaskSubject::Status { uid: r.text()?, lines: read_list(r, read_status_line)? },
        FeedKind::Stream => TaskSubject::Stream(Box::new(read_stream(r)?)),
        _ => TaskSubject::Log { channel: read_channel(r)?, generation: r.u64()?, offline: read_list(r, read_offline)? },
    };
    Ok(HookTask { feed, delivered_to, pending_to, since_ms, subject })
}

fn read_offline(r: &mut RowReader) -> RowResult<OfflineRecipient> {
    Ok(OfflineRecipient { uid: r.text()?, devices: (0..r.u16()?).map(|_| r.u8()).collect::<RowResult<_>>()? })
}

fn read_status_line(r: &mut RowReader) -> RowResult<StatusLine> {
    let (conn, device_flag) = read_conn(r)?;
    Ok(StatusLine { conn, device_flag, online: r.flag()?, device_online_count: r.u8()?, total_online_count: r.u8()? })
}

/// Reads a connection and its device flag. A shard address is one byte, or 0xff and a `u64`.
fn read_conn(r: &mut RowReader) -> RowResult<(ConnRef, u8)> {
    let first = r.u8()?;
    let shard = ShardAddr(if first == 0xff { r.u64()? } else { first.into() });
    Ok((ConnRef { shard, id: ConnId(r.u64()?) }, r.u8()?))
}

fn read_stream(r: &mut RowReader) -> RowResult<EndedStream> {
    /// The bit in the status byte that shows that the fields from `generation` on are stored.
    const HAS_SEQ: u8 = 0x80;
    let (channel, from_uid, client_msg_no, event_key) = (read_channel(r)?, r.text()?, r.text()?, r.text()?);
    let (message_id, status, _text) = (r.u64()? as i64, r.u8()?, r.bytes32()?);
    let audience = (0..r.u16()?).map(|_| r.text()).collect::<RowResult<_>>()?;
    let (generation, seq, incomplete, private) =
        if status & HAS_SEQ == 0 { Default::default() } else { (r.u64()?, r.u64()?, r.flag()?, r.flag()?) };
    Ok(EndedStream {
        channel,
        from_uid,
        message_id,
        audience,
        client_msg_no,
        event_key,
        status: variant(&LANE_STATUSES, status & !HAS_SEQ)?,
        snapshot: Bytes::new(),
        generation,
        seq,
        incomplete,
        private,
    })
}

/// The row is in no change feed, because devices read their messages again after a restore.
pub fn update(row: &Bytes) -> RowResult<UpdateRow> {
    decode(row, |r| {
        Ok(UpdateRow {
            message_id: r.u64()? as i64,
            revision: Revision { version: r.u64()?, updated_at_ms: r.u64()?, is_recalled: r.flag()? },
            recent_edits: read_list(r, |r| {
                Ok((EditId { request_hash: r.u64()?, payload_hash: r.u64()?, expected_version: r.u64()? }, r.u64()?))
            })?,
            payload: r.bytes32()?,
            is_moderated: r.optional(RowReader::flag)?,
            position: 0,
        })
    })
}

fn read_counts(r: &mut RowReader) -> RowResult<Bytes> {
    let floor = r.u64()?;
    let ranges = read_list(r, |r| Ok(CountRange { to: r.u64()?, readers: r.u64()?, final_notifications: r.u8()? }))?;
    Ok(ReadCounts { floor, ranges }.to_bytes())
}
