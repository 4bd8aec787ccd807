//! The server in a pseudo-terminal, which `script` of util-linux provides.

use std::process::{Command, Stdio};
use wukong_tests::server_binary;
use wukong_tests::support::process::require;
use wukong_tests::support::{Ports, TIMEOUT, TempDir, server, wait_for};

/// `script` gives it a terminal, which goes when `script` does; the shell there tells its jobs, as those of people do.
#[test]
#[ignore = "needs script (util-linux)"]
fn server_shuts_down_cleanly_when_terminal_closes() {
    require(&["script", "--version"], "install script of util-linux (apt-get install bsdutils)");
    let dir = TempDir::new();
    let [ready, code] = ["ready", "code"].map(|name| dir.path().join(name));
    let run = format!("{} --ready-file {}", server_binary().display(), ready.display());
    // A shell cannot trap what was ignored when it began, as under `nohup`.
    let mut command = Command::new("env");
    let shell = format!("trap 'kill -HUP $job' HUP; {run} & job=$!; wait $job; wait $job; echo $? >{}", code.display());
    command.args(["--default-signal=HUP", "script", "-qec", &shell, "/dev/null"]);
    server::configure(&mut command, dir.path(), &Ports::claim());
    let mut terminal = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("it starts");
    wait_for("the server", TIMEOUT, || ready.exists().then_some(()));
    terminal.kill().expect("it runs");
    terminal.wait().expect("a child of ours");
    let code = wait_for("the server's end", TIMEOUT, || {
        std::fs::read_to_string(&code).ok().filter(|code| code.ends_with('\n'))
    });
    assert_eq!(code, "0\n");
}
