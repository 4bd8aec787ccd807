//! Tests the server's support for the packages, the `make cluster` script, and the settings of the three-node examples.
//! The tests in `tests/packages` run the packages themselves.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::fs::{self};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;
use wukong_tests::support::cluster::SECRET;
use wukong_tests::support::process::{run_ok, write_script};
use wukong_tests::support::{Api, Cluster, Options, Server, TempDir, process, wait_for};
use wukong_tests::{server_binary, workspace_root};

const MANAGER_TOKEN: &str = "the token of this test";

#[test]
fn dev_build_is_not_packaged() {
    let dir = TempDir::new();
    let binary = dir.path().join("wukongim");
    write_script(&binary, "#!/bin/sh\necho 'wukongim 0.1.0 (commit unknown, dev build, prebuilt RocksDB)'\n");
    let mut dist = Command::new(workspace_root().join("scripts/dist.sh"));
    let out = dist.arg(binary).env("DIST", dir.path()).output().expect("failed to run the script");
    assert!(!out.status.success() && process::combined_output(&out).contains("is not a production build"), "{out:?}");
}

#[test]
fn systemd_is_notified_when_the_node_is_ready_or_waits_for_peers() {
    let dir = TempDir::new();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("failed to bind the socket");
    socket.set_read_timeout(Some(Duration::from_secs(120))).expect("failed to set the timeout");
    // On a busy host, a notification that the node is not ready yet can come first.
    let wait_for_status = |status: &str| {
        let (mut buffer, expected) = ([0; 1024], format!("READY=1\nSTATUS={status}"));
        while !buffer.starts_with(expected.as_bytes()) {
            socket.recv(&mut buffer).expect(status);
        }
    };
    let options = Options::default().env("NOTIFY_SOCKET", &path);
    let _standalone = Server::start(options.clone());
    wait_for_status("started as a standalone server\n");

    let mut cluster = Cluster::with_node_list(3, &options);
    cluster.nodes[0].spawn().expect("failed to spawn the process");
    wait_for_status("the cluster is not bootstrapped yet");
}

#[test]
fn chat_registers_a_token_at_the_configured_server() {
    let server = Server::start(Options::default().arg("--token-auth").env("WK_MANAGERTOKEN", MANAGER_TOKEN));
    let config = format!("addr: {}\nhttpAddr: {}\nmanagerToken: {MANAGER_TOKEN}\n", server.tcp(), server.http());
    fs::write(server.dir().join("wukongim.yaml"), config).expect("failed to write the file");
    let mut chat = Command::new(server_binary());
    chat.args(["chat", "--uid=ann", "--to=bob"]).env_clear().current_dir(server.dir());
    assert_eq!(chat.output().expect("failed to run the command").status.code(), Some(2));
    assert!(run_ok(chat.arg("--register")).contains("no messages yet"));
    // Another server must not receive a token of the configured one.
    let other = Server::start(Options::default());
    let output = chat.arg(format!("--addr={}", other.tcp())).output().expect("failed to run the command");
    assert!(String::from_utf8_lossy(&output.stderr).contains("also needs --http"), "{output:?}");
}

/// The configuration file and environment variables override the container image's defaults, just as they override the
/// server's own defaults.
#[test]
fn image_defaults_apply_only_to_unset_options() {
    let dir = TempDir::new();
    for (file, variable, data_dir, http_addr) in [
        ("", None, "/root/wukongim/data", "0.0.0.0:5001"),
        ("", Some("WK_HTTPADDR"), "/root/wukongim/data", "10.0.0.1:7"),
        ("", Some("WK_API_LISTEN_ADDR"), "/root/wukongim/data", "10.0.0.1:7"),
        ("httpAddr: 127.0.0.1:7\nrootDir: ./elsewhere\n", None, "./elsewhere/data", "127.0.0.1:7"),
        ("managerToken: secret\n", None, "/root/wukongim/data", "0.0.0.0:5001"),
    ] {
        fs::write(dir.path().join("wukongim.yaml"), file).expect("failed to write the file");
        let mut command = Command::new(server_binary());
        command.arg("config").current_dir(dir.path()).env_clear().envs(variable.map(|name| (name, "10.0.0.1:7")));
        let printed = run_ok(command.env("WK_DEFAULTS", workspace_root().join("packaging/image/defaults.yaml")));
        assert!(printed.contains(&format!("\ndataDir: {data_dir:?}")), "{printed}");
        assert!(printed.contains(&format!("\nhttpAddr: {http_addr:?}")), "{printed}");
    }
}

