//! Tests the converter with the golden rows of commit 98ee30ce, and those that were added up to commit 9e404c3d.

use super::*;
use wukong_api::ids::ChannelNo;
use wukong_api::store::events::StreamSession;
use wukong_api::store::hooks::EndedStream;
use wukong_api::store::lists::{ChannelFlags, ChannelRecord, ListHead};
use wukong_api::store::retention::Deletions;
use wukong_api::store::rows::append_checksum;
use wukong_api::tables::Table;
use wukong_api::tables::settings::SettingRow;

const GOLDEN_ROWS: &str = include_str!("../../../../tests/fixtures/pre-release/98ee30c/rows.txt");
const LATER_ROWS: &str = include_str!("../../../../tests/fixtures/pre-release/9e404c3/rows.txt");
const SLOT: SlotId = SlotId(3);
/// The generation of the group `g` in the golden rows.
const GENERATION: u64 = 0x3380;

fn golden_rows() -> impl Iterator<Item = (&'static str, Row)> {
    GOLDEN_ROWS.lines().chain(LATER_ROWS.lines()).map(|line| {
        let parts = Vec::from_iter(line.split([' ', '=']));
        let family = Family::ALL.into_iter().find(|family| family.name() == parts[1]).unwrap();
        let [key, value] = [parts[2], parts[3]].map(|hex| Bytes::from(base16ct::lower::decode_vec(hex).unwrap()));
        (parts[0], Row { family, key, value })
    })
}

fn golden(name: &str) -> Row {
    golden_rows().find(|(path, _)| *path == name).unwrap().1
}

/// Returns a row with the key of the golden row `name`, whose value is `parts` and a checksum.
fn with_value(name: &str, parts: &[&[u8]]) -> Row {
    let mut value = parts.concat();
    append_checksum(&mut value, 0);
    Row { value: value.into(), ..golden(name) }
}

/// Converts `row` in a slot whose group `g` has two messages with the `client_msg_no` "m": seq 5 with id 50 from `a`,
/// and seq 6 with id 60 from `b`. `prepare` runs before the messages are indexed.
fn convert_after(row: Row, prepare: impl FnOnce(&mut Converter)) -> Option<Row> {
    let mut converter = Converter { slot: SLOT, is_old: true, ..Converter::default() };
    converter.index_row(&golden("generation")).unwrap();
    converter.index_row(&row).unwrap();
    prepare(&mut converter);
    for (seq, message_id, uid) in [(6, 60, "b"), (5, 50, "a")] {
        let (key, mut value) = (Bytes::copy_from_slice(&keys::log(SLOT, ChannelNo(GENERATION), seq)), Vec::new());
        Record { message_id, from_uid: uid.into(), client_msg_no: "m".into(), ..Record::default() }.encode(&mut value);
        converter.index_row(&Row { family: Family::Log, key, value: value.into() }).unwrap();
    }
    converter.convert(row).unwrap()
}

fn convert<T: RowFormat>(row: Row) -> T {
    convert_after(row, |_| {}).unwrap().decode().unwrap()
}

fn stream_of(task: HookTask) -> EndedStream {
    let TaskSubject::Stream(stream) = task.subject else { panic!("the task has another subject") };
    *stream
}

#[test]
fn every_old_row_becomes_a_valid_row() {
    for (name, old) in golden_rows() {
        let Some(Row { family, key, value }) = convert_after(old, |_| {}) else {
            assert!(name.starts_with("update-feed"), "{name} was dropped");
            continue;
        };
        let table = Table::for_key(family, &key).unwrap();
        assert_eq!((table.reencode)(&key, &value), Some(value), "{name}");
    }
}

/// Both golden files derive the value of a field from its name.
#[test]
fn old_rows_become_the_current_golden_rows() {
    let current = include_str!("../../../../tests/fixtures/golden/level-1/rows.txt");
    let prefixes = "channel-meta command-cursor dead-letter deletions device erased events. feed-cursor generation \
        hook-task list-entry logouts membership obsolete-list outbox presence reported-conns retention-rule unacked";
    for (name, old) in golden_rows().filter(|(name, _)| prefixes.split(' ').any(|prefix| name.starts_with(prefix))) {
        let value = base16ct::lower::encode_string(&convert_after(old, |_| {}).unwrap().value);
        assert!(current.lines().any(|line| line.split(' ').next() == Some(name) && line.ends_with(&value)), "{name}");
    }
}

#[test]
fn muted_member_gets_the_conversation_back() {
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    let (_, record) = golden_rows().find(|(_, row)| row.family == Family::Meta && row.key[2] == table::RECORD).unwrap();
    let mut lists = BTreeMap::from([(keys::record(SLOT, &channel), record.value.clone())]);
    let generation = convert::<ChannelRecord>(record).lists[0].generation;
    lists.insert(keys::members(SLOT, &channel, generation, "u"), Bytes::new());
    let find = |uid: &str| mutes::membership_key(&lists, (SLOT, 64), &keys::denied(SLOT, &channel, 1, uid));
    assert_eq!(find("outsider"), None);
    let key = find("u").unwrap();
    let ended = || Row { key: key.clone(), ..golden("membership") };
    assert!(!convert::<Membership>(ended()).live);
    let row = convert_after(ended(), |converter| converter.muted = Arc::new([key.clone()].into()));
    assert!(row.unwrap().decode::<Membership>().unwrap().live);
}

