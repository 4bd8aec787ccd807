//! Tests the command sync of a user with several devices (semantics 6.5.7).

use crate::receipts::{message, node, send};
use crate::support::Node;
use wukong_core::api::{CommandAck, CommandSync, SendRequest};
use wukong_core::store::lists::COMMAND_DEVICES_MAX;
use wukong_proto::Flags;

const PHONE: Option<u64> = Some(100);
const TABLET: Option<u64> = Some(200);

fn send_command(n: &mut Node) {
    send(n, SendRequest { flags: Flags::SYNC_ONCE, ..message("ann", ("bob", 1)) });
}

fn sync(n: &mut Node, device: Option<u64>) -> Vec<u64> {
    let page = n.request(CommandSync { uid: "bob".into(), limit: 0, device });
    page.commands.iter().map(|(_, record)| record.seq).collect()
}

fn ack(n: &mut Node, device: Option<u64>) {
    n.request(CommandAck { uid: "bob".into(), device });
}

#[test]
fn each_known_device_gets_every_command() {
    let mut n = node();
    assert!(sync(&mut n, TABLET).is_empty());
    send_command(&mut n);
    assert_eq!(sync(&mut n, PHONE), [1]);
    send_command(&mut n);
    assert_eq!(sync(&mut n, None), [1, 2]);
    ack(&mut n, PHONE);
    ack(&mut n, None);
    let mut n = n.crash_and_restart();
    let pending = [PHONE, TABLET, None, Some(1)].map(|device| sync(&mut n, device));
    assert_eq!(pending, [vec![2], vec![1, 2], vec![], vec![]]);
    ack(&mut n, TABLET);
    assert_eq!([PHONE, TABLET].map(|device| sync(&mut n, device)), [vec![2], vec![]]);
}

#[test]
fn least_recently_active_device_is_forgotten() {
    let mut n = node();
    for device in [PHONE, TABLET, PHONE].into_iter().chain((1..COMMAND_DEVICES_MAX as u64).map(Some)) {
        sync(&mut n, device);
    }
    send_command(&mut n);
    sync(&mut n, None);
    ack(&mut n, None);
    assert_eq!([PHONE, TABLET].map(|device| sync(&mut n, device)), [vec![1], vec![]]);
}
