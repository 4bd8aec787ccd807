//! Runs the server in a pseudo-terminal, which `script` from util-linux provides.

use std::process::{Command, Stdio};
use wukong_tests::server_binary;
use wukong_tests::support::process::require;
use wukong_tests::support::{Ports, TIMEOUT, TempDir, server, wait_for};

/// Killing `script` closes the terminal. The shell inside then forwards SIGHUP to the server, as an interactive shell
/// does for its jobs.
#[test]
#[ignore = "needs script (util-linux)"]
fn server_shuts_down_cleanly_when_terminal_closes() {
    require(&["script", "--version"], "install script of util-linux (apt-get install bsdutils)");
    let dir = TempDir::new();
    let [ready, code] = ["ready", "code"].map(|name| dir.path().join(name));
    let run = format!("{} --ready-file {}", server_binary().display(), ready.display());
    // Reset SIGHUP to its default action. A shell cannot trap a signal that was ignored at its startup, as under
    // `nohup`.
    let mut command = Command::new("env");
    let shell = format!("trap 'kill -HUP $job' HUP; {run} & job=$!; wait $job; wait $job; echo $? >{}", code.display());
    command.args(["--default-signal=HUP", "script", "-qec", &shell, "/dev/null"]);
    server::configure(&mut command, dir.path(), &Ports::claim());
    let mut terminal = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("failed to start script");
    wait_for("the server to start", TIMEOUT, || ready.exists().then_some(()));
    terminal.kill().expect("failed to kill script");
    terminal.wait().expect("failed to wait for script");
    let code = wait_for("the server to exit", TIMEOUT, || {
        std::fs::read_to_string(&code).ok().filter(|code| code.ends_with('\n'))
    });
    assert_eq!(code, "0\n");
}
