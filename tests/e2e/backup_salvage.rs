//! Tests `wukongim restore --salvage` (docs/operations/backup.md). `backup` defines the terms.

use serde_json::{Value, json};
use std::fs;
use wukong_tests::support::Server;
use wukong_tests::support::backup::{
    Repository, SlotObjects, assert_contains, check_data, crc32, options, post, run, send, slot_of,
};

/// The last seq of the group `g0`. Seq 2 is deleted, and only ann and carl may see seq 3.
const LAST_SEQ: u64 = 6;

/// Returns `id`, after checking that it is in the slot of `g0` and that a backup ends an object after the row with the
/// key `slot | table | id | suffix`.
fn at_object_boundary<'a>(table: u8, id: &'a str, suffix: &[u8]) -> &'a str {
    let key = [&slot_of(id).to_be_bytes()[..], &[table, 0, id.len() as u8], id.as_bytes(), suffix].concat();
    assert!(slot_of(id) == slot_of("g0") && crc32(&key) < u32::MAX / 2_048, "search for another id");
    id
}

fn create_group(server: &Server, id: &str, members: &[&str]) {
    post(&server.api(), "/channel", &json!({"channel_id": id, "channel_type": 2, "subscribers": members}));
}

/// Backs up the groups `g0` and `g1`, which are in different slots.
///
/// The slot of `g0` has two packs, with the seqs 1 to 4 and 5 to 6. Its rows are in three objects: the first has the
/// channel's generation row and record, the second its members and deletions, and the third its head row.
fn backup() -> (Repository, SlotObjects) {
    let (repository, server) = (Repository::local(), Server::start(options()));
    let api = server.api();
    create_group(&server, "g0", &["ann", "bob", "carl", at_object_boundary(0x30, "id27965", b"\0\x02g0\x02")]);
    create_group(&server, "g1", &["ann", "bob"]);
    create_group(&server, at_object_boundary(0x22, "gggggggggggggggggggggb03b4e", &[2]), &["ann"]);
    send(&api, 1, "other", b"other");
    send(&api, 0, "1", b"one");
    send(&api, 0, "2", b"deleted");
    let restricted =
        json!({"from_uid": "ann", "channel_id": "g0", "channel_type": 2, "subscribers": ["carl"], "payload": "eA=="});
    post(&api, "/message/send", &restricted);
    send(&api, 0, "4", b"four");
    post(&api, "/message/delete", &json!({"channel_id": "g0", "channel_type": 2, "message_seqs": [2]}));
    repository.back_up(&server);
    send(&api, 0, "5", b"five");
    send(&api, 0, "6", b"six");
    repository.back_up(&server);
    let objects = repository.slot_objects("g0");
    assert_eq!((objects.tables.len(), objects.packs.len()), (3, 2));
    (repository, objects)
}

/// The result of a salvage.
struct Salvage {
    /// The output of the command.
    output: String,
    /// The report file, or `Null` if there is none.
    report: Value,
    /// The seqs of `g0` that bob can read.
    seqs: Vec<u64>,
}

/// Salvages the backup while the objects `lost` and their copies are missing, and checks the rules that hold after any
/// salvage. The command must exit with `code`.
fn salvage(repository: &Repository, lost: &[&String], code: i32) -> Salvage {
    let files = lost.iter().flat_map(|name| ["objects", "copies"].map(|dir| repository.path(dir).join(name)));
    let contents = Vec::from_iter(files.filter_map(|file| Some((fs::read(&file).ok()?, file))));
    contents.iter().for_each(|(_, file)| fs::remove_file(file).unwrap());
    let mut server = Server::new(options());
    repository.assert_fails("restore", Some(&server.data_dir()), "restore --salvage");
    // Without the usual skip, only the salvage prevents the reuse of seqs.
    let output = run(&mut repository.command("restore --salvage --seq-skip 0", Some(&server.data_dir())), code);
    contents.iter().for_each(|(content, file)| fs::write(file, content).unwrap());
    let report = fs::read(server.data_dir().join("salvage-report.json"));
    let report = report.map_or(Value::Null, |text| serde_json::from_slice(&text).unwrap());

    server.launch();
    let mut api = server.api();
    assert_eq!(api.channel_messages("bob", "g1", 2, 1).len(), 1, "another slot must be complete");
    // A lost member row is still counted, so replace the list.
    let members = json!({"channel_id": "g0", "channel_type": 2, "reset": 1, "subscribers": ["ann", "bob"]});
    post(&api, "/channel/subscriber_add", &members);
    let seqs = Vec::from_iter(api.channel_messages("bob", "g0", 2, 1).iter().map(|message| message.seq));
    assert!(!seqs.contains(&2) && !seqs.contains(&3), "bob can read a deleted or restricted message: {seqs:?}");
    let new = send(&api, 0, "new", b"new");
    assert!(new.seq > LAST_SEQ, "seq {} was used before: {output}", new.seq);
    assert_eq!(api.channel_messages("bob", "g0", 2, 1).pop(), Some(new));
    // The result is an ordinary data directory, which can be backed up again.
    let next = Repository::local();
    next.back_up(&server);
    next.run_ok("verify", None);
    check_data(&mut server);
    Salvage { output, report, seqs }
}

#[test]
#[ignore = "slow: a variant of a corrupt backup"]
fn salvage_lists_lost_messages_and_restores_the_others() {
    let (repository, SlotObjects { packs, .. }) = backup();
    let [[old, old_runs], [new, new_runs]] = [&packs[0], &packs[1]];

    let first = salvage(&repository, &[old], 3);
    assert_eq!(first.seqs, [5, 6]);
    assert_contains(&first.output, "Channel g0 (type 2): lost seqs 1-1, 3-4.");
    let channel = &first.report["slots"][0]["channels"][0];
    assert_eq!((&channel["channel_id"], &channel["seqs"]), (&json!("g0"), &json!([[1, 1], [3, 4]])));
    assert_contains(&first.report["files"].to_string(), old);

    for lost in [&[new][..], &[new, new_runs]] {
        let tail = salvage(&repository, lost, 3);
        assert_eq!((tail.seqs, &tail.report["lost_messages"]), (vec![1, 4], &json!(2)));
        assert_contains(&tail.output, "lost seqs 5-6");
    }

    // The runs of a pack can be derived from its messages, so nothing is lost.
    let complete = salvage(&repository, &[old_runs], 0);
    assert_eq!((complete.seqs, complete.report), (vec![1, 4, 5, 6], Value::Null));
}

#[test]
fn salvage_with_lost_rows_reveals_nothing_and_reuses_no_seq() {
    let (repository, SlotObjects { catalog, tables, .. }) = backup();
    let [generation_row, deletions, head] = [&tables[0], &tables[1], &tables[2]];

    let without_generation_row = salvage(&repository, &[generation_row], 3);
    assert_eq!(without_generation_row.seqs, [1, 4, 5, 6]);
    assert_contains(&without_generation_row.output, "bans may have been lifted");
    assert_eq!(salvage(&repository, &[head], 3).seqs, [1, 4, 5, 6]);
    assert_contains(&salvage(&repository, &[deletions], 3).output, "may have been deleted");

    for lost in [&[generation_row, head][..], &[&catalog]] {
        let nameless = salvage(&repository, lost, 3);
        assert_eq!(nameless.seqs, [0; 0]);
        assert_contains(&nameless.output, "Their names are unknown");
    }
}
