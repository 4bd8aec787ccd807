//! Tests that backups keep edits, recalls and read receipts, and that a restore changes the content epoch
//! (docs/operations/backup.md).

use serde_json::{Value, json};
use std::fs;
use wukong_tests::support::backup::{Repository, assert_contains, check_data, options, post, run};
use wukong_tests::support::hooks::cluster::{list, message};
use wukong_tests::support::hooks::edits::{EditableMessage, content_epoch};
use wukong_tests::support::hooks::{base64, pluck, with_fields};
use wukong_tests::support::{Api, Server};

/// Texts that compression leaves readable in the files of a backup.
const EDITS: [&str; 2] = ["qzjxkvwpfgbmhdtl", "ynucrosaieQZJXKV"];

fn post_to_group(api: &Api, path: &str, fields: Value) -> Value {
    post(api, path, &with_fields(&json!({"channel_id": "g", "channel_type": 2}), fields))
}

fn new_server() -> Server {
    Server::new(options().arg("--read-receipts"))
}

fn start() -> (Repository, Server, Api) {
    let mut server = new_server();
    server.launch();
    let api = server.api();
    post_to_group(&api, "/channel", json!({"subscribers": ["ann", "bob"]}));
    (Repository::local(), server, api)
}

/// Sends a message and edits it to `text`, and sends another one and recalls it. Returns the first message.
fn write_pair(api: &Api, name: &str, text: &str) -> EditableMessage {
    let [mut edited, recalled] = [1, 2].map(|n| EditableMessage::send(api, &message("g", &format!("{name}{n}"))));
    edited.edit(api, text);
    recalled.recall(api);
    edited
}

fn history(api: &Api) -> Vec<Value> {
    list(&post_to_group(api, "/channel/messagesync", json!({"login_uid": "bob", "limit": 100}))["messages"]).to_vec()
}

fn read_feed(api: &Api, cursor: &Value) -> Value {
    post_to_group(api, "/channel/messageupdates", json!({"login_uid": "bob", "update_cursor": cursor}))
}

#[test]
fn restore_keeps_current_content_and_starts_a_new_content_epoch() {
    let (repository, server, api) = start();
    let mut sent = write_pair(&api, "m", EDITS[0]);
    repository.back_up(&server);
    sent.edit(&api, EDITS[1]);
    post_to_group(&api, "/conversations/read", json!({"uid": "bob", "message_seq": 2}));
    repository.back_up(&server);
    let (expected, cursor) = (history(&api), read_feed(&api, &json!(""))["next_update_cursor"].take());
    assert_eq!(pluck(&expected, "version"), ["2", "1"]);
    let lost_edit = sent.edit_request(&api, "after the backup");
    post(&api, "/message/update", &lost_edit);
    assert_eq!(content_epoch(&api), "0");

    let mut restored = new_server();
    repository.run_ok("restore", Some(&restored.data_dir()));
    assert_contains(&repository.run_ok("verify", Some(&restored.data_dir())), "matches it");
    restored.launch();
    let api = restored.api();
    assert_eq!(history(&api), expected);
    assert_eq!(post_to_group(&api, "/channel/receipts", json!({"login_uid": "ann", "message_seq": 2}))["count"], 1);
    assert_eq!(content_epoch(&api), api.get("/restore").json()["restore_epoch"].to_string());
    assert_eq!(api.post("/message/update", &lost_edit).json()["code"], "content_epoch_conflict");
    let reset = read_feed(&api, &cursor);
    assert_eq!(reset["reset_required"], true);
    sent.edit(&api, "after the restore");
    let page = read_feed(&api, &reset["next_update_cursor"]);
    assert_eq!(pluck(list(&page["updates"]), "payload"), [base64("after the restore")], "{page}");
    assert_contains(&check_data(&mut restored), "edited or recalled messages");
}

/// Returns whether a new backup of `server` contains each of the [`EDITS`].
fn backed_up_edits(server: &Server) -> [bool; 2] {
    let repository = Repository::local();
    repository.back_up(server);
    EDITS.map(|text| !repository.objects_containing(text).is_empty())
}

#[test]
fn backup_has_no_edited_text_of_deleted_messages_and_channels() {
    let (_, server, api) = start();
    write_pair(&api, "a", EDITS[0]);
    write_pair(&api, "b", EDITS[1]);
    post_to_group(&api, "/message/delete", json!({"message_seqs": [1]}));
    assert_eq!(backed_up_edits(&server), [false, true]);
    post_to_group(&api, "/channel/erase", json!({}));
    assert_eq!(backed_up_edits(&server), [false, false]);
}

#[test]
fn salvage_keeps_the_edits_and_recalls_of_exactly_the_restored_messages() {
    let (repository, server, api) = start();
    for (name, text) in ["a", "b"].into_iter().zip(EDITS) {
        write_pair(&api, name, text);
        repository.back_up(&server);
    }
    let (expected, [messages, runs]) = (history(&api), repository.slot_objects("g").packs.remove(0));
    // The loss of the list of a pack's seqs loses no message, so the channel has no deleted seqs afterward.
    for (object, exit_code, lost) in [(runs, 0, 0), (messages, 3, 2)] {
        let files = ["objects", "copies"].map(|dir| repository.path(dir).join(&object));
        files.iter().filter(|file| file.exists()).for_each(|file| fs::remove_file(file).unwrap());
        let mut restored = new_server();
        run(&mut repository.command("restore --salvage --seq-skip 0", Some(&restored.data_dir())), exit_code);
        restored.launch();
        assert_eq!(history(&restored.api()), expected[lost..]);
        assert_eq!(backed_up_edits(&restored), [lost == 0, true]);
        check_data(&mut restored);
    }
}

#[test]
fn incremental_backup_has_no_replaced_payload_even_before_pruning() {
    let (repository, server, api) = start();
    let requests = [0, 1].map(|n| with_fields(&message("g", &format!("m{n}")), json!({"payload": base64(EDITS[n])})));
    let [mut edited, recalled] = requests.each_ref().map(|request| EditableMessage::send(&api, request));
    let stored = || EDITS.map(|text| !repository.objects_containing(text).is_empty());
    repository.back_up(&server);
    assert_eq!(stored(), [true, true]);
    edited.edit(&api, "new");
    recalled.recall(&api);
    repository.back_up(&server);
    repository.run_ok("backup prune --keep 1", None);
    assert_eq!(stored(), [false, false]);

    let mut restored = new_server();
    repository.run_ok("restore", Some(&restored.data_dir()));
    restored.launch();
    // A resend is still recognized.
    EditableMessage::send(&restored.api(), &requests[1]);
    assert_eq!(history(&restored.api()), history(&api));
    check_data(&mut restored);
}