/// Sends SIGTERM to a script on drop and waits for the script to exit.
///
/// SIGINT would not work. When the tests run as a background job, the script starts with SIGINT ignored, and a shell
/// cannot trap a signal that was ignored at its start.
struct ScriptGuard(Child);

impl Drop for ScriptGuard {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

#[test]
fn make_cluster_starts_and_stops_three_working_nodes() {
    let dir = TempDir::new();
    let output_file = dir.path().join("printed");
    // Use ports below the range that other tests claim.
    let offset = 7_000 + 4 * (std::process::id() % 400);
    let mut script = Command::new(workspace_root().join("scripts/cluster.sh"));
    script.arg(server_binary()).env("CLUSTER_DIR", dir.path()).env("PORT_OFFSET", offset.to_string());
    let mut script = ScriptGuard(
        script
            .stdout(fs::File::create(&output_file).expect("failed to create the file"))
            .spawn()
            .expect("failed to spawn the process"),
    );
    let table = wait_for("the table of nodes", Duration::from_secs(120), || {
        assert!(script.0.try_wait().expect("failed to poll the process").is_none(), "the script exited early");
        fs::read_to_string(&output_file).ok().filter(|text| text.contains("Ctrl-C"))
    });
    // Each row has the node id (1001 to 1003), the pid, and the TCP, WebSocket and HTTP API addresses.
    let rows = table.lines().filter(|line| line.starts_with("100"));
    let rows: Vec<Vec<&str>> = rows.map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows.len(), 3, "{table}");

    let mut second = Command::new(workspace_root().join("scripts/cluster.sh"));
    let second = second.arg(server_binary()).env("CLUSTER_DIR", dir.path()).output().expect("failed to run the script");
    assert!(String::from_utf8_lossy(&second.stderr).contains("is already running"), "{second:?}");

    let message = json!({"from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": "aGk="});
    assert_eq!(Api::new(rows[0][4]).post("/message/send", &message).json()["message_seq"], 1);
    for row in &rows {
        assert_eq!(Api::new(row[4]).person_messages("bob", "ann", 1)[0].payload, b"hi");
    }
    drop(script);
    for row in &rows {
        assert!(!Path::new("/proc").join(row[1]).exists(), "node {} is still running", row[0]);
    }
}

/// Starts three nodes and sends a message through each of them. `variables` returns the environment variables of the
/// node with the given index.
///
/// `hosts` are the names or addresses that the example file uses for the three nodes. Wherever a host appears in a
/// variable, it is replaced by the loopback address and peer port of the corresponding node.
fn start_and_check_cluster(hosts: [&str; 3], variables: impl Fn(usize) -> Vec<(String, String)>) -> Cluster {
    let mut cluster = Cluster::new(3, |_, _| Options::default());
    let addrs = [0, 1, 2].map(|index| cluster.peer_addr(index));
    let to_loopback =
        |value: String| hosts.iter().zip(&addrs).fold(value, |value, (host, addr)| value.replace(host, addr));
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        let env =
            variables(index).into_iter().map(|(name, value)| (name, to_loopback(value.replace(":11110", "")).into()));
        node.options.env.extend(env);
    }
    cluster.launch();
    let message = json!({"from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": "aGk="}).to_string();
    for (node, seq) in cluster.nodes.iter().zip(1..) {
        assert_eq!(node.node_id(), 1000 + seq);
        let response = node.api().request("POST", "/message/send", &[("token", MANAGER_TOKEN)], &message);
        assert_eq!(response.json()["message_seq"], seq, "{response:?}");
    }
    cluster
}

