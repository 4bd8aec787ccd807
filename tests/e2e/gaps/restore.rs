//! Tests what clients and backends see after a restore (docs/operations/backup.md).

use super::phone::{Channel, OPEN_CHAT, Phone};
use super::{ANN, TEAM, call, create_group, send, send_with, split, sync};
use rustix::fs::{CWD, Mode, OFlags};
use serde_json::{Value, json};
use std::fs;
use wukong_tests::support::backup::{BACKUP_TIMEOUT, Repository, assert_contains, check_data, post, run};
use wukong_tests::support::hooks::{HTTP, NOTIFY, World, wukongim};
use wukong_tests::support::{Api, Cluster, Options, Server, wait_for};

/// A group that is created after the backup.
const LATE: Channel = ("late", 2);
const CHANNELS: [Channel; 3] = [TEAM, ANN, LATE];

/// Backs up a server on which the team and Ann's chat have three messages each, and Bob has read two of the team's.
/// Then sends five more messages to each of [`CHANNELS`]. Returns one phone per SDK that has the last two of these.
fn back_up_and_lose_messages() -> (Repository, [Phone; 2]) {
    let (repository, server) = (Repository::local(), Server::start(Options::default()));
    let api = server.api();
    create_group(&api, TEAM);
    [TEAM, ANN].into_iter().for_each(|channel| drop(send(&api, channel, 3)));
    call(&api, "/conversations/setUnread", TEAM, json!({"uid": "bob", "unread": 1}));
    assert_eq!(restore_epoch(&api), 0);
    repository.back_up(&server);
    create_group(&api, LATE);
    let mut phones: [Phone; 2] = Default::default();
    for channel in CHANNELS {
        let seqs = send(&api, channel, 5);
        phones.iter_mut().for_each(|phone| phone.receive(&api, channel, &seqs[3..]));
    }
    (repository, phones)
}

fn restore(repository: &Repository, arguments: &str, options: Options) -> Server {
    let mut server = Server::new(options);
    repository.run_ok(arguments, Some(&server.data_dir()));
    server.launch();
    server
}

/// Returns the restore epoch, and asserts that the route and the header of a sync response agree.
fn restore_epoch(api: &Api) -> u64 {
    let epoch = api.get("/restore").json()["restore_epoch"].as_u64().unwrap();
    let response = api.post("/conversation/sync", &json!({"uid": "bob", "msg_count": 1}));
    assert_eq!(response.header("x-restore-epoch").map_or(0, |text| text.parse::<u64>().unwrap()), epoch);
    epoch
}

/// Returns Bob's unread count in each of [`CHANNELS`].
fn unread(api: &Api) -> [Option<u64>; 3] {
    let list = post(api, "/conversation/sync", &json!({"uid": "bob", "msg_count": 1}));
    CHANNELS.map(|(id, _)| list.as_array().unwrap().iter().find(|c| c["channel_id"] == id)?["unread"].as_u64())
}

/// Sends twelve messages to each channel of a restored server, and asserts that the phones get all of them, and also
/// the history from before the backup.
fn check_phones(api: &Api, phones: [Phone; 2]) {
    assert_eq!(unread(api), [Some(1), Some(3), None]);
    create_group(api, LATE);
    let new_seqs = CHANNELS.map(|channel| send(api, channel, 12));
    assert_eq!(new_seqs.each_ref().map(|seqs| seqs[0]), [1_004, 1_004, 1_001]);
    wait_for("the unread counts", BACKUP_TIMEOUT, || unread(api)[2]);
    assert_eq!(unread(api), [Some(13), Some(15), Some(12)]);
    for (mut phone, open_chat) in phones.into_iter().zip(OPEN_CHAT) {
        phone.sync_conversations(api, &CHANNELS, 2);
        let kept_seqs: [&[u64]; 3] = [&[1, 2, 3, 7, 8], &[1, 2, 3, 7, 8], &[4, 5]];
        for ((channel, kept), new) in CHANNELS.into_iter().zip(kept_seqs).zip(&new_seqs) {
            open_chat(&mut phone, api, channel);
            phone.scroll_to_start(api, channel);
            assert_eq!(phone.displayed(channel), [kept, new].concat(), "{channel:?}");
        }
    }
    call(api, "/conversations/setUnread", TEAM, json!({"uid": "bob", "unread": 14}));
    call(api, "/conversations/clearUnread", LATE, json!({"uid": "bob"}));
    assert_eq!(unread(api), [Some(14), Some(15), Some(0)]);
}

