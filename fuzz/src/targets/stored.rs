//! Fuzzes the on-disk formats: rows, message records, keys and slot log entries. The target appends a valid checksum to
//! the input, because otherwise the checksum test would reject almost every input before it is decoded.
//!
//! The first input byte selects the format, and the rest is the body. An entry of a slot's Raft log holds a *command*,
//! which reads and writes rows. For such an entry, the body consists of the entry's length, the entry, its log index,
//! and the rows that the command reads.

use crate::input::FuzzInput;
use bytes::Bytes;
use wukong_core::ids::{ChannelKey, ChannelNo, SlotId};
use wukong_core::limits;
use wukong_core::store::events::{AppliedEvent, Lane, LaneStatus, MessageEvents};
use wukong_core::store::lists::{ChannelRecord, CmdMsgCursor, ListEntryRow, ListHead, ListKind};
use wukong_core::store::rows::{ChannelHead, Device, GenerationRow, Membership, RowFormat, append_checksum};
use wukong_core::store::{Family, Record, keys};
use wukong_core::tables::{Command, Outcome};
use wukong_core::tables::{TABLES, Table};

const SLOT: SlotId = SlotId(3);

/// Runs the target on one input. Panics if a check fails.
pub fn run(input: &[u8]) {
    let Some((selector, body)) = input.split_first() else { return };
    let table = &TABLES[usize::from(*selector) % TABLES.len()];
    match selector {
        0..200 => [1, Device::FORMAT].into_iter().for_each(|format| check_row(table, &with_checksum(format, body))),
        _ => match selector % 4 {
            0 => check_record(&with_checksum(1, body)),
            1 => check_keys(body),
            _ => check_entry(&mut FuzzInput(body)),
        },
    }
    let checkpointed = with_checksum(2, body);
    if let Ok((head, _)) = ChannelHead::decode_with_checkpoint(&checkpointed) {
        assert_eq!(ChannelHead::decode(&checkpointed), Ok(head));
    }
    // Also try the body without a valid checksum.
    let raw = Bytes::copy_from_slice(body);
    check_row(table, &raw);
    check_record(&raw);
    assert!(Command::from_entry(&raw).is_err() || raw.len() > 4);
}

/// Returns `body` as a row with a valid checksum.
fn with_checksum(format: u8, body: &[u8]) -> Bytes {
    let mut row = [&[format], body].concat();
    append_checksum(&mut row, 0);
    row.into()
}

/// Checks that a row is either rejected as corrupt or re-encodes to the same bytes.
fn check_row(table: &Table, row: &Bytes) {
    if let Some(reencoded) = (table.reencode)(&keys::log(SLOT, ChannelNo(1), 7), row) {
        let lost_checkpoint = table.table_id == Some(keys::table::HEAD)
            && row[0] != ChannelHead::FORMAT
            && ChannelHead::decode(&reencoded).is_ok_and(|new| ChannelHead::decode(row) == Ok(new));
        assert!(reencoded == row || lost_checkpoint, "{}: {row:?} became {reencoded:?}", table.name);
    }
}

fn check_record(bytes: &Bytes) {
    if let Ok(record) = Record::decode(7, bytes) {
        let mut reencoded = Vec::new();
        record.encode(&mut reencoded);
        assert_eq!(reencoded, bytes[..]);
        assert!(reencoded.len() <= record.size());
        let _ = (record.timestamp(), record.is_expired(0), record.is_expired(u64::MAX));
    }
}

/// Checks that parsing a key and building it again gives the same key.
fn check_keys(body: &[u8]) {
    let mut f = FuzzInput(body);
    let uid = f.name();
    let key_with = |prefix: &[u8]| Bytes::from([prefix, f.0].concat());
    let table_prefix = |table: u8| [&SLOT.0.to_be_bytes()[..], &[table]].concat();

    let head = key_with(&table_prefix(keys::table::HEAD));
    if let Some(channel) = keys::parse_channel(&head) {
        assert_eq!(keys::head(SLOT, &channel), head);
        let membership_key = keys::membership(SLOT, &uid, &channel);
        assert_eq!(keys::table::membership::parse(&membership_key), Some((uid.clone(), channel.clone())));
        let listed = keys::list_entry(SLOT, &channel, ListKind::Denied, u64::MAX, &uid);
        assert_eq!(keys::parse_list_entry(&listed, &channel), Some(uid.clone()).filter(|uid| !uid.is_empty()));
        let (from, to) = keys::list_range(SLOT, &channel, ListKind::Denied, u64::MAX, "");
        assert!(from <= listed && listed < to);
    }
    let user_range = keys::user_rows_range(SLOT, keys::table::MEMBERSHIP, &uid);
    let membership = key_with(&user_range.0);
    if let Some((_, channel)) = keys::table::membership::parse(&membership) {
        assert_eq!(keys::membership(SLOT, &uid, &channel), membership);
        assert!(user_range.1 > membership);
    }
    if let Some(uid) = keys::parse_system(&key_with(&table_prefix(keys::table::SYSTEM))) {
        assert_eq!(keys::parse_system(&keys::system(SLOT, &uid)), Some(uid));
    }
    let raw = key_with(&[]);
    let channel = ChannelKey { id: uid, kind: 2 };
    let _ = (keys::parse_channel(&raw), keys::table::membership::parse(&raw), keys::parse_list_entry(&raw, &channel));
    assert_eq!(keys::table::obsolete_list::parse(&raw), keys::parse_numbered(&raw).filter(|_| raw.len() == 11));
    if let Some(no) = keys::parse_log_channel_no(&raw) {
        let seq = keys::parse_log_seq(&raw);
        // A log key consists of the slot (2 bytes), the channel number (8) and the seq (8).
        assert_eq!(seq.is_some(), raw.len() >= 18);
        assert_eq!(keys::parse_log_seq(&keys::log(SLOT, no, seq.unwrap_or(0))), Some(seq.unwrap_or(0)));
        let (from, to) = keys::index_range(SLOT, keys::table::DEDUP, no);
        let dedup = keys::dedup(SLOT, no, &channel.id, &channel.id);
        assert!(from < dedup && dedup < to);
    }
    if let Some(row) = keys::parse_snapshot_row(SLOT, &raw) {
        assert_eq!(keys::parse_snapshot_row(SLOT, &keys::snapshot_row(SLOT, &row[2..])), Some(row));
    }
}