#[test]
fn standalone_compose_file_needs_only_the_address_and_the_manager_token() {
    let file = fs::read_to_string(workspace_root().join("packaging/compose.yaml")).expect("failed to read the file");
    for name in file.split("${").skip(1).filter_map(|rest| rest.split([':', '}']).next()) {
        assert!(["EXTERNAL_IP", "MANAGER_TOKEN"].contains(&name), "{name}");
    }
}

#[test]
fn compose_file_variables_form_cluster() {
    let file =
        fs::read_to_string(workspace_root().join("packaging/compose-cluster.yaml")).expect("failed to read the file");
    let substitutions = [
        ("${CLUSTER_SECRET", SECRET),
        ("${MANAGER_TOKEN", MANAGER_TOKEN),
        ("${EXTERNAL_IP", "192.0.2.1"),
        ("${DRAIN_SECONDS", "30"),
    ];
    let parse_variable = |line: &str| {
        let (name, value) = line.trim().split_once(": ").filter(|(name, _)| name.starts_with("WK_"))?;
        let substitute = |value: String, (placeholder, text): &(&str, &str)| match value.split_once(placeholder) {
            Some((before, rest)) => {
                format!("{before}{text}{}", rest.split_once('}').expect("unterminated placeholder").1)
            }
            None => value,
        };
        Some((name.to_owned(), substitutions.iter().fold(value.trim_matches('"').to_owned(), substitute)))
    };
    // Split the file at each service. The first part has the variables that all nodes share, and each following part
    // describes one node.
    let parts: Vec<&str> = file.split("\n  node").collect();
    let node_variables =
        |index: usize| parts[0].lines().chain(parts[1 + index].lines()).filter_map(parse_variable).collect();
    let cluster = start_and_check_cluster(["node1", "node2", "node3"], node_variables);

    // `/route` must return a port that the compose file publishes.
    let route = cluster.nodes[0].api().request("GET", "/route?uid=ann", &[("token", MANAGER_TOKEN)], "").json();
    let port = route["tcp_addr"]
        .as_str()
        .and_then(|addr| addr.strip_prefix("192.0.2.1:"))
        .expect("tcp_addr must have the external IP");
    assert!(file.contains(&format!("\"{port}:5100\"")), "{route}");

    let status = cluster.nodes[0].api().request("GET", "/cluster/status", &[("token", MANAGER_TOKEN)], "").json();
    let stored = &status["cluster_slot"]["stored"]["settings"];
    assert_eq!([&stored["access.strict"], &stored["access.anonymousVisitors"]], ["true", "false"]);
}

#[test]
fn systemd_example_settings_form_cluster() {
    let file =
        fs::read_to_string(workspace_root().join("packaging/wukongim-cluster.yaml")).expect("failed to read the file");
    let lines = file.lines().filter_map(|line| line.strip_prefix("cluster.")?.split_once(": "));
    start_and_check_cluster(["10.0.0.1", "10.0.0.2", "10.0.0.3"], |index| {
        // The file's comments tell the operator to set the first two values per host.
        let adapt_to_node = |(key, value): (&str, &str)| {
            let value = match key {
                "nodeId" => (1001 + index).to_string(),
                "addr" => value.replace(".1:", &format!(".{}:", 1 + index)),
                _ => value.trim_matches(['[', ']']).to_owned(),
            };
            (format!("WK_CLUSTER_{}", key.to_uppercase()), value)
        };
        lines.clone().map(adapt_to_node).chain([("WK_MANAGERTOKEN".to_owned(), MANAGER_TOKEN.to_owned())]).collect()
    });
}