#[test]
fn phones_get_new_messages_and_old_history_after_restore() {
    let (repository, phones) = back_up_and_lose_messages();
    let mut server = restore(&repository, "restore --seq-skip 1000", Options::default());
    check_phones(&server.api(), phones);
    server.restart();
    assert_eq!(CHANNELS.map(|channel| send(&server.api(), channel, 1)), [[1_016], [1_016], [1_013]]);
    assert_eq!(unread(&server.api()), [Some(15), Some(16), Some(1)]);
    check_data(&mut server);
}

#[test]
fn restored_cluster_agrees_on_seqs_and_epoch() {
    let (repository, phones) = back_up_and_lose_messages();
    let mut cluster = Cluster::with_node_list(3, &Options::default());
    cluster.nodes.iter().for_each(|node| drop(repository.run_ok("restore --seq-skip 1000", Some(&node.data_dir()))));
    cluster.launch();
    let epoch = restore_epoch(&cluster.nodes[0].api());
    assert!(epoch > 0 && cluster.nodes.iter().all(|node| restore_epoch(&node.api()) == epoch));
    cluster.operator(0).lead_all_slots();
    check_phones(&cluster.nodes[0].api(), phones);
    // Serve the channels from the replicas of the other nodes.
    check_data(&mut cluster.nodes[0]);
    let api = cluster.nodes[1].api();
    wait_for("new leaders", BACKUP_TIMEOUT, || (api.get("/readyz").status == 200).then_some(()));
    assert_eq!(CHANNELS.map(|channel| send(&api, channel, 1)), [[1_016], [1_016], [1_013]]);
    assert_eq!(unread(&api), [Some(15), Some(16), Some(1)]);
    cluster.nodes[1..].iter_mut().for_each(|node| drop(check_data(node)));
}

#[test]
fn nodes_must_restore_with_same_skip() {
    let (repository, _) = back_up_and_lose_messages();
    let mut cluster = Cluster::with_node_list(3, &Options::default());
    repository.run_ok("restore", Some(&cluster.nodes[0].data_dir()));
    repository.run_ok("restore --seq-skip 0", Some(&cluster.nodes[1].data_dir()));
    cluster.nodes[0].spawn().unwrap();
    assert!(cluster.nodes[1].try_launch().is_err());
    assert_contains(&cluster.nodes[1].log(), "with the same --seq-skip for every node");
    let too_large = &mut repository.command("restore --seq-skip 1000001", Some(&cluster.nodes[2].data_dir()));
    assert_contains(&run(too_large, 2), "1000000");
}

#[test]
fn epoch_increases_with_every_restore_and_skips_add_up() {
    let (repository, _) = back_up_and_lose_messages();
    let first = restore(&repository, "restore --seq-skip 0", Options::default());
    assert_eq!(send(&first.api(), TEAM, 1), [4]);
    let mut second = restore(&repository, "restore --seq-skip 10", Options::default());
    let epochs = [&first, &second].map(|server| restore_epoch(&server.api()));
    assert!(0 < epochs[0] && epochs[0] < epochs[1], "the same backup must get a higher epoch: {epochs:?}");
    second.restart();
    assert_eq!([restore_epoch(&second.api()), second.metric("restore_epoch")], [epochs[1]; 2]);
    create_group(&second.api(), LATE);
    assert_eq!(send(&second.api(), LATE, 1), [11]);

    repository.back_up(&second);
    let mut third = restore(&repository, "restore --seq-skip 20", Options::default());
    let api = third.api();
    assert!(restore_epoch(&api) > epochs[1]);
    assert_eq!(api.get("/restore").json()["skipped_seqs"], 30);
    create_group(&api, ("newest", 2));
    assert_eq!([TEAM, LATE, ("newest", 2)].map(|channel| send(&api, channel, 1)), [[34], [32], [31]]);
    assert_eq!(split(&sync(&api, TEAM, json!({}))["messages"])[0], [1, 2, 3, 34]);
    check_data(&mut third);
}

