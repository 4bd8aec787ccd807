//! What other machines get: the archive of `make dist`, the first program of the container image, the script of `make cluster`, and the
//! settings of the examples for three nodes. The image itself is built by hand, and neither Docker nor systemd runs here.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::fs::{self};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;
use wukong_tests::support::cluster::SECRET;
use wukong_tests::support::{Api, Cluster, Options, TempDir, process, wait_for};
use wukong_tests::{server_binary, workspace_root};

const MANAGER_TOKEN: &str = "the token of this test";

fn done(command: &mut Command) -> String {
    let out = command.output().expect("it starts");
    assert!(out.status.success(), "{command:?}: {}", process::printed(&out));
    process::printed(&out)
}

fn program(path: &Path, text: &str) {
    // Written by a child process: while this one has the file open, a process that another test starts inherits the
    // descriptor for a moment, and executing the file would fail with ETXTBSY.
    done(Command::new("sh").args(["-c", r#"printf %s "$1" >"$0" && chmod 755 "$0""#]).arg(path).arg(text));
}

#[test]
#[ignore = "slow: compresses the server binary"]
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

/// Starts three nodes with the variables that a file has for each, and sends a message through them. Hosts become ports of loopback.
fn serves_with(hosts: [&str; 3], variables: impl Fn(usize) -> Vec<(String, String)>) -> Cluster {
    let mut cluster = Cluster::new(3, |_, _| Options::default());
    let addrs = [0, 1, 2].map(|index| cluster.peer_addr(index));
    let near = |value: String| hosts.iter().zip(&addrs).fold(value, |value, (host, addr)| value.replace(host, addr));
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        let own = variables(index).into_iter().map(|(name, value)| (name, near(value.replace(":11110", "")).into()));
        node.options.env.extend(own);
    }
    cluster.launch();
    let message = json!({"from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": "aGk="}).to_string();
    for (node, seq) in cluster.nodes.iter().zip(1..) {
        assert_eq!(node.node_id(), 1000 + seq);
        let answer = node.api().raw("POST", "/message/send", &[("token", MANAGER_TOKEN)], &message);
        assert_eq!(answer.json()["message_seq"], seq, "{answer:?}");
    }
    cluster
}

#[test]
fn the_variables_of_the_compose_file_make_a_cluster() {
    let file = fs::read_to_string(workspace_root().join("packaging/compose-cluster.yaml")).expect("the file");
    let given = [("${CLUSTER_SECRET", SECRET), ("${MANAGER_TOKEN", MANAGER_TOKEN), ("${EXTERNAL_IP", "192.0.2.1")];
    let variable = |line: &str| {
        let (name, value) = line.trim().split_once(": ").filter(|(name, _)| name.starts_with("WK_"))?;
        let fill = |value: String, (opening, text): &(&str, &str)| match value.split_once(opening) {
            Some((before, rest)) => format!("{before}{text}{}", rest.split_once('}').expect("its end").1),
            None => value,
        };
        Some((name.to_owned(), given.iter().fold(value.trim_matches('"').to_owned(), fill)))
    };
    // What all share, and then each service.
    let parts: Vec<&str> = file.split("\n  node").collect();
    let of = |index: usize| parts[0].lines().chain(parts[1 + index].lines()).filter_map(variable).collect();
    let cluster = serves_with(["node1", "node2", "node3"], of);

    // Clients are sent to a port that is published.
    let route = cluster.nodes[0].api().raw("GET", "/route?uid=ann", &[("token", MANAGER_TOKEN)], "").json();
    let port =
        route["tcp_addr"].as_str().and_then(|addr| addr.strip_prefix("192.0.2.1:")).expect("the machine's address");
    assert!(file.contains(&format!("\"{port}:5100\"")), "{route}");
}

#[test]
fn the_variables_of_the_systemd_example_make_a_cluster() {
    let file = fs::read_to_string(workspace_root().join("packaging/wukongim-cluster.conf")).expect("the file");
    let lines = file.lines().filter_map(|line| line.strip_prefix("Environment=")?.trim_matches('"').split_once('='));
    serves_with(["10.0.0.1", "10.0.0.2", "10.0.0.3"], |index| {
        // The file says that these two differ from machine to machine.
        let own = |(name, value): (&str, &str)| match name {
            "WK_CLUSTER_NODEID" => (name.to_owned(), (1001 + index).to_string()),
            "WK_CLUSTER_ADDR" => (name.to_owned(), value.replace(".1:", &format!(".{}:", 1 + index))),
            _ => (name.to_owned(), value.to_owned()),
        };
        lines.clone().map(own).chain([("WK_MANAGERTOKEN".to_owned(), MANAGER_TOKEN.to_owned())]).collect()
    });
}