#[test]
fn recalls_are_listed_for_unread_counts() {
    let row = convert_after(golden("deletions"), |converter| {
        converter.index_row(&golden("message-update")).unwrap();
        let value = golden("message-update.revision.is_recalled:true").value;
        for run in 1..=UNCOUNTED_RUNS_MAX as u64 + 1 {
            let key = keys::message_update(SLOT, 6, 2 * run);
            converter.index_row(&Row { family: Family::Meta, key, value: value.clone() }).unwrap();
        }
    });
    let row: Deletions = row.unwrap().decode().unwrap();
    assert_eq!((row.unlisted_recalls_to, [4, 7].map(|seq| row.recalled.contains(seq))), (2, [true, false]));
}

#[test]
fn deleted_reply_keeps_its_sender() {
    let mut converter = Converter { slot: SLOT, is_old: true, ..Converter::default() };
    converter.deleted.insert(4, SeqSet::from_iter([1_u64, 3, 4]));
    converter.erased.insert(4, SeqSet::from_iter([4_u64]));
    for value in 1..=4 {
        converter.index_row(&Row { value: Counter { value }.to_bytes(), ..golden("sender") }).unwrap();
    }
    assert_eq!(converter.added_rows, [(keys::deleted_sender(SLOT, 4, "u"), Counter { value: 3 }.to_bytes())]);
}

#[test]
fn setting_keeps_its_value() {
    assert_eq!(convert::<SettingRow>(golden("setting")), SettingRow(Bytes::from_static(&[0x2b, 0x18])));
}

#[test]
fn channel_record_keeps_its_fields() {
    let record: ChannelRecord = convert(golden("record.flags.send_ban:true"));
    assert_eq!(record.flags, ChannelFlags { send_ban: true, ..ChannelFlags::default() });
    assert_eq!((record.version, record.created_ms, record.updated_ms), (0x1cb0, 0x2b45, 0x3c72));
    let ListHead { generation, count, staged, staged_by, staged_count } = record.lists[2];
    assert_eq!([generation, count, staged, staged_by, staged_count], [0x3af0, 0x206e, 0x8ef, 0x1f2d, 0x35ee]);
}

#[test]
fn events_without_seq_move_to_their_message() {
    let owner = |row: Row| {
        let events: MessageEvents = row.decode().unwrap();
        assert_eq!((events.generation, events.lanes.len()), (GENERATION, 1));
        (row.key_suffix().unwrap(), events.message_id, events.from_uid)
    };
    let legacy = || golden("events-legacy");
    let delete_first = |c: &mut Converter| c.deleted.extend([(GENERATION, SeqSet::from_iter([5_u64]))]);
    assert_eq!(convert_after(legacy(), |_| {}).map(owner), Some((5, 50, "a".into())));
    assert_eq!(convert_after(legacy(), delete_first).map(owner), Some((6, 60, "b".into())));
    assert!(convert_after(legacy(), |c| c.recalled.extend([50_i64])).is_none());

    let value = legacy().value;
    let with_id = |id: u64| with_value("events-legacy", &[&value[..value.len() - 4], &id.to_be_bytes()]);
    assert_eq!(convert_after(with_id(60), |_| {}).map(owner), Some((6, 60, "b".into())));
    assert!(convert_after(with_id(70), |_| {}).is_none(), "another message must not get the text");
    assert!(convert_after(with_id(60), |c| c.index_row(&golden("events")).unwrap()).is_none());
}

#[test]
fn stream_session_stays_ambiguous() {
    let names = ["stream", "stream-short", "stream.required_match:Id", "stream.required_match:SenderOrId"];
    assert_eq!(names.map(|name| convert::<StreamSession>(golden(name)).is_ambiguous), [false, false, true, true]);
}

#[test]
fn stream_task_gets_its_seq_and_loses_its_text() {
    let stream = stream_of(convert(golden("hook-task-log.subject:Stream")));
    assert_eq!((stream.generation, stream.seq, stream.message_id, stream.audience.len()), (0x24b8, 0x2bf8, 0x30aa, 1));

    // The format byte, the feed, the positions and the time take 28 bytes.
    let header = golden("hook-task-log.subject:Stream").value.slice(..28);
    let task = [&header[..], b"\0\x01g\x02\0\x01b\0\x01m\0\x04main", &[0; 8], b"\x02\0\0\0\x06walnut\0\0"].concat();
    let dead_letter: DeadLetter = convert(with_value("dead-letter", &[&task, &[0; 11]]));
    for stream in [convert(with_value("hook-task-numbered", &[&task])), dead_letter.task].map(stream_of) {
        assert_eq!((stream.generation, stream.seq, stream.message_id, stream.snapshot.len()), (GENERATION, 6, 60, 0));
    }
}

#[test]
fn replay_without_generation_gets_the_current_one() {
    let header = golden("hook-task-numbered").value.slice(..28);
    let task: HookTask = convert(with_value("hook-task-numbered", &[&header, b"\0\x01g\x02", &[0; 12]]));
    assert!(matches!(task.subject, TaskSubject::Log { generation: GENERATION, .. }));
}