/// Checks that a slot log entry is either rejected as corrupt or re-encodes to the same bytes. Also checks that the
/// entry's command applies deterministically to arbitrary rows.
fn check_entry(f: &mut FuzzInput<'_>) {
    let len = usize::from(f.u16() & 0x3FF);
    let entry = with_checksum(1, f.bytes(len));
    let Ok((epoch, command)) = Command::from_entry(&entry) else { return };
    assert_eq!(command.to_entry(epoch), entry);
    let reads = command.read_keys(SLOT);
    assert!(reads.len() <= limits::READ_SET_MAX);
    let index = f.number().max(1);
    let rows: Vec<_> = reads.iter().map(|_| stored_row(f)).collect();
    let applied = command.apply(SLOT, index, &rows);
    assert_eq!(command.apply(SLOT, index, &rows), applied);
    assert!(applied.outcome != Outcome::Corrupt || applied.written.is_empty());
    for (key, row) in &applied.written {
        // A command must read each row that it writes. There are two exceptions: rows whose key contains the entry's
        // log index, and rows of the `OBSOLETE_LIST` table, which names the replaced member, deny and allow lists.
        let contains_index = key.windows(8).any(|part| part == index.to_be_bytes());
        assert!(
            contains_index || key[2] == keys::table::OBSOLETE_LIST || reads.contains(key),
            "{command:?} writes {key:?} without reading it"
        );
        let table = Table::for_key(Family::Meta, key).unwrap_or_else(|| panic!("no table has {key:?}"));
        assert!(row.as_ref().is_none_or(|row| (table.reencode)(key, row).is_some()), "{}: {row:?}", table.name);
    }
}

/// Generates a row for a command to read, or `None` for a missing row.
fn stored_row(f: &mut FuzzInput<'_>) -> Option<Bytes> {
    Some(match f.below(9) {
        0 => return None,
        7 => events(f).to_bytes(),
        1 => {
            let mut record = ChannelRecord { version: f.number(), created_ms: f.number(), ..ChannelRecord::default() };
            record.flags.ban = f.flag();
            for head in &mut record.lists {
                let (generation, count, staged) = (f.number(), f.number(), f.number());
                *head = ListHead { generation, count, staged, staged_by: f.number(), staged_count: f.number() };
            }
            record.to_bytes()
        }
        2 => generation_row(f).to_bytes(),
        3 => Membership {
            live: f.flag(),
            position: f.number(),
            read_seq: f.number(),
            deleted_to: f.number(),
            version: f.number(),
            ..Membership::default()
        }
        .to_bytes(),
        4 => Device { token: f.name(), level: f.u8() }.to_bytes(),
        5 => CmdMsgCursor { acked_seq: f.number(), ..CmdMsgCursor::default() }.to_bytes(),
        6 => ListEntryRow { since_ms: f.number(), ..ListEntryRow::default() }.to_bytes(),
        _ => with_checksum(Device::FORMAT, f.short_bytes()),
    })
}

fn events(f: &mut FuzzInput<'_>) -> MessageEvents {
    let lane = |f: &mut FuzzInput<'_>| Lane {
        key: f.name(),
        status: [LaneStatus::Unopened, LaneStatus::Open, LaneStatus::Closed][usize::from(f.below(3))],
        has_unsaved_deltas: f.flag(),
        seq: f.number(),
        snapshot: Bytes::copy_from_slice(f.short_bytes()),
        ..Lane::default()
    };
    let lanes: Vec<Lane> = match f.u8() {
        255 => vec![lane(f); 255],
        n => (0..n & 3).map(|_| lane(f)).collect(),
    };
    let applied = |f: &mut FuzzInput<'_>| AppliedEvent { lane: 0, id: f.name(), seq: f.number() };
    let applied = if lanes.is_empty() { Vec::new() } else { f.vec_of(applied) };
    MessageEvents { last_seq: f.number(), lanes, applied, message_id: f.number(), ..MessageEvents::default() }
}

fn generation_row(f: &mut FuzzInput<'_>) -> GenerationRow {
    GenerationRow {
        generation: f.number(),
        reserved: f.flag(),
        has_deletions: false,
        is_from_backup: f.flag(),
        needs_sweep: false,
    }
}
