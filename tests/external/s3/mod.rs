//! Tests backup and restore with an S3 repository (docs/operations/backup.md). The S3 server is moto, which
//! `scripts/moto.sh` installs on first use.

use serde_json::json;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use wukong_tests::support::backup::{BACKUP_TIMEOUT, ChildGuard, assert_contains, backup_command, post, run, setup};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Api, wait_for};

#[test]
#[ignore = "needs Python 3 with venv, to install moto"]
fn backup_and_restore_work_with_s3_bucket() {
    let python = run(Command::new(wukong_tests::workspace_root().join("scripts/moto.sh")).stderr(Stdio::inherit()), 0);
    let (port, mut moto) = (Port::claim(), Command::new(python.trim()));
    moto.args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &port.number().to_string()]);
    let _moto = ChildGuard(moto.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    let (addr, (mut repository, mut expected, server)) = (format!("127.0.0.1:{}", port.number()), setup());
    wait_for("moto to start", BACKUP_TIMEOUT, || TcpStream::connect(&addr).ok());
    repository.location = "s3://bucket/our chat+é/".to_owned();
    repository.assert_fails("backup list", None, "AWS_ACCESS_KEY_ID");
    repository.env.extend(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name, "test".to_owned())));
    repository.env.push(("AWS_ENDPOINT_URL", format!("http://{addr}")));
    repository.assert_fails("backup list", None, "NoSuchBucket");
    let s3 = Api::new(&addr);
    assert_eq!(s3.request("PUT", "/bucket", &[], "").status, 200);

    // Write messages to almost all slots, so that the backup has more objects than fit in one page of an S3 listing.
    for n in 0..128 {
        let message = json!({"from_uid": "carl", "channel_id": format!("u{n}"), "channel_type": 1, "payload": "aGk="});
        post(&server.api(), "/message/send", &message);
    }
    repository.back_up(&server);
    expected.write_round(&server.api());
    assert_contains(&repository.run_ok(&(backup_command(&server) + " --keep 1"), None), "Pruned 1 backup(s)");
    let listed = repository.run_ok("backup list", None);
    assert!(listed.lines().count() == 2 && listed.contains("\n2-"), "{listed}");
    assert!(s3.get("/bucket").body.matches("/objects/").count() > 200);
    expected.check(&repository.restore());
}
