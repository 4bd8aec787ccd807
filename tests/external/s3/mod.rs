//! Backup to S3, against moto (docs/backup.md). `scripts/moto.sh` installs it on first use.

use serde_json::json;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use wukong_tests::support::backup::{PATIENCE, Running, backup, begin, post, run, says};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Api, wait_for};

#[test]
#[ignore = "needs Python 3 with venv, to install moto"]
fn a_bucket_is_a_repository() {
    let python = run(Command::new(wukong_tests::workspace_root().join("scripts/moto.sh")).stderr(Stdio::inherit()), 0);
    let (port, mut moto) = (Port::claim(), Command::new(python.trim()));
    moto.args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &port.number().to_string()]);
    let _moto = Running(moto.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    let (addr, (mut repository, mut books, server)) = (format!("127.0.0.1:{}", port.number()), begin());
    wait_for("moto", PATIENCE, || TcpStream::connect(&addr).ok());
    repository.place = "s3://bucket/our chat+é/".to_owned();
    repository.refuses("backup list", None, "AWS_ACCESS_KEY_ID");
    repository.env.extend(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name, "test".to_owned())));
    repository.env.push(("AWS_ENDPOINT_URL", format!("http://{addr}")));
    repository.refuses("backup list", None, "NoSuchBucket");
    let s3 = Api::new(&addr);
    assert_eq!(s3.raw("PUT", "/bucket", &[], "").status, 200);

    // Messages in nearly all slots make more objects than one page of a list has.
    for n in 0..128 {
        let message = json!({"from_uid": "carl", "channel_id": format!("u{n}"), "channel_type": 1, "payload": "aGk="});
        post(&server.api(), "/message/send", &message);
    }
    repository.back_up(&server);
    books.round(&server.api());
    says(&repository.does(&(backup(&server) + " --keep 1"), None), "removed 1 of");
    let listed = repository.does("backup list", None);
    assert!(listed.lines().count() == 2 && listed.contains("\n2-"), "{listed}");
    assert!(s3.get("/bucket").body.matches("/objects/").count() > 200);
    books.check(&repository.restored());
}