#[test]
fn commands_continue_above_skip() {
    let (repository, server) = (Repository::local(), Server::start(Options::default()));
    let command = || json!({"header": {"sync_once": 1}});
    let sync_commands = |api: &Api| {
        let seqs = split(&post(api, "/message/sync", &json!({"uid": "bob"})));
        post(api, "/message/syncack", &json!({"uid": "bob", "last_message_seq": 1}));
        seqs
    };
    create_group(&server.api(), TEAM);
    send_with(&server.api(), TEAM, command());
    wait_for("the command", BACKUP_TIMEOUT, || (sync_commands(&server.api())[0] == [1]).then_some(()));
    send_with(&server.api(), TEAM, command());
    repository.back_up(&server);
    let restored = restore(&repository, "restore --seq-skip 1000", Options::default());
    assert_eq!([TEAM, ANN].map(|channel| send_with(&restored.api(), channel, command())), [1_003, 1_001]);
    assert_eq!(sync_commands(&restored.api()), [vec![2, 1_003, 1_001], vec![]]);
    assert_eq!(sync_commands(&restored.api()), [Vec::<u64>::new(), vec![]]);
}

#[test]
fn restore_keeps_audiences_pending_hook_events_and_bots() {
    let (repository, mut world) = (Repository::local(), World::new(HTTP));
    world.receiver = None;
    let api = world.server.api();
    create_group(&api, TEAM);
    send_with(&api, TEAM, json!({"subscribers": ["cy"]}));
    post(&api, "/plugin/bind", &json!({"plugin_no": "wk.bot", "uid": "first-bot"}));
    world.wait_for_feed(NOTIFY, |feed| feed["waiting"] == 1);
    // The hook event of the first message is now recorded. The server writes its `distributed` watermark with a delay,
    // so the second message is normally undistributed in the backup.
    send_with(&api, TEAM, json!({"from_uid": "bob"}));
    repository.back_up(&world.server);
    world.server = restore(&repository, "restore --seq-skip 1000", world.server.options.clone());
    // A backup must accept the skipped seqs even before the restored server has distributed the old messages.
    repository.back_up(&world.server);
    world.server = restore(&repository, "restore --seq-skip 1000", world.server.options.clone());
    world.restart_receiver();

    let api = world.server.api();
    assert_eq!(send(&api, TEAM, 1), [2_003]);
    let seq = |item: &Value| item["message_seq"].as_u64().unwrap();
    assert_eq!(Vec::from_iter(world.wait_for_items(NOTIFY, 3).iter().map(seq)), [1, 2, 2_003]);
    let history = |uid| split(&sync(&api, TEAM, json!({"login_uid": uid}))["messages"])[0].clone();
    assert_eq!(["bob", "cy"].map(history), [vec![2, 2_003], vec![1, 2, 2_003]]);
    assert_eq!(unread(&api)[0], Some(1), "messages up to Bob's own last one must count as read");
    assert_contains(&api.get("/plugin/bind").body, "first-bot");
    check_data(&mut world.server);
}

#[test]
fn server_killed_during_first_start_skips_only_once() {
    let (repository, phones) = back_up_and_lose_messages();
    let mut server = Server::new(Options::default());
    repository.run_ok("restore --seq-skip 1000", Some(&server.data_dir()));
    // The first start reads the plugin records after it has updated the channels. A named pipe blocks it there.
    let pipe = server.data_dir().join("PLUGINS");
    rustix::fs::mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
    server.spawn().unwrap();
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let _writer =
        wait_for("the server to open the pipe", BACKUP_TIMEOUT, || rustix::fs::open(&pipe, flags, Mode::empty()).ok());
    server.kill9();
    assert!(server.data_dir().join("RESTORED").exists());
    fs::remove_file(pipe).unwrap();
    server.launch();
    assert!(restore_epoch(&server.api()) > 0);
    check_phones(&server.api(), phones);
    check_data(&mut server);
}

#[test]
fn bench_verifies_channels_of_restored_server() {
    let (repository, _) = back_up_and_lose_messages();
    let server = restore(&repository, "restore", Options::default());
    let sparse = "sparse --users 3 --channels 2 --states new --idle 0 --verify";
    for workload in [sparse, "offline-sync --channels 2 --messages 6 --repeat 1"] {
        let addresses = format!("--addr {} --http {}", server.tcp(), server.http());
        let (code, output) = wukongim(&format!("bench --no-pin {addresses} --workload {workload}"), &[]);
        assert_eq!(code, 0, "{output}");
    }
}
