//! Decodes the rows of old backups into the current types. A field that a row lacks is 0 or empty.

use super::RowResult;
use bytes::Bytes;
use wukong_api::ids::{ChannelKey, Feed, FeedKind, Receiver, SlotId, channel};
use wukong_api::store::events::{LaneStatus, MessageEvents, StreamSession};
use wukong_api::store::hooks::{DeadLetter, DeadLetterCause, EndedStream, HookTask, TaskSubject};
use wukong_api::store::keys::{self, table};
use wukong_api::store::rows::{CorruptRow, GenerationRow, RowFormat, RowReader, append_checksum, put_text};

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
    let channel = keys::parse_message_row(key).ok_or(CorruptRow)?;
    Ok(key.get(6 + channel.id.len()) != Some(&0xff))
}

/// Reads the whole body of a row whose format byte is 1.
fn decode<T>(row: &Bytes, read: impl FnOnce(&mut RowReader) -> RowResult<T>) -> RowResult<T> {
    let mut r = RowReader::open(row, 1)?;
    let decoded = read(&mut r)?;
    r.finish().map(|()| decoded)
}

pub fn generation(row: &Bytes) -> RowResult<GenerationRow> {
    if row.first() != Some(&1) {
        return GenerationRow::decode(row);
    }
    decode(row, |r| {
        let (generation, _epoch, _config_version) = (r.u64()?, r.u64()?, r.u64()?);
        // The optional leader with its incarnation, and three lists of members.
        for item_bytes in [26, 18, 18, 18] {
            (0..usize::from(r.u8()?) * item_bytes).try_for_each(|_| r.u8().map(drop))?;
        }
        let (_retention_floor, deleted, _last_seq) = (r.u64()?, r.flag()?, r.u64()?);
        Ok(GenerationRow { generation, deleted, has_deletions: r.optional(RowReader::flag)?, is_from_backup: true })
    })
}

/// The row may end before its `generation` or before its `message_id`, so it lacks 0, 10 or 18 zero bytes.
pub fn events(row: &Bytes) -> RowResult<MessageEvents> {
    let body = RowReader::open(row, 1)?.rest();
    let decode_padded = |zeros: usize| {
        let mut padded = [&[1][..], &body[..], &[0; 18][..zeros]].concat();
        append_checksum(&mut padded, 0);
        MessageEvents::decode(&padded.into()).ok()
    };
    [0, 10, 18].into_iter().find_map(decode_padded).ok_or(CorruptRow)
}

pub fn stream_session(row: &Bytes) -> RowResult<StreamSession> {
    decode(row, |r| {
        let (from_uid, message_id) = (r.text()?, r.u64()? as i64);
        // The optional rest has an unused audience, and then a byte that is 0 if an event needs no further fields.
        Ok(StreamSession { from_uid, message_id, is_ambiguous: r.rest().last().is_some_and(|byte| *byte != 0) })
    })
}

pub fn hook_task(row: &Bytes) -> RowResult<HookTask> {
    decode(row, |r| read_task(row, r))
}

pub fn dead_letter(row: &Bytes) -> RowResult<DeadLetter> {
    let causes = [DeadLetterCause::Rejected, DeadLetterCause::MaxRetryAge, DeadLetterCause::Unreadable];
    decode(row, |r| {
        let (task, cause) = (read_task(row, r)?, *causes.get(usize::from(r.u8()?)).ok_or(CorruptRow)?);
        Ok(DeadLetter { task, cause, at_ms: r.u64()?, error: r.text()? })
    })
}

/// Reads the task with which `row` starts. Only the tasks of streams have changed.
fn read_task(row: &Bytes, r: &mut RowReader) -> RowResult<HookTask> {
    if row.get(3) != Some(&(FeedKind::Stream as u8)) {
        return HookTask::decode_body(r);
    }
    let (feed, _kind) = (Feed { to: Receiver(r.u16()?), kind: FeedKind::Stream }, r.u8()?);
    let (delivered_to, pending_to, since_ms) = (r.u64()?, r.u64()?, r.u64()?);
    Ok(HookTask { feed, delivered_to, pending_to, since_ms, subject: TaskSubject::Stream(Box::new(read_stream(r)?)) })
}

fn read_stream(r: &mut RowReader) -> RowResult<EndedStream> {
    use LaneStatus::{Cancelled, Closed, Error, Open, Unopened};
    /// The bit in the status byte that shows that the fields from `generation` on are stored.
    const HAS_SEQ: u8 = 0x80;
    let channel = ChannelKey { id: r.text()?, kind: r.u8()? };
    let (from_uid, client_msg_no, event_key) = (r.text()?, r.text()?, r.text()?);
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
        status: *[Unopened, Open, Closed, Error, Cancelled].get(usize::from(status & !HAS_SEQ)).ok_or(CorruptRow)?,
        snapshot: Bytes::new(),
        generation,
        seq,
        incomplete,
        private,
    })
}
