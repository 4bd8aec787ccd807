//! What other machines get: the archive of `make dist`, the first program of the container image, and the script of `make cluster`. The image
//! itself is built by hand.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Output};
use std::time::Duration;
use wukong_tests::support::{Api, TempDir, wait_for};
use wukong_tests::{server_binary, workspace_root};

fn said(out: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr))
}

fn done(command: &mut Command) -> String {
    let out = command.output().expect("it starts");
    assert!(out.status.success(), "{command:?}: {}", said(&out));
    said(&out)
}

fn program(path: &Path, text: &str) {
    fs::write(path, text).expect("written");
    fs::set_permissions(path, Permissions::from_mode(0o755)).expect("its own file");
}

#[test]
fn the_archive_has_what_an_installation_needs() {
    let dir = TempDir::new();
    let pack = workspace_root().join("scripts/dist.sh");
    done(Command::new(pack).arg("archive").arg(server_binary()).env("DIST", dir.path()));
    done(
        Command::new("sh")
            .args(["-c", "sha256sum -c *.sha256 && tar xzf *.tar.gz && mv */ unpacked"])
            .current_dir(dir.path()),
    );

    let unpacked = dir.path().join("unpacked");
    let server = unpacked.join("wukongim");
    assert!(done(Command::new(&server).arg("--version")).starts_with("wukongim "));
    done(Command::new(&server).args(["config", "--check", "docs/wukongim.yaml"]).current_dir(&unpacked));
    // Every file that the page on installing links to is there.
    let page = fs::read_to_string(unpacked.join("docs/operating.md")).expect("the page");
    let links: Vec<&str> = page.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next()).collect();
    assert!(links.contains(&"../packaging/compose.yaml"), "{links:?}");
    for link in links {
        assert!(unpacked.join("docs").join(link).exists(), "{link}");
    }
}

/// The image's defaults give way to a file and to variables, as the server's own do.
#[test]
fn the_image_sets_what_nobody_else_sets() {
    let dir = TempDir::new();
    let bin = dir.path().join("bin");
    fs::create_dir(&bin).expect("a folder");
    // Not root, so that nobody's files change hands; and in place of a server that runs, what it was given.
    program(&bin.join("id"), "#!/bin/sh\necho 5100\n");
    let given = "echo \"$*, root $WK_ROOTDIR, api $WK_HTTPADDR\"";
    let server = server_binary();
    program(
        &bin.join("wukongim"),
        &format!("#!/bin/sh\n[ \"$1\" = run ] || exec '{}' \"$@\"\n{given}\n", server.display()),
    );
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").expect("a PATH"));
    let file = dir.path().join("wk.yaml");
    let options = [format!("--config={}", file.display()), "--ignoreMissingConfig=true".to_owned()];
    let start = |api: &str| {
        let mut entry = Command::new("sh");
        entry
            .arg(workspace_root().join("packaging/entry.sh"))
            .args(&options)
            .current_dir(dir.path())
            .env("PATH", &path);
        done(entry.env_remove("WK_ROOTDIR").env("WK_HTTPADDR", api))
    };
    let volume = "/root/wukongim";
    let line = format!("run {}", options.join(" "));

    assert_eq!(start(""), format!("{line}, root {volume}, api 0.0.0.0:5001\n"));
    assert_eq!(start("10.0.0.1:7"), format!("{line}, root {volume}, api 10.0.0.1:7\n"));
    fs::write(&file, "httpAddr: 127.0.0.1:7\nrootDir: ./elsewhere\n").expect("written");
    assert_eq!(start(""), format!("{line}, root , api \n"));
    fs::write(&file, "managerToken: secret\n").expect("written");
    assert_eq!(start(""), format!("{line}, root {volume}, api 0.0.0.0:5001\n"));
}

/// Is told to stop when it is dropped, and waited for. Not by SIGINT, which a shell cannot trap if the tests run in the background.
struct Script(Child);

impl Drop for Script {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

#[test]
fn make_cluster_starts_three_nodes_that_serve_and_stops_them() {
    let dir = TempDir::new();
    let printed = dir.path().join("printed");
    // Below the ports that other tests claim.
    let offset = 7_000 + 4 * (std::process::id() % 400);
    let mut script = Command::new(workspace_root().join("scripts/cluster.sh"));
    script.arg(server_binary()).env("CLUSTER_DIR", dir.path()).env("PORT_OFFSET", offset.to_string());
    let mut script = Script(script.stdout(fs::File::create(&printed).expect("a file")).spawn().expect("it starts"));
    let table = wait_for("the table of nodes", Duration::from_secs(120), || {
        assert!(script.0.try_wait().expect("our child").is_none(), "the script has ended");
        fs::read_to_string(&printed).ok().filter(|text| text.contains("Ctrl-C"))
    });
    let rows = table.lines().filter(|line| line.starts_with("100"));
    let rows: Vec<Vec<&str>> = rows.map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows.len(), 3, "{table}");

    let message = json!({"from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": "aGk="});
    assert_eq!(Api::new(rows[0][4]).post("/message/send", &message).json()["message_seq"], 1);
    for row in &rows {
        assert_eq!(Api::new(row[4]).channel("bob", "ann", 1)[0].payload, b"hi");
    }
    drop(script);
    for row in &rows {
        assert!(!Path::new("/proc").join(row[1]).exists(), "node {} still runs", row[0]);
    }
}
